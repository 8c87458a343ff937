//! Encodes lock names as path segments, and owners and labels as the values of queue entries.

use std::fmt::Write as _;

use crate::lease::{Inspection, Label};
use crate::proto::Owner;

/// The path segment under which all queues are stored.
pub(crate) const ROOT: &str = "redfence";

/// Encodes `name` as one path segment. ASCII letters, digits, `-` and `_` stay, and every other byte is
/// percent-encoded.
///
/// With a slash, the key prefix of `a` would also match the queue of `a/b`. Dots are encoded because
/// ZooKeeper rejects `.` and `..`.
pub(crate) fn encoded(name: &str) -> String {
    let mut text = String::with_capacity(name.len());
    for byte in name.bytes() {
        match byte {
            b'0'..=b'9' | b'A'..=b'Z' | b'a'..=b'z' | b'-' | b'_' => text.push(char::from(byte)),
            // Writing to a string does not fail.
            _ => write!(text, "%{byte:02X}").unwrap_or_default(),
        }
    }
    text
}

/// Reverses [`encoded`]. Returns `None` for invalid input.
pub(crate) fn decoded(text: &str) -> Option<String> {
    let mut name = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    loop {
        rest = match rest {
            [] => return String::from_utf8(name).ok(),
            [b'%', high, low, rest @ ..] => {
                let digits = [*high, *low];
                name.push(u8::from_str_radix(std::str::from_utf8(&digits).ok()?, 16).ok()?);
                rest
            }
            [b'%', ..] => return None,
            [byte, rest @ ..] => {
                name.push(*byte);
                rest
            }
        };
    }
}

/// The value of an entry with a label: the owner value, then the label on a second line.
pub(crate) fn labeled_value(owner: &str, label: &Label) -> String {
    format!("{owner}\n{}", label.written())
}

/// Splits the value of an entry into the owner value and the label.
fn owner(value: &[u8]) -> (String, Option<Label>) {
    let value = String::from_utf8_lossy(value);
    match value.split_once('\n') {
        Some((owner, label)) => (owner.to_owned(), Label::read(label)),
        None => (value.into_owned(), None),
    }
}

/// Describes the first entry of a queue. One that redfence did not write, because it has no owner value or
/// never expires, is identified by its path.
pub(crate) fn holder(path: &str, value: &[u8], expires: bool, token: i64) -> Inspection {
    let (holder, label) = match owner(value) {
        (owner, label) if expires && owner.parse::<Owner>().is_ok() => (owner, label),
        _ => (path.to_owned(), None),
    };
    Inspection { holder: Some(holder), counter: u64::try_from(token).ok(), label, ..Inspection::free() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;

    #[test]
    fn encoded_names_are_distinct_path_segments() {
        // B92: names that another lock library confused with each other.
        let names = ["a", "a/b", "a-b", "a__lock__", "a%2Fb", "a.b", "..", ".", "A", "ä", "a b", "a\0", "%"];
        let encoded: HashSet<_> = names.iter().map(|name| encoded(name)).collect();
        assert_eq!(encoded.len(), names.len());
        assert!(encoded.iter().all(|name| !name.contains(['/', '.', '\0'])), "{encoded:?}");
        assert_eq!(super::encoded("invoices/42"), "invoices%2F42");
        for name in names {
            assert_eq!(decoded(&super::encoded(name)).as_deref(), Some(name));
        }
        for wrong in ["%", "%2", "%zz", "%FF"] {
            assert_eq!(decoded(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn an_owner_is_read_with_and_without_a_label() {
        let label = Label::new("backup on db-7", 5_000);
        assert_eq!(owner(labeled_value("a1", &label).as_bytes()), ("a1".to_owned(), Some(label)));
        assert_eq!(owner(b"a1"), ("a1".to_owned(), None));
    }
}
