//! Random schemas and values. A value names its types, fields and symbols by numbers that no evolution changes, so the same
//! value can be encoded with each version of a schema.

use std::collections::BTreeMap;

use serde_json::{Value as Json, json};

use crate::avro::put;

/// A seeded generator (SplitMix64).
pub(super) struct Random(pub(super) u64);

impl Random {
    pub(super) fn below(&mut self, end: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut bits = self.0;
        bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        usize::try_from((bits ^ (bits >> 31)) % end as u64).unwrap()
    }

    pub(super) fn pick<T: Clone>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())].clone()
    }

    pub(super) fn shuffle<T>(&mut self, all: &mut [T]) {
        for end in 1..all.len() {
            all.swap(end, self.below(end + 1));
        }
    }

    /// A number that is practically unique.
    pub(super) fn id(&mut self) -> usize {
        self.below(1 << 40)
    }
}

#[derive(Debug, Clone)]
pub(super) struct Type {
    pub(super) id: usize,
    pub(super) is_renamed: bool,
    pub(super) kind: Kind,
}

#[derive(Debug, Clone)]
pub(super) enum Kind {
    Null,
    Boolean,
    Int,
    Long,
    Float,
    Double,
    String,
    Bytes,
    /// Two bytes.
    Fixed,
    /// Its values have at most `digits` digits after the point.
    Decimal {
        digits: u32,
        scale: u32,
    },
    /// A second has 10 to the power of `digits` units.
    Timestamp {
        digits: u32,
    },
    /// The symbol 0 is the default.
    Enum(Vec<usize>),
    Array(Box<Type>),
    Map(Box<Type>),
    Union(Vec<Type>),
    Record(Vec<Field>),
    /// A reference to the outermost record.
    Root,
}

#[derive(Debug, Clone)]
pub(super) struct Field {
    pub(super) id: usize,
    pub(super) is_renamed: bool,
    pub(super) kind: Type,
    pub(super) default: Option<Value>,
}

#[derive(Debug, Clone)]
pub(super) struct Value {
    /// The id of the type, which is never a union.
    type_id: usize,
    /// The value of any simple type follows from this number.
    number: i16,
    items: Vec<Value>,
    fields: BTreeMap<usize, Value>,
}

impl Type {
    pub(super) fn new(random: &mut Random, kind: Kind) -> Self {
        Self {
            id: random.id(),
            is_renamed: false,
            kind,
        }
    }

    pub(super) fn random_record(random: &mut Random, depth: usize) -> Self {
        let mut fields = Vec::new();
        for _ in 0..random.below(4) + depth / 3 {
            let field = match random.below(4) {
                0 => Field::random_with_default(random),
                _ => Field::new(Self::random(random, depth), None),
            };
            fields.push(field);
        }
        Self::new(random, Kind::Record(fields))
    }

    fn random(random: &mut Random, depth: usize) -> Self {
        let Some(depth) = depth.checked_sub(1) else {
            return Self::random_simple(random);
        };
        let kind = match random.below(9) {
            0 => Kind::Array(Box::new(Self::random(random, depth))),
            1 => Kind::Map(Box::new(Self::random(random, depth))),
            2 => Kind::Array(Box::new(Self::new(random, Kind::Root))),
            3..6 => Kind::Union(Self::random_branches(random, depth)),
            6 => return Self::random_record(random, depth),
            _ => return Self::random_simple(random),
        };
        Self::new(random, kind)
    }

    fn random_branches(random: &mut Random, depth: usize) -> Vec<Self> {
        let mut branches: Vec<Self> = Vec::new();
        for _ in 0..2 + random.below(3) {
            let branch = match random.below(5) {
                0 => Self::new(random, Kind::Null),
                1 | 2 => Self::random_record(random, depth),
                _ => Self::random(random, depth),
            };
            let is_taken = branches.iter().any(|other| other.name() == branch.name());
            if !is_taken && !matches!(branch.kind, Kind::Union(_)) {
                branches.push(branch);
            }
        }
        if branches.is_empty() {
            branches.push(Self::new(random, Kind::Null));
        }
        branches
    }

    fn random_simple(random: &mut Random) -> Self {
        let digits = random.pick(&[0, 2]);
        let scale = digits + random.pick(&[0, 0, 2]);
        let unit = random.pick(&[3, 6, 9]);
        let kind = random.pick(&[
            Kind::Boolean,
            Kind::Int,
            Kind::Long,
            Kind::Float,
            Kind::Double,
            Kind::String,
            Kind::Bytes,
            Kind::Fixed,
            Kind::Decimal { digits, scale },
            Kind::Timestamp { digits: unit },
            Kind::Enum(vec![0, 1, 2]),
        ]);
        Self::new(random, kind)
    }

    /// The name that must be unique in a union.
    pub(super) fn name(&self) -> String {
        let keyword = match self.kind {
            Kind::Null => "null",
            Kind::Boolean => "boolean",
            Kind::Int => "int",
            Kind::Long | Kind::Timestamp { .. } => "long",
            Kind::Float => "float",
            Kind::Double => "double",
            Kind::String => "string",
            Kind::Bytes | Kind::Decimal { .. } => "bytes",
            Kind::Array(_) => "array",
            Kind::Map(_) => "map",
            Kind::Union(_) => "union",
            Kind::Fixed | Kind::Enum(_) | Kind::Record(_) | Kind::Root => {
                return name(self.id, self.is_renamed);
            }
        };
        keyword.to_owned()
    }

    pub(super) fn schema(&self, root: &Self) -> Json {
        let mut schema = match &self.kind {
            Kind::Root => return root.name().into(),
            Kind::Union(branches) => return branches.iter().map(|one| one.schema(root)).collect(),
            Kind::Array(items) => json!({"type": "array", "items": items.schema(root)}),
            Kind::Map(values) => json!({"type": "map", "values": values.schema(root)}),
            Kind::Decimal { scale: 0, .. } => {
                json!({"type": "bytes", "logicalType": "decimal", "precision": 18})
            }
            Kind::Decimal { scale, .. } => {
                json!({"type": "bytes", "logicalType": "decimal", "precision": 18, "scale": scale})
            }
            Kind::Timestamp { digits } => {
                let unit = ["millis", "micros", "nanos"][*digits as usize / 3 - 1];
                json!({"type": "long", "logicalType": format!("timestamp-{unit}")})
            }
            Kind::Fixed => json!({"type": "fixed", "name": self.name(), "size": 2}),
            Kind::Enum(symbols) => {
                let symbols: Vec<_> = symbols.iter().map(|id| name(*id, false)).collect();
                json!({"type": "enum", "name": self.name(), "symbols": symbols, "default": name(0, false)})
            }
            Kind::Record(fields) => {
                let fields: Vec<_> = fields.iter().map(|field| field.schema(root)).collect();
                json!({"type": "record", "name": self.name(), "fields": fields})
            }
            _ => return self.name().into(),
        };
        if self.is_renamed {
            schema["aliases"] = json!([name(self.id, false)]);
        }
        schema
    }

    /// Arrays and maps below `depth` levels are empty.
    pub(super) fn random_value(&self, random: &mut Random, root: &Self, depth: usize) -> Value {
        let mut value = Value {
            type_id: self.id,
            number: i16::try_from(random.below(60_000).cast_signed() - 30_000).unwrap(),
            items: Vec::new(),
            fields: BTreeMap::new(),
        };
        match &self.kind {
            Kind::Root => return root.random_value(random, root, depth),
            Kind::Union(branches) => {
                return branches[random.below(branches.len())].random_value(random, root, depth);
            }
            Kind::Array(item) | Kind::Map(item) if depth > 0 => {
                for _ in 0..random.below(3) {
                    value.items.push(item.random_value(random, root, depth - 1));
                }
            }
            Kind::Record(fields) => {
                for field in fields {
                    let inner = field.kind.random_value(random, root, depth);
                    value.fields.insert(field.id, inner);
                }
            }
            Kind::Enum(symbols) => value.number = i16::try_from(random.pick(symbols)).unwrap(),
            _ => {}
        }
        value
    }

    pub(super) fn encode(&self, value: &Value, root: &Self, out: &mut Vec<u8>) {
        match &self.kind {
            Kind::Null => {}
            Kind::Boolean => out.push((value.number > 0).into()),
            Kind::Int | Kind::Long | Kind::Timestamp { .. } => put::long(out, self.integer(value)),
            Kind::Float => out.extend(f32::from(value.number).to_le_bytes()),
            Kind::Double => out.extend(f64::from(value.number).to_le_bytes()),
            Kind::String | Kind::Bytes | Kind::Decimal { .. } => put::text(out, &self.bytes(value)),
            Kind::Fixed => out.extend(self.bytes(value)),
            Kind::Enum(symbols) => put::length(out, symbol_index(symbols, value)),
            Kind::Array(item) | Kind::Map(item) => {
                if !value.items.is_empty() {
                    put::length(out, value.items.len());
                }
                for (index, inner) in value.items.iter().enumerate() {
                    if matches!(self.kind, Kind::Map(_)) {
                        put::text(out, name(index, false).as_bytes());
                    }
                    item.encode(inner, root, out);
                }
                put::length(out, 0);
            }
            Kind::Union(branches) => {
                let index = branch_index(branches, value, root);
                put::length(out, index);
                branches[index].encode(value, root, out);
            }
            Kind::Record(fields) => {
                for field in fields {
                    let inner = value.fields.get(&field.id).or(field.default.as_ref());
                    field.kind.encode(inner.unwrap(), root, out);
                }
            }
            Kind::Root => root.encode(value, root, out),
        }
    }

    fn integer(&self, value: &Value) -> i64 {
        let zeros = match self.kind {
            Kind::Timestamp { digits } => digits - 3,
            Kind::Decimal { digits, scale } => scale - digits,
            _ => 0,
        };
        i64::from(value.number) * 10_i64.pow(zeros)
    }

    fn bytes(&self, value: &Value) -> Vec<u8> {
        match self.kind {
            Kind::Fixed => value.number.to_be_bytes().into(),
            Kind::Decimal { .. } => {
                let number = self.integer(value);
                let sign_bits = number.leading_zeros().max(number.leading_ones());
                number.to_be_bytes()[(sign_bits as usize - 1) / 8..].into()
            }
            _ => format!("é{}", value.number).into(),
        }
    }

    /// How a schema writes `value` as a default.
    fn default_json(&self, value: &Value, root: &Self) -> Json {
        match &self.kind {
            Kind::Null => Json::Null,
            Kind::Boolean => (value.number > 0).into(),
            Kind::String => String::from_utf8(self.bytes(value)).unwrap().into(),
            Kind::Bytes | Kind::Fixed | Kind::Decimal { .. } => {
                let text: String = self.bytes(value).into_iter().map(char::from).collect();
                text.into()
            }
            Kind::Enum(symbols) => name(symbols[symbol_index(symbols, value)], false).into(),
            Kind::Array(item) => {
                let items = value.items.iter();
                items.map(|one| item.default_json(one, root)).collect()
            }
            Kind::Union(branches) => {
                branches[branch_index(branches, value, root)].default_json(value, root)
            }
            _ => self.integer(value).into(),
        }
    }
}

impl Field {
    fn new(kind: Type, default: Option<Value>) -> Self {
        Self {
            id: kind.id,
            is_renamed: false,
            kind,
            default,
        }
    }

    pub(super) fn random_with_default(random: &mut Random) -> Self {
        let simple = Type::random_simple(random);
        let kind = match random.below(3) {
            0 => simple,
            1 => Type::new(random, Kind::Array(Box::new(simple))),
            _ => {
                let mut branches = vec![simple, Type::new(random, Kind::Null)];
                random.shuffle(&mut branches);
                Type::new(random, Kind::Union(branches))
            }
        };
        let default = kind.random_value(random, &kind, 1);
        Self::new(kind, Some(default))
    }

    fn schema(&self, root: &Type) -> Json {
        let mut schema =
            json!({"name": name(self.id, self.is_renamed), "type": self.kind.schema(root)});
        if self.is_renamed {
            schema["aliases"] = json!([name(self.id, false)]);
        }
        if let Some(default) = &self.default {
            schema["default"] = self.kind.default_json(default, root);
        }
        schema
    }
}

fn name(id: usize, is_renamed: bool) -> String {
    let prefix = if is_renamed { "new" } else { "n" };
    format!("{prefix}{id}")
}

fn branch_index(branches: &[Type], value: &Value, root: &Type) -> usize {
    let is_own = |branch: &Type| match branch.kind {
        Kind::Root => root.id == value.type_id,
        _ => branch.id == value.type_id,
    };
    branches.iter().position(is_own).unwrap()
}

fn symbol_index(symbols: &[usize], value: &Value) -> usize {
    let index_of = |id: usize| symbols.iter().position(|symbol| *symbol == id);
    let own = index_of(usize::try_from(value.number).unwrap());
    own.or(index_of(0)).unwrap()
}
