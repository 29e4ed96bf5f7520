//! A parsed item: one copy of its text, and a flat list of its values. Pointers and expressions both read it in place, because
//! building a tree of values would cost several times as much as parsing.

use std::{collections::BTreeMap, fmt, sync::Arc};

use minijinja::value::{Enumerator, Object, ObjectRepr, Serde};
use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::Value;

use super::paths::ReadPaths;

/// Larger objects are copied for expressions, because a search for each of their keys would take quadratic time.
const MAX_SEARCHED_KEYS: u32 = 256;

/// One value. The elements of a list or a map follow it, each key before its value, and `end` is the index after them.
#[derive(Debug, Clone, Copy)]
enum Entry {
    Null,
    Bool(bool),
    Unsigned(u64),
    Signed(i64),
    Float(f64),
    /// A part of [`Document::original`], or else of [`Document::copies`].
    Text {
        is_copy: bool,
        start: u32,
        end: u32,
    },
    List {
        length: u32,
        end: u32,
    },
    Map {
        length: u32,
        end: u32,
    },
}

#[derive(Debug, Default)]
struct Document {
    original: String,
    /// The strings that are not in the original as they are, for example because they have escapes.
    copies: String,
    entries: Vec<Entry>,
}

impl Document {
    fn texts(&self, is_copy: bool) -> &str {
        if is_copy {
            &self.copies
        } else {
            &self.original
        }
    }
}

struct Builder<'s> {
    original: &'s str,
    document: Document,
    /// What is read of the next value.
    paths: &'s ReadPaths,
}

#[allow(clippy::cast_possible_truncation, reason = "a body has at most 16 MiB")]
fn narrow(number: usize) -> u32 {
    number as u32
}

impl<'s> Builder<'s> {
    fn new(original: &'s str, entries: usize) -> Self {
        let document = Document {
            entries: Vec::with_capacity(entries),
            ..Document::default()
        };
        Self {
            original,
            document,
            paths: &ReadPaths::All,
        }
    }

    #[inline]
    fn push<E>(&mut self, entry: Entry) -> Result<(), E> {
        self.document.entries.push(entry);
        Ok(())
    }

    #[inline]
    fn push_text(&mut self, text: &str) {
        let original_start = self.original.as_ptr().addr();
        let mut start = text.as_ptr().addr().wrapping_sub(original_start);
        let is_copy = start >= self.original.len();
        if is_copy {
            start = self.document.copies.len();
            self.document.copies.push_str(text);
        }
        self.document.entries.push(Entry::Text {
            is_copy,
            start: narrow(start),
            end: narrow(start + text.len()),
        });
    }

    /// Makes room for the entry of a list or a map, whose size is not known yet. Returns its index.
    fn open(&mut self) -> usize {
        self.document.entries.push(Entry::Null);
        self.document.entries.len() - 1
    }

    fn end(&self) -> u32 {
        narrow(self.document.entries.len())
    }

    /// Adds the next field of an object, unless it is not one of the `wanted`. Returns whether it was added, and `None` at the end.
    #[inline]
    fn add_field<'de, A: MapAccess<'de>>(
        &mut self,
        map: &mut A,
        wanted: &'s ReadPaths,
    ) -> Result<Option<bool>, A::Error> {
        let key = Key {
            builder: self,
            wanted,
        };
        let Some(paths) = map.next_key_seed(key)? else {
            return Ok(None);
        };
        match paths {
            Some(paths) => {
                self.paths = paths;
                map.next_value_seed(self)?;
            }
            None => _ = map.next_value::<IgnoredAny>()?,
        }
        Ok(Some(paths.is_some()))
    }

    /// `length` says how much of the original the value takes.
    fn finish(mut self, length: usize) -> Node {
        self.original[..length].clone_into(&mut self.document.original);
        Node {
            document: Arc::new(self.document),
            at: 0,
        }
    }
}

impl<'de> Visitor<'de> for &mut Builder<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        self.push(Entry::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<(), E> {
        self.push(Entry::Bool(value))
    }

    fn visit_u64<E>(self, value: u64) -> Result<(), E> {
        self.push(Entry::Unsigned(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<(), E> {
        self.push(Entry::Signed(value))
    }

    fn visit_f64<E>(self, value: f64) -> Result<(), E> {
        self.push(Entry::Float(value))
    }

    #[inline]
    fn visit_str<E>(self, text: &str) -> Result<(), E> {
        self.push_text(text);
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<(), A::Error> {
        let at = self.open();
        let mut length = 0;
        self.paths = &ReadPaths::All;
        while list.next_element_seed(&mut *self)?.is_some() {
            length += 1;
        }
        let end = self.end();
        self.document.entries[at] = Entry::List { length, end };
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        let at = self.open();
        let mut length = 0;
        let wanted = self.paths;
        while let Some(is_added) = self.add_field(&mut map, wanted)? {
            length += u32::from(is_added);
        }
        let end = self.end();
        self.document.entries[at] = Entry::Map { length, end };
        Ok(())
    }
}

impl<'de> DeserializeSeed<'de> for &mut Builder<'_> {
    type Value = ();

    #[inline]
    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<(), D::Error> {
        from.deserialize_any(self)
    }
}

/// Reads the key of a field. If the field is wanted, adds the key, and returns what is read of its value.
struct Key<'b, 's> {
    builder: &'b mut Builder<'s>,
    wanted: &'s ReadPaths,
}

impl<'s> Visitor<'_> for Key<'_, 's> {
    type Value = Option<&'s ReadPaths>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a key")
    }

    #[inline]
    fn visit_str<E>(self, key: &str) -> Result<Self::Value, E> {
        let paths = self.wanted.of_field(key);
        if paths.is_some() {
            self.builder.push_text(key);
        }
        Ok(paths)
    }
}

impl<'de, 's> DeserializeSeed<'de> for Key<'_, 's> {
    type Value = Option<&'s ReadPaths>;

    #[inline]
    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<Self::Value, D::Error> {
        from.deserialize_str(self)
    }
}

/// A value in a document, which it keeps alive.
#[derive(Debug, Clone)]
pub(crate) struct Node {
    document: Arc<Document>,
    at: usize,
}

/// A value in a borrowed document.
#[derive(Clone, Copy)]
pub(crate) struct NodeRef<'d> {
    document: &'d Arc<Document>,
    at: usize,
}

impl Node {
    pub(crate) fn parse(json: &str) -> serde_json::Result<Self> {
        let mut parser = serde_json::Deserializer::from_str(json);
        let builder = build(json, &ReadPaths::All, &mut parser)?;
        parser.end()?;
        Ok(builder.finish(json.len()))
    }

    /// Parses these `paths` of the value with which `json` begins. Also returns the length of the value.
    pub(crate) fn parse_first(json: &str, paths: &ReadPaths) -> Option<(Self, usize)> {
        let mut parser = serde_json::Deserializer::from_str(json);
        let builder = build(json, paths, &mut parser).ok()?;
        let length = parser.into_iter::<IgnoredAny>().byte_offset();
        Some((builder.finish(length), length))
    }

    pub(crate) fn of(value: &Value) -> Self {
        let mut builder = Builder::new("", 0);
        DeserializeSeed::deserialize(&mut builder, value).expect("the builder takes any value");
        builder.finish(0)
    }

    /// An object with these names and parts of `line`.
    pub(crate) fn of_parts<'p>(
        line: &str,
        parts: impl Iterator<Item = (&'p str, &'p str)>,
    ) -> Self {
        let mut builder = Builder::new(line, 16);
        builder.document.copies.reserve(64);
        let at = builder.open();
        let mut length = 0;
        for (name, part) in parts {
            builder.push_text(name);
            builder.push_text(part);
            length += 1;
        }
        let end = builder.end();
        builder.document.entries[at] = Entry::Map { length, end };
        builder.finish(line.len())
    }

    pub(crate) fn get(&self) -> NodeRef<'_> {
        NodeRef {
            document: &self.document,
            at: self.at,
        }
    }
}

fn build<'j>(
    json: &'j str,
    paths: &'j ReadPaths,
    parser: &mut serde_json::Deserializer<serde_json::de::StrRead<'j>>,
) -> serde_json::Result<Builder<'j>> {
    /// Enough for the usual line of a firewall.
    const USUAL_ENTRIES: usize = 256;
    /// Enough for the fields that a usual mapping reads.
    const SELECTED_ENTRIES: usize = 32;
    let entries = match paths {
        ReadPaths::All => (json.len() / 4).min(USUAL_ENTRIES),
        ReadPaths::Fields(_) => SELECTED_ENTRIES,
    };
    let mut builder = Builder::new(json, entries);
    builder.paths = paths;
    DeserializeSeed::deserialize(&mut builder, parser)?;
    Ok(builder)
}

impl<'d> NodeRef<'d> {
    fn entry(self) -> Entry {
        self.document.entries[self.at]
    }

    /// The index after this value and its elements.
    fn end(self) -> usize {
        match self.entry() {
            Entry::List { end, .. } | Entry::Map { end, .. } => end as usize,
            _ => self.at + 1,
        }
    }

    fn children(self) -> impl Iterator<Item = Self> {
        let end = self.end();
        let mut at = self.at + 1;
        std::iter::from_fn(move || {
            let child = (at < end).then_some(Self { at, ..self })?;
            at = child.end();
            Some(child)
        })
    }

    /// The elements of a list; `None` for any other value.
    pub(crate) fn elements(self) -> Option<impl Iterator<Item = Self>> {
        matches!(self.entry(), Entry::List { .. }).then(|| self.children())
    }

    /// The keys and values of an object, in the order of the text.
    pub(crate) fn fields(self) -> impl Iterator<Item = (&'d str, Self)> {
        let mut children = self.children();
        let is_map = self.is_map();
        std::iter::from_fn(move || {
            let key = children.next().filter(|_| is_map)?;
            Some((key.as_str()?, children.next()?))
        })
    }

    /// Of equal keys, the last one counts.
    pub(crate) fn field(self, name: &str) -> Option<Self> {
        let Entry::Map { end, .. } = self.entry() else {
            return None;
        };
        let entries = &self.document.entries[..end as usize];
        let mut at = self.at + 1;
        let mut found = None;
        while let Some(
            &[
                Entry::Text {
                    is_copy,
                    start,
                    end,
                },
                value,
            ],
        ) = entries.get(at..at + 2)
        {
            if (end - start) as usize == name.len()
                && self.document.texts(is_copy).as_bytes()[start as usize..end as usize]
                    == *name.as_bytes()
            {
                found = Some(at + 1);
            }
            at = match value {
                Entry::List { end, .. } | Entry::Map { end, .. } => end as usize,
                _ => at + 2,
            };
        }
        found.map(|at| Self { at, ..self })
    }

    /// Follows the parts of a JSON pointer.
    pub(crate) fn pointer(self, parts: &[impl AsRef<str>]) -> Option<Self> {
        parts
            .iter()
            .try_fold(self, |node, part| match node.elements() {
                Some(mut elements) => elements.nth(index_in_pointer(part.as_ref())?),
                None => node.field(part.as_ref()),
            })
    }

    pub(crate) fn as_str(self) -> Option<&'d str> {
        let Entry::Text {
            is_copy,
            start,
            end,
        } = self.entry()
        else {
            return None;
        };
        Some(&self.document.texts(is_copy)[start as usize..end as usize])
    }

    pub(crate) fn is_null(self) -> bool {
        matches!(self.entry(), Entry::Null)
    }

    pub(crate) fn is_map(self) -> bool {
        matches!(self.entry(), Entry::Map { .. })
    }

    /// Does this value consist of more than `limit` values? Keys are no values.
    pub(crate) fn has_more_values_than(self, limit: usize) -> bool {
        let entries = &self.document.entries[self.at..self.end()];
        let keys = entries.iter().map(|entry| match entry {
            Entry::Map { length, .. } => *length as usize,
            _ => 0,
        });
        entries.len() > limit && entries.len() - keys.sum::<usize>() > limit
    }

    pub(crate) fn to_json(self) -> Value {
        match self.entry() {
            Entry::Null => Value::Null,
            Entry::Bool(value) => value.into(),
            Entry::Unsigned(value) => value.into(),
            Entry::Signed(value) => value.into(),
            Entry::Float(value) => value.into(),
            Entry::Text { .. } => self.as_str().into(),
            Entry::List { .. } => self.children().map(Self::to_json).collect(),
            Entry::Map { .. } => {
                let fields = self.fields().map(|(key, value)| (key, value.to_json()));
                fields.collect()
            }
        }
    }

    /// The value for expressions, in which null is missing. An object is not copied, and a list only down to its objects.
    pub(crate) fn to_variable(self) -> minijinja::Value {
        match self.entry() {
            Entry::Null => minijinja::Value::UNDEFINED,
            Entry::Bool(value) => value.into(),
            Entry::Unsigned(value) => value.into(),
            Entry::Signed(value) => value.into(),
            Entry::Float(value) => value.into(),
            Entry::Text { .. } => self.as_str().unwrap_or_default().into(),
            Entry::List { length, .. } => {
                let mut elements = Vec::with_capacity(length as usize);
                elements.extend(self.children().map(Self::to_variable));
                minijinja::Value::from_object(elements)
            }
            Entry::Map {
                length: ..=MAX_SEARCHED_KEYS,
                ..
            } => minijinja::Value::from_object(Node {
                document: Arc::clone(self.document),
                at: self.at,
            }),
            Entry::Map { .. } => Serde(&self.to_json()).into(),
        }
    }
}

/// RFC 6901 allows no sign and no leading zero.
fn index_in_pointer(part: &str) -> Option<usize> {
    let is_plain = part == "0" || !part.starts_with(['+', '0']);
    part.parse().ok().filter(|_| is_plain)
}

impl Object for Node {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        ObjectRepr::Map
    }

    fn get_value(self: &Arc<Self>, key: &minijinja::Value) -> Option<minijinja::Value> {
        self.get_value_by_str(key.as_str()?)
    }

    fn get_value_by_str(self: &Arc<Self>, key: &str) -> Option<minijinja::Value> {
        Some(self.get().field(key)?.to_variable())
    }

    /// Expressions see the keys sorted, and each once. The ids of stored checks can depend on that order.
    fn enumerate(self: &Arc<Self>) -> Enumerator {
        let sorted = BTreeMap::from_iter(self.get().fields());
        Enumerator::Values(sorted.into_keys().map(Into::into).collect())
    }

    fn is_true(self: &Arc<Self>) -> bool {
        self.get().end() > self.at + 1
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    /// JSON with escapes and repeated keys.
    fn texts() -> impl Strategy<Value = String> {
        let leaf = r#"null|true|-?[1-9]|0\.5|"(a|é|\\n|\\u0061){0,2}""#;
        leaf.prop_recursive(3, 20, 4, |inner| {
            let field = (r"a|b|0|\\u0061", inner.clone())
                .prop_map(|(key, value)| format!("\"{key}\":{value}"));
            prop_oneof![
                vec(inner, 0..4).prop_map(|all| format!("[{}]", all.join(","))),
                vec(field, 0..4).prop_map(|all| format!("{{{}}}", all.join(", "))),
            ]
        })
    }

    proptest! {
        #[test]
        fn the_paths_that_are_read_have_their_whole_values(json in texts(), pointers in vec(vec("a|b|0|1", 0..3), 0..3)) {
            let mut paths = ReadPaths::NONE;
            for parts in &pointers {
                paths.add(parts);
            }
            let whole = Node::parse(&json).unwrap();
            let (selected, length) = Node::parse_first(&json, &paths).unwrap();
            prop_assert_eq!(length, json.len());
            let mut text = Vec::new();
            let is_extracted = paths.extract(&json, &mut text).is_ok();
            prop_assert_eq!(is_extracted, json.starts_with('{') && paths != ReadPaths::All);
            let extracted = is_extracted.then(|| Node::parse(str::from_utf8(&text).unwrap()).unwrap());
            for (parts, node) in itertools::iproduct!(&pointers, extracted.iter().chain([&selected])) {
                let [found, expected] = [node, &whole].map(|node| node.get().pointer(parts).map(NodeRef::to_json));
                prop_assert_eq!(found, expected);
            }
        }

        #[test]
        fn pointers_and_expressions_see_what_a_tree_of_values_has(json in texts(), parts in vec(r"a|b|0|1|01|\+1", 0..3)) {
            let tree: Value = serde_json::from_str(&json).unwrap();
            let node = Node::parse(&json).unwrap();
            let pointer = String::from_iter(parts.iter().map(|part| format!("/{part}")));
            let found = node.get().pointer(&parts).map(NodeRef::to_json);
            prop_assert_eq!(found.as_ref(), tree.pointer(&pointer));
            let copy = minijinja::Value::from(Serde(&tree));
            for variable in [node.get().to_variable(), Node::of(&tree).get().to_variable()] {
                prop_assert_eq!(serde_json::json!(variable).to_string(), serde_json::json!(copy).to_string());
                prop_assert_eq!((variable.is_true(), variable.len()), (copy.is_true(), copy.len()));
            }
        }
    }
}
