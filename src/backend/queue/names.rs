//! From a resource to the place where its queue is kept.

use std::fmt::Write as _;

use crate::lease::{Inspection, Label};
use crate::proto::Owner;

/// Where all queues are kept.
pub(crate) const ROOT: &str = "redfence";

/// One step of a path, whatever is in `name`: letters, digits, `-` and `_` stay, every other byte
/// becomes `%` and two digits.
///
/// A slash must not survive: as a prefix, the queue of `a` would hold that of `a/b` too. Nor may a
/// dot: `.` and `..` are no names in ZooKeeper.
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

/// The name that was encoded; `None` if this is no encoded name.
pub(crate) fn decoded(text: &str) -> Option<String> {
    let (mut name, mut rest) = (Vec::with_capacity(text.len()), text.as_bytes());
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

/// What stands at the place of an owner: its value, and in the next line who that is.
pub(crate) fn signed(owner: &str, label: &Label) -> String {
    format!("{owner}\n{}", label.written())
}

/// The owner value at a place, and who that is.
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
    Inspection { holder: Some(holder), number: u64::try_from(token).ok(), label, ..Inspection::free() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;

    #[test]
    fn no_name_is_another_or_within_another() {
        // B92: names that another client's name matching took for one another.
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
        assert_eq!(owner(signed("a1", &label).as_bytes()), ("a1".to_owned(), Some(label)));
        assert_eq!(owner(b"a1"), ("a1".to_owned(), None));
    }
}
