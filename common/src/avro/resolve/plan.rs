//! Compares the writer's schema with the reader's, and plans what happens to each value.
//!
//! A mismatch does not make the plan fail, because a datum may never reach the branch or the symbol that has it.

use std::{collections::HashMap, sync::Arc};

use super::{defaults, matching};
use crate::avro::{
    flat::is_id,
    logical::{Logical, TimeType},
    types::{Field, Node, Type, TypeKey, Types},
};

/// How data of one schema are rewritten for another.
#[derive(Debug)]
pub(super) struct Plan {
    pub(super) writer: Arc<Types>,
    pub(super) reader: Arc<Types>,
    pub(super) root: Step,
    /// Records have their own list, because they can contain themselves.
    pub(super) records: Vec<RecordPlan>,
    /// The number of the reader's fields, if the writer's record starts with all of them, encoded in the same way.
    pub(super) unchanged_fields: Option<usize>,
}

/// What happens to one value.
#[derive(Debug)]
pub(super) struct Step {
    /// The type in the writer's schema.
    pub(super) from: TypeKey,
    /// The type in the reader's schema.
    pub(super) to: TypeKey,
    /// The index of `to`, if it is the branch of a union.
    pub(super) branch: Option<usize>,
    pub(super) action: Action,
}

#[derive(Debug)]
pub(super) enum Action {
    /// Copies this number of bytes.
    Copy(usize),
    Boolean,
    /// Reads an `int` or a `long`, and writes any type of number.
    Integer(UnitChange),
    FloatToDouble,
    DoubleToFloat,
    /// Reads a `string` or `bytes`, and writes a `string`. Bytes that are not UTF-8 are replaced, unless this is an id.
    Text {
        is_id: bool,
    },
    /// Reads a `string`, `bytes` or a `fixed`, and writes the same content as the reader's type.
    Content,
    /// Reads a decimal with this scale, and writes it with the reader's scale, or as text.
    Decimal {
        scale: Option<u32>,
    },
    /// The reader's index for each of the writer's symbols.
    Symbol(Vec<Option<usize>>),
    Array(Box<Step>),
    /// Reads an array of integers, and writes `bytes`.
    ArrayToBytes,
    Map(Box<Step>),
    /// The step for each of the writer's branches.
    Union(Vec<Step>),
    /// Writes a record, by the plan with this index in [`Plan::records`].
    Record(usize),
    /// No value of the writer's type can be read.
    Reject(&'static str),
}

/// How a time gets the reader's unit.
#[derive(Debug, Clone, Copy)]
pub(super) enum UnitChange {
    None,
    Multiply(i64),
    Divide(i64),
}

#[derive(Debug)]
pub(super) struct RecordPlan {
    pub(super) layout: Layout,
    /// The encoded default of each of the reader's fields.
    pub(super) defaults: Vec<Option<Vec<u8>>>,
}

/// How the reader's fields are found.
#[derive(Debug)]
pub(super) enum Layout {
    /// The fields that both sides have are in the same order, so each can be written as soon as it is read.
    SameOrder(Vec<FieldStep>),
    /// The fields are read first, and are then put into the reader's order.
    OtherOrder(Vec<FieldStep>),
    /// The writer has a map with values of the type `values`. Its keys name the fields, and each field has a step.
    Map { values: TypeKey, fields: Vec<Step> },
}

/// What happens to one of the writer's fields.
#[derive(Debug)]
pub(super) enum FieldStep {
    /// It becomes the reader's field with this index.
    Read(usize, Step),
    /// The reader does not have it.
    Skip(TypeKey),
}

impl Plan {
    pub(super) fn new(writer: &Arc<Types>, reader: &Arc<Types>) -> Self {
        let mut planner = Planner {
            writer,
            reader,
            pairs: Vec::new(),
            indexes: HashMap::new(),
        };
        let root = planner.step(writer.root(), reader.root(), false);
        let mut records = Vec::new();
        // Planning a record can add further pairs.
        while let Some((from, to)) = planner.pairs.get(records.len()).copied() {
            records.push(planner.record(from, to));
        }
        let outermost = records
            .first()
            .filter(|_| matches!(root.action, Action::Record(_)));
        Self {
            unchanged_fields: outermost.and_then(|record| planner.unchanged_fields(record)),
            writer: Arc::clone(writer),
            reader: Arc::clone(reader),
            root,
            records,
        }
    }
}

struct Planner<'a> {
    writer: &'a Types,
    reader: &'a Types,
    /// The writer's and the reader's type of each record that needs a plan.
    pairs: Vec<(TypeKey, TypeKey)>,
    /// The index of each pair.
    indexes: HashMap<(TypeKey, TypeKey), usize>,
}

impl Planner<'_> {
    /// `is_id` says that the value belongs to a field with an id.
    fn step(&mut self, from: TypeKey, to: TypeKey, is_id: bool) -> Step {
        let Type::Union(branches) = &self.writer[from].kind else {
            return self.step_for_branch(from, &[from], to, is_id);
        };
        let steps = branches
            .iter()
            .map(|branch| self.step_for_branch(*branch, branches, to, is_id));
        Step {
            from,
            to,
            branch: None,
            action: Action::Union(steps.collect()),
        }
    }

    /// Like [`Self::step`], if `from` is not a union. It is one of `siblings`.
    fn step_for_branch(
        &mut self,
        from: TypeKey,
        siblings: &[TypeKey],
        to: TypeKey,
        is_id: bool,
    ) -> Step {
        let choices = self.reader.branches(&to);
        let chosen = matching::choose(
            &self.writer[from],
            &nodes(self.writer, siblings),
            &nodes(self.reader, choices),
        );
        let Some(index) = chosen else {
            return Step {
                from,
                to,
                branch: None,
                action: Action::Reject("the types do not match"),
            };
        };
        let is_union = matches!(self.reader[to].kind, Type::Union(_));
        Step {
            from,
            to: choices[index],
            branch: is_union.then_some(index),
            action: self.action(from, choices[index], is_id),
        }
    }

    /// The action for two types that match.
    fn action(&mut self, from: TypeKey, to: TypeKey, is_id: bool) -> Action {
        let written = &self.writer[from];
        let wanted = &self.reader[to];
        if let Some(action) = action_for_units(written, wanted) {
            return action;
        }
        match (&written.kind, &wanted.kind) {
            (Type::Null, _) => Action::Copy(0),
            (Type::Boolean, _) => Action::Boolean,
            (Type::Int | Type::Long, _) => Action::Integer(UnitChange::None),
            (Type::Float, Type::Float) => Action::Copy(4),
            (Type::Float, _) => Action::FloatToDouble,
            (Type::Double, Type::Double) => Action::Copy(8),
            (Type::Double, _) => Action::DoubleToFloat,
            (Type::String | Type::Bytes, Type::String) => Action::Text { is_id },
            (Type::String | Type::Bytes | Type::Fixed { .. }, _) => Action::Content,
            (Type::Enum { symbols, .. }, own) => {
                let indexes = symbols
                    .iter()
                    .map(|symbol| matching::choose_symbol(symbol.as_bytes(), own));
                Action::Symbol(indexes.collect())
            }
            (Type::Array(items), Type::Array(own)) => {
                Action::Array(Box::new(self.step(*items, *own, is_id)))
            }
            (Type::Array(items), Type::Bytes)
                if matches!(self.writer[*items].kind, Type::Int | Type::Long) =>
            {
                Action::ArrayToBytes
            }
            (Type::Map(values), Type::Map(own)) => {
                Action::Map(Box::new(self.step(*values, *own, is_id)))
            }
            (Type::Record { .. } | Type::Map(_), Type::Record { .. }) => {
                Action::Record(self.index_of_pair(from, to))
            }
            _ => Action::Reject("the types do not match"),
        }
    }

    fn index_of_pair(&mut self, from: TypeKey, to: TypeKey) -> usize {
        *self.indexes.entry((from, to)).or_insert_with(|| {
            self.pairs.push((from, to));
            self.pairs.len() - 1
        })
    }

    fn record(&mut self, from: TypeKey, to: TypeKey) -> RecordPlan {
        let wanted = self.reader[to].kind.fields();
        let layout = match &self.writer[from].kind {
            Type::Map(values) => self.layout_of_map(*values, wanted),
            record => self.layout_of_record(record.fields(), wanted),
        };
        let defaults = wanted
            .iter()
            .map(|field| defaults::of_field(self.reader, field));
        RecordPlan {
            layout,
            defaults: defaults.collect(),
        }
    }

    fn layout_of_record(&mut self, written: &[Field], wanted: &[Field]) -> Layout {
        let mut steps = Vec::new();
        let mut order = Vec::new();
        for field in written {
            match matching::choose_field(field, written, wanted) {
                Some(index) => {
                    let own = &wanted[index];
                    let step = self.step(field.key, own.key, is_id(&own.name));
                    steps.push(FieldStep::Read(index, step));
                    order.push(index);
                }
                None => steps.push(FieldStep::Skip(field.key)),
            }
        }
        match order.is_sorted_by(|earlier, later| earlier < later) {
            true => Layout::SameOrder(steps),
            false => Layout::OtherOrder(steps),
        }
    }

    /// See [`Plan::unchanged_fields`].
    fn unchanged_fields(&self, record: &RecordPlan) -> Option<usize> {
        let Layout::SameOrder(steps) = &record.layout else {
            return None;
        };
        let count = record.defaults.len();
        let is_unchanged = |step: &FieldStep| matches!(step, FieldStep::Read(_, step) if step.branch.is_none() && self.keeps_bytes(step));
        steps
            .get(..count)?
            .iter()
            .all(is_unchanged)
            .then_some(count)
    }

    /// Does the step write exactly the bytes that it reads? Only flat types are examined.
    fn keeps_bytes(&self, step: &Step) -> bool {
        match &step.action {
            Action::Copy(_) | Action::Boolean => true,
            Action::Integer(UnitChange::None) | Action::Text { .. } => {
                self.writer[step.from].kind.keyword() == self.reader[step.to].kind.keyword()
            }
            Action::Symbol(indexes) => indexes
                .iter()
                .enumerate()
                .all(|(index, own)| *own == Some(index)),
            Action::Union(branches) => branches
                .iter()
                .enumerate()
                .all(|(index, branch)| branch.branch == Some(index) && self.keeps_bytes(branch)),
            _ => false,
        }
    }

    fn layout_of_map(&mut self, values: TypeKey, wanted: &[Field]) -> Layout {
        let steps = wanted
            .iter()
            .map(|field| self.step(values, field.key, is_id(&field.name)));
        Layout::Map {
            values,
            fields: steps.collect(),
        }
    }
}

fn nodes<'a>(types: &'a Types, keys: &[TypeKey]) -> Vec<&'a Node> {
    keys.iter().map(|key| &types[*key]).collect()
}

/// The action that keeps the meaning of a time or a decimal. `None` if the value is taken as it is, which is also the case if
/// only one side has a unit.
fn action_for_units(written: &Node, wanted: &Node) -> Option<Action> {
    let unit = |node: &Node| node.logical.filter(|logical| logical.has_unit());
    let is_string = |node: &Node| matches!(node.kind, Type::String);
    match (unit(written), unit(wanted)) {
        (Some(Logical::Time(from)), Some(Logical::Time(to))) if from.origin == to.origin => {
            Some(Action::Integer(unit_change(from, to)))
        }
        (Some(Logical::Decimal { scale, .. }), Some(Logical::Decimal { scale: own, .. })) => {
            let is_same = scale == own && written.kind.size() == wanted.kind.size();
            (!is_same).then_some(Action::Decimal { scale })
        }
        (Some(Logical::Duration), Some(Logical::Duration)) => None,
        (Some(_), Some(_)) => Some(Action::Reject("the units cannot be converted")),
        // The bytes of a decimal are not its digits.
        (Some(Logical::Decimal { scale, .. }), None) if is_string(wanted) => {
            Some(Action::Decimal { scale })
        }
        (None, Some(Logical::Decimal { .. })) if is_string(written) => {
            Some(Action::Reject("the types do not match"))
        }
        _ => None,
    }
}

fn unit_change(from: &TimeType, to: &TimeType) -> UnitChange {
    let factor = 10_i64.pow(from.digits.abs_diff(to.digits));
    match from.digits.cmp(&to.digits) {
        std::cmp::Ordering::Less => UnitChange::Multiply(factor),
        std::cmp::Ordering::Equal => UnitChange::None,
        std::cmp::Ordering::Greater => UnitChange::Divide(factor),
    }
}
