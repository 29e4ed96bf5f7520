//! Schema resolution: rewrites a datum of the writer's schema as a datum of the reader's.
//!
//! The two schemas are compared only once, which gives a `plan`. `matching` chooses the branches of unions for it, and `defaults`
//! encodes the fields that the writer does not have. Then `rewrite` follows the plan for each datum.
//!
//! Source: <https://avro.apache.org/docs/1.12.0/specification/#schema-resolution>. `docs/reference/reports.md` lists where we
//! differ: units are converted, and some values are read that the specification rejects.

use std::collections::BTreeMap;

use parking_lot::RwLock;

use super::{AvroError, Form, Schema};
use plan::Plan;

mod defaults;
mod matching;
mod plan;
mod rewrite;

/// Maximum number of plans that one reader keeps.
const MAX_PLANS: usize = 1_000;

/// The plans of one reader, by the form and the units of the writer's schema.
#[derive(Debug, Default)]
pub(super) struct Resolver {
    plans: RwLock<BTreeMap<(Form, Option<Form>), Plan>>,
}

impl Resolver {
    /// Replaces the content of `out` by the datum in the schema `reader`.
    pub(super) fn rewrite(
        &self,
        writer: &Schema,
        reader: &Schema,
        datum: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<(), AvroError> {
        self.with_plan(writer, reader, |plan| rewrite::datum(plan, datum, out))
    }

    /// The part of a valid datum that has the reader's fields, if the writer has only appended further ones. That is how most
    /// schemas evolve, and it needs no rewriting.
    pub(super) fn without_appended_fields<'d>(
        &self,
        writer: &Schema,
        reader: &Schema,
        datum: &'d [u8],
    ) -> Option<&'d [u8]> {
        let count = self.with_plan(writer, reader, |plan| plan.unchanged_fields)?;
        writer.fields.as_ref()?.first_fields(count, datum)
    }

    /// `reader` must be the same in each call.
    fn with_plan<T>(&self, writer: &Schema, reader: &Schema, work: impl FnOnce(&Plan) -> T) -> T {
        let key = (writer.form, writer.units);
        if let Some(plan) = self.plans.read().get(&key) {
            return work(plan);
        }
        let plan = Plan::new(&writer.types, &reader.types);
        let result = work(&plan);
        let mut plans = self.plans.write();
        if plans.len() >= MAX_PLANS {
            plans.pop_first();
        }
        plans.insert(key, plan);
        result
    }
}
