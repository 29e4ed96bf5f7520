//! Makes the pictures of the manual.

use std::{env, fs, path::Path, time::Duration};

use anyhow::{Context as _, Result};
use common::schema::SiteAttackVerdict::{Clear, UnderAttack};
use e2e::{Application, Browser, TIMEOUT, until};
use reqwest::Method;
use serde_json::json;

use super::{agents::give_reason, be_a_phone, emulate, go_to, run_page_test, send, shows};
use crate::{failover::cluster::shared, report};

/// Writes a picture of the page to the folder in the environment variable `PICTURES`, encoded as Base64.
pub(super) async fn picture(browser: &Browser, name: &str) -> Result<()> {
    let folder = env::var("PICTURES").context("run scripts/page-pictures.sh")?;
    let picture = browser.ask(Method::GET, "/screenshot", None).await?;
    let file = Path::new(&folder).join(format!("page-{name}.png.base64"));
    fs::write(file, picture.as_str().unwrap_or_default())?;
    Ok(())
}

/// The sites in the pictures.
fn site(n: u32) -> String {
    let names = ["shop", "blog", "api", "www", "login", "cdn", "media", "pay"];
    format!("{}.town-{:02}.example", names[n as usize % 8], n / 8)
}

/// The rate of the attack on a site in the pictures, at a step of the storm; `None` if there is no attack. The attacks
/// come in three waves. Some grow, some fade, and some pause.
fn rate(n: u32, step: u32) -> Option<f64> {
    let first = [1, 7, 13].get(n as usize / 40)? + n % 40 / 10;
    let age = step.checked_sub(first)?;
    let pauses = n % 11 == 3 && (5..7).contains(&age);
    let has_ended = age
        > if n % 6 == 5 {
            4 + n % 7
        } else {
            22 - n / 10 + n % 5
        };
    let course = match n % 5 {
        2 => 60 - 2 * age.min(25),
        4 => 20,
        _ => 8 + 3 * age,
    };
    let rate = (20 + n * 7_919 % 190) * course + (n + step) * 7_919 % 700;
    (!pauses && !has_ended).then_some(f64::from(rate))
}

/// Sends the reports of all agents for one step of the storm in the pictures.
async fn storm(app: &Application, step: u32) -> Result<()> {
    let kinds = [
        "http-flood",
        "http-flood",
        "credential-stuffing",
        "http-flood",
        "slow-post",
    ];
    let one = |(n, agent): (u32, u32)| {
        let attack = rate(n, step).filter(|_| agent < 4);
        let verdict = attack.map_or(Clear, |_| UnderAttack);
        let mut report = report(&site(n), &format!("waf-{agent}"), verdict, step.into());
        report.attack_kind = attack.map(|_| kinds[n as usize % 5].to_owned());
        report.requests_per_second = Some(attack.unwrap_or(90.0) * (1.0 - f64::from(agent) / 30.0));
        report
    };
    let all = (0..130).flat_map(|n| (1..=4).map(move |agent| (n, agent)));
    send(app, all.map(one)).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "makes the pictures in docs/guides/page.md: run make pictures"]
async fn pictures() -> Result<()> {
    let flags = [
        ("quorum", "2"),
        ("freshness", "20s"),
        ("incident-ends-after", "10s"),
        ("partitions", "6"),
    ];
    run_page_test("pictures", &flags, async |app, a, browser| {
        let b = app.state_service("b", &flags)?;
        b.ready().await?;
        let api = a.api().await?;
        shared(&api, &[("a", 3), ("b", 3)]).await?;
        let desk = json!({"width": 1440, "height": 860, "deviceScaleFactor": 1, "mobile": false});
        let be_a_desk = async || emulate(browser, "Emulation.setDeviceMetricsOverride", desk.clone()).await;
        let scheme = async |value: &str| {
            let media = json!({"features": [{"name": "prefers-color-scheme", "value": value}]});
            emulate(browser, "Emulation.setEmulatedMedia", media).await
        };
        let take = async |name: &str, address: &str, selector: &str, text: &str| {
            go_to(browser, address).await?;
            shows(browser, selector, text).await?;
            // The headline changes its colour slowly.
            let script = "return document.getAnimations().every((one) => one.effect.target.matches('.badge'))";
            let look = async || browser.run(script, json!([])).await;
            until("nothing moves", TIMEOUT, look, |still| *still == true).await?;
            browser.run("document.activeElement.blur()", json!([])).await?;
            picture(browser, name).await
        };
        let acknowledge = async |sites: Vec<String>, operator: &str, note: &str| {
            let order = json!({"objects": sites, "action": "ACKNOWLEDGE", "operator": operator, "note": note});
            api.request(Method::PATCH, "/v1/objects?wait=10s", Some(&order)).await
        };
        be_a_desk().await?;
        storm(app, 0).await?;
        shows(browser, "#headline", "130 objects: clear").await?;

        // The storm needs real time, because the pictures show its course.
        let mut steps = tokio::time::interval(Duration::from_secs(3));
        for step in 1..=33 {
            steps.tick().await;
            storm(app, step).await?;
            match step {
                8 => drop(acknowledge((0..40).step_by(3).map(site).collect(), "ann", "rate limit is on").await?),
                15 => drop(acknowledge((42..80).step_by(5).map(site).collect(), "bob", "provider called").await?),
                19 => take("storm", "#/", ".group", "http-flood").await?,
                20 => {
                    take("object", &format!("#/objects/{}", site(6)), "#panel", "No message").await?;
                    scheme("dark").await?;
                    take("dark", "#/cluster", ".cluster", "All 6 partitions").await?;
                    scheme("light").await?;
                }
                21 => {
                    be_a_phone(browser).await?;
                    take("phone", "#/", ".group", "http-flood").await?;
                    be_a_desk().await?;
                }
                _ => {}
            }
        }
        storm(app, 99).await?;
        take("night", "#/night", ".report", "all ended").await?;

        // One more attack, whose agents then fall silent.
        let shop = "shop.example.com";
        steps.reset();
        for step in 100..113 {
            steps.tick().await;
            storm(app, step).await?;
            let reports = (1..=3).map(|agent| {
                let mut report = report(shop, &format!("waf-{agent}"), UnderAttack, step.into());
                report.requests_per_second = Some(f64::from((step - 98).pow(2) * 58 + 170 - agent));
                report
            });
            send(app, reports).await?;
        }
        take("attack", "#/", "#rows", shop).await?;
        for step in 113..123 {
            steps.tick().await;
            storm(app, step).await?;
        }
        take("silent", &format!("#/objects/{shop}"), "#panel", "0 votes").await?;
        a.pause()?;
        take("not-live", "#/", "#live", "NOT LIVE").await?;
        a.resume()
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "makes a picture in docs/guides/page.md: run make pictures"]
async fn picture_of_agents() -> Result<()> {
    let expected = "waf-1=5m,waf-2=5m,waf-3=5m,waf-4=5m,probe-paris=5s";
    let flags = [("freshness", "10s"), ("expect-agent", expected)];
    run_page_test("picture-agents", &flags, async |app, a, browser| {
        let desk = json!({"width": 1440, "height": 640, "deviceScaleFactor": 1, "mobile": false});
        emulate(browser, "Emulation.setDeviceMetricsOverride", desk).await?;
        browser
            .run("localStorage.setItem('operator', 'ann')", json!([]))
            .await?;
        let api = a.api().await?;
        let reporting = async {
            let mut steps = tokio::time::interval(Duration::from_secs(2));
            for step in 1..100 {
                steps.tick().await;
                let one = |(n, agent)| {
                    let verdict = if agent == 3 { UnderAttack } else { Clear };
                    report(&site(n), &format!("waf-{agent}"), verdict, step)
                };
                let all = (0..130).flat_map(|n| (1..=4).map(move |agent| (n, agent)));
                send(app, all.map(one)).await?;
            }
            anyhow::bail!("the picture was not taken")
        };
        let taking = async {
            go_to(browser, "#/agents").await?;
            shows(browser, "[data-key='waf-3']", "disagrees").await?;
            let wrong = json!({"object_id": site(0), "agent_id": "probe-paris", "verdict": "DOWN"});
            api.request(Method::POST, "/v1/reports", Some(&wrong))
                .await?;
            shows(browser, "#panel", "Refused").await?;
            browser.point("[aria-label='Mute waf-4']", true).await?;
            give_reason(browser, "new rules are being tested").await?;
            shows(browser, "[data-key='waf-4']", "130 muted votes").await?;
            let look = async || browser.text("#toast:not([hidden])").await;
            until("the result is gone", TIMEOUT, look, String::is_empty).await?;
            browser
                .run("document.activeElement.blur()", json!([]))
                .await?;
            picture(browser, "agents").await?;
            be_a_phone(browser).await?;
            picture(browser, "agents-phone").await
        };
        tokio::select! {
            failed = reporting => failed,
            taken = taking => taken,
        }
    })
    .await
}

/// The agents and the links are like those in `compose.yaml`.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "makes the picture in README.md: run make pictures"]
async fn picture_of_the_demo() -> Result<()> {
    const LINKS: &str = "site-attack=http://127.0.0.1:8080,site-down=http://127.0.0.1:8183,Mails=http://127.0.0.1:8025";
    const BLOG: &str = "simulate --rate=2 --object=blog.example.com --attacked=0 --alarming=1";
    const OTHERS: &str = "simulate --rate=10 --attack=shop.example.com@3s --ramp-up=2s --attacked=0 \
        --object=docs.example.com --object=login.example.com --object=news.example.com --object=pay.example.com";
    let flags = [("page-link", LINKS), ("freshness", "60s")];
    run_page_test("picture-demo", &flags, async |app, _, browser| {
        let desk = json!({"width": 1440, "height": 800, "deviceScaleFactor": 1, "mobile": false});
        emulate(browser, "Emulation.setDeviceMetricsOverride", desk).await?;
        let blog = app.agents("blog", &Vec::from_iter(BLOG.split(' ')))?;
        let others = app.agents("others", &Vec::from_iter(OTHERS.split(' ')))?;
        shows(browser, "#rows", "5 of 5").await?;
        shows(browser, ".cards", "only 1 of 5").await?;
        // The trend needs some time.
        shows(browser, "#rows td.since", "20 s").await?;
        picture(browser, "demo").await?;
        let phone = json!({"width": 390, "height": 844, "deviceScaleFactor": 2, "mobile": true});
        emulate(browser, "Emulation.setDeviceMetricsOverride", phone).await?;
        picture(browser, "demo-phone").await?;
        blog.stop().await?;
        others.stop().await.map(drop)
    })
    .await
}
