//! A property test: after ordinary changes to a random schema, a value is read as what it was.

mod model;

use apache_avro::{reader::datum::GenericDatumReader, types::Value as Generic};

use super::*;
use model::{Field, Kind, Random, Type};

/// Two versions of a schema, and the same value encoded with each.
struct Case {
    writer: String,
    reader: String,
    written: Vec<u8>,
    expected: Vec<u8>,
}

impl Case {
    fn random(seed: u64) -> Self {
        let random = &mut Random(seed);
        let writer = Type::random_record(random, 3);
        let value = writer.random_value(random, &writer, 3);
        let mut reader = writer.clone();
        for _ in 0..=random.below(3) {
            while !evolve_somewhere(&mut reader, &[], random) {}
        }
        let encoded = |schema: &Type| {
            let mut datum = Vec::new();
            schema.encode(&value, schema, &mut datum);
            datum
        };
        Self {
            writer: writer.schema(&writer).to_string(),
            reader: reader.schema(&reader).to_string(),
            written: encoded(&writer),
            expected: encoded(&reader),
        }
    }
}

/// Tries to change `kind` or a type within it. `siblings` has the names of the branches of its union.
fn evolve_somewhere(kind: &mut Type, siblings: &[String], random: &mut Random) -> bool {
    if random.below(3) == 0 {
        return evolve(kind, siblings, random);
    }
    match &mut kind.kind {
        Kind::Array(item) | Kind::Map(item) => evolve_somewhere(item, &[], random),
        Kind::Union(branches) => {
            let names: Vec<_> = branches.iter().map(Type::name).collect();
            let index = random.below(branches.len());
            evolve_somewhere(&mut branches[index], &names, random)
        }
        Kind::Record(fields) if !fields.is_empty() => {
            let index = random.below(fields.len());
            let field = &mut fields[index].kind;
            make_optional(field, random) || evolve_somewhere(field, &[], random)
        }
        _ => evolve(kind, siblings, random),
    }
}

/// Returns `false` if the chosen change does not apply.
fn evolve(kind: &mut Type, siblings: &[String], random: &mut Random) -> bool {
    // With another number in its union, a promoted value could get that branch.
    let may_promote = siblings.iter().filter(|name| is_promotable(name)).count() <= 1;
    match (&mut kind.kind, random.below(5)) {
        (Kind::Record(_) | Kind::Enum(_) | Kind::Fixed, 0) => kind.is_renamed = true,
        (Kind::Record(fields), 1) => {
            let index = random.below(fields.len() + 1);
            fields.insert(index, Field::random_with_default(random));
        }
        (Kind::Record(fields), 2) => random.shuffle(fields),
        (Kind::Record(fields), 3) if !fields.is_empty() => {
            _ = fields.remove(random.below(fields.len()));
        }
        (Kind::Record(fields), 4) if !fields.is_empty() => {
            let index = random.below(fields.len());
            fields[index].is_renamed = true;
        }
        (Kind::Enum(symbols), 1) => random.shuffle(symbols),
        (Kind::Enum(symbols), 2) => symbols.retain(|symbol| *symbol != 1),
        (Kind::Enum(symbols), 3) if !symbols.contains(&3) => symbols.insert(0, 3),
        (Kind::Union(branches), 0 | 1) => random.shuffle(branches),
        (Kind::Union(branches), _) => branches.insert(0, Type::random_record(random, 0)),
        (Kind::Decimal { digits, scale }, _) => *scale = *digits + random.pick(&[0, 1, 4]),
        (Kind::Timestamp { digits }, _) => *digits = random.pick(&[3, 6, 9]),
        (Kind::Int, _) if may_promote => {
            kind.kind = random.pick(&[Kind::Long, Kind::Float, Kind::Double]);
        }
        (Kind::Long, _) if may_promote => kind.kind = random.pick(&[Kind::Float, Kind::Double]),
        (Kind::Float, _) if may_promote => kind.kind = Kind::Double,
        (Kind::String, _) if may_promote => kind.kind = Kind::Bytes,
        (Kind::Bytes, _) if may_promote => kind.kind = Kind::String,
        _ => return false,
    }
    true
}

fn is_promotable(name: &str) -> bool {
    ["int", "long", "float", "double", "string", "bytes"].contains(&name)
}

/// Sometimes puts the type into a union with null.
fn make_optional(kind: &mut Type, random: &mut Random) -> bool {
    if random.below(8) != 0 || matches!(kind.kind, Kind::Union(_) | Kind::Null) {
        return false;
    }
    let branches = vec![Type::new(random, Kind::Null), kind.clone()];
    *kind = Type::new(random, Kind::Union(branches));
    true
}

/// Reads a datum with `apache-avro`, whose values keep the branches of unions.
fn generic_value(schema: &Schema, mut datum: &[u8]) -> Generic {
    let reader = GenericDatumReader::builder(&schema.avro).build().unwrap();
    reader.read_value(&mut datum).unwrap()
}

#[test]
fn a_value_keeps_its_meaning_when_its_schema_evolves() {
    for seed in 0..1_000 {
        let case = Case::random(seed);
        let context = format!(
            "seed {seed}\nwriter {}\nreader {}",
            case.writer, case.reader
        );
        let writer = Schema::parse_with(1, &case.writer, &[]).expect(&context);
        let decoder = Decoder::<IgnoredAny>::new(&case.reader).expect(&context);
        // A datum that is read directly leaves this buffer as it is.
        let mut resolved = case.written.clone();
        let read = decoder.read::<IgnoredAny>(&writer, &case.written, &mut resolved);
        read.expect(&context);
        assert_eq!(
            generic_value(&decoder.reader, &resolved),
            generic_value(&decoder.reader, &case.expected),
            "{context}"
        );
    }
}
