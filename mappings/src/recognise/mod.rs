//! The third stage: finds the items in a text, however they are joined and wrapped, and the mapping that understands each.

use xxhash_rust::xxh3::xxh3_64;

use self::candidate::Candidate;
use super::{
    mapping::{
        ItemShape, Mapping,
        catalogue::Catalogue,
        selectors::{BodyItem, ItemContext, Selectors},
    },
    split::{
        document::{Node, NodeRef},
        paths::ReadPaths,
        values::BatchValues,
    },
    unwrap::{self, Content, firehose, prefixes},
};

mod candidate;
mod unread_formats;

/// Maximum number of JSON values in one item, which bounds the work of an expression.
const MAX_ITEM_VALUES: usize = 50_000;
/// Maximum number of wrappers around a line. Firehose around CloudWatch around a container's log needs four.
const MAX_DEPTH: u8 = 7;
/// Maximum size of the decoded records of one text, in bytes.
const MAX_DECODED_BYTES: usize = 128 << 20;

/// What a text contains.
pub(crate) enum Unpacked<'m, 'i> {
    Item {
        mapping: &'m Mapping,
        item: &'i BodyItem<'i>,
        /// Equal for equal items.
        hash: u64,
    },
    /// A server says something about itself.
    Message,
    Refused(String),
    /// The sender has left out this many items of the value that has just been read.
    Truncated(u64),
}

/// Where a candidate comes from.
#[derive(Clone, Copy)]
struct Origin {
    /// The hash of its line, or of the value around it.
    hash: u64,
    /// The number of wrappers around it.
    depth: u8,
}

impl Origin {
    fn of(text: &str, depth: u8) -> Self {
        let hash = xxh3_64(text.as_bytes());
        Self { hash, depth }
    }

    fn inside(self) -> Self {
        let depth = self.depth + 1;
        Self { depth, ..self }
    }
}

/// Gets the position of a value in the text, in bytes, and something that this value contains.
type OnUnpacked<'m, 'f> = &'f mut dyn FnMut(usize, Unpacked<'m, '_>);

struct Unpacker<'m, 'f> {
    all: &'m Catalogue,
    context: ItemContext<'f>,
    /// The chosen mapping, or else the one that has understood the last item.
    mapping: Option<&'m Mapping>,
    is_chosen: bool,
    /// Has a value not been an item by itself? The following ones are then parsed whole, instead of twice.
    needs_whole_values: bool,
    position: usize,
    decoded_bytes: usize,
    on_unpacked: OnUnpacked<'m, 'f>,
}

/// Passes the content of `text` on, in its order. Without a `chosen` mapping, each item gets one that understands it.
pub(crate) fn unpack<'m>(
    all: &'m Catalogue,
    chosen: Option<&'m Mapping>,
    text: &str,
    context: ItemContext<'_>,
    on_unpacked: OnUnpacked<'m, '_>,
) {
    let mut unpacker = Unpacker {
        all,
        context,
        mapping: chosen,
        is_chosen: chosen.is_some(),
        needs_whole_values: false,
        position: 0,
        decoded_bytes: 0,
        on_unpacked,
    };
    unpacker.read_values(text, 0);
}

impl<'m> Unpacker<'m, '_> {
    fn read_values(&mut self, text: &str, depth: u8) {
        let splits_arrays = self.mapping.is_none_or(Mapping::splits_arrays);
        let mut values = BatchValues::new(text.as_bytes(), splits_arrays);
        let mut parsed = None;
        while let Some(place) = values.next_by(|start| {
            let reader = self.partial_reader(depth);
            let paths = reader.map_or(&ReadPaths::All, |mapping| &mapping.paths);
            let (node, length) = Node::parse_first(&text[start..], paths)?;
            parsed = Some((node, reader));
            Some(length)
        }) {
            if depth == 0 {
                self.position = place.start;
            }
            let value = &text[place];
            let origin = Origin::of(value, depth);
            match parsed.take() {
                Some((node, Some(mapping))) => self.read_part(mapping, node.get(), value, origin),
                Some((node, None)) => self.read_value(node.get(), origin),
                None => self.read_line(value, origin),
            }
        }
    }

    /// The mapping that will probably understand the next value, if it reads only a part of it.
    fn partial_reader(&self, depth: u8) -> Option<&'m Mapping> {
        let is_likely = depth == 0 && !self.needs_whole_values;
        self.mapping
            .filter(|mapping| is_likely && mapping.paths != ReadPaths::All)
    }

    /// Reads the `part` of the value `json` that `mapping` needs. If that is no item, reads the whole value.
    fn read_part(&mut self, mapping: &'m Mapping, part: NodeRef<'_>, json: &str, origin: Origin) {
        if self.try_mapping(mapping, Candidate::Json(part), origin) {
            return self.read_truncated(mapping, &BodyItem::new(part, mapping, self.context));
        }
        self.needs_whole_values = true;
        match Node::parse(json) {
            Ok(whole) => self.read_value(whole.get(), origin),
            Err(error) => self.refuse(why_not_json(json, &error)),
        }
    }

    /// Reads text that is a line of a log, or else should be JSON.
    fn read_line(&mut self, line: &str, origin: Origin) {
        if self.mapping.is_none_or(reads_logs) && self.try_text(line, origin) {
            return;
        }
        let expects_json = self.is_chosen && self.mapping.is_some_and(Mapping::reads_json);
        match Node::parse(line) {
            Ok(node) => self.read_value(node.get(), origin),
            Err(error) if expects_json || line.starts_with('{') => {
                self.refuse(why_not_json(line, &error));
            }
            Err(_) if self.is_chosen => {
                self.not_understood("the text does not match the key `line`");
            }
            Err(_) => self.not_understood(&self.advice_for_text(line)),
        }
    }

    /// Says what to do about a line that no mapping for logs understands.
    fn advice_for_text(&self, line: &str) -> String {
        let mut own = self.all.own();
        match own.find(|mapping| Candidate::Text(line).fits(mapping, self.context)) {
            Some(mapping) => format!(
                "the mapping {} matches, but lacks the table [events], which says how many lines make a vote",
                mapping.name
            ),
            None => {
                "neither JSON nor an access log; a mapping with the key `line` can read other text"
                    .to_owned()
            }
        }
    }

    /// Reads a whole JSON value.
    fn read_value(&mut self, value: NodeRef<'_>, origin: Origin) {
        let Some(mapping) = self.mapping.filter(|_| origin.depth == 0) else {
            return self.read_json(value, origin);
        };
        let whole = BodyItem::new(value, mapping, self.context);
        match &mapping.format.shape {
            ItemShape::List(places) => self.read_list(places, &whole),
            ItemShape::Json | ItemShape::Line(_) => self.read_json(value, origin),
        }
        self.read_truncated(mapping, &whole);
    }

    fn read_truncated(&mut self, mapping: &Mapping, whole: &BodyItem<'_>) {
        let truncated = mapping.format.truncated.find(whole).ok().flatten();
        if let Some(count @ 1..) = truncated.and_then(|count| count.as_u64()) {
            self.pass_on(Unpacked::Truncated(count));
        }
    }

    /// Reads the items at the `places` of the key `items`.
    fn read_list(&mut self, places: &Selectors, whole: &BodyItem<'_>) {
        let has_events = self.mapping.is_some_and(Mapping::has_events);
        let found = places.for_each_element(whole, &mut |item| {
            // Only events need the hash.
            let text = has_events.then(|| item.to_json().to_string());
            self.read_json(item, Origin::of(&text.unwrap_or_default(), 1));
        });
        match found {
            Ok(true) => {}
            Ok(false) => self.refuse(format!("the body has nothing at {places}")),
            Err(why) => self.refuse(why),
        }
    }

    /// Reads JSON that is an item, or a wrapper around items.
    fn read_json(&mut self, value: NodeRef<'_>, origin: Origin) {
        if self.try_item(Candidate::Json(value), origin) {
            return;
        }
        let inside = origin.inside();
        match unwrap::open(value).filter(|_| origin.depth < MAX_DEPTH) {
            Some(Content::Object(inner)) => self.read_json(inner, inside),
            Some(Content::Line(line)) if self.try_text(line, inside) => {}
            Some(Content::Lines(lines)) => {
                for line in lines {
                    if !self.try_text(line, Origin::of(line, inside.depth)) {
                        self.not_understood("an event of CloudWatch has no line of this log");
                    }
                }
            }
            Some(Content::Records(records)) => {
                for data in records {
                    self.read_record(data, inside.depth);
                }
            }
            Some(Content::Line(_)) | None => self.refuse_json(value),
        }
    }

    fn read_record(&mut self, data: &str, depth: u8) {
        if self.decoded_bytes > MAX_DECODED_BYTES {
            return self.refuse(format!(
                "the records have more than {MAX_DECODED_BYTES} bytes"
            ));
        }
        match firehose::decode_record(data) {
            Ok(text) => {
                self.decoded_bytes += text.len();
                self.read_values(&text, depth);
            }
            Err(why) => {
                // Finding the mistake can be as much work as decoding the largest record.
                self.decoded_bytes += firehose::MAX_RECORD_BYTES;
                self.refuse(why);
            }
        }
    }

    /// Reads a line that is an item, as text or as JSON, with or without a prefix. Returns `false` if nothing is known about it.
    fn try_text(&mut self, line: &str, origin: Origin) -> bool {
        let line = line.trim_ascii();
        if let Some(node) = parse_object(line) {
            self.read_json(node.get(), origin);
            return true;
        }
        if self.try_item(Candidate::Text(line), origin) {
            return true;
        }
        if origin.depth < MAX_DEPTH
            && let Some(rest) = prefixes::without_prefix(line)
            && self.try_text(rest, origin.inside())
        {
            return true;
        }
        if self.try_message(Candidate::Text(line)) {
            return true;
        }
        let advice = unread_formats::of_text(line);
        advice
            .inspect(|advice| self.not_understood(advice))
            .is_some()
    }

    /// Returns `false` if no mapping understands the candidate.
    fn try_item(&mut self, candidate: Candidate<'_>, origin: Origin) -> bool {
        if self
            .mapping
            .is_some_and(|mapping| self.try_mapping(mapping, candidate, origin))
        {
            return true;
        }
        let Some(other) = self.recognise(candidate) else {
            return false;
        };
        if self.is_chosen {
            return self.refuse_for(other, candidate);
        }
        self.mapping = Some(other);
        self.try_mapping(other, candidate, origin)
    }

    /// Says that the candidate needs an `other` mapping. Returns `false` instead if a shipper has put the line beside the fields
    /// that it has parsed.
    fn refuse_for(&mut self, other: &Mapping, candidate: Candidate<'_>) -> bool {
        if let Candidate::Json(value) = candidate
            && let Some(Content::Line(line)) = unwrap::open(value)
            && let Some(chosen) = self.mapping
            && Candidate::Text(line.trim_ascii()).fits(chosen, self.context)
        {
            return false;
        }
        self.not_understood(&format!("this line needs the mapping {}", other.name));
        true
    }

    /// Returns `false` unless the candidate is a message of the server.
    fn try_message(&mut self, candidate: Candidate<'_>) -> bool {
        let is_message_of = |mapping| candidate.is_message_of(mapping, self.context);
        let is_message = match self.mapping.filter(|_| self.is_chosen) {
            Some(chosen) => is_message_of(chosen),
            None => self.all.all().any(is_message_of),
        };
        if is_message {
            self.pass_on(Unpacked::Message);
        }
        is_message
    }

    /// Passes the candidate on if `mapping` understands it.
    fn try_mapping(
        &mut self,
        mapping: &'m Mapping,
        candidate: Candidate<'_>,
        origin: Origin,
    ) -> bool {
        let passed = candidate.with_item(mapping, self.context, |item| {
            if item.json.has_more_values_than(MAX_ITEM_VALUES) {
                return self.refuse(format!("the item has more than {MAX_ITEM_VALUES} values"));
            }
            let hash = origin.hash;
            self.pass_on(Unpacked::Item {
                mapping,
                item,
                hash,
            });
        });
        passed.is_some()
    }

    /// The first mapping for logs that says which lines it understands, and understands this one. Those of the user
    /// come first.
    fn recognise(&self, candidate: Candidate<'_>) -> Option<&'m Mapping> {
        let mut others = self.all.own().chain(self.all.all()).filter(|mapping| {
            let is_tried = self.mapping.is_some_and(|tried| tried.name == mapping.name);
            let says_which = !mapping.reads_json() || !mapping.format.require.is_empty();
            mapping.has_events() && says_which && !is_tried
        });
        others.find(|mapping| candidate.fits(mapping, self.context))
    }

    fn refuse_json(&mut self, value: NodeRef<'_>) {
        if self.try_message(Candidate::Json(value)) {
            return;
        }
        let json_mapping = self.mapping.filter(|mapping| mapping.reads_json());
        let missing = json_mapping.and_then(|mapping| {
            let item = BodyItem::new(value, mapping, self.context);
            mapping.format.require.missing(&item)
        });
        match (unread_formats::of_json(value), missing) {
            (Some(advice), _) => self.not_understood(advice),
            (None, Some(place)) => self.not_understood(&format!("nothing at {place}")),
            (None, None) if self.is_chosen => {
                self.not_understood("JSON without a text that matches the key `line`");
            }
            (None, None) => self.not_understood(
                "no shipped mapping fits; one that you name with --mapping says what it lacks",
            ),
        }
    }

    fn not_understood(&mut self, why: &str) {
        self.refuse(format!("not understood: {why}"));
    }

    fn refuse(&mut self, why: String) {
        self.pass_on(Unpacked::Refused(why));
    }

    fn pass_on(&mut self, unpacked: Unpacked<'m, '_>) {
        (self.on_unpacked)(self.position, unpacked);
    }
}

/// Can the items of a mapping be lines, perhaps with a prefix?
fn reads_logs(mapping: &Mapping) -> bool {
    !matches!(mapping.format.shape, ItemShape::List(_))
}

/// Python and some other languages write numbers that JSON does not have.
fn why_not_json(text: &str, error: &serde_json::Error) -> String {
    let line = text.lines().nth(error.line().saturating_sub(1));
    let rest = line.and_then(|line| line.get(error.column().saturating_sub(1)..));
    let mut words = ["NaN", "Infinity"].into_iter();
    match words.find(|word| rest.is_some_and(|rest| rest.starts_with(word))) {
        Some(word) => format!(
            "not JSON: it has {word} at column {}; let its sender write null instead",
            error.column()
        ),
        None => format!("not JSON: {error}"),
    }
}

/// Parses an object that was text in another value. The memory of a request was reserved without knowing of it, so it must be small.
fn parse_object(line: &str) -> Option<Node> {
    // Each value but the first follows a comma or a bracket.
    let is_small =
        || line.len() < MAX_ITEM_VALUES || line.matches([',', '[', '{']).count() < MAX_ITEM_VALUES;
    (line.starts_with('{') && is_small()).then(|| Node::parse(line).ok())?
}
