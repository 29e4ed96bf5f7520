//! Runs the commands of `README.md` and `docs/learn/tutorial.md` in bash, and compares their output with the page.
//!
//! Two things differ from what a reader does. Instead of `docker compose up` or `make demo`, the test starts the same programs on the
//! test servers. And the port in the commands is replaced by the free port that the service has got.

use anyhow::{Context as _, Result, bail, ensure};
use e2e::{TIMEOUT, eventually, run_test};
use test_servers::{MailCatcher, MailOptions};
use tokio::process::Command;

const README: &str = include_str!("../../../../../README.md");
const TUTORIAL: &str = include_str!("../../../../../docs/learn/tutorial.md");
const COMPOSE: &str = include_str!("../../../../../compose.yaml");
const DEMO: &str = include_str!("../../../../../demo/src/tutorial.rs");

const START: &str = "docker compose up --wait";
const STOP: &str = "docker compose down --volumes";
const URL: &str = "http://127.0.0.1:8183";
const ROUTES: &str = "[[routes]]\nname = 'all'\nrecipients = ['ops@example.com']";

/// The language and the content of each code block.
fn blocks(page: &str) -> Vec<(&str, &str)> {
    let blocks = page.split("```").skip(1).step_by(2);
    let blocks = blocks.filter_map(|block| block.split_once('\n'));
    blocks
        .map(|(language, text)| (language, text.trim()))
        .collect()
}

/// Is `text` like `pattern`, in which `…` stands for any text?
fn is_like(text: &str, pattern: &str) -> bool {
    let Some((first, rest)) = pattern.split_once('…') else {
        return text == pattern;
    };
    text.strip_prefix(first).is_some_and(|text| {
        (0..=text.len()).any(|skipped| text.get(skipped..).is_some_and(|text| is_like(text, rest)))
    })
}

async fn run(command: &str, expected: &str) -> Result<()> {
    let mut bash = Command::new("bash");
    bash.args(["-e", "-o", "pipefail", "-c", command]);
    let output = bash.env("no_proxy", "127.0.0.1").output().await?;
    let printed = String::from_utf8(output.stdout)?;
    ensure!(
        output.status.success() && is_like(printed.trim(), expected),
        "{command}\nprinted ({}):\n{printed}\ninstead of:\n{expected}",
        output.status
    );
    Ok(())
}

/// A reader who has followed the README goes on with the tutorial, in the same demo.
#[tokio::test(flavor = "multi_thread")]
async fn the_readme_and_then_the_tutorial_print_what_they_show() -> Result<()> {
    for setting in [
        "command: [state-service, --scenario=site-down]",
        "127.0.0.1:${SITE_DOWN_PORT:-8183}:8080",
        "NOTIFIER_TO: ops@example.com",
    ] {
        ensure!(COMPOSE.contains(setting), "compose.yaml lacks {setting}");
    }
    for setting in ["\"127.0.0.1:8183\"", "\"site-down\"", "ops@example.com"] {
        ensure!(DEMO.contains(setting), "`make demo` lacks {setting}");
    }
    let tutorial = blocks(TUTORIAL);
    let [("sh", START), tutorial @ .., ("sh", STOP)] = &tutorial[..] else {
        bail!("the tutorial must begin with `{START}`, and end with `{STOP}`");
    };
    let mut steps = readme_example()?.steps;
    steps.extend(tutorial);
    follow(&steps, "site-down").await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_rule_file_of_the_readme_is_enough_for_its_example() -> Result<()> {
    let example = readme_example()?;
    let file = tempfile::NamedTempFile::with_suffix(".toml")?;
    std::fs::write(&file, example.rules)?;
    follow(&example.steps, &file.path().display().to_string()).await
}

struct Example {
    steps: Vec<(&'static str, &'static str)>,
    rules: &'static str,
}

fn readme_example() -> Result<Example> {
    let blocks = blocks(README);
    let [
        ("sh", start),
        steps @ ..,
        ("toml", rules),
        _diagram,
        _scenario,
        _mail_server,
        _backtest,
        _incidents,
        _sensors,
    ] = &blocks[..]
    else {
        bail!("the example must end with a rule file");
    };
    ensure!(start.starts_with("docker compose up "), "{start}");
    ensure!(matches!(steps, [("sh", _), .., ("mail", _)]), "{steps:?}");
    Ok(Example {
        steps: steps.to_vec(),
        rules,
    })
}

/// Starts `scenario` and a notifier, runs the commands in `steps`, and checks their output and the mails.
async fn follow(steps: &[(&str, &str)], scenario: &str) -> Result<()> {
    run_test("tutorial", async |app| {
        let mail = MailCatcher::start(MailOptions::default()).await?;
        let service = app.state_service("a", &[("scenario", scenario)])?;
        service.ready().await?;
        let smtp = format!("smtp://{}", mail.address());
        let url = service.url().await?;
        let defaults = [
            ("service-url", url.as_str()),
            ("group-wait", "3s"),
            ("group-interval", "1m"),
            ("keep-firing-for", ""),
        ];
        let notifier = app.notifier("n", &smtp, ROUTES, &defaults)?;
        notifier.ready().await?;

        let mut steps = steps.iter();
        while let Some(&(language, text)) = steps.next() {
            if language == "mail" {
                let (subject, body) = text.split_once("\n\n").unwrap_or((text, "…"));
                let subject = subject.strip_prefix("Subject: ").context("no subject")?;
                let sent = mail
                    .wait_for(|mail| mail.subject() == subject, TIMEOUT)
                    .await?;
                let sent = sent.text().replace("\r\n", "\n");
                ensure!(is_like(sent.trim(), body), "the mail is:\n{sent}");
                continue;
            }
            let ("sh", Some(("text", expected))) = (language, steps.next()) else {
                bail!("this is not a block `sh` with its output in a block `text`:\n{text}");
            };
            let command = text.replace(URL, url.trim_end_matches('/'));
            if command.contains(" -d ") {
                run(&command, expected).await?;
            } else {
                // A reader needs longer to paste a command than the archive needs to get its records.
                eventually("the output of a read", TIMEOUT, async || {
                    run(&command, expected).await
                })
                .await?;
            }
        }
        Ok(())
    })
    .await
}
