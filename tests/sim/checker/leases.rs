//! Mutual exclusion and finality over all rounds of a lease, in whichever process they ran.
//!
//! An owner holds its lock while its session does, and during every validity that a round by owner value
//! reported. It is unprotected once a release by owner value has begun, or a node has read a break of it.
//! After either has reported success, or left tombstones on a quorum of one epoch, no round of that owner
//! that starts later may win.

use std::collections::{BTreeMap, BTreeSet};

use redfence_proto::redlock::invariants::{History, Violation};
use redfence_proto::redlock::{Operation, Output};
use redfence_proto::{Event, Owner, Quorum, Round};
use redfence_testing::call::NodeCall;

use super::Findings;
use super::breaks::BreakTracker;
use crate::world::log::{LogEntry, LogEvent};
use crate::world::{Host, World};

/// A span of true time in which an owner may rely on a lock.
struct Hold {
    owner: Owner,
    from: u64,
    until: u64,
}

/// The index and the true time of the entry at which each owner was revoked.
pub(super) type Revocations = BTreeMap<Owner, (usize, u64)>;

pub(super) fn check(
    entries: &[LogEntry],
    histories: &BTreeMap<String, History>,
    world: &World,
    findings: &mut Findings,
) -> Revocations {
    let (mut revoking, mut revoked) = (BTreeMap::new(), BTreeMap::new());
    let mut tombstones: BTreeMap<(Owner, u64), BTreeSet<Host>> = BTreeMap::new();
    let quorum = Quorum::of(world.config.nodes);
    let mut breaks = BreakTracker::default();
    let mut extensions = BTreeMap::new();
    let mut holds: BTreeMap<&str, Vec<Hold>> = BTreeMap::new();
    let mut revived: Vec<(&str, Hold)> = Vec::new();
    for (index, &LogEntry { at, host, ref event }) in entries.iter().enumerate() {
        let mut is_revival = |revoked: &Revocations, owner: Owner, started_at: u64| {
            let Some((_, ended)) = revoked.get(&owner).filter(|(_, ended)| *ended < started_at) else {
                return false;
            };
            let owner = owner.short();
            let text =
                format!("{host} at {at}us: a round of {owner} won, although it was revoked at {ended}us");
            findings.problems.push(text);
            true
        };
        match *event {
            LogEvent::Revoking(owner) => _ = revoking.entry(owner).or_insert(at),
            LogEvent::Served(ref served) => {
                for owner in breaks.observe(host, served) {
                    revoking.entry(owner).or_insert(at);
                }
                let NodeCall::Operation(Operation::End { owner, .. }) = served.call else { continue };
                // `break_lock` does not report whether its round won, so that is derived from the replies.
                if let Some(epoch) = served.epoch().filter(|_| revoking.contains_key(&owner)) {
                    let nodes = tombstones.entry((owner, epoch)).or_default();
                    if nodes.insert(host) && quorum.is_reached_by(nodes.len()) {
                        revoked.entry(owner).or_insert((index, at));
                    }
                }
            }
            LogEvent::Revoked(owner) => _ = revoked.entry(owner).or_insert((index, at)),
            LogEvent::ValidityReported { lock_name, owner, started_at, until } => {
                let hold = Hold { owner, from: at, until: world.clock(host).true_time_of(until.as_micros()) };
                match is_revival(&revoked, owner, started_at) {
                    true => revived.push((lock_name, hold)),
                    false => holds.entry(lock_name).or_default().push(hold),
                }
                findings.rounds_by_owner_won += 1;
            }
            LogEvent::Outputs { owner, ref outputs } => {
                for output in outputs {
                    match *output {
                        Output::Send { round: Round::Extend(round), .. } => {
                            extensions.insert((owner, round), at);
                        }
                        Output::Event(Event::Extended { round, .. }) => {
                            is_revival(
                                &revoked,
                                owner,
                                extensions.get(&(owner, round)).copied().unwrap_or(at),
                            );
                        }
                        _ => {}
                    }
                }
            }
            _ => {}
        }
    }
    findings.leases_revoked += revoked.len() as u64;
    for (lock_name, history) in histories {
        let sessions = history.acquisitions.iter();
        let hold = |owner, from, until| Hold { owner, from, until };
        let sessions = sessions.map(|won| hold(won.owner, won.won.as_micros(), won.until.as_micros()));
        holds.entry(lock_name).or_default().extend(sessions);
    }
    for hold in holds.values_mut().flatten() {
        hold.until = hold.until.min(revoking.get(&hold.owner).copied().unwrap_or(u64::MAX));
    }
    for (lock_name, hold) in revived {
        holds.entry(lock_name).or_default().push(hold);
    }
    findings.violations.extend(holds.into_values().flat_map(overlaps));
    revoked
}

/// Holds of different owners that overlap. Comparing each with the longest earlier one finds at least one
/// pair if there is any.
fn overlaps(mut holds: Vec<Hold>) -> Vec<Violation> {
    holds.retain(|hold| hold.from < hold.until);
    holds.sort_by_key(|hold| hold.from);
    let (mut longest, mut found) = (None::<Hold>, Vec::new());
    for hold in holds {
        if let Some(other) =
            longest.as_ref().filter(|other| other.owner != hold.owner && hold.from < other.until)
        {
            found.push(Violation::TwoHolders(other.owner, hold.owner));
        }
        if longest.as_ref().is_none_or(|other| hold.until > other.until) {
            longest = Some(hold);
        }
    }
    found.dedup();
    found
}
