//! The texts of which a session was given only parts, so that a model does not replace a whole with a part.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::ops::Range;

use redfence::text::floor_char_boundary;
use serde_json::Value;

use super::result::Refusal;

/// How many texts a session remembers.
const MAX_TEXTS: usize = 100_000;

/// How much of the end of a part identifies a copy of it.
const CUT_BYTES: usize = 32;

/// The most that a caller reads of a file if it wants only the digest.
#[cfg(unix)]
const MAX_BYTES_FOR_DIGEST: usize = 256;

/// One content of a file, or one version of a value.
#[derive(Clone, Copy, Hash)]
pub(super) enum Text<'a> {
    #[cfg(unix)]
    File {
        digest: &'a str,
    },
    Value {
        key: &'a str,
        version: u64,
    },
}

/// What was given of one text.
#[derive(Default)]
struct Given {
    bytes: usize,
    /// Sorted by their start.
    parts: Vec<Range<usize>>,
    /// The end of the last part that was cut short.
    cut: Option<String>,
}

impl Given {
    /// How many different bytes were given.
    #[cfg(unix)]
    fn given_bytes(&self) -> usize {
        let mut count = 0;
        let mut end = 0;
        for part in &self.parts {
            count += part.end.saturating_sub(part.start.max(end));
            end = end.max(part.end);
        }
        count
    }

    /// The first byte that was not given.
    fn first_missing(&self) -> Option<usize> {
        let end =
            self.parts.iter().fold(0, |end, part| if part.start <= end { end.max(part.end) } else { end });
        (end < self.bytes).then_some(end)
    }
}

/// By a hash of the [`Text`].
#[derive(Default)]
pub(super) struct PartialReads {
    texts: HashMap<u64, Given>,
    hasher: RandomState,
}

impl PartialReads {
    /// Notes the text in `field` of a result, which may have been truncated.
    pub(super) fn note(&mut self, text: Text<'_>, result: &Value, field: &str) {
        let Some(part) = result[field].as_str() else { return };
        let size_in = |name: &str| result[name].as_u64().map(|size| size as usize);
        let bytes = size_in("bytes").unwrap_or(part.len());
        let end = size_in("next_offset").unwrap_or(bytes);
        self.make_room();
        let given =
            self.texts.entry(self.hasher.hash_one(text)).or_insert(Given { bytes, ..Given::default() });
        given.parts.push(end - part.len()..end);
        given.parts.sort_by_key(|part| (part.start, part.end));
        given.parts.dedup();
        if end < bytes && part.len() >= CUT_BYTES {
            given.cut = Some(part[floor_char_boundary(part, part.len() - CUT_BYTES)..].to_owned());
        }
    }

    /// Refuses to replace a file's content of which only parts were given. A program that has read a few bytes to
    /// learn the digest may write a content that is no shorter.
    #[cfg(unix)]
    pub(super) fn check_file(&self, digest: &str, new: &str) -> Result<(), Refusal> {
        let Some((given, offset)) = self.partial(Text::File { digest }) else { return Ok(()) };
        if given.given_bytes() <= MAX_BYTES_FOR_DIGEST && new.len() >= given.bytes {
            return Ok(());
        }
        Err(refusal("file", "file", offset))
    }

    /// Refuses a shorter value that has the end of a part. Any other is accepted, since programs read a part only
    /// to learn the version.
    pub(super) fn check_value(&self, key: &str, version: u64, new: &[u8]) -> Result<(), Refusal> {
        let Some((given, offset)) = self.partial(Text::Value { key, version }) else { return Ok(()) };
        let has_cut = given.cut.as_ref().is_some_and(|cut| String::from_utf8_lossy(new).contains(cut));
        match has_cut && new.len() < given.bytes {
            true => Err(refusal(&format!("value of {key:?}"), "memory", offset)),
            false => Ok(()),
        }
    }

    fn partial(&self, text: Text<'_>) -> Option<(&Given, usize)> {
        let given = self.texts.get(&self.hasher.hash_one(text))?;
        Some((given, given.first_missing()?))
    }

    /// Forgets the whole texts first, which at worst costs another read.
    fn make_room(&mut self) {
        if self.texts.len() < MAX_TEXTS {
            return;
        }
        self.texts.retain(|_, given| given.first_missing().is_some());
        if self.texts.len() > MAX_TEXTS / 2 {
            self.texts.clear();
        }
    }
}

fn refusal(what: &str, tools: &str, offset: usize) -> Refusal {
    let hint = format!(
        "You have read only a part of the {what}, and this call would delete the rest. Nothing was written. Use \
         {tools}_edit to change a passage, or call {tools}_read with offset {offset} and no max_bytes first."
    );
    Refusal::new("rejected", hint)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn parts_in_any_order_make_a_whole_only_without_a_gap() {
        let text = Text::Value { key: "k", version: 1 };
        let mut reads = PartialReads::default();
        for (part, next_offset, missing) in
            [("ef", None, Some(0)), ("ab", Some(2), Some(2)), ("bcd", Some(4), None)]
        {
            reads.note(text, &json!({ "value": part, "bytes": 6, "next_offset": next_offset }), "value");
            assert_eq!(reads.partial(text).map(|(_, offset)| offset), missing, "{part}");
        }
    }
}
