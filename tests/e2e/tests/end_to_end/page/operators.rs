//! Tests two operators who work on the same alarm, each in a browser of their own.

use anyhow::{Result, ensure};
use e2e::Browser;

use super::{SCREEN, attack, be_operator, click_button, go_to, run_page_test, shows};

const ORDERS: &str = "#panel .orders";

/// Opens an object, and presses the button of its form, which must have this label.
async fn press_on(browser: &Browser, id: &str, label: &str) -> Result<()> {
    go_to(browser, &format!("#/objects/{id}")).await?;
    shows(browser, "#panel h1", id).await?;
    shows(browser, "#panel .verdict", "under attack").await?;
    shows(browser, "#panel .go", label).await?;
    click_button(browser, "#panel", label).await?;
    shows(browser, "#toast", "1 object acknowledged")
        .await
        .map(drop)
}

/// Opens the timeline of the open object's incident, and waits for its last step.
async fn open_timeline(browser: &Browser, last_step: &str) -> Result<String> {
    browser.point("#panel a[href*=incidents]", true).await?;
    shows(browser, "[aria-label=Story]", last_step).await
}

#[tokio::test(flavor = "multi_thread")]
async fn undo_reverts_only_its_own_action_and_the_incident_names_who_has_it() -> Result<()> {
    let flags = [("freshness", "1h")];
    run_page_test("page-operators", &flags, async |app, service, ann| {
        let second_browser = Browser::open(app, SCREEN, &[]).await?;
        let bob = &second_browser;
        bob.go(&service.url().await?).await?;
        be_operator(ann, "ann").await?;
        be_operator(bob, "bob").await?;
        attack(app, ["shop", "blog"].map(str::to_owned)).await?;

        // Ann's Undo comes after Bob has taken over.
        press_on(ann, "shop", "Acknowledge").await?;
        press_on(bob, "shop", "Take over").await?;
        click_button(ann, "#toast", "Undo").await?;
        shows(
            ann,
            "#toast",
            "Not undone for shop: bob has acknowledged it since",
        )
        .await?;
        let holder = service.api().await?.state("shop").await?.acknowledgement;
        ensure!(holder.and_then(|one| one.operator).as_deref() == Some("bob"));
        shows(ann, ORDERS, "Acknowledged by bob").await?;

        // Bob's own Undo gives it back to her.
        click_button(bob, "#toast", "Undo").await?;
        shows(ann, ORDERS, "Acknowledged by ann").await?;
        shows(ann, "[aria-label='What happened']", "undone by bob").await?;
        open_timeline(ann, "bob pressed Undo, so ann has it again").await?;

        press_on(ann, "blog", "Acknowledge").await?;
        click_button(ann, "#toast", "Undo").await?;
        shows(ann, "#toast", "Undone for 1 object").await?;
        press_on(bob, "blog", "Acknowledge").await?;
        let timeline = open_timeline(bob, "bob acknowledged it").await?;
        for step in ["ann acknowledged it", "ann undid the acknowledgement"] {
            ensure!(timeline.contains(step), "{timeline}");
        }
        shows(bob, "#panel .facts", "Acknowledged by\nbob").await?;
        second_browser.close().await
    })
    .await
}
