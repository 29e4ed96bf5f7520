//! Logical types. Most of them are read and written like the type that they annotate, but decimals and durations are converted.
//!
//! Source: <https://avro.apache.org/docs/1.12.0/specification/#logical-types>

use std::fmt;

use serde::de::value::Error;
use serde_json::Value;

use super::{
    AvroError,
    flat::{bytes, long, take, wrong},
    put,
    types::Type,
    unusable,
};

/// The parts of a duration. Each takes four bytes, the lowest first.
pub(super) const DURATION_PARTS: [&str; 3] = ["months", "days", "milliseconds"];
/// Maximum number of digits after a decimal's point.
const MAX_SCALE: u32 = 28;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Logical {
    /// `scale` is the number of digits after the point. It is `None` for a `big-decimal`, which has it in each datum.
    Decimal {
        scale: Option<u32>,
    },
    Duration,
    /// A type that needs no conversion, with the name of its variant in a Rust enum.
    Plain(&'static str),
}

impl Logical {
    /// The logical type of `schema`, whose type is `kind`. Avro ignores one that is unknown, or that does not fit the type.
    pub(super) fn of(schema: &Value, kind: &Type) -> Result<Option<Self>, AvroError> {
        let name = schema["logicalType"].as_str().unwrap_or_default();
        Ok(Some(match (name, kind) {
            ("decimal", Type::Bytes | Type::Fixed { .. }) => Self::Decimal {
                scale: Some(scale_of(schema)?),
            },
            ("big-decimal", Type::Bytes) => Self::Decimal { scale: None },
            ("duration", Type::Fixed { size: 12, .. }) => Self::Duration,
            ("uuid", Type::String) => Self::Plain("Uuid"),
            ("date", Type::Int) => Self::Plain("Date"),
            ("time-millis", Type::Int) => Self::Plain("TimeMillis"),
            ("time-micros", Type::Long) => Self::Plain("TimeMicros"),
            ("timestamp-millis", Type::Long) => Self::Plain("TimestampMillis"),
            ("timestamp-micros", Type::Long) => Self::Plain("TimestampMicros"),
            _ => return Ok(None),
        }))
    }

    /// The name of the variant in a Rust enum; `None` if that is the name of `kind`.
    pub(super) fn variant_name(self, kind: &Type) -> Option<&'static str> {
        match self {
            Self::Decimal { .. } if kind.name().is_some() => None,
            Self::Decimal { scale: Some(_) } => Some("Decimal"),
            Self::Decimal { scale: None } => Some("BigDecimal"),
            Self::Duration => Some("Duration"),
            Self::Plain(name) => Some(name),
        }
    }
}

fn scale_of(schema: &Value) -> Result<u32, AvroError> {
    if !schema["precision"].is_u64() {
        return Err(unusable("a decimal has no precision"));
    }
    serde_json::from_value(schema["scale"].clone()).map_err(unusable)
}

/// The number `unscaled / 10^scale`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Decimal {
    pub(super) unscaled: i128,
    pub(super) scale: u32,
}

impl Decimal {
    /// Parses a text such as `-12.50`.
    pub(super) fn parse(text: &str) -> Result<Self, Error> {
        let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
        let digits = format!("{whole}{fraction}");
        match digits.parse() {
            Ok(unscaled) if !fraction.starts_with(['+', '-']) => Ok(Self {
                unscaled,
                scale: u32::try_from(fraction.len()).map_err(wrong)?,
            }),
            _ => Err(wrong(format_args!("{text:?} is not a decimal number"))),
        }
    }

    /// Reads a decimal that is stored as `kind`. `scale` is that of [`Logical::Decimal`].
    pub(super) fn read(rest: &mut &[u8], kind: &Type, scale: Option<u32>) -> Result<Self, Error> {
        let mut content = match kind {
            Type::Fixed { size, .. } => take(rest, *size)?,
            _ => bytes(rest)?,
        };
        let decimal = match scale {
            Some(scale) => Self {
                unscaled: from_twos_complement(content)?,
                scale,
            },
            None => Self {
                unscaled: from_twos_complement(bytes(&mut content)?)?,
                scale: u32::try_from(long(&mut content)?).map_err(wrong)?,
            },
        };
        if decimal.scale > MAX_SCALE {
            return Err(too_long());
        }
        Ok(decimal)
    }

    /// Appends what [`Self::read`] reads.
    pub(super) fn write(
        self,
        out: &mut Vec<u8>,
        kind: &Type,
        scale: Option<u32>,
    ) -> Result<(), Error> {
        let Some(scale) = scale else {
            let mut content = Vec::new();
            put::text(&mut content, &to_twos_complement(self.unscaled));
            put::long(&mut content, self.scale.into());
            put::text(out, &content);
            return Ok(());
        };
        let unscaled = self.unscaled_at(scale).ok_or_else(too_long)?;
        let content = to_twos_complement(unscaled);
        if let Type::Fixed { size, .. } = kind {
            let padding = size.checked_sub(content.len()).ok_or_else(too_long)?;
            out.resize(out.len() + padding, sign_byte(unscaled < 0));
        } else {
            put::length(out, content.len());
        }
        out.extend_from_slice(&content);
        Ok(())
    }

    /// The digits of this number with `scale` digits after the point. A half is rounded away from zero.
    fn unscaled_at(self, scale: u32) -> Option<i128> {
        let factor = 10_i128.checked_pow(scale.abs_diff(self.scale))?;
        if scale >= self.scale {
            return self.unscaled.checked_mul(factor);
        }
        let half = self.unscaled.signum() * (factor / 2);
        Some(self.unscaled.checked_add(half)? / factor)
    }
}

impl fmt::Display for Decimal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scale = self.scale as usize;
        let sign = if self.unscaled < 0 { "-" } else { "" };
        let digits = format!("{:01$}", self.unscaled.unsigned_abs(), scale + 1);
        match digits.split_at(digits.len() - scale) {
            (whole, "") => write!(f, "{sign}{whole}"),
            (whole, fraction) => write!(f, "{sign}{whole}.{fraction}"),
        }
    }
}

/// Reads an integer whose highest byte comes first.
fn from_twos_complement(content: &[u8]) -> Result<i128, Error> {
    let is_negative = content.first().is_some_and(|byte| *byte >= 0x80);
    let mut padded = [sign_byte(is_negative); 16];
    let padding = padded
        .len()
        .checked_sub(content.len())
        .ok_or_else(too_long)?;
    padded[padding..].copy_from_slice(content);
    Ok(i128::from_be_bytes(padded))
}

/// The fewest bytes that hold `number` and its sign, the highest first.
fn to_twos_complement(number: i128) -> Vec<u8> {
    let sign_bits = number.leading_zeros().max(number.leading_ones());
    let padding = (sign_bits as usize - 1) / 8;
    number.to_be_bytes()[padding..].to_vec()
}

fn sign_byte(is_negative: bool) -> u8 {
    if is_negative { 0xff } else { 0 }
}

fn too_long() -> Error {
    wrong("a decimal has too many digits")
}
