//! Orders the znodes of a queue, including those of other clients.

/// A znode of a queue.
#[derive(Clone, Debug)]
pub(super) struct Znode {
    pub(super) path: String,
    pub(super) owner: String,
    sequence: i32,
}

impl Znode {
    /// Whether its number orders it. A parent's counter stops at the maximum, or with concurrent creations passes it,
    /// and later children then share their numbers.
    pub(super) fn is_ordered(&self) -> bool {
        (0..i32::MAX).contains(&self.sequence)
    }
}

/// The znodes of a queue, starting with the holder. Children without a sequence number are ignored.
pub(super) fn in_order(queue_path: &str, names: Vec<String>) -> Vec<Znode> {
    let mut znodes: Vec<_> = names
        .into_iter()
        .filter_map(|name| {
            let (owner, sequence) = split(&name)?;
            Some(Znode { path: format!("{queue_path}/{name}"), owner: owner.to_owned(), sequence })
        })
        .collect();
    znodes.sort_unstable_by_key(|znode| znode.sequence.cast_unsigned());
    znodes
}

/// Splits a name into its prefix and sequence number.
///
/// redfence writes `OWNER-N`, kazoo `ID__lock__N` and Curator `_c_UUID-lock-N`. The server formats `N`
/// with `%010d`, so a negative number has ten or eleven characters.
fn split(name: &str) -> Option<(&str, i32)> {
    if let Some((owner, sequence)) = name.split_once('-')
        && !owner.ends_with("__")
        && let Ok(sequence) = sequence.parse()
    {
        return Some((owner, sequence));
    }
    let (prefix, _) = name.split_at_checked(name.len().checked_sub(10)?)?;
    let has_sign = prefix.ends_with("--") || prefix.ends_with("__-");
    let (prefix, sequence) = name.split_at(prefix.len() - usize::from(has_sign));
    Some((prefix, sequence.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_is_in_order_of_its_sequence_numbers_until_they_are_exhausted() {
        let names = ["c--2147483648", "x", "b-2147483647", "y-z", "a-2147483646", "d--2147483647"];
        let owners = |names: Vec<String>| {
            in_order("/f", names).into_iter().map(|znode| znode.owner).collect::<Vec<_>>().concat()
        };
        // The server lists children in any order.
        assert_eq!(owners(vec!["a-0000000007".to_owned(), "b-0000000003".to_owned()]), "ba");
        for rotation in 0..names.len() {
            let mut list: Vec<_> = names.iter().map(|name| (*name).to_owned()).collect();
            list.rotate_left(rotation);
            assert_eq!(owners(list), "abcd", "rotated by {rotation}");
        }
        let znodes = in_order("/f", names.map(str::to_owned).into());
        assert_eq!(znodes.iter().map(Znode::is_ordered).collect::<Vec<_>>(), [true, false, false, false]);
    }

    #[test]
    fn the_sequence_numbers_of_kazoo_and_curator_are_read() {
        for prefix in ["a1-", "a1__lock__", "a1__rlock__", "_c_1-2-3-lock-", "_c_1-2-3-__WRIT__"] {
            for sequence in [0, 7, i32::MAX, i32::MIN, -7] {
                let name = format!("{prefix}{sequence:010}");
                assert_eq!(split(&name).map(|(_, read)| read), Some(sequence), "{name}");
            }
        }
        for name in ["", "leases", "no-sequence-number", "ä123456789"] {
            assert_eq!(split(name), None, "{name}");
        }
    }
}
