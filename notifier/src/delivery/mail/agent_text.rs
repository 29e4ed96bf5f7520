//! Prepares the text of agents for an email. It can quote a URL of malware, which a reader must not open, and for which a mail
//! filter may refuse the whole email. This code is pure.

use common::schema::{FieldValue, Fields, ObjectState};

use crate::policy::notice::{Notice, NoticeItem};

/// Defuses the URLs that are not the object's own, and leaves out the fields that do not describe its problem.
pub(super) fn defused(notice: &Notice) -> Notice {
    let mut notice = notice.clone();
    for item in notice.items.iter_mut().filter(|item| item.is_object()) {
        let own_host = host_of(&item.state.object_id).to_owned();
        let defuse = |text: &str| defuse_urls(text, &own_host);
        item.state.fields = shown_fields(&item.state, defuse);
        change_texts(item, |text| Some(defuse(text)));
    }
    notice
}

/// How an email names its objects after a refusal.
#[derive(Debug, Clone, Copy)]
pub(crate) enum ObjectNames {
    Defused,
    /// For a filter that refuses even a defused id.
    Numbers,
}

/// Leaves out all that agents have written.
pub(super) fn left_out(notice: &Notice, names: ObjectNames) -> Notice {
    let name = |at: usize, id: &str| match names {
        ObjectNames::Defused => defuse_url(id),
        ObjectNames::Numbers => format!("object {}", at + 1),
    };
    let mut notice = notice.clone();
    notice.related.clear();
    for (at, cover) in notice.covers.iter_mut().enumerate() {
        if notice.items.get(at).is_none_or(NoticeItem::is_object) {
            cover.object_id = name(at, &cover.object_id);
        }
    }
    let items = notice.items.iter_mut().enumerate();
    for (at, item) in items.filter(|(_, item)| item.is_object()) {
        item.state.object_id = name(at, &item.state.object_id);
        item.state.fields = None;
        change_texts(item, |_| None);
    }
    notice
}

/// Changes the kinds of an item's problems, and its `why`, which may quote them.
fn change_texts(item: &mut NoticeItem, change: impl Fn(&str) -> Option<String>) {
    let earlier = item
        .earlier
        .iter_mut()
        .flat_map(|earlier| &mut earlier.evidence);
    let evidence = item
        .evidence
        .iter_mut()
        .chain(&mut item.present)
        .chain(earlier);
    let kinds = evidence.map(|evidence| &mut evidence.kind);
    let findings = item.findings.iter_mut().map(|finding| &mut finding.kind);
    for text in kinds.chain(findings).chain([&mut item.state.why]) {
        *text = text.as_deref().and_then(&change);
    }
}

fn shown_fields(state: &ObjectState, defuse: impl Fn(&str) -> String) -> Option<Fields> {
    let fields = state.fields.as_ref()?;
    let roles = state.field_roles.clone().unwrap_or_default();
    let is_among = |names: &[String], name: &str| names.iter().any(|one| one == name);
    let shown = fields
        .iter()
        .filter(|(name, _)| !is_among(&roles.outvoted, name));
    Some(
        shown.fold(Fields::new(), |shown, (name, value)| match value {
            _ if is_among(&roles.links, name) && fields.url(name).is_some() => {
                shown.with(name, value.clone())
            }
            FieldValue::Text(text) => shown.with(name, defuse(text)),
            _ => shown.with(name, value.clone()),
        }),
    )
}

/// Writes each URL in `text` that is not on `own_host` as security teams do: `hxxp://malware[.]example/stage2`.
pub(in crate::delivery) fn defuse_urls(text: &str, own_host: &str) -> String {
    let is_between_urls = |c: char| c.is_whitespace() || "\"'<>()[],;=|".contains(c);
    let defuse = |word: &str| {
        let url = word.trim_end_matches(is_between_urls);
        let is_url = url.contains("://")
            || url
                .get(..4)
                .is_some_and(|start| start.eq_ignore_ascii_case("www."));
        let is_own = host_of(url).eq_ignore_ascii_case(own_host) && url.matches("://").count() <= 1;
        match is_url && !is_own {
            true => defuse_url(word),
            false => word.to_owned(),
        }
    };
    text.split_inclusive(is_between_urls).map(defuse).collect()
}

/// The URL needs no scheme, and can have further ones in its path.
fn defuse_url(url: &str) -> String {
    let (scheme, rest) = url.split_once("://").unwrap_or(("", url));
    let (authority, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    let path = match path.contains("://") {
        true => path.replace("://", "[://]").replace('.', "[.]"),
        false => path.to_owned(),
    };
    let start = match scheme.to_ascii_lowercase() {
        _ if scheme.is_empty() => String::new(),
        web if web.ends_with("http") || web.ends_with("https") => {
            web.replace("http", "hxxp") + "://"
        }
        _ => format!("{scheme}[://]"),
    };
    format!("{start}{}{path}", authority.replace('.', "[.]"))
}

/// Without the login and the port.
fn host_of(url: &str) -> &str {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
    let address = authority.rsplit('@').next().unwrap_or_default();
    address
        .split(':')
        .next()
        .unwrap_or_default()
        .trim_end_matches('.')
}

#[test]
fn all_urls_are_defused_but_those_of_the_object() {
    for (text, expected) in [
        (
            "from http://bad.example/a.exe.",
            "from hxxp://bad[.]example/a.exe.",
        ),
        ("(HTTPS://192.0.2.1:8443)", "(hxxps://192[.]0[.]2[.]1:8443)"),
        (
            "url=ftp://bad.example,www.bad.example",
            "url=ftp[://]bad[.]example,www[.]bad[.]example",
        ),
        (
            "${jndi:ldap://bad.example/a}",
            "${jndi:ldap[://]bad[.]example/a}",
        ),
        (
            "http://shop.example@bad.example/",
            "hxxp://shop[.]example@bad[.]example/",
        ),
        (
            "http://shop.example.bad.example",
            "hxxp://shop[.]example[.]bad[.]example",
        ),
        (
            "http://shop.example/go?to=http://bad.example",
            "http://shop.example/go?to=hxxp://bad[.]example",
        ),
        (
            "http://shop.example/http://bad.example",
            "hxxp://shop[.]example/http[://]bad[.]example",
        ),
    ] {
        assert_eq!(defuse_urls(text, "shop.example"), expected);
    }
    for text in [
        "Get \"https://shop.example:443/up\": timeout",
        "setup.exe in conf.d/a, für 0.5 s",
    ] {
        assert_eq!(defuse_urls(text, "shop.example"), text);
    }
}
