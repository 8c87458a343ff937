//! What a node may do, judged by what it was before: the rules of its record, its numbers and its
//! keys, and those of a join over all nodes.
//!
//! `nodes` compares every answer with the reference. The reference itself is judged here, by rules
//! that do not say how it works.

use std::collections::{BTreeMap, BTreeSet};

use redfence_proto::node::NodeState;
use redfence_proto::operation::Operation;
use redfence_proto::{Quorum, Reply, Request};

use crate::world::Host;
use crate::world::call::Call;
use crate::world::capture::Served;

/// The first rule that is broken.
fn first<const N: usize>(rules: [(bool, &'static str); N]) -> Option<&'static str> {
    rules.into_iter().find_map(|(broken, text)| broken.then_some(text))
}

/// One operation at one node.
pub(super) struct Step {
    pub(super) operation: Operation,
    pub(super) request: Request,
    pub(super) before: NodeState,
    pub(super) after: NodeState,
    pub(super) reply: Reply,
    /// The operation's owner had a tombstone.
    pub(super) was_ended: bool,
    pub(super) was_quarantined: bool,
}

/// R8, R10, R11, R15 and R21 at one node: what is wrong with this step.
pub(super) fn at_one_node(step: &Step) -> Option<&'static str> {
    let Step { operation, request, ref before, ref after, reply, .. } = *step;
    let (was, is) = (before.record, after.record);
    let signed = |state: &NodeState| state.lock.map(|(owner, _)| owner) == request.owner();
    // What a server remembers from another life may be old: it has no vote, and shows no claim, until
    // it has joined again.
    let is_late = before.restarted && !was.terms.is_some_and(|terms| terms.trusts_restarts);
    match request {
        Request::Acquire { .. } | Request::Confirm { .. } => {
            let Reply::Mine(stand) = reply else { return None };
            let is_new = matches!(request, Request::Acquire { .. });
            first([
                (was.epoch != Some(stand.epoch), "it has voted in an epoch that it is not in"),
                (is_late, "it has voted in a new life before it was greeted"),
                (stand.number != after.number, "it has told a number that it does not keep"),
                (after.number < before.number, "its number has fallen"),
                (is_new && after.number == before.number, "a grant has not raised its number"),
                (is.high.is_none_or(|high| high < after.number), "its number is above the bound of all"),
                (!is_new && !signed(before), "it has confirmed a key that is another's"),
                (!signed(after), "it has granted a key that is not there"),
                (is_new && step.was_ended, "it has granted a key beside its tombstone"),
                (
                    is_new && step.was_quarantined && !matches!(operation, Operation::Restore { .. }),
                    "it has granted a new lock during its quarantine",
                ),
            ])
        }
        Request::Extend { .. } if matches!(operation, Operation::Renew { .. }) => {
            let Reply::Mine(stand) = reply else {
                // A holder that is told only of a missing key would restore it.
                return first([(step.was_ended && reply != Reply::Released, "it has concealed a tombstone")]);
            };
            first([
                (was.epoch != Some(stand.epoch), "it has extended in an epoch that it is not in"),
                (is_late, "it has extended in a new life before it was greeted"),
                (!signed(before), "it has extended a key that is another's"),
                (step.was_ended, "it has extended a key beside its tombstone"),
                (after.lock < before.lock, "it has shortened a key"),
            ])
        }
        Request::Extend { .. } => {
            first([(reply == Reply::Extended && !signed(before), "it has extended a key that is another's")])
        }
        Request::AcquireClassic { .. } | Request::Release { .. } => None,
        _ if is_late => {
            let claims = matches!(request, Request::Claim { epoch } if is.joining == Some(epoch));
            first([
                (is.epoch.is_some(), "it votes although its numbers may be old"),
                (is.joining.is_some() && !claims, "it shows a claim of another life"),
            ])
        }
        Request::Admit { epoch, .. } => {
            let claimed = was.epoch.is_none() && was.joining == Some(epoch);
            first([(is.epoch != was.epoch && !claimed, "it was admitted without the claim of that run")])
        }
        Request::Raise { from, .. } | Request::Forget { from } => {
            let seen = was.epoch == Some(from);
            first([(is.epoch != was.epoch && !seen, "it has left an epoch that the run had not seen")])
        }
        _ => first([(is.epoch != was.epoch, "its epoch has changed without reason")]),
    }
}

/// One run of a join, as the nodes have seen it.
#[derive(Default)]
struct Run {
    from: Option<Host>,
    /// Nodes that took its claim, before it raised any.
    claimed: BTreeSet<Host>,
    /// Nodes that it has looked at since all of them had taken its claim.
    looked: BTreeSet<Host>,
    has_raised: bool,
    /// Its position among the epochs, in the order in which they got their first voter.
    rank: Option<usize>,
    /// The nodes that were raised, each with the bound of its counters.
    raised: BTreeMap<Host, u64>,
}

/// All runs, by their epochs.
#[derive(Default)]
pub(super) struct Joins(BTreeMap<u64, Run>);

impl Joins {
    /// The position of an epoch that has had a voter.
    pub(super) fn rank(&self, epoch: u64) -> Option<usize> {
        self.0.get(&epoch)?.rank
    }

    /// One step at one node of so many: what is wrong with it.
    pub(super) fn see(
        &mut self,
        quorum: Quorum,
        node: Host,
        served: &Served,
        &Step { request, ref before, ref after, .. }: &Step,
    ) -> Option<&'static str> {
        let all = quorum.nodes();
        let epoch = match request {
            _ if !matches!(served.call, Call::Operation(_)) => return None,
            Request::Greet { .. } => {
                let theirs = self.0.values_mut().filter(|run| run.from == served.from);
                theirs.filter(|run| run.claimed.len() == all && run.claimed.contains(&node)).for_each(
                    |run| {
                        run.looked.insert(node);
                    },
                );
                return None;
            }
            Request::Claim { epoch }
            | Request::Begin { epoch }
            | Request::Raise { epoch, .. }
            | Request::Admit { epoch, .. } => epoch,
            _ => return None,
        };
        let ranked = self.0.values().filter(|run| run.rank.is_some()).count();
        let left = before.record.epoch.and_then(|epoch| self.rank(epoch));
        let run = self.0.entry(epoch).or_insert_with(|| Run { from: served.from, ..Run::default() });
        let entered = before.record.epoch != Some(epoch) && after.record.epoch == Some(epoch);
        let is_known = run.from == served.from || run.rank.is_some();
        if entered {
            run.rank.get_or_insert(ranked);
        }
        match request {
            // Any client may let a voter catch up with an epoch that already has one.
            Request::Raise { from, .. } if is_known => {
                run.has_raised = true;
                let again = entered && run.raised.insert(node, after.record.high.unwrap_or(0)).is_some();
                first([
                    (from == epoch, "a run takes an epoch that is in use"),
                    (again, "a node was raised into one epoch twice"),
                    (entered && left >= run.rank, "a node was raised into an earlier epoch"),
                ])
            }
            _ if run.from != served.from => Some("two runs have one epoch"),
            Request::Claim { .. } => {
                if after.record.joining == Some(epoch) && !run.has_raised {
                    run.claimed.insert(node);
                }
                None
            }
            Request::Begin { .. } => run.begins(all).err(),
            Request::Admit { floor, .. } if entered => run.admits(quorum, node, floor).err(),
            _ => None,
        }
    }
}

impl Run {
    /// Where no quorum votes, all nodes begin anew, and all claims have been seen to stand.
    fn begins(&self, all: usize) -> Result<(), &'static str> {
        match (self.claimed.len() == all, self.looked.len() == all) {
            (false, _) => Err("a first start without the claims of all nodes"),
            (true, false) => Err("a first start without a second look at all nodes"),
            (true, true) => Ok(()),
        }
    }

    fn admits(&self, quorum: Quorum, node: Host, floor: u64) -> Result<(), &'static str> {
        if !self.claimed.contains(&node) {
            return Err("a node was admitted that was not claimed before the others were raised");
        }
        if !self.has_raised {
            return self.begins(quorum.nodes());
        }
        // Which of the raised nodes the run has heard is not known here: it must have heard a quorum.
        let below = self.raised.values().filter(|high| **high < floor).count();
        match (quorum.is_reached_by(self.raised.len()), quorum.is_reached_by(below)) {
            (false, _) => Err("a node was admitted before a quorum was raised"),
            (true, false) => Err("a node was admitted at a number that others have told"),
            (true, true) => Ok(()),
        }
    }
}
