//! An append or a replacement, applied to a text, a JSON string or another JSON document. Performs no I/O.

use rmcp::schemars::{self, JsonSchema};
use serde::Deserialize;
use serde_json::json;

use super::arguments::rejected;
use super::result::Refusal;
use super::text::{container, encode_value, has_nan, is_json, unescaped};

const JSON_ESCAPES: &str = "Within a JSON list or object, write quotes and line breaks with JSON's escapes.";

/// The arguments that `memory_edit` and `file_edit` share.
#[derive(Debug, Deserialize, JsonSchema)]
pub(super) struct EditArguments {
    /// A line to add to a text, or an item to add to a JSON list. What is missing is created.
    pub(super) append: Option<String>,
    /// Instead of `append`: a passage that occurs exactly once.
    pub(super) old: Option<String>,
    /// The text that replaces `old`.
    pub(super) new: Option<String>,
    /// With `append`: the item is JSON, and not a string. A missing value becomes a list.
    #[serde(default)]
    pub(super) json: bool,
}

impl EditArguments {
    pub(super) fn change(&self) -> Result<Change<'_>, Refusal> {
        match (self.append.as_deref(), self.old.as_deref(), self.new.as_deref()) {
            (Some(text), None, None | Some("")) => Ok(Change::Append(text)),
            (Some(_), ..) => Err(rejected("append", "cannot be combined with old and new")),
            (None, Some(old), Some(new)) => Ok(Change::Replace { old, new }),
            (None, Some(_), None) => {
                Err(rejected("new", "is required with old; an empty one deletes the passage"))
            }
            (None, None, _) => Err(rejected("append", "is required, unless you pass old and new")),
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Change<'a> {
    Append(&'a str),
    Replace { old: &'a str, new: &'a str },
}

impl Change<'_> {
    /// The new value, or why there is none. With `json`, a missing value becomes a list, and an item is parsed.
    pub(super) fn apply(self, value: Option<&[u8]>, json: bool) -> Result<Vec<u8>, String> {
        let value = value.unwrap_or(if json { b"[]" } else { b"" });
        let Ok(text) = str::from_utf8(value) else { return Err("The value is binary.".to_owned()) };
        let shown = unescaped(text);
        if !is_json(&shown) {
            if has_nan(&shown) {
                return Err("The value is a list or an object with NaN or Infinity, which an edit could break. Read it, \
                            and replace it with memory_update."
                    .to_owned());
            }
            let edited = self.apply_to_text(&shown)?;
            // A first line that looks like JSON must still be a text for the next edit.
            let needs_quotes = shown.is_empty() && is_json(&edited);
            return Ok(if needs_quotes { json!(edited).to_string() } else { edited }.into_bytes());
        }
        if let Ok(string) = serde_json::from_str::<String>(&shown) {
            // The passage may be quoted with its escapes, as memory_read shows it.
            let edited = self.apply_to_text(&string).map(|edited| json!(edited).to_string());
            return edited
                .or_else(|problem| self.apply_to_json(&shown, json).or(Err(problem)))
                .map(String::into_bytes);
        }
        self.apply_to_json(&shown, json).map(String::into_bytes)
    }

    pub(super) fn apply_to_text(self, text: &str) -> Result<String, String> {
        match self {
            Self::Append(line)
                if text.is_empty() || text.ends_with('\n') || line.starts_with(['\n', '\r']) =>
            {
                Ok(format!("{text}{line}"))
            }
            Self::Append(line) => {
                Ok(format!("{text}{}{line}", if text.contains("\r\n") { "\r\n" } else { "\n" }))
            }
            Self::Replace { old, new } => match (text.find(old), text.rfind(old)) {
                (None, _) => {
                    Err("The text does not contain `old`. Read it again, and copy the passage exactly."
                        .into())
                }
                (first, last) if first == last => Ok(text.replacen(old, new, 1)),
                _ => Err("The text contains `old` more than once. Include more of its surroundings.".into()),
            },
        }
    }

    /// Leaves the rest of the document as it is, including the order of its fields and the digits of its numbers.
    pub(super) fn apply_to_json(self, document: &str, json: bool) -> Result<String, String> {
        let Self::Append(item) = self else {
            let edited =
                self.apply_to_text(document).map_err(|problem| format!("{problem} {JSON_ESCAPES}"))?;
            if !is_json(&edited) {
                return Err(format!("The value would no longer be valid JSON. {JSON_ESCAPES}"));
            }
            if let Some(kind) = container(document).filter(|kind| container(&edited) != Some(kind)) {
                return Err(format!("The value must remain a JSON {kind}. Change a passage inside it."));
            }
            return Ok(edited);
        };
        let Some(items) = document.trim_end().strip_suffix(']').map(str::trim_end) else {
            return Err(
                "The value is neither a text nor a list. Use `old` and `new`, or memory_update.".into()
            );
        };
        let item = if json { unescaped(&encode_value(item, true)) } else { json!(item).to_string() };
        let listed = &items.trim_start()[1..];
        let indent = &listed[..listed.len() - listed.trim_start().len()];
        let separator = match listed {
            "" => String::new(),
            _ if indent.contains('\n') => format!(",{indent}"),
            _ => ", ".to_owned(),
        };
        Ok(format!("{items}{separator}{item}{}", &document[items.len()..]))
    }
}

#[cfg(test)]
mod tests {
    use super::Change::{Append, Replace};
    use super::*;

    fn apply(change: Change<'_>, value: Option<&str>, json: bool) -> Option<String> {
        change.apply(value.map(str::as_bytes), json).ok().map(|value| String::from_utf8(value).unwrap())
    }

    #[test]
    fn an_append_adds_a_line_or_an_item() {
        for (value, json, expected) in [
            (None, false, Some(r#""2""#)),
            (None, true, Some("[2]")),
            (Some("a"), false, Some("a\n2")),
            (Some("a\n"), true, Some("a\n2")),
            (Some("1"), false, None),
            (Some("0\r\n1"), false, Some("0\r\n1\r\n2")),
            (Some("[x] done"), false, Some("[x] done\n2")),
            (Some(r#""\u0447""#), false, Some(r#""ч\n2""#)),
            (Some("[ ]\n"), false, Some("[\"2\" ]\n")),
            (Some("[[1.10]]"), true, Some("[[1.10], 2]")),
            (Some("[\n  1\n]\n"), true, Some("[\n  1,\n  2\n]\n")),
            (Some("{}"), true, None),
        ] {
            assert_eq!(apply(Append("2"), value, json).as_deref(), expected, "{value:?}");
        }
        assert_eq!(apply(Append("a"), None, false).as_deref(), Some("a"));
        assert!(Append("2").apply(Some(b"\xff"), false).is_err());
    }

    #[test]
    fn a_replacement_needs_one_match_and_keeps_json_valid() {
        for (value, old, new, expected) in [
            ("a b", "b", "\"", Some("a \"")),
            ("a b", "c", "d", None),
            ("aaa", "aa", "b", None),
            (r#""a\nb""#, "a\nb", "\"", Some(r#""\"""#)),
            (r#""a\nb""#, r"a\nb", "c", Some(r#""c""#)),
            (r#"{"z": "\u0447", "a": 1}"#, "ч", "ж", Some(r#"{"z": "ж", "a": 1}"#)),
            (r#"{"a": 1}"#, "1", "1,", None),
            ("[1]", "[1]", r#"{"a": 1}"#, None),
        ] {
            assert_eq!(apply(Replace { old, new }, Some(value), false).as_deref(), expected, "{value}");
        }
    }
}
