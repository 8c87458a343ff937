//! Compares the arguments of a call with its tool's schema, and explains what does not fit.

use redfence::text::abridged;
use rmcp::model::{JsonObject, Tool};
use serde_json::{Value, json};

use super::result::Refusal;

/// The optional arguments for which an empty string has no meaning.
const NEVER_EMPTY: [&str; 7] =
    ["after", "append", "claim_id", "expected_digest", "idempotency_key", "lock_id", "old"];

/// A larger float may have been rounded.
const MAX_EXACT_FLOAT: f64 = (1_u64 << 53) as f64;

/// Removes the optional arguments that are null or empty, which some models send for all that they do not need.
pub(super) fn remove_empty(tool: &Tool, arguments: &mut JsonObject) {
    arguments.retain(|name, value| {
        let is_empty = value.is_null() || (*value == "" && NEVER_EMPTY.contains(&name.as_str()));
        !is_empty || properties(tool).get(name).is_none() || required(tool).any(|required| required == name)
    });
}

/// Converts the floats that JSON Schema counts as integers. Some hosts send every number as a float.
pub(super) fn convert_whole_floats(tool: &Tool, arguments: &mut JsonObject) {
    for (name, value) in arguments {
        convert_if_integer(value, &properties(tool)[name]);
    }
}

fn convert_if_integer(value: &mut Value, schema: &Value) {
    match value {
        Value::Number(number) if number.is_f64() && types(schema).any(|kind| kind == "integer") => {
            let float = number.as_f64().expect("a float");
            if float.fract() == 0.0 && float.abs() <= MAX_EXACT_FLOAT {
                *value = (float as i64).into();
            }
        }
        Value::Array(items) => items.iter_mut().for_each(|item| convert_if_integer(item, &schema["items"])),
        Value::Object(fields) => {
            for (name, field) in fields {
                convert_if_integer(field, &schema["properties"][name]);
            }
        }
        _ => {}
    }
}

/// Refuses an argument that the tool does not know. Ignoring a misspelt one could drop a result or a fence.
pub(super) fn check_unknown(tool: &Tool, arguments: &JsonObject) -> Result<(), Refusal> {
    if tool.name == "memory_update" && arguments.get("append").is_some_and(|append| *append == true) {
        return Err(rejected(
            "append",
            "is unknown, and memory_update would replace the value; call memory_edit",
        ));
    }
    let known = properties(tool);
    let Some(name) = arguments.keys().find(|name| known.get(*name).is_none()) else { return Ok(()) };
    let names: Vec<_> = known.as_object().into_iter().flatten().map(|(name, _)| name.as_str()).collect();
    Err(rejected(name, &format!("is unknown; {} takes {}", tool.name, names.join(", "))))
}

/// The first argument that is missing or has the wrong type. This only explains a failure: the tool's
/// parser decides what is accepted.
pub(super) fn mismatch(tool: &Tool, arguments: &JsonObject) -> Option<Refusal> {
    if let Some(name) = required(tool).find(|name| !arguments.contains_key(*name)) {
        return Some(rejected(name, "is required"));
    }
    arguments.iter().find_map(|(name, value)| {
        let schema = properties(tool).get(name).filter(|schema| !matches_schema(value, schema))?;
        Some(rejected(name, &format!("must be {}", describe_type(schema))))
    })
}

pub(super) fn rejected(name: &str, problem: &str) -> Refusal {
    let hint = format!("The argument {name:?} {problem}. This call did nothing. Correct it and call again.");
    Refusal::new("rejected", hint).with(json!({ "argument": abridged(name) }))
}

fn properties(tool: &Tool) -> &Value {
    tool.input_schema.get("properties").unwrap_or(&Value::Null)
}

fn required(tool: &Tool) -> impl Iterator<Item = &str> {
    tool.input_schema
        .get("required")
        .and_then(Value::as_array)
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
}

fn types(schema: &Value) -> impl Iterator<Item = &str> {
    let types = &schema["type"];
    types.as_array().map_or(std::slice::from_ref(types), Vec::as_slice).iter().filter_map(Value::as_str)
}

fn integer_range(schema: &Value) -> std::ops::RangeInclusive<u64> {
    let max = if schema["format"] == "uint32" { u32::MAX.into() } else { u64::MAX };
    schema["minimum"].as_u64().unwrap_or(0)..=max
}

fn matches_schema(value: &Value, schema: &Value) -> bool {
    types(schema).any(|kind| match (kind, value) {
        ("integer", _) => value.as_u64().is_some_and(|number| integer_range(schema).contains(&number)),
        ("array", Value::Array(items)) => items.iter().all(|item| matches_schema(item, &schema["items"])),
        ("object", Value::Object(fields)) if schema["additionalProperties"] == false => {
            let mut required = schema["required"].as_array().into_iter().flatten().filter_map(Value::as_str);
            required.all(|name| fields.contains_key(name))
                && fields.iter().all(|(name, value)| matches_schema(value, &schema["properties"][name]))
        }
        ("string", Value::String(_))
        | ("number", Value::Number(_))
        | ("boolean", Value::Bool(_))
        | ("object", Value::Object(_))
        | ("null", Value::Null) => true,
        _ => false,
    })
}

fn describe_type(schema: &Value) -> String {
    match types(schema).find(|&kind| kind != "null").unwrap_or_default() {
        "integer" => match integer_range(schema).into_inner() {
            (min, u64::MAX) => format!("a whole number of at least {min}"),
            (min, max) => format!("a whole number from {min} to {max}"),
        },
        "string" => "a string (encode other values as JSON text)".to_owned(),
        "boolean" => "true or false".to_owned(),
        "array" => format!("an array, each item {}", describe_type(&schema["items"])),
        "object" if schema["properties"].is_object() => {
            let fields = schema["properties"].as_object().into_iter().flatten();
            let fields: Vec<_> =
                fields.map(|(name, field)| format!("{name}: {}", describe_type(field))).collect();
            format!(
                "an object with at least {}, and only these fields: {}",
                schema["required"],
                fields.join("; ")
            )
        }
        kind => format!("a JSON {kind}"),
    }
}
