//! A value of `--source-topic`.

/// Kafka's limit for the name of a topic, in bytes.
const MAX_TOPIC_BYTES: usize = 249;

/// `TOPIC` or `TOPIC=MAPPING`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SourceSetting {
    /// Empty if a variable is set to nothing.
    pub(crate) topic: String,
    /// A file, or the name of a mapping.
    pub(crate) mapping: Option<String>,
}

impl SourceSetting {
    pub(crate) fn parse(text: &str) -> Result<Self, &'static str> {
        let (topic, mapping) = match text.split_once('=') {
            Some((topic, mapping)) => (topic.trim(), Some(mapping.trim())),
            None => (text.trim(), None),
        };
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        let is_topic = topic.len() <= MAX_TOPIC_BYTES && topic.bytes().all(is_allowed);
        if !is_topic || mapping.is_some_and(|name| name.is_empty() || topic.is_empty()) {
            return Err("write TOPIC or TOPIC=MAPPING, with commas between several");
        }
        Ok(Self {
            topic: topic.to_owned(),
            mapping: mapping.map(str::to_owned),
        })
    }

    /// The settings that name another topic than `reports`, which the application reads anyway.
    pub(crate) fn others(all: &[Self], reports: &str) -> Vec<Self> {
        let is_other = |one: &&Self| !one.topic.is_empty() && one.topic != reports;
        all.iter().filter(is_other).cloned().collect()
    }
}
