//! Tests that the page acts only on the object that the operator means, and that an error leaves with its cause.

use anyhow::{Result, ensure};
use e2e::{Browser, Service};
use serde_json::json;

use super::{
    ENTER, REFUSE, be_a_phone, be_operator, click_button, gives, go_to, post_reports, refuse,
    run_page_test, shows,
};

pub(super) async fn both_say(service: &Service, site: &str, verdict: &str) -> Result<()> {
    let report = |agent| json!({"object_id": site, "agent_id": agent, "verdict": verdict});
    post_reports(service, json!(["berlin", "paris"].map(report))).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_page_acts_on_the_right_object_and_forgets_old_errors() -> Result<()> {
    let flags = [("scenario", "site-down"), ("freshness", "1h")];
    run_page_test("page-mistakes", &flags, async |_, service, browser| {
        be_operator(browser, "ann").await?;
        both_say(service, "api.example", "UP").await?;
        both_say(service, "myapi.example", "DOWN").await?;
        shows(browser, "#rows", "myapi.example").await?;
        shows(browser, ".cards", "api.example").await?;
        only_an_exact_name_opens(browser).await?;
        a_silence_counts_its_objects_first(browser).await?;
        right_reports_end_the_warning(service, browser).await?;
        a_failed_acknowledgement_can_be_retried(service, browser).await
    })
    .await
}

pub(super) async fn search(browser: &Browser, text: &str) -> Result<()> {
    go_to(browser, "#/").await?;
    gives(
        browser,
        "return document.getElementById('find').value",
        json!(""),
    )
    .await?;
    browser.point("#find", true).await?;
    browser.press(&format!("{text}{ENTER}")).await
}

async fn only_an_exact_name_opens(browser: &Browser) -> Result<()> {
    let opened = "return document.querySelector('#panel h1')?.innerText ?? null";
    for spelling in ["api.example", "https://API.example/"] {
        search(browser, spelling).await?;
        gives(browser, opened, json!("api.example")).await?;
    }
    for part in ["myapi", "api"] {
        search(browser, part).await?;
        shows(browser, "#no-exact", &format!("“{part}”")).await?;
        gives(browser, opened, json!(null)).await?;
        shows(browser, "#rows", "myapi.example").await?;
    }
    shows(browser, ".cards", "api.example").await?;

    go_to(browser, "#/objects/api").await?;
    shows(browser, "#panel", "No agent has reported about an object").await?;
    let choices = browser.text("#panel .choice").await?;
    ensure!(
        !choices.contains("Silence") && choices.contains("Override"),
        "{choices}"
    );
    Ok(())
}

async fn a_silence_counts_its_objects_first(browser: &Browser) -> Result<()> {
    browser.press("m").await?;
    shows(browser, "dialog .go", "Silence 0 objects").await?;
    click_button(browser, "dialog", "All objects").await?;
    shows(browser, "dialog .go", "Silence 2 objects").await?;
    click_button(browser, "dialog", "8 h").await?;
    browser.point("dialog .go", true).await?;
    shows(browser, "#toast", "matches 2 objects").await?;
    go_to(browser, "#/silences").await?;
    shows(browser, "[aria-label=Active]", "Ends in 7 h 5").await?;
    click_button(browser, "[aria-label=Active]", "End").await?;
    shows(browser, "[aria-label=Active]", "None.").await?;
    go_to(browser, "#/").await
}

async fn right_reports_end_the_warning(service: &Service, browser: &Browser) -> Result<()> {
    let wrong = json!({"object_id": "api.example", "agent_id": "berlin", "verdict": "FINE"});
    ensure!(post_reports(service, wrong).await.is_err());
    shows(browser, "#headline", "Reports are being lost").await?;
    both_say(service, "api.example", "UP").await?;
    let warns = "return document.getElementById('headline').innerText.includes('lost')";
    gives(browser, warns, json!(false)).await
}

async fn a_failed_acknowledgement_can_be_retried(
    service: &Service,
    browser: &Browser,
) -> Result<()> {
    let whole_button = "const button = document.querySelector('#rows .taken button'); \
        return button?.getBoundingClientRect().right <= button?.closest('td').getBoundingClientRect().right && button.innerText";
    be_a_phone(browser).await?;
    browser.run(REFUSE, json!([])).await?;
    let fail = async || {
        refuse(browser, Some("PATCH")).await?;
        gives(browser, whole_button, json!("Acknowledge")).await?;
        click_button(browser, "#rows", "Acknowledge").await?;
        gives(browser, whole_button, json!("Try again")).await?;
        refuse(browser, None).await
    };
    fail().await?;
    both_say(service, "myapi.example", "UP").await?;
    shows(browser, "#headline", "All is calm").await?;
    both_say(service, "myapi.example", "DOWN").await?;
    fail().await?;
    click_button(browser, "#rows", "Try again").await?;
    shows(browser, "#rows .taken", "✓ ann").await.map(drop)
}
