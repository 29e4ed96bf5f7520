//! Finds the reader's type for a type of the writer. The choice depends only on the two schemas, and never on a value.

use std::mem::discriminant;

use crate::avro::{
    logical::Logical,
    types::{Field, Node, Type, only_position},
};

/// Says whether the writer's type, which comes first, can be read as the reader's.
type Rule = fn(&Node, &Node) -> bool;

/// The index of the type among `choices` as which `written` is read. `siblings` are the branches of the writer's union,
/// including `written`. A type that is not a union counts as a union with one branch.
pub(super) fn choose(written: &Node, siblings: &[&Node], choices: &[&Node]) -> Option<usize> {
    let first = |rule: Rule| choices.iter().position(|choice| rule(written, choice));
    let only = |rule: Rule| only_position(choices, |choice| rule(written, choice));
    let same_type = match written.kind.name() {
        Some(_) => choose_by_name(written, siblings, choices),
        None => first(is_same_kind),
    };
    same_type
        .or_else(|| only(is_decimal_in_another_type))
        .or_else(|| first(is_promotion))
        .or_else(|| only(is_lenient_conversion))
}

/// A full name or an alias always decides. Without one, a type counts as renamed only if no other type on either side could
/// be meant. Otherwise, a new branch `Timeout` could be read as `Accepted`.
fn choose_by_name(written: &Node, siblings: &[&Node], choices: &[&Node]) -> Option<usize> {
    for rule in [has_same_name, has_alias] {
        if let Some(index) = choices.iter().position(|choice| rule(written, choice)) {
            return Some(index);
        }
    }
    for rule in [has_same_short_name, is_same_kind] {
        if let Some(index) = only_position(choices, |choice| rule(written, choice)) {
            let choice = choices[index];
            let has_claim = |sibling: &&Node| rule(sibling, choice) || has_alias(sibling, choice);
            return only_position(siblings, has_claim).map(|_| index);
        }
    }
    None
}

fn is_same_kind(written: &Node, choice: &Node) -> bool {
    discriminant(&written.kind) == discriminant(&choice.kind)
}

fn has_same_name(written: &Node, choice: &Node) -> bool {
    is_same_kind(written, choice) && written.kind.name() == choice.kind.name()
}

fn has_alias(written: &Node, choice: &Node) -> bool {
    let name = written.kind.name();
    is_same_kind(written, choice) && name.is_some_and(|name| choice.aliases.contains(name))
}

fn has_same_short_name(written: &Node, choice: &Node) -> bool {
    is_same_kind(written, choice) && written.short_name() == choice.short_name()
}

/// Is one decimal stored as `bytes`, and the other as `fixed`?
fn is_decimal_in_another_type(written: &Node, choice: &Node) -> bool {
    let is_decimal = |node: &Node| matches!(node.logical, Some(Logical::Decimal { .. }));
    is_decimal(written) && is_decimal(choice) && !is_same_kind(written, choice)
}

/// The promotions of the specification.
fn is_promotion(written: &Node, choice: &Node) -> bool {
    matches!(
        (&written.kind, &choice.kind),
        (Type::Int, Type::Long | Type::Float | Type::Double)
            | (Type::Long, Type::Float | Type::Double)
            | (Type::Float, Type::Double)
            | (Type::String, Type::Bytes)
            | (Type::Bytes, Type::String)
    )
}

/// Conversions that the specification does not have, but that `docs/reference/reports.md` promises. Each works only for some values.
fn is_lenient_conversion(written: &Node, choice: &Node) -> bool {
    matches!(
        (&written.kind, &choice.kind),
        (Type::Long, Type::Int)
            | (Type::Double, Type::Float)
            | (
                Type::String | Type::Bytes,
                Type::Enum { .. } | Type::Fixed { .. } | Type::Float | Type::Double
            )
            | (Type::Fixed { .. }, Type::String)
            | (Type::Array(_), Type::Bytes)
            | (Type::Map(_), Type::Record { .. })
    )
}

/// The index of the reader's field as which `field`, one of the `written` fields, is read. An alias counts only if the writer
/// does not have the field's new name.
pub(super) fn choose_field(field: &Field, written: &[Field], wanted: &[Field]) -> Option<usize> {
    let is_written = |own: &Field| written.iter().any(|other| other.name == own.name);
    let is_renamed = |own: &Field| own.aliases.contains(&field.name) && !is_written(own);
    let same_name = wanted.iter().position(|own| own.name == field.name);
    same_name.or_else(|| wanted.iter().position(is_renamed))
}

/// The index of `symbol` in the reader's enum, or else of its default.
pub(super) fn choose_symbol(symbol: &[u8], wanted: &Type) -> Option<usize> {
    let Type::Enum {
        symbols, default, ..
    } = wanted
    else {
        return None;
    };
    let index_of = |name: &[u8]| symbols.iter().position(|own| own.as_bytes() == name);
    index_of(symbol).or_else(|| index_of(default.as_ref()?.as_bytes()))
}

/// The numbers that JSON can only write as text.
pub(super) fn special_number(text: &[u8]) -> Option<f32> {
    match text {
        b"NaN" => Some(f32::NAN),
        b"Infinity" | b"INF" => Some(f32::INFINITY),
        b"-Infinity" | b"-INF" => Some(f32::NEG_INFINITY),
        _ => None,
    }
}
