//! Notes for operators that are stored beside a lock.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::proto::FencingToken;

/// The longest text, in bytes.
pub(crate) const MAX_BYTES: usize = 200;

/// A note for operators, such as who holds a lock or why it was broken, with the time when it was
/// written.
///
/// Labels do not affect locking.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Label {
    /// The text: one line of at most 200 bytes.
    pub text: String,
    /// When it was written, by the writer's wall clock.
    pub since: SystemTime,
    /// The fencing token of a leader's term. It is stored in the label because a Redis lock key does not
    /// contain it. `None` for other holders, and on other back ends.
    pub(crate) token: Option<FencingToken>,
}

impl Label {
    /// The text of a label that names an agent: `[agent NAME] PURPOSE`.
    pub fn of_agent(agent: &str, purpose: &str) -> String {
        format!("[agent {}] {purpose}", agent.replace("] ", "]_"))
    }

    /// What a label stores of this text.
    #[doc(hidden)]
    pub fn text_of(text: &str) -> String {
        one_line(text)
    }

    /// The agent that a label's text names, if any, and the rest of the text.
    pub fn split(text: &str) -> (Option<&str>, &str) {
        let named = text.strip_prefix("[agent ");
        // A label is trimmed, so no space precedes an empty purpose.
        let parts = named.and_then(|rest| rest.split_once("] ").or(rest.strip_suffix(']').zip(Some(""))));
        parts.map_or((None, text), |(agent, purpose)| (Some(agent), purpose))
    }

    /// The fencing token of the term, if this label belongs to a leader on Redis. Other back ends store no
    /// token in a label.
    pub const fn term(&self) -> Option<FencingToken> {
        self.token
    }

    /// `unix_micros`: the wall clock, in microseconds since 1970.
    pub(crate) fn new(text: &str, unix_micros: u64) -> Self {
        // The stored form has a resolution of milliseconds.
        let since = Duration::from_millis(unix_micros / 1_000);
        Self { text: one_line(text), since: UNIX_EPOCH + since, token: None }
    }

    pub(crate) fn with_token(self, token: Option<FencingToken>) -> Self {
        Self { token, ..self }
    }

    /// The stored form: milliseconds since 1970, a space, the text, and any token on a second line.
    pub(crate) fn written(&self) -> String {
        let since = self.since.duration_since(UNIX_EPOCH).unwrap_or_default();
        let token = self.token.map(|token| format!("\n{token}")).unwrap_or_default();
        format!("{} {}{token}", since.as_millis(), self.text)
    }

    /// `None` if the text is not in the stored form.
    pub(crate) fn read(written: &str) -> Option<Self> {
        let (since, text) = written.split_once(' ')?;
        let signed = text.split_once('\n').and_then(|(text, token)| Some((text, token.parse().ok()?)));
        let (text, token) = signed.map_or((text, None), |(text, token)| (text, Some(token)));
        Some(Self::new(text, since.parse::<u64>().ok()?.checked_mul(1_000)?).with_token(token))
    }
}

/// Replaces control characters and truncates the text, so that it is safe to print.
pub(crate) fn one_line(text: &str) -> String {
    let mut line: String =
        text.trim().chars().map(|char| if char.is_control() { ' ' } else { char }).collect();
    let end = (0..=MAX_BYTES.min(line.len())).rev().find(|end| line.is_char_boundary(*end));
    line.truncate(end.unwrap_or(0));
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_written_is_read() {
        let label = Label::new("ops@db-7: backup --full", 1_700_000_000_123_456);
        assert_eq!(Label::read(&label.written()), Some(label.clone()));
        assert_eq!(label.since, UNIX_EPOCH + Duration::from_millis(1_700_000_000_123));
        for text in ["", "7", "a b"] {
            let signed = Label::new(text, 0).with_token(Some(FencingToken::from_wire(9)));
            assert_eq!(Label::read(&signed.written()), Some(signed));
        }
        for other in ["", "text", "x y", "99999999999999999999 y"] {
            assert_eq!(Label::read(other), None, "{other:?}");
        }
    }

    #[test]
    fn a_label_is_one_line_that_fits() {
        assert_eq!(one_line("a\nb\u{1b}[31mc\n"), "a b [31mc");
        let cut = one_line(&"ä".repeat(150));
        assert_eq!(cut.len(), MAX_BYTES);
        assert_eq!(one_line(&format!("x{}", "ä".repeat(150))).len(), MAX_BYTES - 1);
    }
}
