//! Chooses the branch of a union for a Rust value.

use std::fmt;

use crate::avro::{
    logical::Logical,
    types::{Node, Type, TypeKey, Types},
};

/// The kind of Rust value that is to be encoded.
#[derive(Debug, Clone, Copy)]
pub(super) enum Given<'a> {
    Null,
    Boolean,
    /// An integer of up to 32 bits.
    Int,
    Long,
    Float,
    Double,
    Text,
    Bytes,
    /// A variant without fields, with its name.
    Variant(&'a str),
    Sequence,
    /// A struct or a map.
    Entries,
}

impl fmt::Display for Given<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Null => "null",
            Self::Boolean => "a boolean",
            Self::Int | Self::Long => "an integer",
            Self::Float => "a float",
            Self::Double => "a double",
            Self::Text => "a string",
            Self::Bytes => "a byte string",
            Self::Variant(name) => name,
            Self::Sequence => "a list",
            Self::Entries => "a struct or a map",
        })
    }
}

/// The index of the branch that fits `given` best. `None` if no branch fits, or if two fit equally well.
#[inline]
pub(super) fn best(types: &Types, branches: &[TypeKey], given: Given<'_>) -> Option<usize> {
    let mut best = None;
    let mut lowest_cost = u8::MAX;
    for (index, key) in branches.iter().enumerate() {
        let Some(cost) = cost(given, &types[*key]) else {
            continue;
        };
        if cost < lowest_cost {
            best = Some(index);
            lowest_cost = cost;
        } else if cost == lowest_cost {
            best = None;
        }
    }
    best
}

/// How far `node` is from the natural type of `given`; `None` if it cannot hold such a value.
#[inline]
fn cost(given: Given<'_>, node: &Node) -> Option<u8> {
    match node.logical {
        Some(Logical::Decimal { .. }) => {
            return match given {
                Given::Int | Given::Long | Given::Double => Some(2),
                Given::Text | Given::Bytes => Some(7),
                _ => None,
            };
        }
        Some(Logical::Duration) => {
            let fits = matches!(given, Given::Sequence | Given::Entries | Given::Bytes);
            return fits.then_some(2);
        }
        _ => {}
    }
    match (given, &node.kind) {
        (Given::Null, Type::Null)
        | (Given::Boolean, Type::Boolean)
        | (Given::Int, Type::Int)
        | (Given::Long, Type::Long)
        | (Given::Float, Type::Float)
        | (Given::Double, Type::Double)
        | (Given::Text, Type::String)
        | (Given::Bytes, Type::Bytes | Type::Fixed { .. })
        | (Given::Sequence, Type::Array(_))
        | (Given::Entries, Type::Record { .. } | Type::Map(_)) => Some(0),
        (Given::Int, Type::Long)
        | (Given::Long, Type::Int)
        | (Given::Double, Type::Float)
        | (Given::Bytes, Type::String)
        | (Given::Text | Given::Variant(_), Type::Enum { .. }) => Some(1),
        (Given::Variant(_), Type::String) | (Given::Int | Given::Long, Type::Enum { .. }) => {
            Some(3)
        }
        (Given::Variant("Null"), Type::Null) => Some(4),
        (Given::Text | Given::Variant(_), Type::Bytes) => Some(5),
        (Given::Text, Type::Fixed { .. }) => Some(6),
        _ => None,
    }
}
