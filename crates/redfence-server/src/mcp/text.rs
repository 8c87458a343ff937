//! Converts between stored bytes and the text that a model reads and writes.

use serde::de::IgnoredAny;
use serde_json::{Value, json};

/// The length of `\u0416`.
const ESCAPE_BYTES: usize = 6;

pub(super) fn is_json(text: &str) -> bool {
    json_error(text).is_none()
}

pub(super) fn json_error(text: &str) -> Option<serde_json::Error> {
    serde_json::from_str::<IgnoredAny>(without_mark(text)).err()
}

/// Python reads JSON with a byte order mark, which Windows programs write.
fn without_mark(text: &str) -> &str {
    text.trim_prefix('\u{feff}')
}

/// What a valid JSON document is, if it is a list or an object.
pub(super) fn container(document: &str) -> Option<&'static str> {
    match without_mark(document).trim_start().chars().next()? {
        '[' => Some("list"),
        '{' => Some("object"),
        _ => None,
    }
}

/// Whether this is a list or an object that Python reads, although its NaN or infinity is not JSON.
pub(super) fn has_nan(text: &str) -> bool {
    container(text).is_some() && !is_json(text) && is_json(&without_nan(text))
}

/// Only for checking the syntax, since it changes strings too.
pub(super) fn without_nan(text: &str) -> String {
    text.replace("NaN", "0").replace("Infinity", "0")
}

/// With `json`, text that is not JSON becomes a JSON string.
pub(super) fn encode_value(text: &str, json: bool) -> String {
    if json && !is_json(text) { json!(text).to_string() } else { text.to_owned() }
}

/// Adds a value or a payload to a result, as its `field`. Of one that is not UTF-8, it adds only the size.
pub(super) fn with_text(mut result: Value, field: &str, stored: Option<&[u8]>) -> Value {
    let Some(stored) = stored else {
        result[field] = Value::Null;
        return result;
    };
    if let Ok(text) = str::from_utf8(stored) {
        result[field] = unescaped(text).into();
    } else {
        result["binary"] = true.into();
        result["bytes"] = stored.len().into();
    }
    result
}

/// In JSON, decodes the escapes that Python writes for all characters outside ASCII. They cost many tokens.
/// It also drops a byte order mark.
pub(super) fn unescaped(text: &str) -> String {
    let mut rest = without_mark(text);
    if (rest == text && !text.contains("\\u")) || !is_json(text) {
        return text.to_owned();
    }
    let mut decoded = String::with_capacity(text.len());
    while let Some(start) = rest.find('\\') {
        let (before, escaped) = rest.split_at(start);
        decoded.push_str(before);
        // In valid JSON, an ASCII character follows each backslash.
        let length = match printable_escape(escaped) {
            Some(char) => {
                decoded.push(char);
                char.len_utf16() * ESCAPE_BYTES
            }
            None => {
                decoded.push_str(&escaped[..2]);
                2
            }
        };
        rest = &escaped[length..];
    }
    decoded + rest
}

/// The character of the escape, or surrogate pair, with which `text` begins, unless it is ASCII or a control.
fn printable_escape(text: &str) -> Option<char> {
    let unit = |index: usize| {
        let digits = text.get(index * ESCAPE_BYTES..(index + 1) * ESCAPE_BYTES)?.strip_prefix("\\u")?;
        u16::from_str_radix(digits, 16).ok()
    };
    let char = char::decode_utf16((0..2).map_while(unit)).next()?.ok()?;
    (!char.is_ascii() && !char.is_control()).then_some(char)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_are_decoded_only_in_json_and_keep_its_meaning() {
        let stored = r#"{"\u0447": "\ud83d\ude00 \\u0447 \u0022 \n \ud83d\u0447", "n": 1.0}"#;
        assert_eq!(unescaped(stored), r#"{"ч": "😀 \\u0447 \u0022 \n \ud83dч", "n": 1.0}"#);
        assert_eq!(unescaped("\u{feff}[1]"), "[1]");
        assert_eq!(unescaped("\u{feff}plain"), "\u{feff}plain");
        assert_eq!(unescaped(r"plain \u0447"), r"plain \u0447");
    }
}
