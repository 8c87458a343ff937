//! Numbers that show that a model was shown a whole text, or all of it up to some offset. No session keeps anything.
//!
//! They are digests of the text, so a model cannot guess them. They take the place of `version` and `next_offset`,
//! so a caller that passes back what it has received needs to know nothing of them.

use serde_json::Value;

use crate::service::digest::digest_of;

/// A cursor ends with this many decimal digits of its offset. Every text is shorter.
const OFFSET_RANGE: u64 = 100_000_000;

/// A cursor begins with six digits of its digest.
const FIRST_CHECK: u64 = 100_000;

/// The proof of a whole value has twelve digits. Hosts that send every number as a float keep it exact.
const FIRST_PROOF: u64 = 100_000_000_000;

/// One version of one value or file.
pub(super) struct Text {
    digest: Vec<u8>,
}

impl Text {
    /// A JSON string counts as its text. So a repeated write has the proof of the first, however that was stored.
    pub(super) fn new(name: &str, version: u64, content: &[u8]) -> Self {
        let text =
            if content.starts_with(b"\"") { serde_json::from_slice::<String>(content).ok() } else { None };
        let content = text.as_ref().map_or(content, String::as_bytes);
        Self {
            digest: digest_of(&[&digest_of(content)[..], &version.to_be_bytes(), name.as_bytes()].concat()),
        }
    }

    /// The `version` that a result with the whole value has.
    pub(super) fn proof(&self) -> u64 {
        FIRST_PROOF + self.number(b"whole") % (9 * FIRST_PROOF)
    }

    /// Whether a part that is asked for with this `offset` follows all that precedes it.
    pub(super) fn is_continued_by(&self, offset: u64) -> bool {
        offset == 0 || offset == self.cursor(position_of(offset))
    }

    /// Takes a result whose `field` follows all that precedes it. Returns true if it reaches the end, and otherwise
    /// turns its `next_offset` into a cursor.
    pub(super) fn is_completed_by(&self, result: &mut Value, field: &str) -> bool {
        let Some(next) = result["next_offset"].as_u64() else { return result[field].is_string() };
        result["next_offset"] = self.cursor(next).into();
        false
    }

    /// Likewise for a value, whose `version` becomes the proof.
    pub(super) fn prove_in(&self, result: &mut Value) -> bool {
        let is_complete = self.is_completed_by(result, "value");
        if is_complete {
            result["version"] = self.proof().into();
        }
        is_complete
    }

    fn cursor(&self, position: u64) -> u64 {
        let check = FIRST_CHECK + self.number(&position.to_be_bytes()) % (9 * FIRST_CHECK);
        check * OFFSET_RANGE + position
    }

    fn number(&self, purpose: &[u8]) -> u64 {
        let digest = digest_of(&[&self.digest[..], purpose].concat());
        u64::from_be_bytes(*digest.first_chunk().expect("a digest has 16 bytes"))
    }
}

pub(super) const fn is_cursor(offset: u64) -> bool {
    offset >= FIRST_CHECK * OFFSET_RANGE
}

/// The byte at which a part begins.
pub(super) const fn position_of(offset: u64) -> u64 {
    if is_cursor(offset) { offset % OFFSET_RANGE } else { offset }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_cursor_continues_only_its_own_text_at_its_own_position() {
        let text = Text::new("k", 1, b"abcdef");
        let mut part = json!({ "value": "abc", "version": 1, "next_offset": 3 });
        assert!(!text.prove_in(&mut part));
        assert_eq!(part["version"], 1);
        let cursor = part["next_offset"].as_u64().unwrap();
        assert_eq!(position_of(cursor), 3);
        assert!(text.is_continued_by(cursor));
        assert!(!text.is_continued_by(3) && !text.is_continued_by(cursor + 1));
        for other in
            [Text::new("j", 1, b"abcdef"), Text::new("k", 2, b"abcdef"), Text::new("k", 1, b"abcdeg")]
        {
            assert!(!other.is_continued_by(cursor));
            assert_ne!(other.proof(), text.proof());
        }
    }

    #[test]
    fn a_binary_value_is_never_shown() {
        assert!(!Text::new("k", 1, b"\xff").prove_in(&mut json!({ "binary": true, "version": 1 })));
    }
}
