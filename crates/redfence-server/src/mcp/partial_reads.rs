//! Keeps a model from replacing a text of which its session was shown only a part.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};
use std::hash::{BuildHasher, Hash, RandomState};

use serde_json::Value;

use super::result::Refusal;

/// How many texts a session remembers.
const MAX_TEXTS: usize = 100_000;

/// The name of a text.
#[derive(Clone, Copy, Hash)]
pub(super) enum Text<'a> {
    /// By its resolved path.
    #[cfg(unix)]
    File(&'a std::path::Path),
    /// By its key.
    Value(&'a str),
}

/// What was shown of one version of a text.
#[derive(Default)]
struct Shown {
    /// A hash of the version, or of a file's digest.
    version: u64,
    /// The length of the text; 0 if nothing is left to read, and the maximum if it is unknown.
    bytes: usize,
    /// The length of the beginning that was shown without a gap.
    prefix: usize,
    /// The start and the end of each part behind a gap.
    later: BinaryHeap<Reverse<(usize, usize)>>,
}

impl Shown {
    fn nothing(version: u64, bytes: usize) -> Self {
        Self { version, bytes, ..Self::default() }
    }

    fn add(&mut self, start: usize, end: usize) {
        self.later.push(Reverse((start, end)));
        while let Some(&Reverse((start, end))) = self.later.peek()
            && start <= self.prefix
        {
            self.prefix = self.prefix.max(end);
            self.later.pop();
        }
    }

    fn first_missing(&self) -> Option<usize> {
        (self.prefix < self.bytes).then_some(self.prefix)
    }
}

/// The version of each text that a session was shown last.
#[derive(Default)]
pub(super) struct PartialReads {
    /// By a hash of the [`Text`].
    texts: HashMap<u64, Shown>,
    hasher: RandomState,
    /// Whether a text that is not in `texts` may have been shown in part.
    has_overflowed: bool,
}

impl PartialReads {
    /// Notes the text in `field` of a result, which may be truncated. A missing text counts as whole.
    pub(super) fn note(&mut self, text: Text<'_>, version: impl Hash, result: &Value, field: &str) {
        let Some(part) = result[field].as_str() else { return self.note_whole(text, version) };
        let size_in = |name: &str| result[name].as_u64().map(|size| size as usize);
        let bytes = size_in("bytes").unwrap_or(part.len());
        let end = size_in("next_offset").unwrap_or(bytes);
        let version = self.hasher.hash_one(version);
        let shown = self.entry(text);
        // Another agent of the session may have read the whole, so a later part begins anew.
        if shown.version != version || shown.first_missing().is_none() {
            *shown = Shown::nothing(version, bytes);
        }
        shown.bytes = bytes;
        shown.add(end - part.len(), end);
    }

    /// Notes a version that the model knows without a read, because it has written it.
    pub(super) fn note_whole(&mut self, text: Text<'_>, version: impl Hash) {
        *self.entry(text) = Shown::nothing(self.hasher.hash_one(version), 0);
    }

    /// Notes the version that an edit has returned. The model knows it only if it knew the one before.
    pub(super) fn note_edit(&mut self, text: Text<'_>, version: u64) {
        let before = self.hasher.hash_one(version - 1);
        let after = self.hasher.hash_one(version);
        let shown = self.entry(text);
        let is_known = version == 1 || (shown.version == before && shown.first_missing().is_none());
        *shown = Shown::nothing(after, if is_known { 0 } else { usize::MAX });
    }

    /// Refuses to replace a text, which now has this version, until the rest of it has been read.
    pub(super) fn check(&self, text: Text<'_>, version: impl Hash) -> Result<(), Refusal> {
        let Some(offset) = self.first_missing(text, version) else { return Ok(()) };
        let (what, tools) = match text {
            #[cfg(unix)]
            Text::File(_) => ("file".to_owned(), "file"),
            Text::Value(key) => (format!("value of {key:?}"), "memory"),
        };
        let hint = format!(
            "You have read only a part of the {what}, and this call would delete the rest. Nothing was written. Use \
             {tools}_edit to change a passage, or call {tools}_read with offset {offset} and no max_bytes first."
        );
        Err(Refusal::new("rejected", hint))
    }

    fn first_missing(&self, text: Text<'_>, version: impl Hash) -> Option<usize> {
        let Some(shown) = self.texts.get(&self.hasher.hash_one(text)) else {
            return self.has_overflowed.then_some(0);
        };
        let offset = shown.first_missing()?;
        Some(if shown.version == self.hasher.hash_one(version) { offset } else { 0 })
    }

    fn entry(&mut self, text: Text<'_>) -> &mut Shown {
        self.make_room();
        self.texts.entry(self.hasher.hash_one(text)).or_default()
    }

    /// Forgetting a text at worst costs another read.
    fn make_room(&mut self) {
        if self.texts.len() < MAX_TEXTS {
            return;
        }
        self.texts.retain(|_, shown| shown.first_missing().is_some());
        if self.texts.len() > MAX_TEXTS / 2 {
            self.texts.clear();
            self.has_overflowed = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const TEXT: Text<'_> = Text::Value("k");

    fn part(text: &str, next_offset: Option<usize>) -> Value {
        json!({ "value": text, "bytes": 6, "next_offset": next_offset })
    }

    #[test]
    fn parts_in_any_order_make_a_whole_only_without_a_gap() {
        let mut reads = PartialReads::default();
        for (text, next_offset, missing) in
            [("ef", None, Some(0)), ("ab", Some(2), Some(2)), ("bcd", Some(4), None), ("a", Some(1), Some(1))]
        {
            reads.note(TEXT, 1, &part(text, next_offset), "value");
            assert_eq!(reads.first_missing(TEXT, 1), missing, "{text}");
        }
    }

    #[test]
    fn parts_of_two_versions_make_no_whole() {
        let mut reads = PartialReads::default();
        reads.note(TEXT, 1, &part("abc", Some(3)), "value");
        assert_eq!(reads.first_missing(TEXT, 2), Some(0));
        reads.note(TEXT, 2, &part("def", None), "value");
        assert_eq!(reads.first_missing(TEXT, 2), Some(0));
        reads.note(TEXT, 3, &json!({ "value": null }), "value");
        assert_eq!(reads.first_missing(TEXT, 3), None);
    }

    #[test]
    fn a_forgotten_part_still_does_not_replace_the_whole() {
        let mut reads = PartialReads::default();
        let beginning = part("abc", Some(3));
        reads.note(TEXT, 1, &beginning, "value");
        for number in 0..MAX_TEXTS {
            reads.note(Text::Value(&number.to_string()), 1, &beginning, "value");
        }
        assert!(reads.check(TEXT, 1).is_err());
        reads.note(TEXT, 1, &part("abcdef", None), "value");
        assert!(reads.check(TEXT, 1).is_ok());
    }
}
