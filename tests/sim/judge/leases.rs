//! Mutual exclusion and finality over all rounds of a lease, in whichever process they ran.
//!
//! An owner holds its lock while its session does, and during every validity that a stateless round
//! promised. It is unprotected once a stateless release of it has begun, or a node has read a break of it. After one has
//! reported success, or left tombstones on a quorum of one epoch, no round of that owner that starts later may win.

use std::collections::{BTreeMap, BTreeSet};

use redfence_proto::invariants::{History, Violation};
use redfence_proto::operation::{Ending, Operation};
use redfence_proto::{Event, Output, Owner, Quorum, Round};

use super::Findings;
use crate::world::call::Call;
use crate::world::log::{Entry, What};
use crate::world::{Host, World};

/// A span of true time in which an owner may rely on a lock.
struct Hold {
    owner: Owner,
    from: u64,
    until: u64,
}

/// The index and the true time of the entry at which each owner was revoked.
pub(super) type Revoked = BTreeMap<Owner, (usize, u64)>;

pub(super) fn judge(
    entries: &[Entry],
    histories: &BTreeMap<String, History>,
    world: &World,
    findings: &mut Findings,
) -> Revoked {
    let (mut revoking, mut revoked) = (BTreeMap::new(), BTreeMap::new());
    let mut tombstones: BTreeMap<(Owner, u64), BTreeSet<Host>> = BTreeMap::new();
    let quorum = Quorum::of(world.shape.nodes);
    let mut extensions = BTreeMap::new();
    let mut holds: BTreeMap<&str, Vec<Hold>> = BTreeMap::new();
    let mut revived: Vec<(&str, Hold)> = Vec::new();
    for (index, &Entry { at, host, ref what }) in entries.iter().enumerate() {
        let mut is_revival = |revoked: &Revoked, owner: Owner, begun: u64| {
            let Some((_, ended)) = revoked.get(&owner).filter(|(_, ended)| *ended < begun) else {
                return false;
            };
            let owner = owner.short();
            let text =
                format!("{host} at {at}us: a round of {owner} won, although it was revoked at {ended}us");
            findings.problems.push(text);
            true
        };
        match *what {
            What::Revoking(owner) => _ = revoking.entry(owner).or_insert(at),
            What::Served(ref served) => {
                let Call::Operation(Operation::End { owner, tombstone }) = served.call else { continue };
                if tombstone.ending == Ending::Broken {
                    revoking.entry(owner).or_insert(at);
                }
                // `break_lock` does not report whether its round won, so the answers of the nodes decide.
                if let Some(epoch) = served.epoch().filter(|_| revoking.contains_key(&owner)) {
                    let nodes = tombstones.entry((owner, epoch)).or_default();
                    if nodes.insert(host) && quorum.is_reached_by(nodes.len()) {
                        revoked.entry(owner).or_insert((index, at));
                    }
                }
            }
            What::Revoked(owner) => _ = revoked.entry(owner).or_insert((index, at)),
            What::Promised { resource, owner, begun, until } => {
                let hold = Hold { owner, from: at, until: world.clock(host).when(until.as_micros()) };
                match is_revival(&revoked, owner, begun) {
                    true => revived.push((resource, hold)),
                    false => holds.entry(resource).or_default().push(hold),
                }
                findings.promises += 1;
            }
            What::Outputs { owner, ref outputs } => {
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
    findings.revoked += revoked.len() as u64;
    for (resource, history) in histories {
        let sessions = history.acquisitions.iter();
        let hold = |owner, from, until| Hold { owner, from, until };
        let sessions = sessions.map(|won| hold(won.owner, won.won.as_micros(), won.until.as_micros()));
        holds.entry(resource).or_default().extend(sessions);
    }
    for hold in holds.values_mut().flatten() {
        hold.until = hold.until.min(revoking.get(&hold.owner).copied().unwrap_or(u64::MAX));
    }
    for (resource, hold) in revived {
        holds.entry(resource).or_default().push(hold);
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
