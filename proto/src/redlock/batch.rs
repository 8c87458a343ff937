//! Batches: several operations of one kind in one script call.
//!
//! A batch has the effect and the replies of its members run singly, in order. It may *decline* a member,
//! which then has no effect and must be sent singly. The single scripts therefore handle everything unusual,
//! and produce every error text.
//!
//! | Script | KEYS | ARGV | Usual outcome |
//! |---|---|---|---|
//! | [`Script::AcquireMany`] | n locks, node record | n owners, n slot fields, hint, TTL | Granted; the counter is the hint |
//! | [`Script::RenewMany`] | n locks, node record | n owners, TTL above 1 | Extended; the whole TTL remains |
//! | [`Script::ReleaseMany`] | n locks | n owners, notice | Released |
//! | The same, declined in any other epoch | n locks, node record | n owners, notice, `epoch`, the epoch | Released |
//!
//! All grants of a batch use the largest of their hints, so that a node parses one number. That is safe
//! because a hint is only a proposal, and tokens are compared only within one lock. Likewise, all releases
//! share one *notice*, the message that they publish, which subscribers use only as a hint.
//!
//! The reply is `{epoch, index, answer, index, answer, ..}`. The epoch is a text, `'0'` for releases.
//! Indexes ascend from 1, and name the members that did not have the usual outcome. A reply is that of the
//! single script, or [`DECLINED`]. The whole reply can also be [`DECLINED`].
//!
//! A server refuses the whole call if the ACL denies one of its keys, so the members of a batch that fails
//! with an error must be sent singly too.

use super::{Operation, Reply};
use crate::node::lua::Script;
use crate::{Ttl, Vote};

/// The largest number of members that a client sends in one call.
pub const MAX_MEMBERS: usize = 32;

/// The reply code for a member, or a whole batch, that was not executed.
pub const DECLINED: i64 = -3;

/// One operation of a batch. `W` is the type of a script argument.
#[derive(Debug)]
pub struct Member<'a, W> {
    /// The lock key.
    pub lock: &'a W,
    /// The operation on that key.
    pub operation: Operation,
    /// The slot field of a grant, or the notice of a release.
    pub detail: Option<&'a W>,
}

/// The members of a call. `None` if the script is not a batch, or the call is malformed.
pub fn members<'a, W: AsRef<[u8]>>(
    script: Script,
    keys: &'a [W],
    argv: &'a [W],
) -> Option<Vec<Member<'a, W>>> {
    let without_record = |keys: &'a [W]| keys.split_last().map(|(_record, locks)| locks);
    // A required epoch adds one key and two arguments, which concern no member.
    let (keys, argv) = match required_epoch(script, keys, argv) {
        Some(_) => (without_record(keys)?, &argv[..keys.len()]),
        None => (keys, argv),
    };
    let (locks, arguments_per_lock, shared_arguments) = match script {
        Script::AcquireMany => (without_record(keys)?, 2, 2),
        Script::RenewMany => (without_record(keys)?, 1, 1),
        Script::ReleaseMany => (keys, 1, 1),
        _ => return None,
    };
    let count = locks.len();
    if count == 0 || argv.len() != count * arguments_per_lock + shared_arguments {
        return None;
    }

    let text = |index: usize| str::from_utf8(argv[index].as_ref()).ok();
    let number = |index: usize| {
        let digits = text(index)?;
        let number: u64 = digits.parse().ok()?;
        // `parse` alone would accept a plus sign and leading zeros.
        (number.to_string() == digits).then_some(number)
    };
    let ttl = || Ttl::from_millis(number(argv.len() - 1)?);
    let member = |(index, lock)| {
        let owner = text(index)?.parse().ok()?;
        let (operation, detail) = match script {
            Script::AcquireMany => {
                let operation = Operation::Acquire { owner, ttl: ttl()?, hint: number(2 * count)? };
                (operation, argv.get(count + index))
            }
            Script::RenewMany => {
                // The shortest TTL denotes a check, which cannot be batched.
                let ttl = ttl().filter(|ttl| *ttl != Ttl::MIN)?;
                (Operation::Renew { owner, ttl }, None)
            }
            _ => (Operation::Release { owner }, argv.last()),
        };
        Some(Member { lock, operation, detail })
    };
    locks.iter().enumerate().map(member).collect()
}

/// Returns the epoch that a batch of releases requires, if any. A node in any other epoch declines the batch.
///
/// This lets a batch carry [`Operation::End`], which is a plain release, without a tombstone, while the node
/// is still in the epoch of the grant.
pub fn required_epoch<'a, W: AsRef<[u8]>>(script: Script, keys: &[W], argv: &'a [W]) -> Option<&'a W> {
    match argv.get(keys.len()..)? {
        [word, epoch] if script == Script::ReleaseMany && word.as_ref() == b"epoch" => Some(epoch),
        _ => None,
    }
}

/// The reply of a member that the batch's reply does not list. `None` if the operation cannot be a member.
pub const fn usual(operation: Operation, epoch: u64) -> Option<Reply> {
    match operation {
        Operation::Acquire { hint, .. } => Some(Reply::Vote(Vote { counter: hint, epoch })),
        Operation::Renew { ttl, .. } if ttl.as_millis() > Ttl::MIN.as_millis() => {
            Some(Reply::Held { remaining_ttl: ttl.as_millis(), epoch: Some(epoch) })
        }
        Operation::Release { .. } => Some(Reply::Released),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Owner;
    use crate::mutant::Mutants;
    use crate::node::{NodeState, apply};
    use crate::rejoin::node::Node;

    const A: &str = "0000000000000000000000000000000a";
    const B: &str = "0000000000000000000000000000000b";

    #[test]
    fn members_are_read_by_column_and_have_the_usual_replies_on_a_free_lock() {
        let mut node = Node::new(NodeState::member(3, 0));
        for (script, keys, argv, detail) in [
            (Script::AcquireMany, &["x", "y", "record"][..], &[A, B, "n1", "n2", "6", "90"][..], Some("n2")),
            (Script::RenewMany, &["x", "y", "record"], &[A, B, "100"], None),
            (Script::ReleaseMany, &["x", "y"], &[A, B, "6"], Some("6")),
        ] {
            let second = members(script, keys, argv).unwrap().remove(1);
            let Member { lock, operation, .. } = second;
            assert_eq!((*lock, second.detail.copied()), ("y", detail));
            assert_eq!(operation.owner(), Owner::from_bits(0xb));
            assert_eq!(apply(&mut node, operation, Mutants::NONE).ok(), usual(operation, 3));
            assert!(members(script, keys, &argv[1..]).is_none() && members(script, &[], argv).is_none());
        }
        assert_eq!(node.state.counter, 6);
    }

    #[test]
    fn a_restoration_or_a_check_cannot_be_batched() {
        let keys = ["x", "record"];
        assert!(members(Script::AcquireMany, &keys, &[A, "n1", "-1", "90"]).is_none());
        assert!(members(Script::RenewMany, &keys, &[A, "1"]).is_none());
        let (owner, ttl) = (Owner::from_bits(1), Ttl::MIN);
        assert_eq!(usual(Operation::Restore { owner, ttl }, 1), None);
        assert_eq!(usual(Operation::Renew { owner, ttl }, 1), None);
        assert_eq!(usual(Operation::Check { owner }, 1), None);
    }
}
