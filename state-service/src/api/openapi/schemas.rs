//! The JSON Schemas of our own types. `schemars` derives them, with the doc comments as descriptions, and this module
//! rewrites the forms that client generators handle badly.

use schemars::{
    Schema, SchemaGenerator,
    generate::SchemaSettings,
    transform::{RecursiveTransform, ReplaceBoolSchemas, Transform as _},
};
use serde_json::{Map, Value, json};

/// Makes the schema of a type. The generator collects the named types that the schema refers to.
pub(super) type SchemaFn = fn(&mut SchemaGenerator) -> Schema;

/// Makes the schemas of one document. Requests and responses have separate generators, because `#[serde(default)]` makes
/// a field optional only in a request, and `skip_serializing_if` only in a response.
pub(super) struct Schemas {
    requests: SchemaGenerator,
    responses: SchemaGenerator,
}

impl Schemas {
    pub(super) fn new() -> Self {
        let mut settings = SchemaSettings::draft2020_12();
        settings.definitions_path = "/components/schemas".into();
        Self {
            requests: settings.clone().for_deserialize().into_generator(),
            responses: settings.for_serialize().into_generator(),
        }
    }

    pub(super) fn request(&mut self, of: SchemaFn) -> Value {
        simplified(of(&mut self.requests))
    }

    pub(super) fn response(&mut self, of: SchemaFn) -> Value {
        simplified(of(&mut self.responses))
    }

    /// The named types that the schemas so far refer to.
    pub(super) fn into_components(mut self) -> Map<String, Value> {
        let mut components = self.requests.take_definitions(false);
        components.extend(self.responses.take_definitions(false));
        for component in components.values_mut() {
            let schema = Schema::try_from(component.take()).expect("schemars has made it");
            *component = simplified(schema);
        }
        components
    }
}

/// The schema of a query, with a property for each parameter.
pub(super) fn of_query(of: SchemaFn) -> Value {
    let settings = SchemaSettings::draft2020_12().with(|all| all.inline_subschemas = true);
    let mut schema = of(&mut settings.into_generator());
    RecursiveTransform(as_parameter).transform(&mut schema);
    simplified(schema)
}

/// A query has no null, and its parameters are described in [`PARAMETERS`](super::PARAMETERS).
fn as_parameter(schema: &mut Schema) {
    schema.remove("description");
    if let Some(Value::Array(symbols)) = schema.get_mut("enum") {
        symbols.retain(|symbol| !symbol.is_null());
    }
    for choices in ["/type/0", "/anyOf/0"] {
        match schema.pointer(choices).cloned() {
            Some(Value::Object(first)) => *schema = first.into(),
            Some(first) => drop(schema.insert("type".to_owned(), first)),
            None => {}
        }
    }
    join_symbols(schema);
}

fn simplified(mut schema: Schema) -> Value {
    let mut replace_true = ReplaceBoolSchemas::default();
    replace_true.skip_additional_properties = true;
    replace_true.transform(&mut schema);
    RecursiveTransform(simplify).transform(&mut schema);
    schema.to_value()
}

fn simplify(schema: &mut Schema) {
    // Generated clients would send the default, and would not require the field in a response.
    schema.remove("default");
    join_symbols(schema);
    move_shared_fields_into_variants(schema);
    if let Some(Value::String(text)) = schema.get_mut("description") {
        *text = without_rust(text);
    }
}

/// An enum with doc comments has one schema for each symbol. Makes one `enum` of them, and keeps the comments as a list.
fn join_symbols(schema: &mut Schema) {
    let Some(Value::Array(variants)) = schema.get("oneOf") else {
        return;
    };
    if variants.iter().any(|variant| variant["type"] != "string") {
        return;
    }
    let mut symbols = Vec::new();
    let mut lines = Vec::from_iter(
        schema
            .get("description")
            .and_then(Value::as_str)
            .map(str::to_owned),
    );
    for variant in variants {
        symbols.extend(variant["enum"].as_array().into_iter().flatten().cloned());
        symbols.extend(variant.get("const").cloned());
        if let (Value::String(symbol), Value::String(text)) =
            (&variant["const"], &variant["description"])
        {
            lines.push(format!("- `{symbol}`: {text}"));
        }
    }
    *schema = schemars::json_schema!({"type": "string", "enum": symbols});
    if !lines.is_empty() {
        schema.insert("description".to_owned(), lines.join("\n").into());
    }
}

/// A struct with a flattened enum has `properties` beside `oneOf`, which generators ignore.
fn move_shared_fields_into_variants(schema: &mut Schema) {
    if schema.get("oneOf").is_none() {
        return;
    }
    let Some(Value::Object(properties)) = schema.remove("properties") else {
        return;
    };
    let required = schema.remove("required").unwrap_or_else(|| json!([]));
    schema.remove("type");
    let variants = schema.get_mut("oneOf").and_then(Value::as_array_mut);
    for variant in variants.into_iter().flatten() {
        for (name, property) in &properties {
            variant["properties"][name] = property.clone();
        }
        if let Some(names) = variant["required"].as_array_mut() {
            names.extend(required.as_array().into_iter().flatten().cloned());
        }
    }
}

/// Rewrites a doc comment for readers of JSON: `None` is null, and a link to a Rust item is only its name.
fn without_rust(comment: &str) -> String {
    let mut text = comment.replace("`None`", "`null`").replace("`Self::", "`");
    while let Some((before, link)) = text.split_once("[`")
        && let Some((name, after)) = link.split_once("`]")
    {
        let target = after
            .strip_prefix('(')
            .and_then(|rest| rest.split_once(')'));
        let after = target.map_or(after, |(_, rest)| rest);
        text = format!("{before}`{name}`{after}");
    }
    text
}
