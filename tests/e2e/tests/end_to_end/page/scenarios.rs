//! Tests one page for several scenarios: its headline, its search, and maintenance.

use anyhow::{Result, ensure};
use e2e::{Api, Browser, TIMEOUT, run_test, until};
use reqwest::Method;
use serde_json::json;

use super::{
    KEEP_NEWS, REFUSE, SCREEN, fill_in, gives, go_to,
    installation::{Installation, report_all, write},
    refuse, shows,
};

const HEALTH: &str = "https://shop.acme.example/health";

#[tokio::test(flavor = "multi_thread")]
async fn one_page_covers_all_scenarios_and_plans_maintenance() -> Result<()> {
    run_test("one", async |app| {
        let (prefix, scenarios) = (format!("{}-", app.id()), ["site-down", "site-flood"]);
        let mut installation = Installation::start(app, &prefix, &scenarios).await?;
        let (down, flood) = (&installation.apis[0], &installation.apis[1]);
        let browser = Browser::open(app, SCREEN, &[]).await?;
        browser.go(&installation.url).await?;
        browser
            .run(
                &format!("localStorage.setItem('operator', 'ann'); {REFUSE}"),
                json!([]),
            )
            .await?;
        shows(&browser, "#rest", "Waiting for the first report").await?;
        let sites = [HEALTH, "blog.acme.example", "other.example"];
        report_all(down, &sites, json!({"verdict": "UP"})).await?;
        shows(&browser, "#headline.normal", "no reports in").await?;
        let load = async |rate: u32| {
            report_all(
                flood,
                &["shop.acme.example"],
                json!({"requests_per_second": rate}),
            )
            .await
        };
        load(10).await?;
        shows(&browser, "#headline.normal", "no alarm in 2 scenarios").await?;
        refuse(&browser, Some("v1/agents")).await?;
        shows(&browser, "#headline h1", "list of agents cannot be read").await?;
        refuse(&browser, None).await?;

        let cards =
            "return [...document.querySelectorAll('.cards li')].map((card) => card.dataset.key)";
        for (find, hits) in [
            ("P.ACME", json!([HEALTH])),
            ("*.acme.example", json!([sites[1], HEALTH])),
        ] {
            go_to(&browser, &format!("#/?find={find}")).await?;
            gives(&browser, cards, hits).await?;
        }
        maintenance(&browser, down, flood).await?;

        go_to(&browser, "#/").await?;
        browser.run(KEEP_NEWS, json!([])).await?;
        load(500).await?;
        shows(
            &browser,
            "#headline h1",
            "site-flood · shop.acme.example: under attack",
        )
        .await?;
        shows(&browser, "#news", "shop.acme.example: under attack").await?;
        report_all(down, &[HEALTH], json!({"verdict": "DOWN"})).await?;
        shows(&browser, "#rows", HEALTH).await?;
        browser.point("#elsewhere a", true).await?;
        shows(&browser, "#scenarios [aria-current]", "site-flood").await?;
        shows(&browser, "#panel .elsewhere", HEALTH).await?;

        load(10).await?;
        report_all(down, &[HEALTH], json!({"verdict": "UP"})).await?;
        browser.go(&installation.url).await?;
        shows(&browser, ".cards li:has(.days .critical)", "1 incident").await?;
        shows(&browser, "#headline", "All is calm").await?;
        installation.services[2].kill().await?;
        shows(&browser, "#headline h1", "site-flood cannot be read").await?;
        browser.close().await
    })
    .await
}

/// Begins with the pattern `*.acme.example` in the search, and leaves no silence or override.
async fn maintenance(browser: &Browser, down: &Api, flood: &Api) -> Result<()> {
    // One scenario fails at first. The second attempt must not give the other one a second silence.
    refuse(browser, Some("site-flood/v1/silences/")).await?;
    browser.press("m").await?;
    shows(browser, "dialog .coverage", " objects").await?;
    fill_in(browser, json!({"note": "<b>new</b> disks"})).await?;
    browser.point("dialog .go", true).await?;
    shows(browser, "dialog output", "site-flood: refused by the test").await?;
    refuse(browser, None).await?;
    browser.point("dialog .go", true).await?;
    shows(browser, "#toast", "The silence is active").await?;
    shows(browser, "#headline", "1 silence").await?;
    let look = async || Ok(flood.state("shop.acme.example").await?.silence);
    until("a silence", TIMEOUT, look, Option::is_some).await?;
    go_to(browser, "#/objects/blog.acme.example").await?;
    let orders = shows(browser, "#panel .orders", "Show the silence").await?;
    ensure!(
        orders.contains("ann: <b>new</b> disks") && !orders.contains("End"),
        "{orders}"
    );

    browser.point("#panel .orders a", true).await?;
    shows(browser, "[aria-label=Active]", "all scenarios").await?;
    browser.point(".silences .go", true).await?;
    let sites = Vec::from_iter((0..20).map(|n| format!("site-{n}.example"))).join("\n");
    let later = json!({"objects": sites, "start": "2099-01-01T22:00", "end": "2099-01-02T02:00", "scope": "this"});
    fill_in(browser, later).await?;
    browser.point("dialog .go", true).await?;
    shows(browser, "[aria-label=Planned]", "only in").await?;
    write(
        flood,
        Method::PUT,
        "objects/shop.acme.example",
        json!({"verdict": "CLEAR"}),
    )
    .await?;
    shows(browser, "#headline", "1 planned silence").await?;
    shows(browser, "#headline", "1 override").await?;
    for section in ["Active", "Planned", "Overrides"] {
        let section = format!("[aria-label={section}]");
        browser.point(&format!("{section} button"), true).await?;
        shows(browser, &section, "None.").await?;
    }
    for api in [down, flood] {
        let left = api.request(Method::GET, "/v1/silences", None).await?.body;
        ensure!(left["silences"] == json!([]), "{left}");
    }
    Ok(())
}
