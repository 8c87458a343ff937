//! The `jsonb` column that filters examine.

use std::collections::BTreeMap;
use std::io::{self, Write};

use serde_json::ser::{CharEscape, CompactFormatter, Formatter};
use serde_json::value::RawValue;
use serde_json::{Deserializer, Serializer, Value};

use super::encoding::escaped;
use crate::memory::is_reserved;
use crate::memory::store::search::filter::MAX_DEPTH;

/// Stands for a field that cannot be decoded, such as a lone surrogate. No escaped operand equals it.
const UNDECODABLE: &str = r#"["\u0001"]"#;

/// Null unless the value is a JSON object.
pub(super) fn document(key: &str, value: &[u8]) -> Option<String> {
    if is_reserved(key) || !value.trim_ascii_start().starts_with(b"{") {
        return None;
    }
    decode(str::from_utf8(value).ok()?, MAX_DEPTH)
}

/// Escapes the strings of a JSON text. If a field cannot be decoded, filters still work on the others.
fn decode(json: &str, depth: usize) -> Option<String> {
    if let Some(whole) = with_escaped_strings(json) {
        return Some(whole);
    }
    let depth = depth.checked_sub(1)?;
    let fields: BTreeMap<String, &RawValue> = serde_json::from_str(json).ok()?;
    let mut object = String::from("{");
    for (index, (name, raw)) in fields.into_iter().enumerate() {
        if index > 0 {
            object.push(',');
        }
        object += &Value::String(escaped(name)).to_string();
        object.push(':');
        object += decode(raw.get(), depth).as_deref().unwrap_or(UNDECODABLE);
    }
    Some(object + "}")
}

/// Copies the text in one pass. A tree of it could take forty times its size.
fn with_escaped_strings(json: &str) -> Option<String> {
    let mut input = Deserializer::from_str(json);
    let mut output = Serializer::with_formatter(Vec::with_capacity(json.len()), EscapingFormatter);
    serde_transcode::transcode(&mut input, &mut output).ok()?;
    input.end().ok()?;
    String::from_utf8(output.into_inner()).ok()
}

/// Writes each string as [`escaped`] returns it.
struct EscapingFormatter;

impl Formatter for EscapingFormatter {
    fn write_string_fragment<W: ?Sized + Write>(&mut self, writer: &mut W, fragment: &str) -> io::Result<()> {
        // A fragment has no character that JSON must escape, and gains none here.
        writer.write_all(escaped(fragment.to_owned()).as_bytes())
    }

    fn write_char_escape<W: ?Sized + Write>(&mut self, writer: &mut W, escape: CharEscape) -> io::Result<()> {
        match escape {
            CharEscape::AsciiControl(byte @ (0 | 1)) => write!(writer, "\\u0001{byte:02x}"),
            other => CompactFormatter.write_char_escape(writer, other),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::columns::escaped_json;
    use super::*;

    fn parsed(value: &str) -> Option<Value> {
        document("key", value.as_bytes()).map(|text| serde_json::from_str(&text).unwrap())
    }

    #[test]
    fn a_document_is_escaped_as_the_operands_of_a_filter_are() {
        let characters: String = ('\0'..='\u{200}').chain("日本😀".chars()).collect();
        let all = json!({ &characters: [characters, { "": null }] }).to_string();
        let numbers =
            r#"{"a": [1e2, -0, 0.10000000000000000001, 18446744073709551616, -9223372036854775808]}"#;
        for text in [&all, numbers, r#" {"a": 1, "a": "\u00e9\ud83d\ude00\/"} "#] {
            assert_eq!(parsed(text), Some(escaped_json(serde_json::from_str(text).unwrap())), "{text}");
        }
    }

    #[test]
    fn only_a_field_that_cannot_be_decoded_is_replaced() {
        let text = r#"{"é": {"a": "\ud800", "b": 1}, "c": 1e999, "d": ["\ud800"], "e": "\u0000"}"#;
        let replaced = json!(["\u{1}"]);
        let expected = json!({
            "\u{7f}c3\u{7f}a9": { "a": replaced, "b": 1 }, "c": replaced, "d": replaced, "e": "\u{1}00",
        });
        assert_eq!(parsed(text), Some(expected));
        for broken in ["{", r#"{"a": 1} 2"#, "[1]"] {
            assert_eq!(parsed(broken), None, "{broken}");
        }
    }
}
