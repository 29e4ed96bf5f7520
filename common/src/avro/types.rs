//! The types of a schema as a graph, in which all names are resolved. The readers and the encoder walk this graph.
//!
//! Source: <https://avro.apache.org/docs/1.12.0/specification/#schema-declaration>

use std::{
    collections::{HashMap, HashSet},
    ops::Index,
};

use serde_json::{Value, json};

use super::{AvroError, logical::Logical, unusable};

/// Maximum nesting of types. Without a limit, a long chain of names would overflow the stack.
const MAX_DEPTH: usize = 256;

/// All types of one schema.
#[derive(Debug)]
pub(super) struct Types {
    nodes: Vec<Node>,
    root: TypeKey,
}

/// Identifies a type within its [`Types`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct TypeKey(usize);

#[derive(Debug)]
pub(super) struct Node {
    pub(super) kind: Type,
    pub(super) logical: Option<Logical>,
    /// The earlier names of a record, an enum or a fixed type.
    pub(super) aliases: Vec<Name>,
}

#[derive(Debug)]
pub(super) enum Type {
    Null,
    Boolean,
    Int,
    Long,
    Float,
    Double,
    Bytes,
    String,
    Array(TypeKey),
    Map(TypeKey),
    Union(Vec<TypeKey>),
    Record {
        name: Name,
        fields: Vec<Field>,
    },
    /// `default` is the symbol that a reader takes for unknown ones.
    Enum {
        name: Name,
        symbols: Vec<String>,
        default: Option<String>,
    },
    Fixed {
        name: Name,
        size: usize,
    },
}

#[derive(Debug)]
pub(super) struct Field {
    pub(super) name: String,
    pub(super) key: TypeKey,
    /// The earlier names of the field.
    pub(super) aliases: Vec<String>,
    /// The value that a reader takes if the writer does not have the field.
    pub(super) default: Option<Value>,
}

/// The full name of a type, such as `sharedstate.State`.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Name(String);

impl Name {
    /// A name with a dot has its own namespace. Any other name is in `namespace`.
    fn new(name: &str, namespace: &str) -> Self {
        if name.contains('.') || namespace.is_empty() {
            Self(name.trim_start_matches('.').to_owned())
        } else {
            Self(format!("{namespace}.{name}"))
        }
    }

    pub(super) fn full(&self) -> &str {
        &self.0
    }

    /// The name without its namespace.
    pub(super) fn short(&self) -> &str {
        self.0.rsplit_once('.').map_or(&self.0, |(_, name)| name)
    }

    fn namespace(&self) -> &str {
        self.0
            .rsplit_once('.')
            .map_or("", |(namespace, _)| namespace)
    }

    /// How to write this name inside `namespace`. A leading dot says that a name has no namespace.
    fn written_in(&self, namespace: &str) -> String {
        if self.namespace() == namespace {
            self.short().to_owned()
        } else {
            format!("{}.{}", self.namespace(), self.short())
        }
    }

    /// Defines a type with this name inside `namespace`. `content` is its fields, its symbols or its size.
    fn definition(&self, keyword: &str, namespace: &str, attribute: &str, content: Value) -> Value {
        let mut schema = if self.namespace().is_empty() && !namespace.is_empty() {
            json!({"type": keyword, "namespace": "", "name": self.short()})
        } else {
            json!({"type": keyword, "name": self.written_in(namespace)})
        };
        schema[attribute] = content;
        schema
    }
}

impl Type {
    pub(super) fn name(&self) -> Option<&Name> {
        match self {
            Self::Record { name, .. } | Self::Enum { name, .. } | Self::Fixed { name, .. } => {
                Some(name)
            }
            _ => None,
        }
    }

    /// The fields of a record; none for other types.
    pub(super) fn fields(&self) -> &[Field] {
        match self {
            Self::Record { fields, .. } => fields,
            _ => &[],
        }
    }

    /// The symbols of an enum; none for other types.
    pub(super) fn symbols(&self) -> &[String] {
        match self {
            Self::Enum { symbols, .. } => symbols,
            _ => &[],
        }
    }

    /// The size of a fixed type, in bytes.
    pub(super) fn size(&self) -> Option<usize> {
        match self {
            Self::Fixed { size, .. } => Some(*size),
            _ => None,
        }
    }

    /// The word for this type in a schema.
    pub(super) fn keyword(&self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Boolean => "boolean",
            Self::Int => "int",
            Self::Long => "long",
            Self::Float => "float",
            Self::Double => "double",
            Self::Bytes => "bytes",
            Self::String => "string",
            Self::Array(_) => "array",
            Self::Map(_) => "map",
            Self::Union(_) => "union",
            Self::Record { .. } => "record",
            Self::Enum { .. } => "enum",
            Self::Fixed { .. } => "fixed",
        }
    }
}

impl Node {
    /// A type without a logical type or aliases.
    pub(super) const fn plain(kind: Type) -> Self {
        Self {
            kind,
            logical: None,
            aliases: Vec::new(),
        }
    }

    /// The name of the variant that stands for this type, if a Rust enum stands for a union.
    pub(super) fn variant_name(&self) -> &str {
        if let Some(name) = self
            .logical
            .and_then(|logical| logical.variant_name(&self.kind))
        {
            return name;
        }
        self.underlying_name()
    }

    /// Does a variant with this name stand for this type? Other branches of a union can have the same short name.
    pub(super) fn has_short_name(&self, name: &str) -> bool {
        let is_decimal = matches!(self.logical, Some(Logical::Decimal { .. }));
        match self.kind.name() {
            Some(own) => own.short() == name || is_decimal && name == "Decimal",
            None => self.underlying_name() == name,
        }
    }

    /// The shortest name for the variant that stands for this type.
    pub(super) fn short_name(&self) -> &str {
        self.kind.name().map_or(self.variant_name(), Name::short)
    }

    /// Like [`Self::variant_name`], regardless of the logical type.
    fn underlying_name(&self) -> &str {
        match &self.kind {
            Type::Null => "Null",
            Type::Boolean => "Boolean",
            Type::Int => "Int",
            Type::Long => "Long",
            Type::Float => "Float",
            Type::Double => "Double",
            Type::Bytes => "Bytes",
            Type::String => "String",
            Type::Array(_) => "Array",
            Type::Map(_) => "Map",
            Type::Union(_) => "Union",
            Type::Record { name, .. } | Type::Enum { name, .. } | Type::Fixed { name, .. } => {
                name.full()
            }
        }
    }
}

impl Index<TypeKey> for Types {
    type Output = Node;

    #[inline]
    fn index(&self, key: TypeKey) -> &Node {
        &self.nodes[key.0]
    }
}

impl Types {
    /// Reads `schema`, which can use the types that the schemas `referenced` define.
    pub(super) fn parse(schema: &Value, referenced: &[Value]) -> Result<Self, AvroError> {
        let mut parser = Parser::default();
        let root = parser.parse(schema, "")?;
        for other in referenced {
            parser.parse(other, "")?;
        }
        let types = Self {
            nodes: parser.finish()?,
            root,
        };
        let mut finite = HashSet::new();
        for key in (0..types.nodes.len()).map(TypeKey) {
            types.check_is_finite(key, &mut finite, 0)?;
        }
        Ok(types)
    }

    /// The type of a whole datum.
    pub(super) fn root(&self) -> TypeKey {
        self.root
    }

    #[inline]
    pub(super) fn is_null(&self, key: TypeKey) -> bool {
        matches!(self[key].kind, Type::Null)
    }

    /// The branches of a union, or else the type itself.
    pub(super) fn branches<'a>(&'a self, key: &'a TypeKey) -> &'a [TypeKey] {
        match &self[*key].kind {
            Type::Union(branches) => branches,
            _ => std::slice::from_ref(key),
        }
    }

    /// Does a union have more than one branch besides null?
    pub(super) fn has_several_choices(&self, branches: &[TypeKey]) -> bool {
        branches.iter().filter(|key| !self.is_null(**key)).count() > 1
    }

    /// The index of the only branch that a variant with this name can stand for.
    pub(super) fn branch_named(&self, branches: &[TypeKey], name: &str) -> Option<usize> {
        let exact = branches
            .iter()
            .position(|key| self[*key].variant_name() == name);
        exact.or_else(|| only_position(branches, |key| self[*key].has_short_name(name)))
    }

    /// Does any type have a unit of time or a scale?
    pub(super) fn has_units(&self) -> bool {
        let mut logical_types = self.nodes.iter().filter_map(|node| node.logical);
        logical_types.any(Logical::has_unit)
    }

    /// Describes a type for an error message, such as `record shop.Order` or `long (timestamp-millis)`.
    pub(super) fn describe(&self, key: TypeKey) -> String {
        let node = &self[key];
        let keyword = node.kind.keyword();
        let kind = match &node.kind {
            Type::Union(branches) => {
                let described: Vec<_> = branches.iter().map(|key| self.describe(*key)).collect();
                format!("[{}]", described.join(", "))
            }
            Type::Fixed { name, size } => format!("fixed {} of {size} bytes", name.full()),
            Type::Record { name, .. } | Type::Enum { name, .. } => {
                format!("{keyword} {}", name.full())
            }
            _ => keyword.to_owned(),
        };
        match node.logical {
            Some(logical) => format!("{kind} ({logical})"),
            None => kind,
        }
    }

    /// A schema of the type `key` that defines all types which it uses. It has logical types, but no aliases or defaults.
    pub(super) fn schema_of(&self, key: TypeKey) -> Result<Value, AvroError> {
        self.write(key, "", &mut HashSet::new(), 0)
    }

    /// A record that contains itself without a union, an array or a map in between has no datum.
    fn check_is_finite(
        &self,
        key: TypeKey,
        finite: &mut HashSet<TypeKey>,
        depth: usize,
    ) -> Result<(), AvroError> {
        let Type::Record { name, fields } = &self[key].kind else {
            return Ok(());
        };
        if finite.contains(&key) {
            return Ok(());
        }
        if depth > MAX_DEPTH {
            return Err(unusable(format_args!(
                "the record {} contains itself",
                name.full()
            )));
        }
        for field in fields {
            self.check_is_finite(field.key, finite, depth + 1)?;
        }
        finite.insert(key);
        Ok(())
    }

    /// Writes a type inside `namespace`. A named type is defined at its first use, and is then in `defined`.
    fn write(
        &self,
        key: TypeKey,
        namespace: &str,
        defined: &mut HashSet<TypeKey>,
        depth: usize,
    ) -> Result<Value, AvroError> {
        if depth > MAX_DEPTH {
            return Err(unusable(format_args!(
                "it has more than {MAX_DEPTH} levels"
            )));
        }
        let depth = depth + 1;
        let kind = &self[key].kind;
        if let Some(name) = kind.name() {
            let is_first_use = defined.insert(key);
            if !is_first_use {
                return Ok(name.written_in(namespace).into());
            }
        }
        let schema = match kind {
            Type::Array(items) => {
                json!({"type": "array", "items": self.write(*items, namespace, defined, depth)?})
            }
            Type::Map(values) => {
                json!({"type": "map", "values": self.write(*values, namespace, defined, depth)?})
            }
            Type::Union(branches) => {
                let mut written = Vec::new();
                for branch in branches {
                    written.push(self.write(*branch, namespace, defined, depth)?);
                }
                written.into()
            }
            Type::Record { name, fields } => {
                let mut written = Vec::new();
                for field in fields {
                    let kind = self.write(field.key, name.namespace(), defined, depth)?;
                    written.push(json!({"name": field.name, "type": kind}));
                }
                name.definition("record", namespace, "fields", json!(written))
            }
            Type::Enum { name, symbols, .. } => {
                name.definition("enum", namespace, "symbols", json!(symbols))
            }
            Type::Fixed { name, size } => name.definition("fixed", namespace, "size", json!(size)),
            primitive => primitive.keyword().into(),
        };
        Ok(match self[key].logical {
            Some(logical) => logical.annotate(schema),
            None => schema,
        })
    }
}

/// The position of the only item that passes the test; `None` if there are several.
pub(super) fn only_position<T>(items: &[T], test: impl Fn(&T) -> bool) -> Option<usize> {
    let first = items.iter().position(&test)?;
    let has_others = items[first + 1..].iter().any(test);
    (!has_others).then_some(first)
}

/// Collects the types of one or several schemas. A name can be used before it is defined.
#[derive(Default)]
struct Parser {
    slots: Vec<Slot>,
    keys: HashMap<Name, TypeKey>,
}

enum Slot {
    Defined(Node),
    Undefined(Name),
}

impl Parser {
    fn parse(&mut self, schema: &Value, namespace: &str) -> Result<TypeKey, AvroError> {
        let keyword = match schema {
            Value::String(keyword) => keyword,
            Value::Array(branches) => return self.union(branches, namespace),
            _ => text(schema, "type")?,
        };
        let kind = match keyword {
            "null" => Type::Null,
            "boolean" => Type::Boolean,
            "int" => Type::Int,
            "long" => Type::Long,
            "float" => Type::Float,
            "double" => Type::Double,
            "bytes" => Type::Bytes,
            "string" => Type::String,
            "array" => Type::Array(self.parse(&schema["items"], namespace)?),
            "map" => Type::Map(self.parse(&schema["values"], namespace)?),
            "record" => self.record(schema, namespace)?,
            "enum" => Type::Enum {
                name: defined_name(schema, namespace)?,
                symbols: serde_json::from_value(schema["symbols"].clone()).map_err(unusable)?,
                default: schema["default"].as_str().map(str::to_owned),
            },
            "fixed" => Type::Fixed {
                name: defined_name(schema, namespace)?,
                size: serde_json::from_value(schema["size"].clone()).map_err(unusable)?,
            },
            name => return Ok(self.key_of(Name::new(name, namespace))),
        };
        let own_namespace = kind.name().map_or("", Name::namespace);
        let aliases = aliases_of(schema).map(|alias| Name::new(alias, own_namespace));
        self.define(Node {
            aliases: aliases.collect(),
            logical: Logical::of(schema, &kind),
            kind,
        })
    }

    fn union(&mut self, branches: &[Value], namespace: &str) -> Result<TypeKey, AvroError> {
        let mut keys = Vec::new();
        for branch in branches {
            keys.push(self.parse(branch, namespace)?);
        }
        self.define(Node::plain(Type::Union(keys)))
    }

    fn record(&mut self, schema: &Value, namespace: &str) -> Result<Type, AvroError> {
        let name = defined_name(schema, namespace)?;
        let Some(written) = schema["fields"].as_array() else {
            return Err(unusable(format_args!(
                "the record {} has no list of fields",
                name.full()
            )));
        };
        let mut fields = Vec::new();
        for field in written {
            fields.push(Field {
                name: text(field, "name")?.to_owned(),
                key: self.parse(&field["type"], name.namespace())?,
                aliases: aliases_of(field).map(str::to_owned).collect(),
                default: field.get("default").cloned(),
            });
        }
        Ok(Type::Record { name, fields })
    }

    fn define(&mut self, node: Node) -> Result<TypeKey, AvroError> {
        let Some(name) = node.kind.name() else {
            return Ok(self.push(Slot::Defined(node)));
        };
        let key = self.key_of(name.clone());
        if matches!(self.slots[key.0], Slot::Defined(_)) {
            return Err(unusable(format_args!(
                "the type {} is defined twice",
                name.full()
            )));
        }
        self.slots[key.0] = Slot::Defined(node);
        Ok(key)
    }

    /// The key of a named type, even if its definition is still to come.
    fn key_of(&mut self, name: Name) -> TypeKey {
        if let Some(key) = self.keys.get(&name) {
            return *key;
        }
        let key = self.push(Slot::Undefined(name.clone()));
        self.keys.insert(name, key);
        key
    }

    fn push(&mut self, slot: Slot) -> TypeKey {
        self.slots.push(slot);
        TypeKey(self.slots.len() - 1)
    }

    fn finish(self) -> Result<Vec<Node>, AvroError> {
        let mut nodes = Vec::new();
        for slot in self.slots {
            match slot {
                Slot::Defined(node) => nodes.push(node),
                Slot::Undefined(name) => {
                    return Err(unusable(format_args!(
                        "the type {} is not defined",
                        name.full()
                    )));
                }
            }
        }
        Ok(nodes)
    }
}

/// The name of the record, enum or fixed type that `schema` defines inside `namespace`.
fn defined_name(schema: &Value, namespace: &str) -> Result<Name, AvroError> {
    let namespace = schema["namespace"].as_str().unwrap_or(namespace);
    Ok(Name::new(text(schema, "name")?, namespace))
}

fn aliases_of(schema: &Value) -> impl Iterator<Item = &str> {
    let aliases = schema["aliases"].as_array().into_iter().flatten();
    aliases.filter_map(Value::as_str)
}

fn text<'s>(schema: &'s Value, attribute: &str) -> Result<&'s str, AvroError> {
    schema[attribute].as_str().ok_or_else(|| {
        unusable(format_args!(
            "the attribute `{attribute}` is missing, or is not a string"
        ))
    })
}
