//! One node's wait list: the executable specification of `lua/waitlist/*.lua`.

use core::time::Duration;

use super::{Notice, Obstacle, Standing};

/// A waiter and its ticket. Entries are ordered by ticket, then by member.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Entry<M> {
    /// Smaller tickets are served first.
    pub ticket: u64,
    /// Identifies the waiter.
    pub member: M,
}

/// The state of one lock at one node.
pub trait Store {
    /// Identifies a waiter.
    type Member: Clone + Ord;

    /// The remaining TTL of the lock key, if it exists.
    fn held_for(&self) -> Option<Duration>;

    /// The listed entries, in order, excluding the waiter that has the turn.
    fn entries(&self) -> impl DoubleEndedIterator<Item = Entry<Self::Member>>;

    /// How many listed entries precede this member's.
    fn position(&self, member: &Self::Member) -> Option<usize>;

    /// Lists a waiter, or changes its ticket.
    fn insert(&mut self, entry: Entry<Self::Member>);

    /// Removes a waiter from the list.
    fn remove(&mut self, member: &Self::Member);

    /// Whose turn it is, and for how much longer.
    fn turn(&self) -> Option<(Entry<Self::Member>, Duration)>;

    /// Starts a turn, which expires after the waiter's turn timeout, or ends the current one.
    fn set_turn(&mut self, entry: Option<Entry<Self::Member>>);

    /// Sends a notice. Returns false if the waiter's client is not listening.
    fn notify(&mut self, member: &Self::Member, notice: Notice) -> bool;
}

/// How much longer a free lock is reserved for a waiter other than `caller`, whose grant is refused
/// meanwhile.
pub fn reserved_for<S: Store>(store: &S, caller: Option<&S::Member>) -> Option<Duration> {
    let (current, left) = store.turn()?;
    if caller == Some(&current.member) || store.held_for().is_some() {
        return None;
    }
    Some(left)
}

/// The node has granted the lock to a waiter, which no longer waits here.
pub fn granted<S: Store>(store: &mut S, member: &S::Member) {
    // A waiter that has the turn is not listed.
    let had_turn = end_turn(store, member);
    if !had_turn {
        store.remove(member);
    }
}

/// The lock key was deleted by its owner.
pub fn released<S: Store>(store: &mut S) {
    give_turn(store, None);
}

/// Lists a waiter. Without a ticket it goes behind all others.
pub fn enter<S: Store>(store: &mut S, member: &S::Member, ticket: Option<u64>) -> Standing {
    let ticket = ticket.unwrap_or_else(|| {
        let last_ticket = store.entries().next_back().map_or(0, |entry| entry.ticket);
        let turn_ticket = store.turn().map_or(0, |(entry, _)| entry.ticket);
        last_ticket.max(turn_ticket).saturating_add(1)
    });
    store.insert(Entry { ticket, member: member.clone() });
    // The ticket may have changed, so a waiter that has the turn must win it again.
    end_turn(store, member);
    let held_for = store.held_for();
    if held_for.is_none() {
        give_turn(store, Some(member));
    }
    let Some(position) = store.position(member) else {
        // The waiter got the turn, or was dropped because it is not listening.
        return Standing { ticket, position: 0, obstacle: None };
    };
    let obstacle = match held_for {
        Some(left) => Obstacle::Held(left),
        None => Obstacle::Turn(store.turn().map_or(Duration::ZERO, |(_, left)| left)),
    };
    Standing { ticket, position: u32::try_from(position).unwrap_or(u32::MAX), obstacle: Some(obstacle) }
}

/// Removes a waiter. If it had the turn or was first in the list, notifies its successor.
pub fn leave<S: Store>(store: &mut S, member: &S::Member) {
    let was_first = first_entry(store).is_some_and(|first| first.member == *member);
    store.remove(member);
    let had_turn = end_turn(store, member);
    if had_turn && store.held_for().is_none() {
        give_turn(store, None);
    } else if was_first {
        notify_next(store);
    }
}

/// Ends the turn if this waiter has it. Returns whether it had.
fn end_turn<S: Store>(store: &mut S, member: &S::Member) -> bool {
    let has_turn = store.turn().is_some_and(|(current, _)| current.member == *member);
    if has_turn {
        store.set_turn(None);
    }
    has_turn
}

/// Gives the turn to the earliest listening waiter, taking it from a later one if necessary.
fn give_turn<S: Store>(store: &mut S, caller: Option<&S::Member>) {
    if let Some((current, _)) = store.turn() {
        let keeps_turn = first_entry(store).is_none_or(|first| first > current);
        if keeps_turn {
            return;
        }
        store.insert(current);
        store.set_turn(None);
    }
    while let Some(first) = first_entry(store) {
        store.remove(&first.member);
        // The caller needs no notice, because it learns of its turn from the reply.
        let is_informed = caller == Some(&first.member) || store.notify(&first.member, Notice::Go);
        if is_informed {
            store.set_turn(Some(first));
            return notify_next(store);
        }
    }
}

/// Tells the earliest listening waiter that it is next, and removes those before it.
fn notify_next<S: Store>(store: &mut S) {
    while let Some(first) = first_entry(store) {
        let is_listening = store.notify(&first.member, Notice::Next);
        if is_listening {
            return;
        }
        store.remove(&first.member);
    }
}

fn first_entry<S: Store>(store: &S) -> Option<Entry<S::Member>> {
    store.entries().next()
}
