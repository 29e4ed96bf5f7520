//! Fuzz tests: damaged data and recordings are read or refused, without a panic.

use std::{io::Read as _, sync::LazyLock};

use proptest::{collection::vec, prelude::*, sample::Index};

use super::*;

/// One of `seeds`, in which some ranges are replaced by random bytes.
fn damaged(seeds: Vec<Vec<u8>>) -> impl Strategy<Value = (usize, Vec<u8>)> {
    let byte = prop_oneof![any::<u8>(), 0..8_u8, Just(0xff)];
    let edits = vec((any::<Index>(), 0..3_usize, vec(byte, 0..3)), 0..4);
    (0..seeds.len(), edits).prop_map(move |(seed, edits)| {
        let mut bytes = seeds[seed].clone();
        for (at, removed, added) in edits {
            let at = at.index(bytes.len() + 1);
            bytes.splice(at..(at + removed).min(bytes.len()), added);
        }
        (seed, bytes)
    })
}

/// Schemas of reports, each with a valid datum.
static WRITERS: LazyLock<[(Schema, Vec<u8>); 3]> = LazyLock::new(|| {
    let extra = json!({"name": "extra", "type": {"type": "record", "name": "Extra", "fields": [
        {"name": "nulls", "type": {"type": "array", "items": "null"}},
        {"name": "labels", "type": {"type": "map", "values": ["string", "float", "boolean"]}},
        {"name": "next", "type": ["null", "Extra"]},
    ]}});
    let (own, more) = (
        &plain_datum()[..],
        &b"\x04\0\x02\x02k\0\x02v\0\x02\0\0\0"[..],
    );
    let before = other_version(|fields| fields.insert(0, extra.clone()));
    [
        (other_version(|_| ()), own.to_vec()),
        (before, [more, own].concat()),
        (
            other_version(|fields| fields.push(extra)),
            [own, more].concat(),
        ),
    ]
});
static DECODER: LazyLock<Decoder<SiteAttackReport>> = LazyLock::new(decoder);

fn recordings() -> Vec<Vec<u8>> {
    let report = json!(report());
    let lines = format!("\u{feff}{report}\r\n\n{report}\n");
    let utf16 = lines.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let mut gzip = Vec::new();
    let mut encoder = flate2::read::GzEncoder::new(lines.as_bytes(), flate2::Compression::fast());
    encoder.read_to_end(&mut gzip).unwrap();
    vec![
        format!("[{report},\n{report}]").into(),
        lines.into(),
        utf16,
        gzip,
    ]
}

proptest! {
    /// The fast ways to read a datum agree with the conversion.
    #[test]
    fn data((seed, datum) in damaged(WRITERS.iter().map(|(_, datum)| datum.clone()).collect())) {
        let writer = &WRITERS[seed].0;
        // Compare the results as text, because NaN is not equal to itself.
        let show = |read: Result<SiteAttackReport, AvroError>| read.map(|r| format!("{r:?}")).ok();
        let expected = show(DECODER.resolve_and_read(writer, &datum, &mut Vec::new()));
        prop_assert_eq!(&show(DECODER.decode(writer, &datum)), &expected);
        prop_assert_eq!(&show(writer.read(&datum)), &expected);
        let is_read = DECODER.read::<SiteAttackReportRead<'_>>(writer, &datum, &mut Vec::new()).is_ok();
        prop_assert_eq!(is_read, expected.is_some());
        drop((writer.read::<Value>(&datum), writer.flat_fields(&datum)));
    }

    #[test]
    fn recording((_, bytes) in damaged(recordings())) {
        let lines = recording::open(Box::new(std::io::Cursor::new(bytes)));
        for line in lines.into_iter().flatten().map_while(Result::ok) {
            drop(recording::parse_line(&line));
        }
    }
}
