//! Converts between stored bytes and the text that a model reads and writes.

use serde::de::IgnoredAny;
use serde_json::json;

/// The length of `\u0416`.
const ESCAPE_BYTES: usize = 6;

pub(super) fn is_json(text: &str) -> bool {
    json_error(text).is_none()
}

pub(super) fn json_error(text: &str) -> Option<serde_json::Error> {
    serde_json::from_str::<IgnoredAny>(text).err()
}

/// Whether it begins as a list, an object, or a block of code around one.
pub(super) fn is_meant_as_json(text: &str) -> bool {
    let start = text.trim_start_matches(|char: char| char.is_whitespace() || char == '\u{feff}');
    ["[", "{", "```", "~~~"].iter().any(|mark| start.starts_with(mark))
}

/// With `json`, text that is not JSON becomes a JSON string.
pub(super) fn encode_value(text: &str, json: bool) -> Vec<u8> {
    match json && !is_json(text) {
        true => json!(text).to_string().into_bytes(),
        false => text.into(),
    }
}

/// A hint if [`encode_value`] makes a string of what was probably meant as an object or a list.
pub(super) fn malformed_json_hint(key: &str, text: &str, json: bool) -> Option<String> {
    let error = json_error(text)?;
    (json && text.trim_start().starts_with(['{', '['])).then(|| {
        format!(
            "The value of {key:?} is not valid JSON ({error}), so it was stored as one JSON string. If you meant an \
             object or a list, correct it and write it again."
        )
    })
}

/// In JSON, decodes the escapes that Python writes for all characters outside ASCII. They cost many tokens.
pub(super) fn text_of(value: &[u8]) -> String {
    let text = String::from_utf8_lossy(value);
    if !text.contains("\\u") || !is_json(&text) {
        return text.into_owned();
    }
    let mut decoded = String::with_capacity(text.len());
    let mut rest = &*text;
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
        let stored = br#"{"\u0447": "\ud83d\ude00 \\u0447 \u0022 \n \ud83d\u0447", "n": 1.0}"#;
        assert_eq!(text_of(stored), r#"{"ч": "😀 \\u0447 \u0022 \n \ud83dч", "n": 1.0}"#);
        assert_eq!(text_of(br"plain \u0447"), r"plain \u0447");
    }
}
