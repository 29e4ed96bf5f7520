//! Tests three scenarios at the same time on one Kafka, with two instances each.

use anyhow::{Result, ensure};
use common::schema::SiteAttackVerdict::UnderAttack;
use e2e::{Api, Application, Service, TIMEOUT, shared_servers, until};
use serde::Serialize;

use crate::report;

/// Two instances of one scenario.
struct Running {
    app: Application,
    a: Service,
    b: Service,
}

impl Running {
    async fn start(program: &'static str) -> Result<Self> {
        let app = Application::on(program, shared_servers().await?)?;
        let flags = [("quorum", "1"), ("freshness", "1h"), ("partitions", "4")];
        let a = app.scenario(program, "a", &flags)?;
        let b = app.scenario(program, "b", &flags)?;
        a.ready().await?;
        b.ready().await?;
        Ok(Self { app, a, b })
    }

    async fn report(&self, schema: &str, id: &str, report: &impl Serialize) -> Result<()> {
        let topics = self.app.topics()?;
        let topic = &topics.names().reports;
        let value = topics
            .registry()
            .encoder(topic, schema)
            .await
            .encode(report)?;
        topics
            .produce(topic, None, Some(id.as_bytes()), Some(&value))
            .await?;
        Ok(())
    }
}

/// The scenario that `make new-scenario` creates must work without changes.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_scenario_decides_about_its_sample_reports() -> Result<()> {
    let new = Running::start("my-scenario").await?;
    let reports = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../scenarios/template/reports.ndjson"
    );
    let replay = new.app.agents("replay", &["replay", reports])?;
    replay.finished().await?;
    is(&new.b.api().await?, "pump-7", "BROKEN").await
}

async fn is(api: &Api, id: &str, verdict: &str) -> Result<()> {
    let look = async || Ok(api.get(id).await?.map(|state| state.verdict));
    until(&format!("{id} is {verdict}"), TIMEOUT, look, |found| {
        found.as_deref() == Some(verdict)
    })
    .await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn three_scenarios_do_not_disturb_each_other() -> Result<()> {
    let (sites, mut links, threats) = tokio::try_join!(
        Running::start("state-service"),
        Running::start("link-health"),
        Running::start("threat-level"),
    )?;
    let now_ms = common::now_ms();
    let (site, link, threat) = ("shop.example.com", "192.0.2.0/24", "192.0.2.7");
    sites
        .app
        .topics()?
        .report(&report(site, "waf-1", UnderAttack, 1))
        .await?;
    let lost = link_health::Report {
        object_id: link.into(),
        agent_id: "probe-1".into(),
        observed_at_ms: now_ms,
        lost_rounds: 9,
    };
    links
        .report(
            include_str!("../../../../../scenarios/link-health/report.avsc"),
            link,
            &lost,
        )
        .await?;
    let seen = threat_level::Report {
        object_id: threat.into(),
        agent_id: "waf-1".into(),
        observed_at_ms: now_ms,
        severity: 5,
    };
    threats
        .report(
            include_str!("../../../../../scenarios/threat-level/report.avsc"),
            threat,
            &seen,
        )
        .await?;
    let (sites_api, links_api, threats_api) = (
        sites.a.api().await?,
        links.b.api().await?,
        threats.b.api().await?,
    );
    is(&sites_api, site, "UNDER_ATTACK").await?;
    is(&links_api, link, "DOWN").await?;
    is(&threats_api, threat, "ELEVATED").await?;

    let plans = async || -> Result<_> {
        let (sites, threats) = (sites_api.cluster().await?, threats_api.cluster().await?);
        Ok((sites.plan, threats.plan))
    };
    let before = plans().await?;
    links.a.kill().await?;
    is(&links_api, link, "DOWN").await?;
    let alone = async || Ok(links_api.cluster().await?.running_at("b"));
    until("b has taken over", TIMEOUT, alone, |running| *running == 4).await?;
    ensure!(
        plans().await? == before,
        "the other scenarios have new plans"
    );
    for service in [&sites.a, &sites.b, &threats.a, &threats.b] {
        service.ready().await?;
    }
    sites
        .app
        .topics()?
        .report(&report("blog.example.com", "waf-1", UnderAttack, 2))
        .await?;
    is(&sites_api, "blog.example.com", "UNDER_ATTACK").await?;
    Ok(())
}
