//! Tests that a standby takes over from an instance that is killed, suspended or stopped, and that no report is lost or
//! counted twice. One cluster goes through all cases.

use anyhow::{Context as _, Result, ensure};
use e2e::{Application, Service, run_test};

use crate::failover::cluster::{FLAGS, shared};
use crate::failover::rounds::{applied, exactly, flip};
use crate::failover::standbys::{count, followed};

/// With twelve partitions for two instances, each worker has some. Each worker also has its own producer.
const WORKERS: [(&str, &str); 2] = [("workers", "3"), ("partitions", "12")];
const EVEN: [(&str, usize); 2] = [("a", 6), ("b", 6)];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Role {
    Leader,
    Follower,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum End {
    Killed,
    Suspended,
    Stopped,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Load {
    Idle,
    Busy,
}

/// Which instance ends, how it ends, and whether it processes reports at that moment.
const CASES: [(Role, End, Load); 4] = [
    (Role::Leader, End::Killed, Load::Idle),
    (Role::Follower, End::Stopped, Load::Idle),
    (Role::Leader, End::Killed, Load::Busy),
    (Role::Leader, End::Suspended, Load::Busy),
];

#[tokio::test(flavor = "multi_thread")]
async fn the_standby_takes_over_however_an_instance_ends() -> Result<()> {
    run_test("takeovers", async |app| {
        let flags = [FLAGS, WORKERS].concat();
        let mut a = app.state_service("a", &flags)?;
        a.ready().await?;
        let mut round = 1;
        flip(&app.topics()?, round).await?;
        applied(&a.api().await?, round).await?;
        let mut b = app.state_service("b", &flags)?;
        b.ready().await?;
        for (role, end, load) in CASES {
            let cluster = shared(&b.api().await?, &EVEN).await?;
            let a_leads = cluster.leader.context("a leader")? == "a";
            let instances = if a_leads == (role == Role::Leader) {
                (&mut a, &b)
            } else {
                (&mut b, &a)
            };
            take_over(app, instances, end, load, &mut round)
                .await
                .with_context(|| format!("{role:?}, {end:?}, {load:?}"))?;
        }
        exactly(app, round).await
    })
    .await
}

/// Ends the victim, checks the takeover, and brings the victim back. `round` counts the rounds of reports.
async fn take_over(
    app: &Application,
    (victim, survivor): (&mut Service, &Service),
    end: End,
    load: Load,
    round: &mut i64,
) -> Result<()> {
    let (api, topics) = (survivor.api().await?, app.topics()?);
    let mut next_round = async || {
        *round += 1;
        flip(&topics, *round).await.map(|()| *round)
    };
    let cluster = followed(&api).await?;
    for task in &cluster.tasks {
        let mut standbys = task.standbys.iter();
        let apart = standbys.all(|standby| Some(&standby.instance) != task.owner.as_ref());
        ensure!(apart, "an owner is its own standby: {task:?}");
    }
    let states = api.list("").await?.objects;
    let restored = count(survivor, "shared_state_restored_records_total").await?;
    let old_fences = survivor.log().lines_with("fenced").len();

    if load == Load::Busy {
        next_round().await?;
    }
    match end {
        End::Killed => victim.kill().await?,
        End::Suspended => victim.pause()?,
        End::Stopped => ensure!(victim.terminate().await? == 0, "{}", victim.end_of_log()),
    }
    if load == Load::Idle {
        // A read of one of the victim's objects must wait for the new owner.
        for state in &states {
            ensure!(api.state(&state.object_id).await? == *state);
        }
        ensure!(api.list("").await?.objects == states);
    }
    shared(&api, &[(survivor.name(), 12)]).await?;
    if (end, load) == (End::Killed, Load::Idle) {
        let restored = count(survivor, "shared_state_restored_records_total").await? - restored;
        ensure!(
            restored < 0.5,
            "complete standbys restored {restored} records"
        );
    }
    applied(&api, next_round().await?).await?;

    let fences = survivor.log().lines_with("fenced").split_off(old_fences);
    if end == End::Stopped {
        ensure!(
            fences.is_empty(),
            "an orderly stop needs no fence: {fences:?}"
        );
    } else {
        for worker in 0..3 {
            let id = format!("{}-{}-{worker}", app.id(), victim.name());
            let is_fenced = fences.iter().any(|line| line.contains(&id));
            ensure!(is_fenced, "{id} was not fenced: {fences:?}");
        }
    }

    if end == End::Suspended {
        // The victim still believes that it owns its partitions, and finds new reports. Its writes must be refused.
        victim.resume()?;
        next_round().await?;
    } else {
        victim.restart().await?;
        victim.ready().await?;
    }
    shared(&api, &EVEN).await?;
    applied(&api, next_round().await?).await?;
    if end == End::Suspended {
        let ended = victim.log().lines_with("worker ended");
        let says_so = ended.iter().any(|line| line.contains("fenced"));
        ensure!(says_so, "no worker says that it was fenced: {ended:?}");
    }
    Ok(())
}
