//! The notifier compares the fields in its routes with those of a real state service.

use anyhow::{Result, ensure};
use e2e::{TIMEOUT, run_test, until};
use test_servers::{MailCatcher, MailOptions};

const RULES: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../examples/sensors/hosts.toml"
);
const ROUTES: &str = r#"
[[routes]]
name = "shop"
recipients = ["shop-team@example.com"]
outages = true
fields = { taem = "shop" }
"#;

#[tokio::test(flavor = "multi_thread")]
async fn a_misspelt_field_in_a_route_is_logged_and_fails_the_test() -> Result<()> {
    run_test("route-fields", async |app| {
        let service = app.state_service("a", &[("scenario", RULES)])?;
        service.ready().await?;
        let mail = MailCatcher::start(MailOptions::default()).await?;
        let (smtp, url) = (format!("smtp://{}", mail.address()), service.url().await?);
        let expected = format!("{} has only team", app.id());

        let notifier = app.notifier("notifier", &smtp, ROUTES, &[("service-url", &url)])?;
        let look = async || Ok(notifier.log().text());
        until("the warning", TIMEOUT, look, |log| log.contains(&expected)).await?;

        let routes = "--routes=notifier.routes.toml";
        let test = ["test", routes, "--smtp-url", &smtp, "--service-url", &url];
        let (code, said) = app.command("notifier", &test).await?;
        ensure!(code == Some(1) && said.contains(&expected), "{said}");
        Ok(())
    })
    .await
}
