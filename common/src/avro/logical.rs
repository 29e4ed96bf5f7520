//! Logical types. A Rust type sees a time as the number that it annotates, but decimals and durations are converted.
//!
//! Source: <https://avro.apache.org/docs/1.12.0/specification/#logical-types>

use std::fmt;

use num_bigint::BigInt;
use serde::de::value::Error;
use serde_json::{Value, json};

use super::{
    flat::{bytes, long, take, wrong},
    put,
    types::Type,
};

/// The parts of a duration. Each takes four bytes, the lowest first.
pub(super) const DURATION_PARTS: [&str; 3] = ["months", "days", "milliseconds"];
/// Maximum number of digits after a decimal's point, without zeros at the end.
const MAX_SCALE: u32 = 38;
/// Maximum size of a decimal with zeros at its end, in bytes. It is enough for 150 digits.
const MAX_WIDE_BYTES: usize = 64;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Logical {
    /// `scale` is the number of digits after the point. It is `None` for a `big-decimal`, which has it in each datum.
    /// `precision` is only kept to write the schema again.
    Decimal {
        scale: Option<u32>,
        precision: u64,
    },
    Duration,
    Uuid,
    Time(&'static TimeType),
}

/// A logical type that counts days, or parts of a second.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct TimeType {
    name: &'static str,
    /// The keyword of the type that it annotates.
    underlying: &'static str,
    /// Only times with the same origin can be converted into each other.
    pub(super) origin: TimeOrigin,
    /// A second has 10 to the power of this many units.
    pub(super) digits: u32,
    /// The name of its variant in a Rust enum.
    variant: &'static str,
}

/// From where a time is counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TimeOrigin {
    /// The day 1970-01-01.
    FirstDay,
    Midnight,
    /// The start of 1970 in UTC.
    Epoch,
    /// The start of 1970 in an unknown time zone.
    LocalEpoch,
}

#[rustfmt::skip]
static TIME_TYPES: [TimeType; 9] = [
    TimeType::new("date",                   "int",  TimeOrigin::FirstDay,   0, "Date"),
    TimeType::new("time-millis",            "int",  TimeOrigin::Midnight,   3, "TimeMillis"),
    TimeType::new("time-micros",            "long", TimeOrigin::Midnight,   6, "TimeMicros"),
    TimeType::new("timestamp-millis",       "long", TimeOrigin::Epoch,      3, "TimestampMillis"),
    TimeType::new("timestamp-micros",       "long", TimeOrigin::Epoch,      6, "TimestampMicros"),
    TimeType::new("timestamp-nanos",        "long", TimeOrigin::Epoch,      9, "Long"),
    TimeType::new("local-timestamp-millis", "long", TimeOrigin::LocalEpoch, 3, "Long"),
    TimeType::new("local-timestamp-micros", "long", TimeOrigin::LocalEpoch, 6, "Long"),
    TimeType::new("local-timestamp-nanos",  "long", TimeOrigin::LocalEpoch, 9, "Long"),
];

impl TimeType {
    const fn new(
        name: &'static str,
        underlying: &'static str,
        origin: TimeOrigin,
        digits: u32,
        variant: &'static str,
    ) -> Self {
        Self {
            name,
            underlying,
            origin,
            digits,
            variant,
        }
    }
}

impl Logical {
    /// The logical type of `schema`, whose type is `kind`. Avro ignores one that is unknown or invalid, or that does not fit
    /// the type.
    pub(super) fn of(schema: &Value, kind: &Type) -> Option<Self> {
        match (schema["logicalType"].as_str()?, kind) {
            ("decimal", Type::Bytes | Type::Fixed { .. }) => Some(Self::Decimal {
                scale: Some(scale_of(schema)?),
                precision: schema["precision"].as_u64()?,
            }),
            ("big-decimal", Type::Bytes) => Some(Self::Decimal {
                scale: None,
                precision: 0,
            }),
            ("duration", Type::Fixed { size: 12, .. }) => Some(Self::Duration),
            ("uuid", Type::String) => Some(Self::Uuid),
            (name, _) => TIME_TYPES
                .iter()
                .find(|time| time.name == name && time.underlying == kind.keyword())
                .map(Self::Time),
        }
    }

    /// Adds this logical type to the schema of the type that it annotates.
    pub(super) fn annotate(self, underlying: Value) -> Value {
        let mut schema = match underlying {
            Value::Object(_) => underlying,
            keyword => json!({"type": keyword}),
        };
        schema["logicalType"] = self.name().into();
        if let Self::Decimal {
            scale: Some(scale),
            precision,
        } = self
        {
            schema["precision"] = precision.into();
            schema["scale"] = scale.into();
        }
        schema
    }

    /// Does the meaning of a value depend on this type?
    pub(super) fn has_unit(self) -> bool {
        self != Self::Uuid
    }

    /// The name of the variant in a Rust enum; `None` if that is the name of `kind`.
    pub(super) fn variant_name(self, kind: &Type) -> Option<&'static str> {
        match self {
            Self::Decimal { .. } if kind.name().is_some() => None,
            Self::Decimal { scale: Some(_), .. } => Some("Decimal"),
            Self::Decimal { scale: None, .. } => Some("BigDecimal"),
            Self::Duration => Some("Duration"),
            Self::Uuid => Some("Uuid"),
            Self::Time(time) => Some(time.variant),
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Decimal { scale: Some(_), .. } => "decimal",
            Self::Decimal { scale: None, .. } => "big-decimal",
            Self::Duration => "duration",
            Self::Uuid => "uuid",
            Self::Time(time) => time.name,
        }
    }
}

impl fmt::Display for Logical {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Decimal {
                scale: Some(scale), ..
            } => write!(f, "decimal with scale {scale}"),
            other => f.write_str(other.name()),
        }
    }
}

/// The scale of a decimal, which is 0 by default. `None` if it is invalid.
fn scale_of(schema: &Value) -> Option<u32> {
    match schema.get("scale") {
        Some(scale) => u32::try_from(scale.as_u64()?).ok(),
        None => Some(0),
    }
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
        Self::from_bytes(content(rest, kind)?, scale)
    }

    /// Decodes the [`content`] of a decimal.
    pub(super) fn from_bytes(mut content: &[u8], scale: Option<u32>) -> Result<Self, Error> {
        let (digits, scale) = match scale {
            Some(scale) => (content, scale),
            None => (
                bytes(&mut content)?,
                u32::try_from(long(&mut content)?).map_err(wrong)?,
            ),
        };
        match from_twos_complement(digits) {
            Ok(unscaled) if scale <= MAX_SCALE => Ok(Self { unscaled, scale }),
            _ => Self::from_wide(digits, scale).ok_or_else(too_long),
        }
    }

    /// Decodes a number that fits only without the zeros at its end, as in a column of the type `DECIMAL(65,30)`.
    #[cold]
    fn from_wide(digits: &[u8], mut scale: u32) -> Option<Self> {
        if digits.len() > MAX_WIDE_BYTES {
            return None;
        }
        let mut unscaled = BigInt::from_signed_bytes_be(digits);
        if unscaled == BigInt::ZERO {
            scale = 0;
        }
        while scale > 0 && &unscaled % 10 == BigInt::ZERO {
            unscaled /= 10;
            scale -= 1;
        }
        let unscaled = unscaled.try_into().ok()?;
        (scale <= MAX_SCALE).then_some(Self { unscaled, scale })
    }

    /// The nearest double, if the number has at most 15 significant digits. Otherwise, its last bit can differ.
    pub(super) fn to_f64(mut self) -> f64 {
        // Below these limits, both numbers are exact as doubles, so only the division rounds.
        let is_exact =
            |number: Self| number.unscaled.unsigned_abs() < 1 << 53 && number.scale <= 22;
        while !is_exact(self) && self.scale > 0 && self.unscaled % 10 == 0 {
            self.unscaled /= 10;
            self.scale -= 1;
        }
        self.unscaled as f64 / 10_i128.pow(self.scale) as f64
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

    /// Can this number be written with `scale` digits after the point, without rounding?
    pub(super) fn is_exact_at(self, scale: u32) -> bool {
        let dropped_digits = self.scale.saturating_sub(scale);
        self.unscaled % 10_i128.pow(dropped_digits) == 0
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

/// Reads the bytes of a value whose type is `fixed`, `bytes` or `string`.
#[inline]
pub(super) fn content<'de>(rest: &mut &'de [u8], kind: &Type) -> Result<&'de [u8], Error> {
    match kind {
        Type::Fixed { size, .. } => take(rest, *size),
        _ => bytes(rest),
    }
}

/// Reads an integer whose highest byte comes first.
fn from_twos_complement(mut content: &[u8]) -> Result<i128, Error> {
    let is_negative = content.first().is_some_and(|byte| *byte >= 0x80);
    // A wide fixed type repeats the sign in its first bytes.
    while let [first, second, ..] = *content
        && first == sign_byte(second >= 0x80)
    {
        content = &content[1..];
    }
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
