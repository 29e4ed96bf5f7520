//! Which sites of a domain are under attack? Run this service with `--source-topic site-attack.states`.
//!
//! `docs/guides/your-own-service.md` leads through the code.

use std::{collections::BTreeSet, net::Ipv4Addr};

use engine::{
    clap,
    serde::{Deserialize, Serialize},
    service::{Context, Encoder, Event, Failure, JsonValue, NamedStore, Processor, Service, Write},
};

/// All sites of a domain, each with `true` while it is under attack. A domain can have too many for one value.
const SITES: NamedStore<bool> = NamedStore::new("sites");

/// What this service reads of a state.
#[derive(Deserialize)]
#[serde(crate = "engine::serde")]
struct SiteState<'r> {
    verdict: &'r str,
}

/// A domain, as it is stored, shown by the API, and published (`domain.avsc`).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(crate = "engine::serde", default)]
pub struct Domain {
    /// The number of its sites.
    pub sites: i64,
    /// The sites that are under attack.
    pub under_attack: BTreeSet<String>,
    /// Whom to call. Operators set this.
    pub contact: Option<String>,
}

impl JsonValue for Domain {}

/// The settings.
#[derive(Debug, Clone, clap::Args)]
pub struct Settings {
    /// Suffixes with several labels, under which each name is a domain of its own
    #[arg(
        long,
        env = "SUFFIXES",
        value_name = "SUFFIX",
        value_delimiter = ',',
        default_value = "co.uk,com.au,co.jp,com.br"
    )]
    pub suffixes: Vec<String>,
}

/// The service.
pub struct DomainAttacks {
    suffixes: Vec<String>,
    domains: Encoder<Domain>,
}

impl DomainAttacks {
    /// The domain of `shop.example.com:8443/cart` is `example.com`. An address is its own domain.
    fn domain_of<'s>(&self, site: &'s str) -> &'s str {
        let host = site.split_once("://").map_or(site, |(_, rest)| rest);
        let host = host.split('/').next().unwrap_or(host);
        let host = host
            .split_once(':')
            .filter(|(_, port)| !port.contains(':'))
            .map_or(host, |(name, _)| name);
        let suffix = self
            .suffixes
            .iter()
            .find(|suffix| host.ends_with(&format!(".{suffix}")));
        let dots = suffix.map_or(1, |suffix| suffix.split('.').count());
        match host.rmatch_indices('.').nth(dots) {
            Some((at, _)) if host.parse::<Ipv4Addr>().is_err() => &host[at + 1..],
            _ => host,
        }
    }
}

impl Processor for DomainAttacks {
    type Value = Domain;

    // A deleted site is a tombstone, which only raw records can be.
    const RAW_RECORDS: bool = true;

    fn process(&mut self, event: Event<'_>, task: &mut Context<'_, Domain>) -> Result<(), Failure> {
        let Event::Raw(record) = event else {
            return Ok(());
        };
        let site = String::from_utf8_lossy(record.original_key.unwrap_or_default());
        let name = self.domain_of(&site);
        if record.key != Some(name) {
            task.process_under(name.into());
            return Ok(());
        }
        let state: Option<SiteState<'_>> = record.value.map(|_| record.read()).transpose()?;
        let now = state.map(|state| state.verdict == "UNDER_ATTACK");
        let mut sites = task.stores.open(&SITES, name);
        let before = match now {
            Some(is_attacked) => sites.put(&site, &is_attacked)?,
            None => sites.delete(&site)?,
        };
        if before == now {
            return Ok(());
        }
        let entry = task.objects.entry(name.as_bytes())?;
        let domain = entry.get_mut_or(Domain::default);
        domain.sites += i64::from(now.is_some()) - i64::from(before.is_some());
        domain.under_attack.remove(&*site);
        domain
            .under_attack
            .extend((now == Some(true)).then(|| site.to_string()));
        if *domain == Domain::default() {
            entry.remove();
        }
        let value = entry.get().map(|domain| self.domains.encode(domain));
        task.outputs
            .emit(name.as_bytes(), value.transpose()?.as_deref());
        Ok(())
    }
}

impl Service for DomainAttacks {
    const NAME: &'static str = "domain-attacks";
    const VALUE_SCHEMA: &'static str = include_str!("../domain.avsc");
    type Settings = Settings;

    fn new(settings: &Settings, domains: Encoder<Domain>) -> Self {
        let suffixes = settings.suffixes.clone();
        Self { suffixes, domains }
    }

    /// An operator sets only the contact. The other fields follow from the sites.
    fn on_write(
        &mut self,
        write: Write<'_, Domain>,
        task: &mut Context<'_, Domain>,
    ) -> Result<(), Failure> {
        let Some(domain) = write.value else {
            return Ok(());
        };
        (domain.sites, domain.under_attack) = Default::default();
        for row in task.stores.open(&SITES, write.key).scan("") {
            let (site, is_attacked) = row?;
            domain.sites += 1;
            domain.under_attack.extend(is_attacked.then_some(site));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
