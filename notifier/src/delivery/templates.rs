//! The built-in templates, and the requests that a template makes of a notice to a webhook.

use anyhow::{Context as _, Result, ensure};
use common::schema::Severity;
use minijinja::{
    AutoEscape, Environment, Error, ErrorKind, UndefinedBehavior, syntax::SyntaxConfig,
    value::Serde,
};
use serde_json::Value;

use super::view::TemplateData;
use crate::{config::Config, policy::notice::Notice};

/// Name and text of each built-in template.
const BUILT_IN: [(&str, &str); 8] = [
    ("mail.txt", include_str!("../../templates/mail.txt")),
    ("mail.html", include_str!("../../templates/mail.html")),
    ("chat.txt", include_str!("../../templates/chat.txt")),
    ("slack", include_str!("../../templates/slack.j2")),
    ("mattermost", include_str!("../../templates/mattermost.j2")),
    ("teams", include_str!("../../templates/teams.j2")),
    ("pagerduty", include_str!("../../templates/pagerduty.j2")),
    ("ntfy", include_str!("../../templates/ntfy.j2")),
];

/// What the result of a template is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Output {
    Text,
    Html,
}

/// All built-in templates, with the filter `tojson` and the function `fail`.
pub(super) fn built_in(output: Output) -> Result<Environment<'static>> {
    let mut templates = Environment::new();
    // A misspelt variable is an error. Asking whether a variable exists is none.
    templates.set_undefined_behavior(UndefinedBehavior::SemiStrict);
    let syntax = SyntaxConfig::builder()
        .trim_blocks(true)
        .lstrip_blocks(true)
        .keep_trailing_newline(true)
        .build()?;
    templates.set_syntax(syntax);
    // MiniJinja chooses the escaping for each included file by its name. In HTML, an included text must be escaped too.
    templates.set_auto_escape_callback(move |name| {
        if output == Output::Html || name == "mail.html" {
            AutoEscape::Html
        } else {
            AutoEscape::None
        }
    });
    templates.add_function("fail", move |why| Err::<String, _>(invalid_operation(why)));
    templates.add_filter("tojson", move |value: minijinja::Value| {
        if value.is_undefined() {
            Err(ErrorKind::UndefinedError.into())
        } else {
            serde_json::to_string(&value).map_err(|why| invalid_operation(why.to_string()))
        }
    });
    for (name, text) in BUILT_IN {
        templates.add_template(name, text)?;
    }
    Ok(templates)
}

fn invalid_operation(why: String) -> Error {
    Error::new(ErrorKind::InvalidOperation, why)
}

/// Notices with which a template is tried: `one`, and one that has its object twice.
pub(super) fn samples(one: Notice) -> [Notice; 2] {
    let mut two = one.clone();
    two.items.extend(one.items.clone());
    two.covers.extend(one.covers.clone());
    [one, two]
}

/// The test notice `ended`, as if its incident were open.
pub(super) fn as_alarm(ended: &Notice) -> Notice {
    let mut open = ended.clone();
    for (item, cover) in open.items.iter_mut().zip(&mut open.covers) {
        item.state.severity = Some(Severity::Critical);
        cover.is_open = true;
    }
    open
}

/// The bodies of the requests about `notice`: each JSON value that `template` writes.
pub(crate) fn requests(config: &Config, template: &str, notice: &Notice) -> Result<Vec<Value>> {
    let view = Serde(TemplateData::of(config, notice));
    values(
        built_in(Output::Text)?
            .render_named_str("template", template, view)?
            .as_bytes(),
    )
}

/// The JSON values in `text`. There must be at least one.
fn values(text: &[u8]) -> Result<Vec<Value>> {
    let values = serde_json::Deserializer::from_slice(text).into_iter();
    let values = Result::<Vec<Value>, _>::from_iter(values);
    let values = values.context("the result is not JSON; write texts as {{ subject | tojson }}")?;
    ensure!(!values.is_empty(), "the result is empty");
    Ok(values)
}

/// Tries the template of the test notice `ended`, if it has one, with ends and with alarms.
pub(crate) fn check(config: &Config, ended: &Notice) -> Result<()> {
    let Some(template) = &ended.template else {
        return Ok(());
    };
    ensure!(
        !includes_within_autoescape(template),
        "autoescape does not escape an included file: outside of autoescape, write \
         {{% set text %}}{{% include \"chat.txt\" %}}{{% endset %}}, and then {{{{ text | escape }}}}"
    );
    let mut open = as_alarm(ended);
    for item in &mut open.items {
        // With this id, a template that does not quote texts gives no JSON.
        item.state.object_id = r#"a"b\"#.to_owned();
    }
    let mut all = [ended.clone(), open].into_iter().flat_map(samples);
    all.try_for_each(|sample| requests(config, template, &sample).map(drop))
}

/// Is there an `include` between `autoescape` and `endautoescape`?
fn includes_within_autoescape(template: &str) -> bool {
    let mut depth = 0;
    for tag in template.split("{%").skip(1) {
        let mut words = tag.split(|c: char| !c.is_ascii_alphabetic());
        match words.find(|word| !word.is_empty()) {
            Some("autoescape") => depth += 1,
            Some("endautoescape") => depth -= 1,
            Some("include") if depth > 0 => return true,
            _ => {}
        }
    }
    false
}

#[cfg(test)]
mod tests;
