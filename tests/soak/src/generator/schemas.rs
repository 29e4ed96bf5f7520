//! Encodes the generated records with registered schemas.

use anyhow::Result;
use common::{
    avro::{Encoder, registry::Registry},
    schema::{
        self, CheckCodec, ClearOverride, DeleteObject, ObjectState, SITE_ATTACK_REPORT, SetState,
        SiteAttackReport,
    },
};

/// Encoders for all kinds of records that the soak writes.
pub struct Schemas {
    pub(super) report: Encoder<SiteAttackReport>,
    pub(super) checks: CheckCodec,
    /// Id of the schema of reports with check fields.
    pub(super) checks_id: u32,
    pub(super) set_state: Encoder<SetState>,
    pub(super) clear_override: Encoder<ClearOverride>,
    pub(super) delete_object: Encoder<DeleteObject>,
    /// For records of a type that is not allowed in the reports topic.
    pub(super) state: Encoder<ObjectState>,
    /// Id of a newer report schema, with one more verdict that the service does not know.
    pub(super) newer_report: u32,
}

/// The report schema with one more verdict, `DEGRADED`.
fn newer() -> String {
    SITE_ATTACK_REPORT.replace("\"UNDER_ATTACK\"]", "\"UNDER_ATTACK\", \"DEGRADED\"]")
}

impl Schemas {
    /// Registers all schemas. `topic` is the reports topic.
    ///
    /// # Errors
    /// The registry refuses a schema, or does not answer.
    pub async fn register(registry: &Registry, topic: &str) -> Result<Self> {
        let other = format!("{topic}-newer");
        let checks = CheckCodec::new(SITE_ATTACK_REPORT)?;
        let of_checks = CheckCodec::subject_topic(topic);
        Ok(Self {
            checks_id: registry.register(&of_checks, checks.schema()).await?.id,
            checks,
            report: Encoder::new(registry.register(topic, SITE_ATTACK_REPORT).await?),
            set_state: Encoder::new(registry.register(topic, schema::SET_STATE).await?),
            clear_override: Encoder::new(registry.register(topic, schema::CLEAR_OVERRIDE).await?),
            delete_object: Encoder::new(registry.register(topic, schema::DELETE_OBJECT).await?),
            state: Encoder::new(registry.register(&other, schema::STATE).await?),
            newer_report: registry.register(&other, &newer()).await?.id,
        })
    }

    /// Uses made-up schema ids, for tests without a registry.
    #[cfg(test)]
    pub(super) fn remembered(registry: &Registry) -> Self {
        let schema = |id, text: &str| registry.remember(id, text).unwrap();
        let checks = CheckCodec::new(SITE_ATTACK_REPORT).unwrap();
        Self {
            checks_id: schema(7, checks.schema()).id,
            checks,
            report: Encoder::new(schema(1, SITE_ATTACK_REPORT)),
            set_state: Encoder::new(schema(2, schema::SET_STATE)),
            clear_override: Encoder::new(schema(3, schema::CLEAR_OVERRIDE)),
            delete_object: Encoder::new(schema(4, schema::DELETE_OBJECT)),
            state: Encoder::new(schema(5, schema::STATE)),
            newer_report: schema(6, &newer()).id,
        }
    }
}
