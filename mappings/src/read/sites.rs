//! Finds the object of an item, and tells our sites from others.

use std::net::IpAddr;

use common::schema::pattern::host_of;

use super::{
    Reading,
    texts::{MAX_TEXT_BYTES, shortened},
    vote::NoVote,
};
use crate::mapping::ItemShape;

/// The longest name in DNS, with a port.
const MAX_HOST_BYTES: usize = 260;
/// The name of nginx's default server, which gets the scanners that try each address of the internet.
const NO_SITE: &str = "_";

pub(super) fn of_alert(reading: &Reading<'_>) -> Result<String, NoVote> {
    if let Some(given) = &reading.request.given.object {
        return Ok(given.clone());
    }
    match reading.object.clone()? {
        Some(object) => Ok(object.into_owned()),
        None => by_host(reading),
    }
}

pub(super) fn of_event(reading: &Reading<'_>) -> Result<String, NoVote> {
    match (&reading.request.given.object, reading.object.clone()) {
        // Requests to the default server do not count for the given object either.
        (_, Ok(Some(site))) if site == NO_SITE => Err(other_site(NO_SITE)),
        (Some(given), _) => Ok(given.clone()),
        (None, named) => match named? {
            Some(site) => if_ours(reading, site.into_owned()),
            None => by_host(reading),
        },
    }
}

/// A line of text that begins with two addresses may have the site and the client, or the client and a load balancer. Only the other
/// lines can tell, so this warns if the supposed site keeps changing.
pub(super) fn check_first_field(reading: &mut Reading<'_>) {
    let mapping = reading.mapping;
    if matches!(mapping.format.shape, ItemShape::Line(_))
        && let Ok(Some(host)) = mapping.slot.host.text(reading.item)
        && let Ok(address) = host.parse::<IpAddr>()
        && let Ok(agent) = reading.agent
        && let Some(cause) =
            reading
                .senders
                .note_site_address(agent, address, reading.request.arrived_ms)
    {
        (reading.warn)(cause);
    }
}

fn by_host(reading: &Reading<'_>) -> Result<String, NoVote> {
    let Some(host) = reading.mapping.slot.host.text(reading.item)? else {
        let unnamed = reading.request.given.unnamed_object.clone();
        return Ok(unnamed.ok_or_else(|| no_object(reading))?);
    };
    if reading.settings.sites.is_none() {
        let why = "only the Host header names the site, and attackers choose it: list your sites in --sites";
        return Err(why.to_owned().into());
    }
    // With other ports, attackers could spread over many objects.
    let site = (host.len() <= MAX_HOST_BYTES).then(|| host_of(host.trim()));
    if_ours(reading, site.flatten().ok_or_else(|| other_site(&host))?)
}

fn if_ours(reading: &Reading<'_>, site: String) -> Result<String, NoVote> {
    let mut sites = reading.settings.sites.iter();
    let is_listed = sites.all(|ours| site.len() <= MAX_TEXT_BYTES && ours.matches(&site));
    if is_listed && site != NO_SITE {
        Ok(site)
    } else {
        Err(other_site(&site))
    }
}

fn other_site(site: &str) -> NoVote {
    NoVote::OtherSite(shortened(site, MAX_HOST_BYTES).to_owned())
}

fn no_object(reading: &Reading<'_>) -> String {
    let mapping = reading.mapping;
    let is_log = !mapping.format.require.is_empty() && !reading.request.given.is_of_topic;
    if !is_log && mapping.slot.host.is_empty() {
        format!("no object at {}", mapping.slot.object)
    } else {
        "the log names no site: let it have the host, or name the site by ?object= in the URL, or by --object in a backtest".to_owned()
    }
}
