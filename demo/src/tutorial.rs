//! After the story, runs the scenario `site-down` and its notifier for `docs/learn/tutorial.md`, as `compose.yaml` does.

use std::{net::TcpListener, time::Duration};

use anyhow::{Result, ensure};
use e2e::{Application, Service};
use test_servers::{MailCatcher, MailOptions};

use crate::narrator::Narrator;

/// The address in the commands of the tutorial and the README.
const ADDRESS: &str = "127.0.0.1:8183";
const ROUTES: &str = "[[routes]]\nname = 'all'\nrecipients = ['ops@example.com']";
/// The notifier's own defaults, which [`Application::notifier`] would replace by shorter times.
const DEFAULT_TIMES: [(&str, &str); 3] = [
    ("group-wait", "3s"),
    ("group-interval", "1m"),
    ("keep-firing-for", ""),
];

/// The programs that the reader of the tutorial uses.
pub(crate) struct Tutorial {
    mail: MailCatcher,
    service: Service,
    notifier: Service,
}

impl Tutorial {
    /// Starts the programs in the folder of `app`, and waits until they are ready.
    pub(crate) async fn start(app: &Application) -> Result<Self> {
        let id = format!("{}-site-down", app.id());
        let own_id = [("application-id", id.as_str())];
        let mail = MailCatcher::start(MailOptions::default()).await?;
        let flags = [
            ("scenario", "site-down"),
            ("listen", free_address()),
            ("partitions", "1"),
        ];
        let service = app.state_service("site-down", &[&own_id[..], &flags].concat())?;
        service.ready().await?;

        let url = service.url().await?;
        let urls = [("api-url", url.as_str()), ("service-url", url.as_str())];
        let flags = [&own_id[..], &urls, &DEFAULT_TIMES].concat();
        let smtp = format!("smtp://{}", mail.address());
        let notifier = app.notifier("site-down-notifier", &smtp, ROUTES, &flags)?;
        notifier.ready().await?;
        Ok(Self {
            mail,
            service,
            notifier,
        })
    }

    /// Says where the tutorial's commands go.
    pub(crate) async fn invite(&self, narrator: &Narrator) -> Result<()> {
        let url = self.service.url().await?;
        println!("\n{}", narrator.strong("Or follow docs/learn/tutorial.md:"));
        narrator.note(&format!("site-down   {url}   its emails appear below"));
        if !url.contains(ADDRESS) {
            narrator.note(&format!(
                "{ADDRESS} is in use, so replace it in the commands"
            ));
        }
        Ok(())
    }

    /// Prints each email as it arrives. Never returns.
    pub(crate) async fn show_mails(&self, narrator: &Narrator) {
        let mut shown = 0;
        loop {
            let next = self.mail.wait_for_count(shown + 1, Duration::from_hours(1));
            for mail in next.await.unwrap_or_default().iter().skip(shown) {
                println!(
                    "\n{}",
                    narrator.strong(format!("Subject: {}", mail.subject()))
                );
                for line in mail.text().lines() {
                    narrator.note(line);
                }
                shown += 1;
            }
        }
    }

    /// Sends SIGTERM to both programs, unless they have ended. Fails if an exit code is not 0.
    pub(crate) async fn stop(mut self) -> Result<()> {
        for service in [&mut self.notifier, &mut self.service] {
            if matches!(service.ended(), Ok(None)) {
                let code = service.terminate().await?;
                ensure!(code == 0, "{} left with exit code {code}", service.name());
            }
        }
        Ok(())
    }
}

/// [`ADDRESS`], or any free port if that one is in use.
fn free_address() -> &'static str {
    match TcpListener::bind(ADDRESS) {
        Ok(_) => ADDRESS,
        Err(_) => "127.0.0.1:0",
    }
}
