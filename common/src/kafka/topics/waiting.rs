//! Waits for topics that another program creates.

use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use rdkafka::{ClientConfig, producer::Producer as _};

use crate::kafka::{
    self,
    permissions::{self, MissingAcls, Need, Operation},
};

/// Waits until the topic `name` exists, for a service that uses the topic of another one.
///
/// # Errors
/// The Kafka settings are invalid, the brokers refuse to describe the topic, or it is missing for five minutes.
pub async fn wait_for(kafka: &ClientConfig, name: &str) -> anyhow::Result<()> {
    let needs = [Need::topic(name, &[Operation::Describe])];
    wait_at_most(kafka, &needs, Duration::from_mins(5)).await
}

/// Waits until the brokers answer and all topics of `needs` exist.
///
/// # Errors
/// The Kafka settings are invalid, a topic is missing for a minute, or this program lacks a permission. In the last case,
/// the error is [`MissingAcls`].
pub async fn wait_for_access(kafka: &ClientConfig, needs: &[Need]) -> anyhow::Result<()> {
    wait_at_most(kafka, needs, Duration::from_mins(1)).await
}

/// Like [`wait_for_access`]. `timeout` begins when the brokers first say that a topic is missing.
///
/// # Errors
/// Fails like [`wait_for_access`].
pub async fn wait_at_most(
    kafka: &ClientConfig,
    needs: &[Need],
    timeout: Duration,
) -> anyhow::Result<()> {
    let advice = |topic: &str| {
        let application = topic.rsplit_once('.').map_or(topic, |(id, _)| id);
        format!(
            "start the state service of {application}, which creates it, or correct the application id"
        )
    };
    wait_with_advice(kafka, needs, timeout, advice).await
}

/// Like [`wait_for`], for the topic of `--source-topic`.
pub async fn wait_for_source(kafka: &ClientConfig, name: &str) -> anyhow::Result<()> {
    let needs = [Need::topic(name, &[Operation::Describe])];
    let advice = |_: &str| "create it, or correct --source-topic".to_owned();
    wait_with_advice(kafka, &needs, Duration::from_mins(5), advice).await
}

/// `advice` says what to do about a missing topic.
async fn wait_with_advice(
    kafka: &ClientConfig,
    needs: &[Need],
    timeout: Duration,
    advice: fn(&str) -> String,
) -> anyhow::Result<()> {
    let mut missing_since = None;
    let mut pause = Duration::from_millis(100);
    loop {
        // Create a new client for each attempt: a client that has lost all brokers may not find them again.
        let client: kafka::Producer =
            kafka::create(kafka).context("the Kafka settings make no client")?;
        let needs = needs.to_vec();
        let ask = move || {
            let answer = permissions::ask(client.client(), &needs, Duration::from_secs(5));
            kafka::native::serve_logs(client.client());
            answer
        };
        let asked = tokio::task::spawn_blocking(ask).await;
        match asked.context("asking for the topics")? {
            Ok(answer) if !answer.lacking.is_empty() => {
                return Err(MissingAcls(answer.lacking).into());
            }
            Ok(answer) => match answer.absent().next() {
                None => return Ok(()),
                Some(topic) => {
                    let advice = advice(topic);
                    if missing_since.get_or_insert_with(Instant::now).elapsed() >= timeout {
                        bail!("topic {topic} does not exist: {advice}");
                    }
                    tracing::warn!(
                        topic,
                        "the topic does not exist yet, waiting for it: {advice}"
                    );
                }
            },
            Err(error) => {
                let error = kafka::explain(&error.into());
                tracing::warn!(%error, "Kafka does not answer yet, trying again");
            }
        }
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(Duration::from_secs(5));
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use futures_util::FutureExt as _;

    use super::*;
    use crate::kafka::topics::TopicAdmin;

    #[tokio::test]
    async fn a_program_can_end_while_it_waits_for_brokers() {
        // Accepts connections, and never answers.
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = silent.local_addr().unwrap().to_string();
        let mut kafka = ClientConfig::new();
        kafka.set("bootstrap.servers", address);
        let looking = TopicAdmin::look(&kafka, Duration::from_millis(100));
        assert!(looking.now_or_never().is_none());
    }
}
