//! Creates a topic with as many of its settings and replicas as the brokers accept.

use anyhow::Context as _;
use rdkafka::{admin::ResourceSpecifier, error::RDKafkaErrorCode};

use super::{
    BROKERS_DEFAULT, CLEANUP_POLICY, MIN_INSYNC_REPLICAS, OPTIONAL, Pairs, REPLICAS, Refusal,
    TopicAdmin, TopicSpec, ask, describe, is_unsupported, policy, value,
};
use crate::kafka;

impl TopicAdmin {
    /// Creates a topic with as many replicas and optional settings as the brokers accept. Returns `false` if settings are
    /// left out, or if the topic exists already.
    pub(super) async fn create(&self, spec: &TopicSpec, replication: i32) -> anyhow::Result<bool> {
        let defaults = self.broker_defaults().await;
        let is_explicit = replication >= 1;
        let mut replicas = if is_explicit {
            replication
        } else {
            defaults.replicas.unwrap_or(REPLICAS).max(REPLICAS)
        };
        loop {
            let refusal = match self.create_with(spec, replicas, defaults).await? {
                Creation::Done { is_as_specified } => return Ok(is_as_specified),
                Creation::Refused(refusal) => refusal,
            };
            match replicas_after(replicas, refusal.code) {
                Some(next) if !is_explicit => replicas = next,
                _ => return Err(refusal.of_creation(&spec.name, replicas)),
            }
        }
    }

    /// Tries to create a topic with this number of replicas, and as many of its optional settings as the brokers accept.
    async fn create_with(
        &self,
        spec: &TopicSpec,
        replicas: i32,
        defaults: BrokerDefaults,
    ) -> anyhow::Result<Creation> {
        let (topic, timeout) = (&spec.name, self.timeout);
        let partitions = i32::try_from(spec.partitions).context("partitions")?;
        let mut wanted = spec.config.clone();
        wanted.push((CLEANUP_POLICY, policy(spec.compact)));
        if defaults.need_minimum(replicas)
            && wanted.iter().all(|(key, _)| *key != MIN_INSYNC_REPLICAS)
        {
            wanted.push((MIN_INSYNC_REPLICAS, "2"));
        }
        let (mut reasons, mut last_code) = (Vec::new(), RDKafkaErrorCode::Unknown);
        // Each cluster has its own words for a refused setting, so only trying tells which one it is.
        for (settings, left_out) in choices(&wanted) {
            let name = topic.clone();
            let refusal = ask(&self.admin, move |client| {
                kafka::access::create_topic(
                    client,
                    &name,
                    (partitions, replicas),
                    &settings,
                    timeout,
                )
            });
            let refusal = refusal
                .await
                .with_context(|| format!("cannot create topic {topic}"))?;
            let Some((code, words)) = refusal else {
                tracing::info!(topic, partitions, replicas, "topic created");
                for (key, value) in &left_out {
                    let why = reasons.join("; ");
                    tracing::warn!(
                        topic,
                        why,
                        "the brokers refuse {key}={value}, so the topic has their default"
                    );
                }
                let is_as_specified = left_out.is_empty();
                return Ok(Creation::Done { is_as_specified });
            };
            if code == RDKafkaErrorCode::TopicAlreadyExists {
                let is_as_specified = false;
                return Ok(Creation::Done { is_as_specified });
            }
            if !reasons.contains(&words) {
                reasons.push(words);
            }
            last_code = code;
            if !is_unsupported(code) {
                break;
            }
        }
        Ok(Creation::Refused(Refusal {
            code: last_code,
            words: reasons.join("; "),
        }))
    }

    async fn broker_defaults(&self) -> BrokerDefaults {
        // The defaults matter only from three replicas on, and one of three brokers may be down.
        let [broker, _, ..] = self.brokers[..] else {
            return BrokerDefaults::default();
        };
        match describe(&self.admin, ResourceSpecifier::Broker(broker), self.timeout).await {
            Ok(settings) => BrokerDefaults {
                replicas: value(&settings, "default.replication.factor"),
                min_in_sync: value(&settings, MIN_INSYNC_REPLICAS),
            },
            Err(_) => BrokerDefaults::default(),
        }
    }
}

/// The outcome of an attempt to create a topic.
enum Creation {
    /// The topic exists now.
    Done {
        is_as_specified: bool,
    },
    Refused(Refusal),
}

/// What the brokers give a new topic. A value is `None` if this program may not read the brokers' settings.
#[derive(Clone, Copy, Default)]
struct BrokerDefaults {
    replicas: Option<i32>,
    min_in_sync: Option<i32>,
}

impl BrokerDefaults {
    /// Does a new topic with this number of replicas need `min.insync.replicas=2`? A higher default is kept.
    fn need_minimum(self, replicas: i32) -> bool {
        let replicas = match replicas {
            BROKERS_DEFAULT => self.replicas,
            _ => Some(replicas),
        };
        matches!(
            (replicas, self.min_in_sync),
            (Some(3..), Some(1)) | (Some(3), None)
        )
    }
}

/// The replication factor to try after the brokers have rejected `replicas` with `code`; `None` if no other one would help.
///
/// Only trying tells how many brokers a cluster has: its metadata omits a broker that is down, but that broker can get replicas.
fn replicas_after(replicas: i32, code: RDKafkaErrorCode) -> Option<i32> {
    match (replicas, code) {
        (BROKERS_DEFAULT, _) => None,
        (1, RDKafkaErrorCode::InvalidReplicationFactor) => Some(BROKERS_DEFAULT),
        (_, RDKafkaErrorCode::InvalidReplicationFactor) => Some(replicas - 1),
        _ => is_unsupported(code).then_some(BROKERS_DEFAULT),
    }
}

/// All ways to divide `wanted` into settings that are kept and [`OPTIONAL`] ones that are left out, the best first.
fn choices(wanted: &Pairs) -> Vec<(Pairs, Pairs)> {
    let mut choices = vec![(wanted.clone(), Pairs::new())];
    for optional in OPTIONAL {
        let Some(pair) = wanted.iter().find(|(key, _)| *key == optional) else {
            continue;
        };
        for (mut kept, mut left_out) in choices.clone() {
            kept.retain(|other| other != pair);
            left_out.push(*pair);
            choices.push((kept, left_out));
        }
    }
    choices
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kafka::topics::{LARGE_RECORDS, SMALL_SEGMENTS};

    #[test]
    fn the_least_important_setting_is_left_out_first() {
        let (required, large, small) = ((CLEANUP_POLICY, "compact"), LARGE_RECORDS, SMALL_SEGMENTS);
        let expected = [
            (vec![required, large, small], vec![]),
            (vec![required, large], vec![small]),
            (vec![required, small], vec![large]),
            (vec![required], vec![small, large]),
        ];
        assert_eq!(choices(&vec![required, large, small]), expected);
    }

    #[test]
    fn a_rejected_replication_factor_is_lowered_or_left_to_the_brokers() {
        use RDKafkaErrorCode::{
            InvalidReplicationFactor, PolicyViolation, RequestTimedOut, TopicAuthorizationFailed,
        };
        for (replicas, code, expected) in [
            (3, InvalidReplicationFactor, Some(2)),
            (2, InvalidReplicationFactor, Some(1)),
            (1, InvalidReplicationFactor, Some(BROKERS_DEFAULT)),
            (3, PolicyViolation, Some(BROKERS_DEFAULT)),
            (BROKERS_DEFAULT, InvalidReplicationFactor, None),
            (BROKERS_DEFAULT, PolicyViolation, None),
            (3, RequestTimedOut, None),
            (3, TopicAuthorizationFailed, None),
        ] {
            assert_eq!(
                replicas_after(replicas, code),
                expected,
                "{replicas} {code}"
            );
        }
    }

    #[test]
    fn three_replicas_get_a_minimum_unless_the_brokers_have_one() {
        for (asked, replicas, min_in_sync, expected) in [
            (3, None, None, true),
            (3, Some(1), Some(1), true),
            (3, Some(3), Some(2), false),
            (2, Some(1), Some(1), false),
            (5, None, None, false),
            (BROKERS_DEFAULT, Some(3), Some(1), true),
            (BROKERS_DEFAULT, None, None, false),
        ] {
            let defaults = BrokerDefaults {
                replicas,
                min_in_sync,
            };
            let case = (asked, replicas, min_in_sync);
            assert_eq!(defaults.need_minimum(asked), expected, "{case:?}");
        }
    }
}
