//! Edges converge, whatever was away.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use e2e::{TIMEOUT, run_test, until};
use reqwest::Method;
use serde_json::json;
use test_servers::port::Port;

use super::{ADDRESS_BAN, EDGES, Edge, FETCH_BANS, SHOP, all_get, ask, list, start, within};

const OUTAGE: Duration = Duration::from_mins(5);
const MINUTE: Duration = Duration::from_mins(1);

#[tokio::test(flavor = "multi_thread")]
async fn five_minutes_without_the_service_lose_no_ban_and_prolong_none() -> Result<()> {
    run_test("converge", async |app| {
        let port = Port::reserve()?;
        let mut service = start(
            app,
            "a",
            ADDRESS_BAN,
            &[("listen", &format!("127.0.0.1:{}", port.number()))],
        )?;
        service.ready().await?;
        let (url, mut edges) = (service.url().await?, Vec::new());
        for name in EDGES {
            edges.push(Edge::start(app, name, &[("bans", &url), ("vote", &url)]).await?);
        }
        edges[0].start_crowdsec(app).await?;
        edges[1].start_fail2ban(app).await?;
        edges[2].start_nftables(app).await?;
        for edge in &mut edges {
            edge.start_unit(app, FETCH_BANS, "")?;
        }
        for edge in &mut edges[..2] {
            edge.report_bans(app, "")?;
        }
        edges[1]
            .type_in("fail2ban-client set nginx-botsearch bantime 3600")
            .await?;
        // CrowdSec's decision is the shorter vote, so it ends the ban.
        let ban = async |edges: &[Edge], address: &str, decision: &str| {
            edges[1]
                .type_in(&format!(
                    "fail2ban-client set nginx-botsearch banip {address}"
                ))
                .await?;
            edges[0]
                .type_in(&format!("cscli decisions add --ip {address} {decision}"))
                .await
        };
        let [stays, short, long, lifted, deleted, new, passing, captcha] =
            [1, 2, 3, 4, 5, 6, 7, 8].map(|n| format!("192.0.2.{n}"));
        for address in [&stays, &lifted, &deleted] {
            ban(&edges, address, "--duration 1h").await?;
        }
        ban(&edges, &captcha, "--duration 1h --type captcha").await?;
        edges[0]
            .type_in(&format!("cscli decisions add --ip {stays} --duration 30s"))
            .await?;
        let ends = [(&short, 90), (&long, 270)]
            .map(|(address, seconds)| (address, Instant::now() + Duration::from_secs(seconds)));
        ban(&edges, &short, "--duration 90s").await?;
        ban(&edges, &long, "--duration 270s").await?;
        let banned = [&stays, &short, &long, &lifted, &deleted].map(String::clone);
        within("all edges refuse", MINUTE, async || {
            all_get(&edges, &banned, 403).await
        })
        .await?;
        ensure!(edges[2].drops(&long).await);

        service.kill().await?;
        let killed = Instant::now();
        // The scripts must remember their votes, and the ends of their list.
        edges[0].stop_last().await?;
        edges[2].stop_last().await?;
        edges[0]
            .type_in(&format!("cscli decisions delete --ip {deleted}"))
            .await?;
        edges[1]
            .type_in(&format!("fail2ban-client unban {lifted}"))
            .await?;
        ban(&edges, &new, "--duration 1h").await?;
        ban(&edges, &passing, "--duration 1m").await?;
        edges[0].report_bans(app, "")?;
        edges[2].start_unit(app, FETCH_BANS, "")?;
        let keep_the_ends = async || {
            for (address, end) in ends {
                let address = std::slice::from_ref(address);
                if Instant::now() + Duration::from_secs(10) < end {
                    all_get(&edges, address, 403).await?;
                } else if end.elapsed() > MINUTE {
                    all_get(&edges, address, 200).await?;
                    ensure!(!edges[2].drops(&address[0]).await);
                }
            }
            all_get(&edges, std::slice::from_ref(&stays), 403).await
        };
        let mut pace = tokio::time::interval(Duration::from_secs(2));
        while killed.elapsed() < OUTAGE {
            keep_the_ends().await?;
            pace.tick().await;
        }

        service.restart().await?;
        let (still_banned, free) = (
            [stays.clone(), new],
            [
                short.clone(),
                long.clone(),
                lifted,
                deleted,
                passing,
                captcha,
            ],
        );
        within(
            "the list equals what the detectors hold",
            2 * MINUTE,
            async || {
                let found = list(&url).await?;
                assert!(
                    !found.iter().flatten().any(|address| *address == long),
                    "a ban has come back"
                );
                ensure!(
                    found == Some(BTreeSet::from(still_banned.clone())),
                    "{found:?}"
                );
                all_get(&edges, &still_banned, 403).await?;
                all_get(&edges, &free, 200).await?;
                ensure!(edges[2].drops(&still_banned[1]).await && !edges[2].drops(&free[2]).await);
                Ok(())
            },
        )
        .await?;
        println!(
            "converged after {:?}",
            killed.elapsed().saturating_sub(OUTAGE)
        );
        keep_the_ends().await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_edge_says_when_its_list_is_not_in_force_and_leaves_other_tables_alone() -> Result<()> {
    run_test("in-force", async |app| {
        let service = start(app, "a", ADDRESS_BAN, &[])?;
        service.ready().await?;
        let url = service.url().await?;
        let mut edge = Edge::start(app, EDGES[0], &[("bans", &url)]).await?;
        edge.start_nftables(app).await?;
        edge.type_in("nft add table inet other").await?;
        // nginx's test accepts a port that is in use, but its reload fails.
        edge.write(
            "/etc/nginx/conf.d/new.conf",
            &format!("server {{ listen {}; }}", url.trim_start_matches("http://")),
        )?;
        edge.start_unit(app, FETCH_BANS, "--reload-every 1")?;
        let bans =
            ["192.0.2.0/24", "192.0.2.1"].map(|id| json!({"object_id": id, "verdict": "BANNED"}));
        for name in EDGES {
            ask(
                Method::POST,
                &format!("{url}/v1/reports"),
                name,
                Some(&json!(bans)),
            )
            .await?
            .error_for_status()?;
        }
        edge.logs(
            app,
            "fetch-bans.service",
            "the list is not in force: nginx has kept its old settings",
        )
        .await?;
        edge.write("/etc/nginx/conf.d/new.conf", "")?;
        within("the ban is in force", TIMEOUT, async || {
            ensure!(
                edge.visit("192.0.2.7", SHOP, "/index.html").await? == 403
                    && edge.drops("192.0.2.7").await
            );
            Ok(())
        })
        .await?;
        edge.type_in("nft flush table inet vote").await?;
        let look = async || edge.type_in("nft list ruleset").await;
        let rules = until("the rules are back", 2 * TIMEOUT, look, |rules| {
            rules.contains(" drop")
        })
        .await?;
        ensure!(
            [
                "table inet other",
                "hook prerouting",
                "{ tcp, udp }",
                "timeout"
            ]
            .iter()
            .all(|text| rules.contains(text)),
            "{rules}"
        );
        Ok(())
    })
    .await
}
