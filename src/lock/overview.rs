//! Combines the nodes' replies into the state of a lock.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use crate::lease::error::AcquireError;
use crate::lease::report::{NodeError, NodeReport, Report};
use crate::lease::{Inspection, Label, Waiter};
use crate::proto::rejoin::Survey;
use crate::proto::{FencingToken, NodeId, NodeSet, Owner, Quorum};

/// Whether a lock is held, according to the nodes that replied.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[non_exhaustive]
pub enum LockState {
    /// A quorum of nodes has one owner's key.
    Held,
    /// No owner has a quorum. Some nodes may still have a key from a current or interrupted attempt.
    Free,
    /// The key holds other data on so many nodes that no quorum is possible.
    NotALock,
    /// The state depends on nodes that did not reply or may have lost data.
    Unknown,
}

impl fmt::Display for LockState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Held => "held",
            Self::Free => "free",
            Self::NotALock => "not a lock",
            Self::Unknown => "unknown",
        })
    }
}

/// The state of a lock, combined from all nodes' replies.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Overview {
    /// Whether the lock is held.
    pub state: LockState,
    /// The owner value that most nodes have. Any client that knows it can release the lock.
    pub holder: Option<String>,
    /// The number of nodes that have that owner value.
    pub held_on: usize,
    /// The time until fewer than a quorum of the keys remain, unless the lock is extended or released. `None`
    /// if it is not held, or if its keys have no TTL.
    pub remaining: Option<Duration>,
    /// The holder's label, if it set one.
    pub label: Option<Label>,
    /// Owner values that are on too few nodes to hold the lock: attempts under way, or keys that a release
    /// missed.
    pub leftovers: Vec<String>,
    /// The waiters on Redis nodes, in order. Empty in a [`Listing`].
    pub waiters: Vec<Waiter>,
}

/// A key without a TTL lives longer than any other.
const NO_TTL: Duration = Duration::MAX;

impl Overview {
    /// Combines the replies that [`inspect`](super::DistributedLock::inspect) returns.
    pub fn of(seen: &Report<Result<Inspection, NodeError>>, quorum: Quorum) -> Self {
        let mut holders = BTreeMap::<&str, Vec<&Inspection>>::new();
        let known = || seen.iter().filter_map(|node| node.answer.as_ref().ok());
        for (node, holder) in known().filter_map(|node| Some((node, node.holder.as_deref()?))) {
            holders.entry(holder).or_default().push(node);
        }
        // During an upgrade from 0.3.0, one lease can have two owner values. Count both under the older one,
        // which is valid on every node.
        for value in holders.keys().copied().collect::<Vec<_>>() {
            if let Some(keys) = converted(value).and_then(|new| holders.remove(new.as_str())) {
                holders.entry(value).or_default().extend(keys);
            }
        }
        let others = seen.count(|answer| matches!(answer, Err(NodeError::NotALock(_))));
        let unknown =
            seen.count(Result::is_err) - others + known().filter(|node| node.may_lack_leases).count();
        // A copy that could belong to several owners counts for each of them.
        if holders.len() > 1
            && let Some(shared) = holders.remove(Owner::CONFLICT.to_string().as_str())
        {
            holders.values_mut().for_each(|keys| keys.extend(&shared));
        }
        let certain = |keys: &[&Inspection]| keys.iter().filter(|key| !key.may_lack_leases).count();
        let may_hold = |keys: &[&Inspection]| quorum.is_reached_by(unknown + certain(keys));
        let without_quorum = holders.iter().filter(|(_, keys)| !may_hold(keys));
        let leftovers: Vec<_> = without_quorum.map(|(owner, _)| (*owner).to_owned()).collect();
        let owners = holders.len();
        let most_keys = holders.into_iter().max_by_key(|(_, keys)| (keys.len(), certain(keys)));
        let (holder, keys) = most_keys.map_or((None, Vec::new()), |(owner, keys)| (Some(owner), keys));
        let held_on = keys.len();
        let mut ttls: Vec<_> = keys.iter().map(|key| key.remaining.unwrap_or(NO_TTL)).collect();
        ttls.sort_unstable_by(|a, b| b.cmp(a));
        let state = match held_on {
            _ if others > quorum.spare() => LockState::NotALock,
            keys if quorum.is_reached_by(keys) => LockState::Held,
            _ if may_hold(&[]) || leftovers.len() < owners => LockState::Unknown,
            _ => LockState::Free,
        };
        // The lock ends when fewer than a quorum of its keys remain.
        let remaining = ttls.get(quorum.needed() - 1).copied().filter(|left| *left < NO_TTL);
        // An attempt under way is no holder yet.
        let labelled = known().filter(|node| state == LockState::Held && node.holder.as_deref() == holder);
        let label = labelled.filter_map(|node| node.label.clone()).max_by_key(|label| label.since);
        let waiters = waiters(known());
        Self { state, holder: holder.map(str::to_owned), held_on, remaining, label, leftovers, waiters }
    }
}

/// What an upgrade of the nodes turns this value of a key into, if it changes it.
fn converted(value: &str) -> Option<String> {
    let owner: Owner = value.parse().ok()?;
    (owner.converted() != owner).then(|| owner.converted().to_string())
}

/// The waiters that at least half of these nodes list.
fn waiters<'a>(nodes: impl Iterator<Item = &'a Inspection>) -> Vec<Waiter> {
    let mut listed = BTreeMap::<&str, Vec<&Waiter>>::new();
    let mut answers = 0;
    for node in nodes {
        answers += 1;
        node.waiters.iter().for_each(|waiter| listed.entry(&waiter.id).or_default().push(waiter));
    }
    let agreed = listed.into_values().filter(|entries| entries.len() * 2 >= answers);
    let mut waiters: Vec<_> =
        agreed.filter_map(|entries| entries.into_iter().max_by_key(|entry| entry.ticket).cloned()).collect();
    waiters.sort_by_key(|waiter| waiter.ticket);
    waiters
}

/// All locks that are held.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Listing {
    /// The locks by name, including keys that are on fewer than a quorum of nodes.
    pub locks: BTreeMap<String, Overview>,
    /// The nodes that could not be listed, with their errors.
    pub failed: Report<NodeError>,
    /// Whether a lock of classic mode can be held and yet be missing. Never true of [`list`](super::DistributedLock::list).
    #[doc(hidden)]
    pub may_omit_classic: bool,
}

impl Listing {
    pub(super) fn of(
        node_locks: Report<Result<Vec<(String, Inspection)>, NodeError>>,
        unfinished: usize,
        survey: Option<&Survey>,
        quorum: Quorum,
    ) -> Self {
        let mut seen = BTreeMap::<String, Vec<(NodeId, Inspection)>>::new();
        let mut failed = Vec::new();
        let replaced = survey.map_or(NodeSet::EMPTY, |survey| survey.replaced().union(survey.superseded()));
        for NodeReport { node, address, answer } in node_locks {
            match answer {
                _ if replaced.contains(node) => {
                    failed.push(NodeReport { node, address, answer: NodeError::Replaced })
                }
                Ok(locks) => locks.into_iter().for_each(|(lock_name, lock)| {
                    seen.entry(lock_name).or_default().push((node, lock));
                }),
                Err(error) => failed.push(NodeReport { node, address, answer: error }),
            }
        }
        let combine = |(lock_name, known): (String, Vec<(NodeId, Inspection)>)| {
            let covered: NodeSet =
                known.iter().map(|(node, _)| *node).chain(failed.iter().map(|line| line.node)).collect();
            let free = quorum.all().without(covered).iter().map(|node| (node, Inspection::free()));
            let known = known.into_iter().chain(free).map(|(node, lock)| {
                (
                    node,
                    Ok(Inspection {
                        may_lack_leases: survey.is_some_and(|survey| survey.may_lack_leases(node)),
                        ..lock
                    }),
                )
            });
            let silent = failed.iter().map(|line| (line.node, Err(line.answer.clone())));
            let line = |(node, answer)| NodeReport { node, address: String::new(), answer };
            (lock_name, Overview::of(&known.chain(silent).map(line).collect(), quorum))
        };
        // A held lock is on a quorum, which includes a finished node unless the others are a quorum too.
        let may_omit_classic = unfinished > 0 && quorum.is_reached_by(unfinished + failed.len());
        let locks = seen.into_iter().map(combine).collect();
        Self { locks, failed: failed.into_iter().collect(), may_omit_classic }
    }
}

/// The result of breaking a lock.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Broken {
    /// The state of the lock before it was broken.
    pub former: Overview,
    /// A token larger than the old holder's; `None` in classic mode, or if `next` is set.
    pub token: Option<FencingToken>,
    /// Why there is no token. Usually another client has acquired the lock already, with a larger token.
    pub next: Option<AcquireError>,
}

#[cfg(test)]
mod tests {
    use super::*;

    type Answer = Result<Inspection, NodeError>;

    fn held(owner: &str, left: u64) -> Answer {
        let remaining = Some(Duration::from_millis(left));
        Ok(Inspection { holder: Some(owner.to_owned()), remaining, ..Inspection::free() })
    }

    fn free() -> Answer {
        Ok(Inspection::free())
    }

    fn silent() -> Answer {
        Err(NodeError::Unreachable("away".to_owned()))
    }

    fn overview<const N: usize>(answers: [Answer; N]) -> Overview {
        let line = |(i, answer)| NodeReport { node: NodeId::new(i), address: String::new(), answer };
        Overview::of(&answers.into_iter().enumerate().map(line).collect(), Quorum::of(N))
    }

    #[test]
    fn a_lock_is_held_for_as_long_as_a_quorum_of_its_keys_lives() {
        // B81: the first node is away, and the lock is held all the same.
        let seen = overview([silent(), held("a", 30), held("a", 10), held("a", 20), held("b", 99)]);
        assert_eq!((seen.state, seen.holder.as_deref(), seen.held_on), (LockState::Held, Some("a"), 3));
        assert_eq!(seen.remaining, Some(Duration::from_millis(10)));
    }

    #[test]
    fn silent_nodes_make_it_unknown_only_if_they_could_change_it() {
        use LockState::{Free, Unknown};
        let a = || held("a", 1);
        assert_eq!(overview([silent(), silent(), a(), free(), free()]).state, Unknown);
        assert_eq!(overview([silent(), free(), a(), free(), free()]).state, Free);
        assert_eq!(overview([silent(), silent(), free(), free(), free()]).state, Free);
        assert_eq!(overview([silent(), silent(), silent(), free(), free()]).state, Unknown);
        assert_eq!(overview([a(), a(), held("b", 1), held("b", 1), free()]).state, Free);
    }

    #[test]
    fn a_key_of_another_kind_is_an_answer() {
        // B10: application data under the name of the lock.
        use LockState::{Free, Held, NotALock, Unknown};
        let other = || Err(NodeError::NotALock(String::new()));
        let a = || held("a", 1);
        assert_eq!(overview([other(), other(), free()]).state, NotALock);
        assert_eq!(overview([other(), free(), free()]).state, Free);
        assert_eq!(overview([other(), a(), a()]).state, Held);
        assert_eq!(overview([other(), silent(), free()]).state, Free);
        assert_eq!(overview([other(), silent(), a()]).state, Unknown);
    }

    #[test]
    fn leftovers_are_named_beside_a_holder_and_a_conflict_counts_for_each_owner() {
        assert_eq!(overview([held("a", 1), held("a", 1), held("b", 1)]).leftovers, ["b"]);
        assert_eq!(overview([silent(), held("a", 1), held("b", 1)]).leftovers, [""; 0]);
        let blocked = overview([held(&Owner::CONFLICT.to_string(), 1), free(), held("b", 1)]);
        assert_eq!((blocked.state, blocked.holder.as_deref()), (LockState::Held, Some("b")));
    }

    #[test]
    fn a_lease_that_only_some_nodes_have_converted_is_held_and_no_leftover() {
        let (old, new) = ("d7c1394d72668e609ec47e0ad4a4c07e", "d7c1394d72668e629ec47e0ad4a4c07e");
        for seen in [
            overview([held(old, 1), held(new, 1), free()]),
            overview([held(new, 1), held(new, 1), held(old, 1)]),
        ] {
            assert_eq!(
                (seen.state, seen.holder.as_deref(), seen.leftovers),
                (LockState::Held, Some(old), vec![])
            );
        }
    }

    #[test]
    fn r27_a_node_that_may_have_lost_data_counts_against_no_owner() {
        let copy = |owner| held(owner, 1).map(|key| Inspection { may_lack_leases: true, ..key });
        assert_eq!(overview([copy("a"), held("a", 1), free()]).state, LockState::Held);
        let seen = overview([copy("ended"), held("a", 1), free()]);
        assert_eq!((seen.state, seen.leftovers), (LockState::Unknown, vec!["ended".to_owned()]));
    }

    #[test]
    fn a_key_without_a_ttl_has_no_end() {
        let endless = || Ok(Inspection { holder: Some("a".to_owned()), ..Inspection::free() });
        let seen = overview([endless(), endless(), free()]);
        assert_eq!((seen.state, seen.remaining), (LockState::Held, None));
    }

    #[test]
    fn a_listing_counts_the_nodes_that_could_not_say() {
        let lock = |owner| vec![("jobs/1".to_owned(), held(owner, 5).unwrap())];
        let node_locks = [Ok(lock("a")), Err(NodeError::Denied(String::new())), Ok(Vec::new())];
        let line = |(i, answer)| NodeReport { node: NodeId::new(i), address: i.to_string(), answer };
        let listing =
            Listing::of(node_locks.into_iter().enumerate().map(line).collect(), 0, None, Quorum::of(3));
        assert_eq!(listing.locks["jobs/1"].state, LockState::Unknown);
        assert_eq!(listing.failed.len(), 1);
    }
}
