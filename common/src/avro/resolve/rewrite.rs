//! Follows a plan: reads a datum of the writer's schema, and writes the reader's bytes. Each value is visited once.

use std::{fmt, ops::Range};

use serde::de::value::Error;

use super::{
    matching::{choose_symbol, special_number},
    plan::{Action, FieldStep, Layout, Plan, RecordPlan, Step, UnitChange},
};
use crate::avro::{
    AvroError,
    cursor::Cursor,
    flat::{array, boolean, bytes, choice, long, lossy, malformed, take, wrong},
    logical::{Decimal, Logical, content},
    put,
    types::{Field, Type, TypeKey},
    whole,
};

/// Room for some defaults and branches, so that the buffer rarely has to grow.
const SPARE_BYTES: usize = 32;

/// Replaces the content of `out` by the rewritten datum.
pub(super) fn datum(plan: &Plan, datum: &[u8], out: &mut Vec<u8>) -> Result<(), AvroError> {
    out.clear();
    out.reserve(datum.len() + SPARE_BYTES);
    let mut rest = datum;
    let mut input = Cursor::new(&plan.writer, &mut rest);
    let result = Rewriter { plan, out }.value(&plan.root, &mut input, 0);
    match result {
        Ok(()) => whole(rest.len() as u64),
        Err(Failure::Malformed(error)) => Err(malformed(error)),
        Err(Failure::Mismatch(mismatch)) => {
            // Random bytes can look like a mismatch, too.
            check_is_datum(plan, datum)?;
            Err(AvroError::Unresolvable(mismatch.to_string()))
        }
    }
}

fn check_is_datum(plan: &Plan, mut datum: &[u8]) -> Result<(), AvroError> {
    let skipped = Cursor::new(&plan.writer, &mut datum).skip(plan.writer.root(), 0);
    skipped.map_err(malformed)?;
    whole(datum.len() as u64)
}

enum Failure {
    /// The bytes are not a datum of the writer's schema.
    Malformed(Error),
    Mismatch(Box<Mismatch>),
}

/// A valid value that the reader's schema cannot hold.
struct Mismatch {
    /// The fields around the value, the innermost first.
    fields: Vec<String>,
    why: String,
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::Malformed(error)
    }
}

impl Failure {
    #[cold]
    fn mismatch(why: String) -> Self {
        let fields = Vec::new();
        Self::Mismatch(Box::new(Mismatch { fields, why }))
    }

    #[cold]
    fn in_field(mut self, field: &Field) -> Self {
        if let Self::Mismatch(mismatch) = &mut self {
            mismatch.fields.push(field.name.clone());
        }
        self
    }
}

impl fmt::Display for Mismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path: Vec<_> = self.fields.iter().rev().map(String::as_str).collect();
        if !path.is_empty() {
            write!(f, "field `{}`: ", path.join("."))?;
        }
        f.write_str(&self.why)
    }
}

/// Where each of the reader's fields is in the output, if it was read.
type FieldRanges = Vec<Option<Range<usize>>>;

struct Rewriter<'a> {
    plan: &'a Plan,
    out: &'a mut Vec<u8>,
}

impl<'a> Rewriter<'a> {
    /// Rewrites the next value. `depth` is the number of values around it.
    fn value(
        &mut self,
        step: &Step,
        input: &mut Cursor<'_, '_>,
        depth: usize,
    ) -> Result<(), Failure> {
        let written = input.enter(step.from, depth)?;
        let depth = depth + 1;
        if let Some(branch) = step.branch {
            put::length(self.out, branch);
        }
        let rest = &mut *input.rest;
        match &step.action {
            Action::Copy(len) => self.out.extend_from_slice(take(rest, *len)?),
            Action::Boolean => self.out.push(boolean(rest)?.into()),
            Action::Integer(change) => self.integer(step, integer(rest, written)?, *change)?,
            Action::FloatToDouble => {
                let number = f32::from_le_bytes(array(rest)?);
                self.out.extend(f64::from(number).to_le_bytes());
            }
            Action::DoubleToFloat => self.float(step, f64::from_le_bytes(array(rest)?))?,
            Action::Text { is_id } => self.text(bytes(rest)?, *is_id)?,
            Action::Content => self.content(step, content(rest, written)?)?,
            Action::Decimal { scale } => self.decimal(step, content(rest, written)?, *scale)?,
            Action::Symbol(indexes) => self.symbol(step, indexes, rest)?,
            Action::Array(items) => self.items(items, false, input, depth)?,
            Action::ArrayToBytes => self.array_as_bytes(step, input)?,
            Action::Map(values) => self.items(values, true, input, depth)?,
            Action::Union(branches) => self.value(choice(rest, branches)?, input, depth)?,
            Action::Record(index) => self.record(step, &self.plan.records[*index], input, depth)?,
            Action::Reject(why) => return Err(self.mismatch(step, why)),
        }
        Ok(())
    }

    /// The reader's type.
    fn wanted(&self, step: &Step) -> &'a Type {
        &self.plan.reader[step.to].kind
    }

    #[cold]
    fn mismatch(&self, step: &Step, why: impl fmt::Display) -> Failure {
        let from = self.plan.writer.describe(step.from);
        let to = self.plan.reader.describe(step.to);
        Failure::mismatch(format!("cannot read {from} as {to}: {why}"))
    }

    #[cold]
    fn out_of_range(&self, step: &Step, number: impl fmt::Debug) -> Failure {
        self.mismatch(step, format_args!("{number:?} is out of range"))
    }

    /// A time that gets a coarser unit is rounded down, as a clock with that unit would show it.
    fn integer(&mut self, step: &Step, written: i64, change: UnitChange) -> Result<(), Failure> {
        let number = match change {
            UnitChange::None => Some(written),
            UnitChange::Multiply(factor) => written.checked_mul(factor),
            UnitChange::Divide(factor) => Some(written.div_euclid(factor)),
        };
        match (self.wanted(step), number) {
            (Type::Long, Some(number)) => put::long(self.out, number),
            (Type::Int, Some(number)) if i32::try_from(number).is_ok() => {
                put::long(self.out, number);
            }
            (Type::Float, Some(number)) => self.out.extend((number as f32).to_le_bytes()),
            (Type::Double, Some(number)) => self.out.extend((number as f64).to_le_bytes()),
            _ => return Err(self.out_of_range(step, written)),
        }
        Ok(())
    }

    #[expect(
        clippy::cast_possible_truncation,
        reason = "the schema asks for a float"
    )]
    fn float(&mut self, step: &Step, number: f64) -> Result<(), Failure> {
        let rounded = number as f32;
        let is_too_large = rounded.is_infinite() && number.is_finite();
        let is_too_small = rounded == 0.0 && number != 0.0;
        if is_too_large || is_too_small {
            return Err(self.out_of_range(step, number));
        }
        self.out.extend(rounded.to_le_bytes());
        Ok(())
    }

    fn text(&mut self, text: &[u8], is_id: bool) -> Result<(), Error> {
        if text.is_ascii() || str::from_utf8(text).is_ok() {
            put::text(self.out, text);
        } else {
            put::text(self.out, lossy(text, is_id)?.as_bytes());
        }
        Ok(())
    }

    #[inline(never)]
    fn content(&mut self, step: &Step, content: &[u8]) -> Result<(), Failure> {
        let wanted = self.wanted(step);
        let unfit = |this: &Self| this.mismatch(step, "the value does not fit");
        match wanted {
            Type::Bytes => put::text(self.out, content),
            Type::String if str::from_utf8(content).is_ok() => put::text(self.out, content),
            Type::Fixed { size, .. } if content.len() == *size => self.out.extend(content),
            Type::Enum { .. } => {
                let index = choose_symbol(content, wanted).ok_or_else(|| unfit(self))?;
                put::length(self.out, index);
            }
            Type::Float | Type::Double => {
                let number = special_number(content).ok_or_else(|| unfit(self))?;
                match wanted {
                    Type::Float => self.out.extend(number.to_le_bytes()),
                    _ => self.out.extend(f64::from(number).to_le_bytes()),
                }
            }
            _ => return Err(unfit(self)),
        }
        Ok(())
    }

    #[inline(never)]
    fn decimal(&mut self, step: &Step, content: &[u8], scale: Option<u32>) -> Result<(), Failure> {
        let decimal =
            Decimal::from_bytes(content, scale).map_err(|why| self.mismatch(step, why))?;
        let wanted = &self.plan.reader[step.to];
        let Some(Logical::Decimal { scale: own, .. }) = wanted.logical else {
            put::text(self.out, decimal.to_string().as_bytes());
            return Ok(());
        };
        if own.is_some_and(|own| !decimal.is_exact_at(own)) {
            return Err(self.mismatch(step, format_args!("{decimal} would lose digits")));
        }
        let written = decimal.write(self.out, &wanted.kind, own);
        written.map_err(|_| self.out_of_range(step, format_args!("{decimal}")))
    }

    fn symbol(
        &mut self,
        step: &Step,
        indexes: &[Option<usize>],
        rest: &mut &[u8],
    ) -> Result<(), Failure> {
        let mut start = *rest;
        if let Some(index) = choice(rest, indexes)? {
            put::length(self.out, *index);
            return Ok(());
        }
        let symbol = choice(&mut start, self.plan.writer[step.from].kind.symbols())?;
        Err(self.mismatch(
            step,
            format_args!("there is no symbol {symbol}, and no default"),
        ))
    }

    /// Rewrites an array, or with `has_keys` a map. Each item gets a block of its own.
    #[inline(never)]
    fn items(
        &mut self,
        item: &Step,
        has_keys: bool,
        input: &mut Cursor<'_, '_>,
        depth: usize,
    ) -> Result<(), Failure> {
        input.items(false, |input| {
            put::length(self.out, 1);
            if has_keys {
                self.text(bytes(input.rest)?, false)?;
            }
            self.value(item, input, depth)
        })?;
        put::length(self.out, 0);
        Ok(())
    }

    #[inline(never)]
    fn array_as_bytes(&mut self, step: &Step, input: &mut Cursor<'_, '_>) -> Result<(), Failure> {
        let mut content = Vec::new();
        input.items(false, |input| {
            let number = long(input.rest)?;
            content.push(u8::try_from(number).map_err(|_| self.out_of_range(step, number))?);
            Ok::<_, Failure>(())
        })?;
        put::text(self.out, &content);
        Ok(())
    }

    #[inline(never)]
    fn record(
        &mut self,
        step: &Step,
        record: &RecordPlan,
        input: &mut Cursor<'_, '_>,
        depth: usize,
    ) -> Result<(), Failure> {
        let wanted = self.wanted(step).fields();
        let start = self.out.len();
        let ranges = match &record.layout {
            Layout::SameOrder(steps) => {
                return self.fields_in_order(steps, wanted, record, input, depth);
            }
            Layout::OtherOrder(steps) => self.fields_as_written(steps, wanted, input, depth)?,
            Layout::Map { values, fields } => {
                self.entries_as_written(*values, fields, wanted, input, depth)?
            }
        };
        self.sort_fields(start, ranges, wanted, record)
    }

    fn fields_in_order(
        &mut self,
        steps: &[FieldStep],
        wanted: &[Field],
        record: &RecordPlan,
        input: &mut Cursor<'_, '_>,
        depth: usize,
    ) -> Result<(), Failure> {
        let mut next = 0;
        for step in steps {
            match step {
                FieldStep::Skip(key) => input.skip(*key, depth)?,
                FieldStep::Read(index, step) => {
                    self.defaults(next..*index, wanted, record)?;
                    self.field(step, &wanted[*index], input, depth)?;
                    next = index + 1;
                }
            }
        }
        self.defaults(next..wanted.len(), wanted, record)
    }

    /// Writes the reader's fields in the writer's order.
    fn fields_as_written(
        &mut self,
        steps: &[FieldStep],
        wanted: &[Field],
        input: &mut Cursor<'_, '_>,
        depth: usize,
    ) -> Result<FieldRanges, Failure> {
        let mut ranges = vec![None; wanted.len()];
        for step in steps {
            match step {
                FieldStep::Skip(key) => input.skip(*key, depth)?,
                FieldStep::Read(index, step) => {
                    ranges[*index] = Some(self.field(step, &wanted[*index], input, depth)?);
                }
            }
        }
        Ok(ranges)
    }

    /// Like [`Self::fields_as_written`], for a map whose values have the type `values`.
    fn entries_as_written(
        &mut self,
        values: TypeKey,
        steps: &[Step],
        wanted: &[Field],
        input: &mut Cursor<'_, '_>,
        depth: usize,
    ) -> Result<FieldRanges, Failure> {
        let mut ranges = vec![None; wanted.len()];
        input.items(false, |input| {
            let key = bytes(input.rest)?;
            match wanted.iter().position(|field| field.name.as_bytes() == key) {
                Some(index) => {
                    ranges[index] =
                        Some(self.field(&steps[index], &wanted[index], input, depth)?);
                }
                None => input.skip(values, depth)?,
            }
            Ok::<_, Failure>(())
        })?;
        Ok(ranges)
    }

    /// Rewrites a field, and returns where it is in the output.
    #[inline]
    fn field(
        &mut self,
        step: &Step,
        field: &Field,
        input: &mut Cursor<'_, '_>,
        depth: usize,
    ) -> Result<Range<usize>, Failure> {
        let start = self.out.len();
        let written = self.value(step, input, depth);
        written.map_err(|failure| failure.in_field(field))?;
        Ok(start..self.out.len())
    }

    /// Puts the fields that were written from `start` on into the reader's order, and adds the missing ones.
    fn sort_fields(
        &mut self,
        start: usize,
        ranges: FieldRanges,
        wanted: &[Field],
        record: &RecordPlan,
    ) -> Result<(), Failure> {
        let end = self.out.len();
        for (index, range) in ranges.into_iter().enumerate() {
            match range {
                Some(range) => self.out.extend_from_within(range),
                None => self.defaults(index..index + 1, wanted, record)?,
            }
        }
        self.out.drain(start..end);
        Ok(())
    }

    /// Writes the defaults of the reader's fields with these indexes.
    #[inline]
    fn defaults(
        &mut self,
        indexes: Range<usize>,
        wanted: &[Field],
        record: &RecordPlan,
    ) -> Result<(), Failure> {
        for index in indexes {
            let Some(default) = &record.defaults[index] else {
                let why = "it is missing, and the reader has no valid default";
                return Err(Failure::mismatch(why.to_owned()).in_field(&wanted[index]));
            };
            self.out.extend_from_slice(default);
        }
        Ok(())
    }
}

/// Reads an `int` or a `long`.
fn integer(rest: &mut &[u8], kind: &Type) -> Result<i64, Error> {
    let number = long(rest)?;
    if matches!(kind, Type::Int) {
        i32::try_from(number).map_err(wrong)?;
    }
    Ok(number)
}
