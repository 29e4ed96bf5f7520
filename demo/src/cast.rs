//! The programs that the demo starts: a mail catcher, two state services, a notifier and simulated agents.

use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};
use test_servers::{MailCatcher, MailOptions, port::Port};

use e2e::api::Api;
use e2e::{Agents, Application, Service};

/// The site that comes under attack.
pub(crate) const SHOP: &str = "shop.example.com";
/// A site that is never attacked. An operator overrides its state.
pub(crate) const BLOG: &str = "blog.example.com";
/// A site that is never attacked, although one agent says so.
pub(crate) const NEWS: &str = "news.example.com";
pub(crate) const SITES: [&str; 5] = [SHOP, BLOG, "api.example.com", "docs.example.com", NEWS];
/// Number of simulated agents. Three equal votes are enough for a verdict (`quorum`).
pub(crate) const AGENTS: usize = 5;

const ROUTES: &str = r#"
[[routes]]
name = "on call"
recipients = ["On call <on-call@example.com>"]
transitions = ["* -> UNDER_ATTACK", "UNDER_ATTACK -> *"]
"#;

const RULES: [(&str, &str); 3] = [("quorum", "3"), ("freshness", "10s"), ("partitions", "6")];

/// The programs that the demo has started so far.
pub(crate) struct Cast {
    pub(crate) mail: MailCatcher,
    /// The port of the first instance. The notifier watches that instance, so it must keep its port when it restarts.
    first_port: Port,
    instances: Vec<Service>,
    notifier: Option<Service>,
    agents: Option<Agents>,
    /// The same agents, as they report on [`NEWS`].
    agents_of_news: Option<Agents>,
    phases: usize,
}

impl Cast {
    pub(crate) async fn new(folder: &Path) -> Result<Self> {
        let options = MailOptions {
            folder: Some(folder.join("mails")),
            ..MailOptions::default()
        };
        Ok(Self {
            mail: MailCatcher::start(options).await?,
            first_port: Port::reserve()?,
            instances: Vec::new(),
            notifier: None,
            agents: None,
            agents_of_news: None,
            phases: 0,
        })
    }

    /// Starts two state services and the notifier, and waits until they are ready.
    pub(crate) async fn enter(&mut self, app: &Application) -> Result<()> {
        let smtp = format!("smtp://{}", self.mail.address());
        let first = format!("127.0.0.1:{}", self.first_port.number());
        let service_url = format!("http://{first}");
        let notifier = app.notifier("notifier", &smtp, ROUTES, &[("service-url", &service_url)])?;
        let notifier_url = notifier.url().await?;
        self.notifier = Some(notifier);
        for (name, address) in [("a", first.as_str()), ("b", "127.0.0.1:0")] {
            let own = [("listen", address), ("notifier-url", &notifier_url)];
            let flags = [&RULES[..], &own].concat();
            self.instances.push(app.state_service(name, &flags)?);
        }
        for service in self.services() {
            service.ready().await?;
        }
        Ok(())
    }

    /// Replaces the simulated agents by new ones. These report an attack on the site `attacked`, or no attack if it is
    /// `None`.
    pub(crate) async fn agents_see(
        &mut self,
        app: &Application,
        attacked: Option<&str>,
    ) -> Result<()> {
        if let Some(agents) = self.agents.take() {
            agents.stop().await?;
        }
        let count = AGENTS.to_string();
        let mut line = vec!["simulate", "--agents", &count, "--rate", "50"];
        // Turn off random attacks.
        line.extend(["--attacked", "0", "--ramp-up", "1s"]);
        for site in SITES.into_iter().filter(|site| *site != NEWS) {
            line.extend(["--object", site]);
        }
        if let Some(site) = attacked {
            line.extend(["--attack", site]);
        }
        self.phases += 1;
        let name = format!("agents-{}", self.phases);
        self.agents = Some(app.agents(&name, &line)?);
        Ok(())
    }

    /// Starts the reports on [`NEWS`], in which one agent is wrong.
    pub(crate) fn one_agent_errs(&mut self, app: &Application) -> Result<()> {
        let command = format!(
            "simulate --agents {AGENTS} --rate 5 --attacked 0 --alarming 1 --object {NEWS}"
        );
        let arguments: Vec<&str> = command.split(' ').collect();
        self.agents_of_news = Some(app.agents("agents-of-news", &arguments)?);
        Ok(())
    }

    pub(crate) fn instances(&self) -> &[Service] {
        &self.instances
    }

    pub(crate) fn notifier(&self) -> Result<&Service> {
        self.notifier.as_ref().context("there is no notifier yet")
    }

    pub(crate) fn instance(&mut self, name: &str) -> Result<&mut Service> {
        let found = self.instances.iter_mut().find(|i| i.name() == name);
        found.with_context(|| format!("there is no instance {name}"))
    }

    /// The REST APIs of both state services.
    pub(crate) async fn apis(&self) -> Result<[Api; 2]> {
        let [a, b] = &self.instances[..] else {
            bail!("the instances have not been started");
        };
        Ok([a.api().await?, b.api().await?])
    }

    fn services(&self) -> impl Iterator<Item = &Service> {
        self.instances.iter().chain(&self.notifier)
    }

    /// Sends SIGTERM to each program that is still running, and waits until it has ended. Fails if an exit code is not
    /// 0.
    pub(crate) async fn stop(mut self) -> Result<()> {
        for agents in self.agents.into_iter().chain(self.agents_of_news) {
            agents.stop().await?;
        }
        for service in self.instances.iter_mut().chain(&mut self.notifier) {
            if matches!(service.ended(), Ok(None)) {
                let code = service.terminate().await?;
                ensure!(code == 0, "{} left with exit code {code}", service.name());
            }
        }
        Ok(())
    }
}
