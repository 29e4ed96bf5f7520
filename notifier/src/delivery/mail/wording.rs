//! The subject and the parts of a mail, from the templates in `--templates` or the built-in ones.

use std::{path::Path, sync::Arc};

use anyhow::{Context as _, Result, ensure};
use minijinja::{Environment, ErrorKind, value::Serde};

use crate::{
    config::Config,
    delivery::{
        templates::{Output, built_in, samples},
        view::{SampleFields, TemplateData, one_line},
    },
    policy::notice::Notice,
    routing::routes::Routes,
};

const SUBJECT: &str = "subject.txt";
const TEXT: &str = "mail.txt";
const HTML: &str = "mail.html";

/// What a mail says.
pub(super) struct Wording {
    pub subject: String,
    pub text: String,
    /// `None` if only the text is the user's own, because mail programs would show the HTML instead of it.
    pub html: Option<String>,
}

/// The templates of mails.
#[derive(Debug)]
pub(super) struct MailTemplates {
    /// The templates in `--templates`, completed by the built-in ones.
    templates: TemplateSet,
    built_in: TemplateSet,
    own: Vec<OwnTemplate>,
}

/// The same templates twice, because their values are escaped only if they are part of the HTML.
#[derive(Debug, Clone)]
struct TemplateSet {
    for_text: Environment<'static>,
    for_html: Environment<'static>,
}

impl TemplateSet {
    fn built_in() -> Result<Self> {
        Ok(Self {
            for_text: built_in(Output::Text)?,
            for_html: built_in(Output::Html)?,
        })
    }

    fn add(&mut self, name: &'static str, template: String) -> Result<()> {
        self.for_text.add_template_owned(name, template.clone())?;
        Ok(self.for_html.add_template_owned(name, template)?)
    }

    fn render(&self, name: &str, view: &TemplateData) -> Result<String> {
        let templates = match name {
            HTML => &self.for_html,
            _ => &self.for_text,
        };
        let rendered = templates.get_template(name)?.render(Serde(view));
        rendered.with_context(|| format!("template {name}"))
    }
}

/// A file in `--templates`.
#[derive(Debug)]
struct OwnTemplate {
    name: &'static str,
    /// Does it show what is wrong with an agent or a component? Otherwise, it is worded for alarms only.
    shows_sentences: bool,
}

impl MailTemplates {
    /// Reads the files in `--templates`, and tries each of them.
    pub(super) fn read(config: &Config) -> Result<Self> {
        let built_in = TemplateSet::built_in()?;
        let mut all = Self {
            templates: built_in.clone(),
            built_in,
            own: Vec::new(),
        };
        let Some(folder) = &config.templates else {
            return Ok(all);
        };
        // The HTML is last, because it can include the others.
        for name in [TEXT, SUBJECT, HTML] {
            let path = folder.join(name);
            if path.exists() {
                all.add(config, name, &path)
                    .with_context(|| format!("--templates {}", path.display()))?;
            }
        }
        ensure!(
            all.has_own(),
            "--templates {} has neither {TEXT} nor {HTML} nor {SUBJECT}",
            folder.display()
        );
        Ok(all)
    }

    fn add(&mut self, config: &Config, name: &'static str, path: &Path) -> Result<()> {
        const SENTENCE: &str = "Something is wrong";
        let template = common::process::text::read(path)?;
        self.templates.add(name, template)?;
        let mut shows_sentences = name != SUBJECT;
        for sample in samples(Notice::test("", &Routes::default(), 0)) {
            let mut view = TemplateData::of(config, &sample);
            with_sample_fields(&mut view, |view| self.templates.render(name, view))?;
            let outage = self.templates.render(name, &view.with_sentence(SENTENCE));
            shows_sentences &= outage.is_ok_and(|text| text.contains(SENTENCE));
        }
        self.own.push(OwnTemplate {
            name,
            shows_sentences,
        });
        Ok(())
    }

    pub(super) fn has_own(&self) -> bool {
        !self.own.is_empty()
    }

    /// If a template of the user fails, the built-in one replaces it, because the message must not be lost.
    pub(super) fn write(&self, view: &TemplateData) -> Result<Wording> {
        self.compose(view, |name| {
            self.render_own(name, view).or_else(|error| {
                tracing::error!("--templates: {name} fails, using the built-in one: {error:#}");
                Ok(None)
            })
        })
    }

    /// Like [`Self::write`], but invents the fields, and fails if a template of the user fails.
    pub(super) fn write_sample(&self, mut view: TemplateData) -> Result<Wording> {
        with_sample_fields(&mut view, |view| {
            self.compose(view, |name| self.render_own(name, view))
        })
    }

    /// `own` gives the result of the user's template with a name, if there is one.
    fn compose(
        &self,
        view: &TemplateData,
        own: impl Fn(&str) -> Result<Option<String>>,
    ) -> Result<Wording> {
        let built_in = |name| self.built_in.render(name, view);
        let own_text = own(TEXT)?;
        let html = match own(HTML)? {
            None if own_text.is_none() => Some(built_in(HTML)?),
            own_html => own_html,
        };
        let words = own(SUBJECT)?.unwrap_or_default();
        let words: Vec<&str> = words.split_whitespace().collect();
        Ok(Wording {
            subject: match words.is_empty() {
                true => view.subject.clone(),
                false => one_line(&words.join(" ")),
            },
            text: own_text.map_or_else(|| built_in(TEXT), Ok)?,
            html,
        })
    }

    /// `None` if the user has no such template, or if it is worded for alarms and `view` is about something else.
    fn render_own(&self, name: &str, view: &TemplateData) -> Result<Option<String>> {
        let own = self.own.iter().find(|own| own.name == name);
        own.filter(|own| own.shows_sentences || view.has_only_objects())
            .map(|_| self.templates.render(name, view))
            .transpose()
    }
}

/// Gives `view` sample fields, and tries `write` until each of them has the type that the templates need.
fn with_sample_fields<T>(
    view: &mut TemplateData,
    write: impl Fn(&TemplateData) -> Result<T>,
) -> Result<T> {
    let fields = Arc::<SampleFields>::default();
    view.set_fields(&fields);
    let is_wrong_type = |error: &anyhow::Error| {
        error.downcast_ref().map(minijinja::Error::kind) == Some(ErrorKind::InvalidOperation)
    };
    loop {
        match write(view) {
            Err(error) if is_wrong_type(&error) && fields.turn_last_into_number() => {}
            written => return written,
        }
    }
}

#[cfg(test)]
mod tests;
