//! Tests and measures the page with many objects.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use common::schema::SiteAttackVerdict::{Clear, UnderAttack};
use e2e::{Application, Browser, TIMEOUT, until};
use reqwest::Method;
use serde_json::{Value, json};

use super::{attack, devtools, emulate, go_to, place, run_page_test, send, shows};
use crate::report;

/// Records when the first row appears, in ms since the navigation began.
const FIRST_ROW: &str = "const look = () => document.querySelector('#rows tr') \
    ? window.firstRowMs = performance.now() : requestAnimationFrame(look); look()";

/// Lets an agent report that this many objects are normal.
async fn normal_objects(app: &Application, count: u32) -> Result<()> {
    let load = format!(
        "simulate --agents 1 --objects {count} --count {count} --rate max --attacked 0 --false-positives 0 \
        --reordered 0 --repeated 0"
    );
    let load: Vec<&str> = load.split_whitespace().collect();
    app.agents("load", &load)?.finished().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_storm_among_100_000_objects_is_acknowledged_with_one_click() -> Result<()> {
    let flags = [("quorum", "1"), ("freshness", "1h")];
    run_page_test("storm", &flags, async |app, service, browser| {
        normal_objects(app, 100_000).await?;
        attack(app, (0..7).map(|n| format!("shop-{n}.example"))).await?;
        let url = service.url().await?;
        let api = service.api().await?;
        let look = async || Ok(api.request(Method::GET, "/v1/summary", None).await?.body);
        let all = |summary: &Value| {
            let verdicts = summary["verdicts"].as_array().into_iter().flatten();
            let counts: Vec<&Value> = verdicts.map(|verdict| &verdict["objects"]).collect();
            counts == [&json!(100_000), &json!(7), &json!(0)]
        };
        until("all objects are there", TIMEOUT * 4, look, all).await?;

        // The first screen must need less than 160 KB. Its loading time is only printed, because it depends on the
        // machine.
        let begun = Instant::now();
        let attacked = "/v1/objects?verdict=UNDER_ATTACK";
        let attacked = api.request(Method::GET, attacked, None).await?;
        let search_ms = begun.elapsed().as_secs_f64() * 1e3;
        emulate(browser, "Network.enable", json!({})).await?;
        emulate(
            browser,
            "Network.setCacheDisabled",
            json!({"cacheDisabled": true}),
        )
        .await?;
        let script = json!({"source": FIRST_ROW});
        emulate(browser, "Page.addScriptToEvaluateOnNewDocument", script).await?;
        browser.go("about:blank").await?;
        browser.go(&format!("{url}/#/?group=none")).await?;
        shows(browser, "#verdicts", "100,000").await?;
        shows(browser, "#rows tr:nth-child(7)", "shop-").await?;
        let look = "return [window.firstRowMs, ['navigation', 'resource']\
            .flatMap((type) => performance.getEntriesByType(type))\
            .reduce((sum, entry) => sum + entry.transferSize, 0)]";
        let seen = browser.run(look, json!([])).await?;
        // The browser does not count the bytes of an open stream. So add the size of the states that came through it.
        let states = u64::try_from(attacked.body.to_string().len())?;
        let bytes = seen[1].as_u64().context("bytes")? + states;
        let first_row_ms = seen[0].as_f64().context("a time")?;
        let seen = format!(
            "{first_row_ms:.0} ms, after a first search of {search_ms:.0} ms; {bytes} bytes"
        );
        println!("the first screen: {seen}");
        ensure!(bytes < 160_000, "{seen}");

        // The page reads normal objects from the API, 100 at a time.
        browser.point("#verdicts a:last-child", true).await?;
        shows(browser, "#rest", "100 objects by name").await?;
        browser.point("#rest button", true).await?;
        shows(browser, "#rest", "200 objects by name").await?;
        browser.point("#verdicts a:last-child", true).await?;

        attack(app, (7..197).map(|n| format!("shop-{n}.example"))).await?;
        shows(browser, "#verdicts a", "197").await?;
        // New rows above must not move the row under the mouse in a list that is scrolled.
        let scrolled = "document.getElementById('scroll').scrollTop = 1500; \
            return document.elementFromPoint(300, 500).closest('tr').dataset.id";
        let row = browser.run(scrolled, json!([])).await?;
        let row = row.as_str().context("a row")?;
        let since = format!("#rows tr[data-id='{row}'] .since");
        browser.point(&since, false).await?;
        let before = place(browser, row).await?;
        attack(app, (197..200).map(|n| format!("shop-{n}.example"))).await?;
        shows(browser, "#verdicts a", "200").await?;
        let after = place(browser, row).await?;
        ensure!(
            (before - after).abs() < 0.5,
            "the row moved from {before} to {after}"
        );
        browser
            .run("document.getElementById('scroll').scrollTop = 0", json!([]))
            .await?;
        many_rows_fit_in_light_and_dark(browser).await?;
        browser
            .run("localStorage.setItem('operator', 'ann')", json!([]))
            .await?;
        browser.point("#headline", false).await?;
        go_to(browser, "#/").await?;
        shows(browser, "#headline", "0 of 200 acknowledged").await?;
        shows(browser, ".group", "show 196 more").await?;
        browser.point(".group a", true).await?;
        shows(browser, "#rows tr:nth-child(201)", "shop-").await?;
        browser.point(".group button", true).await?;
        // Count the rows in the page. A request to the API would search all objects at each check.
        let count = "return document.querySelectorAll('#rows .taken b').length";
        let look = async || browser.run(count, json!([])).await;
        until("all are acknowledged", TIMEOUT * 4, look, |n| *n == 200).await?;
        ensure!(
            api.state("shop-199.example")
                .await?
                .acknowledgement
                .is_some()
        );
        shows(browser, "#toast", "200 objects acknowledged").await?;
        browser.press("u").await?;
        until("none is acknowledged", TIMEOUT * 4, look, |n| *n == 0).await?;
        Ok(())
    })
    .await
}

/// Records when the headline is calm and the objects have their days, in ms since the navigation began.
const CALM_PAGE: &str = "const look = () => document.querySelector('body:has(#headline.normal) .days .normal') \
    ? window.calmMs = Math.round(performance.now()) : requestAnimationFrame(look); look()";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "compares times: run make bench-page"]
async fn the_calm_page_loads_as_fast_with_100_000_objects_as_with_1_000() -> Result<()> {
    let flags = [("quorum", "1"), ("freshness", "2h")];
    run_page_test("calm-load", &flags, async |app, service, browser| {
        let _standby = app.state_service("b", &flags)?;
        let api = service.api().await?;
        let script = json!({"source": CALM_PAGE});
        emulate(browser, "Page.addScriptToEvaluateOnNewDocument", script).await?;
        let mut medians = Vec::new();
        for count in [1_000, 100_000] {
            normal_objects(app, count).await?;
            let look = async || Ok(api.request(Method::GET, "/v1/summary", None).await?.body);
            until("all objects are there", TIMEOUT * 4, look, |summary| {
                summary["objects"] == count
            })
            .await?;
            shows(browser, "#headline", "All is calm").await?;
            let mut times = Vec::new();
            for _ in 0..15 {
                browser.go("about:blank").await?;
                emulate(browser, "Network.clearBrowserCache", json!({})).await?;
                browser.go(api.url()).await?;
                let look = async || {
                    Ok(browser
                        .run("return window.calmMs", json!([]))
                        .await?
                        .as_u64())
                };
                times.extend(until("the calm page", TIMEOUT, look, Option::is_some).await?);
            }
            times.sort_unstable();
            println!("the calm page with {count} objects: {times:?} ms");
            medians.push(times[times.len() / 2]);
        }
        ensure!(medians[1] <= 2 * medians[0], "{medians:?} ms");
        Ok(())
    })
    .await
}

/// Checks a page with at least 40 ungrouped attacked objects.
async fn many_rows_fit_in_light_and_dark(browser: &Browser) -> Result<()> {
    let screen = json!({"width": 1920, "height": 1080, "deviceScaleFactor": 1, "mobile": false});
    emulate(browser, "Emulation.setDeviceMetricsOverride", screen).await?;
    let look = "return [...document.querySelectorAll('#rows tr')]\
        .filter((row) => row.getBoundingClientRect().bottom <= innerHeight).length";
    let rows = browser.run(look, json!([])).await?;
    ensure!(rows.as_u64() >= Some(24), "{rows} rows fit");
    for scheme in ["dark", "light"] {
        let scheme = json!({"features": [{"name": "prefers-color-scheme", "value": scheme}]});
        emulate(browser, "Emulation.setEmulatedMedia", scheme.clone()).await?;
        let is_light = scheme["features"][0]["value"] == "light";
        ensure!(is_dark_on_light(browser).await? == is_light, "{scheme}");
    }
    emulate(browser, "Emulation.clearDeviceMetricsOverride", json!({})).await
}

/// In an hour of this storm, 1,000 sites are attacked at any time, and each of 12,000 attacks ends after five minutes.
/// `STORM_MINUTES` says how long these events take; the default is the real hour.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes an hour: run make bench-page"]
async fn an_hour_of_storm_is_measured() -> Result<()> {
    const STEPS: u32 = 120;
    let minutes = std::env::var("STORM_MINUTES").map_or(Ok(60), |minutes| minutes.parse())?;
    let flags = [
        ("quorum", "1"),
        ("freshness", "2h"),
        ("incident-ends-after", "1s"),
    ];
    run_page_test("hour", &flags, async |app, service, browser| {
        browser.go("about:blank").await?;
        normal_objects(app, 100_000).await?;
        let vote = |n: u32, verdict, step: u32| {
            let mut report = report(
                &format!("shop-{}.example", n % 2_000),
                "waf-1",
                verdict,
                step.into(),
            );
            report.requests_per_second = Some(f64::from((n + step) * 7_919 % 9_000));
            report
        };
        send(app, (0..1_000).map(|n| vote(n, UnderAttack, 0))).await?;
        let api = service.api().await?;
        let look = async || Ok(api.request(Method::GET, "/v1/summary", None).await?.body);
        until("all objects are there", TIMEOUT * 4, look, |summary| {
            summary["objects"] == 101_000
        })
        .await?;
        let script = json!({"source": FIRST_ROW});
        emulate(browser, "Page.addScriptToEvaluateOnNewDocument", script).await?;
        for visit in [
            "first visit since the start of the service",
            "second visit",
            "third visit",
        ] {
            browser.go("about:blank").await?;
            emulate(browser, "Network.clearBrowserCache", json!({})).await?;
            browser.go(api.url()).await?;
            shows(browser, "#headline", "0 of 1,000 acknowledged").await?;
            let ms = browser
                .run("return Math.round(window.firstRowMs)", json!([]))
                .await?;
            println!("the first screen, {visit}: {ms} ms");
            shows(browser, ".names", "1,000 objects").await?;
        }

        println!(
            "from a report to the screen: {:?} ms",
            times_until_shown(app, browser).await?
        );

        let mut steps = tokio::time::interval(Duration::from_mins(minutes) / STEPS);
        let mut megabytes = 0.0;
        for step in 1..=STEPS {
            steps.tick().await;
            let ended = (step * 100 - 100..step * 100).map(|n| vote(n, Clear, step));
            let begun = (step * 100 + 900..step * 100 + 1_000).map(|n| vote(n, UnderAttack, step));
            send(app, ended.chain(begun)).await?;
            if step % 20 == 0 {
                emulate(browser, "HeapProfiler.collectGarbage", json!({})).await?;
                let heap = devtools(browser, "Runtime.getHeapUsage", json!({})).await?;
                // The objects of the scripts, the elements, and the buffers and long strings.
                let parts = ["usedSize", "embedderHeapUsedSize", "backingStorageSize"];
                megabytes = parts
                    .iter()
                    .filter_map(|part| heap[part].as_f64())
                    .sum::<f64>()
                    / 1e6;
                println!(
                    "after the events of {} minutes: {megabytes:.1} MB",
                    step / 2
                );
            }
        }
        shows(browser, "#live", "● live").await?;
        ensure!(megabytes > 0.0 && megabytes <= 30.0, "{megabytes} MB");
        Ok(())
    })
    .await
}

/// Attacks nine more sites during a storm of 1,000. Returns the sorted times from each report to the frame that counts it.
async fn times_until_shown(app: &Application, browser: &Browser) -> Result<Vec<i64>> {
    let watch = "window.shownMs = {}; const look = () => { \
        shownMs[document.getElementById('headline').textContent.match(/of 1,00(\\d) acknowledged/)?.[1]] ??= Date.now(); \
        requestAnimationFrame(look) }; look()";
    browser.run(watch, json!([])).await?;
    let (topics, mut times) = (app.topics()?, Vec::new());
    // The first report looks up its schema.
    topics
        .report(&report("calm.example", "waf-1", Clear, 1))
        .await?;
    for n in 1..=9 {
        let report = report(&format!("late-{n}.example"), "waf-1", UnderAttack, 1);
        topics.report(&report).await?;
        let look = async || {
            Ok(browser
                .run("return shownMs[arguments[0]]", json!([n]))
                .await?
                .as_i64())
        };
        let shown_ms = until("the attack is shown", TIMEOUT, look, Option::is_some).await?;
        times.extend(shown_ms.map(|shown_ms| shown_ms - report.observed_at_ms));
    }
    times.sort_unstable();
    Ok(times)
}

/// Returns whether a text is darker than the page behind it.
async fn is_dark_on_light(browser: &Browser) -> Result<bool> {
    // A canvas converts all kinds of colours to red, green and blue.
    let look = "const canvas = new OffscreenCanvas(1, 1).getContext('2d'); \
        const light = (colour) => { \
            canvas.fillStyle = colour; \
            canvas.fillRect(0, 0, 1, 1); \
            return canvas.getImageData(0, 0, 1, 1).data.slice(0, 3).reduce((sum, one) => sum + one, 0); \
        }; \
        const { color, backgroundColor } = getComputedStyle(document.documentElement); \
        return light(backgroundColor) - light(color)";
    let difference = browser.run(look, json!([])).await?;
    let difference = difference.as_f64().context("two colours")?;
    ensure!(
        difference.abs() > 382.0,
        "too little contrast: {difference}"
    );
    Ok(difference > 0.0)
}
