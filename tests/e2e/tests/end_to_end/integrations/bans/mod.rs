//! Three real edges share their bans and detect floods and attacks, as the guides describe it.

use std::{
    collections::BTreeSet,
    fs,
    sync::LazyLock,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use e2e::{Application, Service, TIMEOUT, eventually, run_test, until};
use futures_util::future::try_join_all;
use reqwest::Method;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use test_servers::{MailCatcher, MailOptions};
use tokio::process::Command;

mod attacks;
mod edge;
mod outage;

use edge::{BAN_SECONDS, BLOG, Edge, SHOP, output};

const EDGES: [&str; 3] = ["edge-1", "edge-2", "edge-3"];
const ADDRESS_BAN: &str = include_str!("../../../../../../scenarios/from-file/address-ban.toml");
const OFFICE: &str = "198.51.100.250";
const ROUTES: &str = "
[[routes]]
name = 'all'
recipients = ['ops@example.com']
[[routes]]
name = 'bans'
recipients = ['bans@example.com']
transitions = ['* -> BANNED', 'NEW -> BANNED']";
const FETCH_BANS: &str = "/etc/systemd/system/fetch-bans.service";

/// Starts an instance with these rules, or of site-attack if they are empty, at which each edge has its token.
fn start(app: &Application, name: &str, rules: &str, flags: &[(&str, &str)]) -> Result<Service> {
    let token = |name| {
        let hash: String = Sha256::digest(format!("token-of-{name}"))
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect();
        format!("[[tokens]]\nname = '{name}'\nsha256 = '{hash}'\nroles = ['report', 'read']\n")
    };
    let [access, file] = ["access", name].map(|name| {
        app.folder()
            .join(format!("{name}.toml"))
            .display()
            .to_string()
    });
    if !fs::exists(&access)? {
        fs::write(
            app.folder().join("instances.token"),
            "the-token-of-all-instances",
        )?;
        fs::write(
            &access,
            EDGES.map(token).concat() + "[instances]\ntoken_file = 'instances.token'",
        )?;
    }
    fs::write(&file, rules)?;
    let mut all = vec![("access-file", &*access)];
    all.extend((!rules.is_empty()).then_some(("scenario", &*file)));
    app.state_service(name, &[&all, flags].concat())
}

async fn ask(
    method: Method,
    url: &str,
    edge: &str,
    body: Option<&Value>,
) -> Result<reqwest::Response> {
    // Building a client takes long. Each test has its own runtime, so connections must not be shared.
    static CLIENT: LazyLock<reqwest::Client> = LazyLock::new(|| {
        e2e::api::client_builder()
            .pool_max_idle_per_host(0)
            .build()
            .expect("a client")
    });
    let request = CLIENT
        .request(method, url)
        .bearer_auth(format!("token-of-{edge}"));
    Ok(body
        .into_iter()
        .fold(request, reqwest::RequestBuilder::json)
        .send()
        .await?)
}

/// The list of the instance at `url`; `None` if it refuses.
async fn list(url: &str) -> Result<Option<BTreeSet<String>>> {
    let answer = ask(Method::GET, &format!("{url}/v1/list"), EDGES[0], None).await?;
    if answer.status() == 503 {
        return Ok(None);
    }
    Ok(Some(
        answer
            .error_for_status()?
            .text()
            .await?
            .lines()
            .map(str::to_owned)
            .collect(),
    ))
}

/// Lets a visitor look for admin pages of the blog, often enough for both detectors.
async fn probe(edge: &Edge, visitor: &str) -> Result<()> {
    for number in 0..12 {
        edge.visit(visitor, BLOG, &format!("/phpmyadmin/{number}"))
            .await?;
    }
    Ok(())
}

/// Checks that each edge answers each of these visitors with this status.
async fn all_get(edges: &[Edge], visitors: &[String], status: u16) -> Result<()> {
    for (edge, visitor) in edges
        .iter()
        .flat_map(|edge| visitors.iter().rev().map(move |visitor| (edge, visitor)))
    {
        let found = edge.visit(visitor, SHOP, "/index.html").await?;
        ensure!(
            found == status,
            "{visitor} gets {found} at {}",
            edge.folder.display()
        );
    }
    Ok(())
}

/// Repeats a check with pauses that leave the processors to the detectors. Any `time` but [`TIMEOUT`] is strict.
async fn within(what: &str, time: Duration, check: impl AsyncFn() -> Result<()>) -> Result<()> {
    let mut pace = tokio::time::interval(Duration::from_millis(250));
    let started = Instant::now();
    eventually(what, time, async || {
        pace.tick().await;
        check().await
    })
    .await?;
    let took = started.elapsed();
    ensure!(
        time == TIMEOUT || took <= time,
        "{what}: only after {took:?}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn what_two_edges_have_seen_is_refused_by_all_and_released_in_time() -> Result<()> {
    run_test("bans", async |app| {
        let rules = ADDRESS_BAN.replace("never = [", &format!("never = ['{OFFICE}',"));
        let (a, mut b) = (start(app, "a", &rules, &[])?, start(app, "b", &rules, &[])?);
        let sites = start(
            app,
            "sites",
            "",
            &[("application-id", &format!("{}-sites", app.id()))],
        )?;
        try_join_all([&a, &b, &sites].map(Service::ready)).await?;
        let (url, other, sites_url) = (a.url().await?, b.url().await?, sites.url().await?);
        let mut edges = Vec::new();
        for name in EDGES {
            let mut edge = Edge::start(app, name, &[("bans", &url), ("vote", &sites_url)]).await?;
            edge.start_unit(app, FETCH_BANS, &format!("{other}/v1/list"))?;
            edges.push(edge);
        }
        edges[0].start_crowdsec(app).await?;
        edges[1].start_crowdsec(app).await?;
        edges[2].start_fail2ban(app).await?;
        edges[2].start_nftables(app).await?;
        for edge in &mut edges {
            edge.report_bans(app, &format!("{other}/v1/hooks/bans"))?;
        }

        let address = |network: &str, n: usize| {
            if n < 90 {
                format!("{network}.{n}")
            } else {
                format!("2001:db8:{}:{n}::7", &network[..3])
            }
        };
        let attackers = Vec::from_iter((0..100).map(|n| address("198.51.100", n)));
        let mut harmless = Vec::from_iter((0..100).map(|n| address("203.0.113", n)));
        let banned: BTreeSet<String> = attackers
            .iter()
            .map(|one| one.replace("::7", "::/64"))
            .collect();
        for (n, visitor) in harmless.iter().enumerate() {
            probe(&edges[n % 3], visitor).await?;
        }
        for edge in EDGES {
            let around = json!({"object_id": "198.51.100.0/24", "verdict": "BANNED"});
            ensure!(
                ask(
                    Method::POST,
                    &format!("{url}/v1/reports"),
                    edge,
                    Some(&around)
                )
                .await?
                .status()
                    == 422
            );
        }
        try_join_all(edges.iter().map(|edge| probe(edge, OFFICE))).await?;
        harmless.push(OFFICE.to_owned());
        let summary = format!("{url}/v1/summary");
        within("each harmless visitor has one vote", TIMEOUT, async || {
            let summary: Value = ask(Method::GET, &summary, EDGES[0], None)
                .await?
                .json()
                .await?;
            ensure!(summary["objects"] == 100, "{summary}");
            Ok(())
        })
        .await?;

        let began = Instant::now();
        for (n, visitor) in attackers.iter().enumerate() {
            // The detectors manage only a few bans a second, so at most 25 attackers wait for them.
            if n % 25 == 0 {
                until(
                    "the earlier bans",
                    TIMEOUT,
                    async || Ok(list(&url).await?.unwrap_or_default().len()),
                    |count| *count == n,
                )
                .await?;
            }
            tokio::try_join!(
                probe(&edges[n % 3], visitor),
                probe(&edges[(n + 1) % 3], visitor)
            )?;
        }
        let (attacked, lasts) = (Instant::now(), Duration::from_secs(BAN_SECONDS));
        let trial = async {
            within("all edges refuse", Duration::from_secs(45), async || {
                all_get(&edges, &attackers, 403).await
            })
            .await?;
            println!(
                "attacked for {:?}, refused after {:?}",
                attacked - began,
                attacked.elapsed()
            );
            all_get(&edges, &harmless, 200).await?;
            within("nftables drops", TIMEOUT, async || {
                ensure!(
                    edges[2].drops(&attackers[89]).await && edges[2].drops(&attackers[99]).await
                );
                Ok(())
            })
            .await?;
            ensure!(!edges[2].drops(OFFICE).await);
            let blog = Some(BTreeSet::from([BLOG.to_owned()]));
            until(
                "CrowdSec names the site",
                TIMEOUT,
                async || list(&sites_url).await,
                |found| *found == blog,
            )
            .await?;

            // The bans begin after `began`, so all of them are in force until `lasts` has passed.
            b.kill().await?;
            let end = (began + lasts - Duration::from_secs(2))
                .min(Instant::now() + Duration::from_secs(15));
            let mut whole = 0;
            let mut pace = tokio::time::interval(Duration::from_millis(50));
            while let (found, true) = (list(&url).await?, Instant::now() < end) {
                ensure!(
                    found.as_ref().is_none_or(|found| *found == banned),
                    "after the kill: {found:?}"
                );
                whole += usize::from(found.is_some());
                pace.tick().await;
                probe(&edges[whole % 3], &attackers[whole % 100]).await?;
            }
            ensure!(whole > 0, "no list after the kill");

            let left = (lasts + Duration::from_secs(45)).saturating_sub(attacked.elapsed());
            within("all edges release", left, async || {
                ensure!(list(&url).await? == Some(BTreeSet::new()));
                all_get(&edges, &attackers, 200).await
            })
            .await?;
            println!("released after {:?}", attacked.elapsed());
            anyhow::Ok(())
        };
        let watch = async {
            let mut pace = tokio::time::interval(Duration::from_millis(100));
            loop {
                let found = list(&url).await?.unwrap_or_default();
                ensure!(found.is_subset(&banned), "{:?}", found.difference(&banned));
                pace.tick().await;
            }
        };
        tokio::select! { ended = trial => ended?, ended = watch => return ended }

        for (edge, log) in edges
            .iter()
            .flat_map(|edge| ["access", "sites"].map(|log| (edge, log)))
        {
            let log = fs::read_to_string(edge.folder.join(format!("var/log/nginx/{log}.log")))?;
            ensure!(
                log.contains("\" 404 ") && !log.contains("\" 403 "),
                "a refusal is in the log"
            );
        }
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flood_that_no_edge_sees_alone_is_mailed_and_one_edge_raises_nothing() -> Result<()> {
    run_test("floods", async |app| {
        // A tenth of the rates.
        let tenth = [
            ("cap = 500", "cap = 50"),
            ("step = 2", "step = 0.2"),
            ("margin = 200", "margin = 20"),
            ("from = 1000", "from = 100"),
        ];
        let rules =
            include_str!("../../../../../../scenarios/from-file/site-flood.toml").to_owned();
        let service = start(
            app,
            "a",
            &tenth
                .iter()
                .fold(rules, |rules, (old, new)| rules.replace(old, new)),
            &[],
        )?;
        let catcher = MailCatcher::start(MailOptions::default()).await?;
        let notifier = app.notifier(
            "notifier",
            &format!("smtp://{}", catcher.address()),
            ROUTES,
            &[("group-wait", "3s")],
        )?;
        try_join_all([&service, &notifier].map(Service::ready)).await?;
        let (url, mut edges) = (service.url().await?, Vec::new());
        for name in EDGES {
            let mut edge = Edge::start(app, name, &[("floods", &url)]).await?;
            edge.start_unit(app, "site-rates.service", "")?;
            edge.start_unit(app, "fetch-floods.service", "")?;
            edges.push(edge);
        }
        try_join_all(
            edges
                .iter()
                .map(|edge| edge.logs(app, "site-rates.service", "rates are reported")),
        )
        .await?;

        let million = json!({"requests_per_second": 1e6});
        let claim = ask(
            Method::POST,
            &format!("{url}/v1/objects/{BLOG}/reports?wait=30s"),
            EDGES[0],
            Some(&million),
        )
        .await?;
        ensure!(claim.status() == 200 && list(&url).await? == Some(BTreeSet::new()));
        // The log is rotated, as each night.
        fs::rename(
            edges[0].folder.join("var/log/nginx/sites.log"),
            edges[0].folder.join("sites.log.1"),
        )?;
        output(Command::new(edges[0].folder.join("bin/nginx")).args(["-s", "reopen"])).await?;

        let flood = async {
            let mut pace = tokio::time::interval(Duration::from_millis(25));
            for n in (0..500).cycle() {
                pace.tick().await;
                let visitor = format!("198.18.{}.{}", n / 250, n % 250);
                // A reload can close a connection.
                futures_util::future::join_all(
                    edges
                        .iter()
                        .map(|edge| edge.visit(&visitor, SHOP, "/index.html")),
                )
                .await;
            }
        };
        let trial = async {
            let began = Instant::now();
            let mails = catcher.wait_for_count(1, Duration::from_secs(15)).await?;
            println!(
                "mailed after {:?}:\n{}\n{}",
                began.elapsed(),
                mails[0].subject(),
                mails[0].text()
            );
            ensure!(mails[0].subject().contains(SHOP) && !mails[0].text().contains(BLOG));
            let is_flooded =
                async |site| Ok(edges[1].visit("192.0.2.9", site, "/flooded").await? == 429);
            until(
                "the edge knows of the flood",
                TIMEOUT,
                async || is_flooded(SHOP).await,
                |is| *is,
            )
            .await?;
            ensure!(!is_flooded(BLOG).await?);
            ensure!(
                edges[1]
                    .visit("192.0.2.10", SHOP, "/alias/index.html")
                    .await?
                    == 200
            );
            Ok(())
        };
        tokio::select! { ended = trial => ended?, () = flood => {} }
        until(
            "the end of the flood",
            TIMEOUT,
            async || list(&url).await,
            |found| *found == Some(BTreeSet::new()),
        )
        .await?;
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_protected_network_leaves_the_list_and_a_route_gets_the_bans() -> Result<()> {
    run_test("never", async |app| {
        let mut service = start(app, "a", ADDRESS_BAN, &[])?;
        let catcher = MailCatcher::start(MailOptions::default()).await?;
        let notifier = app.notifier(
            "notifier",
            &format!("smtp://{}", catcher.address()),
            ROUTES,
            &[],
        )?;
        try_join_all([&service, &notifier].map(Service::ready)).await?;
        let url = service.url().await?;
        // Of the states that it finds at its first start, a notifier reports only alarms. It writes its journal when it
        // has read them.
        let (topics, journal) = (app.topics()?, format!("{}.notifier", app.id()));
        until(
            "the notifier has read the past",
            TIMEOUT,
            async || Ok(topics.read(&journal).await?.len()),
            |records| *records > 0,
        )
        .await?;
        for (id, edge) in ["192.0.2.1", "198.51.100.0%2F24"]
            .into_iter()
            .flat_map(|id| EDGES.map(|edge| (id, edge)))
        {
            let url = format!("{url}/v1/objects/{id}/reports?wait=30s");
            ensure!(
                ask(
                    Method::POST,
                    &url,
                    edge,
                    Some(&json!({"verdict": "BANNED"}))
                )
                .await?
                .status()
                    == 200
            );
        }
        let look = async || {
            Ok(catcher
                .messages()
                .iter()
                .map(|mail| format!("{:?} {}\n{}", mail.to, mail.subject(), mail.text()))
                .collect::<String>())
        };
        let mails = until("both bans are mailed", TIMEOUT, look, |all| {
            all.contains("192.0.2.1") && all.contains("198.51.100.0/24")
        })
        .await?;
        ensure!(
            mails.contains("BANNED") && !mails.contains("ops@"),
            "{mails}"
        );
        let tag = async |url: &str| {
            anyhow::Ok(
                ask(Method::GET, &format!("{url}/v1/list"), EDGES[0], None)
                    .await?
                    .headers()["etag"]
                    .clone(),
            )
        };
        let old = tag(&url).await?;

        service.terminate().await?;
        let mut service = start(
            app,
            "a",
            &ADDRESS_BAN.replace("never = [", &format!("never = ['{OFFICE}',")),
            &[],
        )?;
        service.ready().await?;
        let url = service.url().await?;
        ensure!(
            list(&url).await? == Some(BTreeSet::from(["192.0.2.1".to_owned()]))
                && tag(&url).await? != old
        );
        let bans = ask(Method::GET, &format!("{url}/v1/routine"), EDGES[0], None)
            .await?
            .text()
            .await?;
        ensure!(
            bans.contains("not in the list: 198.51.100.0/24 is protected"),
            "{bans}"
        );

        service.terminate().await?;
        let service = start(app, "a", ADDRESS_BAN, &[("trusted-proxy", "192.0.2.0/28")])?;
        service.ready().await?;
        let url = service.url().await?;
        ensure!(list(&url).await? == Some(BTreeSet::from(["198.51.100.0/24".to_owned()])));
        ensure!(tag(&url).await? != old);
        let (url, ban) = (
            format!("{url}/v1/objects/192.0.2.2/reports"),
            json!({"verdict": "BANNED"}),
        );
        ensure!(
            ask(Method::POST, &url, EDGES[0], Some(&ban))
                .await?
                .status()
                == 422
        );
        Ok(())
    })
    .await
}
