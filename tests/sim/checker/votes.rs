//! The rules for changes to a node's record, counters and keys, and for the steps of a join across nodes.
//!
//! `nodes` only compares replies with the specification, and would miss a bug in the specification itself.
//! These rules check it without depending on how it works.

use std::collections::{BTreeMap, BTreeSet};

use redfence_proto::node::NodeState;
use redfence_proto::redlock::{Operation, Reply};
use redfence_proto::values::Record;
use redfence_proto::{Quorum, Request};
use redfence_testing::call::NodeCall;

use crate::world::Host;
use crate::world::capture::ServedRequest;

/// The message of the first rule that is broken.
fn first_broken<const N: usize>(rules: [(bool, &'static str); N]) -> Option<&'static str> {
    rules.into_iter().find_map(|(broken, text)| broken.then_some(text))
}

/// A request, and the specification's reply.
#[derive(Clone, Copy)]
pub(super) enum Exchange {
    Operation(Operation, Reply),
    Join(Request, Record),
}

/// One request at one node.
pub(super) struct NodeStep {
    pub(super) exchange: Exchange,
    pub(super) before: NodeState,
    pub(super) after: NodeState,
    /// The operation's owner had a tombstone.
    pub(super) had_tombstone: bool,
    pub(super) was_quarantined: bool,
}

/// Checks R8, R10, R11, R15 and R21 at one node. Returns the first violation.
pub(super) fn check_node_step(step: &NodeStep) -> Option<&'static str> {
    let NodeStep { exchange, ref before, ref after, .. } = *step;
    // Data from an earlier incarnation may be stale. The node must drop its vote and its claim.
    let is_stale = before.restarted && !before.record.terms.is_some_and(|terms| terms.trusts_restarts);
    match exchange {
        Exchange::Operation(operation, reply) => check_operation(step, operation, reply, is_stale),
        Exchange::Join(request, _) => check_join_step(request, before.record, after.record, is_stale),
    }
}

fn check_operation(
    step: &NodeStep,
    operation: Operation,
    reply: Reply,
    is_stale: bool,
) -> Option<&'static str> {
    let NodeStep { before, after, .. } = step;
    let old = before.record;
    let new = after.record;
    let is_owned = |state: &NodeState| state.lock.is_some_and(|(owner, _)| owner == operation.owner());
    match operation {
        Operation::Acquire { .. } | Operation::Restore { .. } | Operation::Confirm { .. } => {
            let Reply::Vote(vote) = reply else { return None };
            let is_new = !matches!(operation, Operation::Confirm { .. });
            first_broken([
                (old.epoch != Some(vote.epoch), "it has voted in an epoch that it is not in"),
                (is_stale, "it has voted in a new life before it was greeted"),
                (vote.counter != after.counter, "it has told a number that it does not keep"),
                (after.counter < before.counter, "its number has fallen"),
                (is_new && after.counter == before.counter, "a grant has not raised its number"),
                (new.high.is_none_or(|high| high < after.counter), "its number is above the bound of all"),
                (!is_new && !is_owned(before), "it has confirmed a key that is another's"),
                (!is_owned(after), "it has granted a key that is not there"),
                (is_new && step.had_tombstone, "it has granted a key beside its tombstone"),
                (
                    is_new && step.was_quarantined && !matches!(operation, Operation::Restore { .. }),
                    "it has granted a new lock during its quarantine",
                ),
            ])
        }
        Operation::Renew { .. } | Operation::Check { .. } => {
            let Reply::Held { epoch, .. } = reply else {
                // If the reply only reported a missing key, the holder would restore it.
                return first_broken([(
                    step.had_tombstone && reply != Reply::Tombstone,
                    "it has concealed a tombstone",
                )]);
            };
            first_broken([
                (epoch.is_none() || old.epoch != epoch, "it has extended in an epoch that it is not in"),
                (is_stale, "it has extended in a new life before it was greeted"),
                (!is_owned(before), "it has extended a key that is another's"),
                (step.had_tombstone, "it has extended a key beside its tombstone"),
                (after.lock < before.lock, "it has shortened a key"),
            ])
        }
        Operation::Extend { .. } => first_broken([(
            reply == Reply::Extended && !is_owned(before),
            "it has extended a key that is another's",
        )]),
        _ => None,
    }
}

fn check_join_step(request: Request, old: Record, new: Record, is_stale: bool) -> Option<&'static str> {
    match request {
        _ if is_stale => {
            let claims = matches!(request, Request::Claim { epoch } if new.joining == Some(epoch));
            first_broken([
                (new.epoch.is_some(), "it votes although its numbers may be old"),
                (new.joining.is_some() && !claims, "it shows a claim of another life"),
            ])
        }
        Request::Admit { epoch, .. } => {
            let claimed = old.epoch.is_none() && old.joining == Some(epoch);
            first_broken([(
                new.epoch != old.epoch && !claimed,
                "it was admitted without the claim of that run",
            )])
        }
        Request::Raise { from, .. } | Request::Forget { from } => {
            let seen = old.epoch == Some(from);
            first_broken([(
                new.epoch != old.epoch && !seen,
                "it has left an epoch that the run had not seen",
            )])
        }
        _ => first_broken([(new.epoch != old.epoch, "its epoch has changed without reason")]),
    }
}

/// One run of a join, as the nodes have seen it.
#[derive(Default)]
struct JoinRun {
    from: Option<Host>,
    /// Nodes that accepted the run's claim before its first raise.
    claimed: BTreeSet<Host>,
    /// Nodes that the run probed after all nodes had accepted its claim.
    probed: BTreeSet<Host>,
    has_raised: bool,
    /// The position of the run's epoch, in the order in which epochs got their first voter.
    rank: Option<usize>,
    /// The nodes that were raised, each with the bound of its counters.
    raised: BTreeMap<Host, u64>,
}

/// All runs of joins, by epoch.
#[derive(Default)]
pub(super) struct JoinChecker(BTreeMap<u64, JoinRun>);

impl JoinChecker {
    /// The position of an epoch that has had a voter.
    pub(super) fn rank(&self, epoch: u64) -> Option<usize> {
        self.0.get(&epoch)?.rank
    }

    /// Records one step at one node. Returns the rule of joins that it violates, if any.
    pub(super) fn observe(
        &mut self,
        quorum: Quorum,
        node: Host,
        served: &ServedRequest,
        NodeStep { before, after, .. }: &NodeStep,
    ) -> Option<&'static str> {
        let node_count = quorum.nodes();
        let NodeCall::Join(request) = served.call else { return None };
        let epoch = match request {
            Request::Handshake { .. } => {
                let senders_runs = self.0.values_mut().filter(|run| run.from == served.from);
                senders_runs
                    .filter(|run| run.claimed.len() == node_count && run.claimed.contains(&node))
                    .for_each(|run| {
                        run.probed.insert(node);
                    });
                return None;
            }
            Request::Claim { epoch }
            | Request::Begin { epoch }
            | Request::Raise { epoch, .. }
            | Request::Admit { epoch, .. } => epoch,
            _ => return None,
        };
        let ranked = self.0.values().filter(|run| run.rank.is_some()).count();
        let previous_rank = before.record.epoch.and_then(|epoch| self.rank(epoch));
        let run = self.0.entry(epoch).or_insert_with(|| JoinRun { from: served.from, ..JoinRun::default() });
        let entered = before.record.epoch != Some(epoch) && after.record.epoch == Some(epoch);
        let is_known = run.from == served.from || run.rank.is_some();
        if entered {
            run.rank.get_or_insert(ranked);
        }
        match request {
            // Any client may let a voter catch up with an epoch that already has voters.
            Request::Raise { from, .. } if is_known => {
                run.has_raised = true;
                let again = entered && run.raised.insert(node, after.record.high.unwrap_or(0)).is_some();
                first_broken([
                    (from == epoch, "a run takes an epoch that is in use"),
                    (again, "a node was raised into one epoch twice"),
                    (entered && previous_rank >= run.rank, "a node was raised into an earlier epoch"),
                ])
            }
            _ if run.from != served.from => Some("two runs have one epoch"),
            Request::Claim { .. } => {
                if after.record.joining == Some(epoch) && !run.has_raised {
                    run.claimed.insert(node);
                }
                None
            }
            Request::Begin { .. } => run.check_bootstrap(node_count).err(),
            Request::Admit { floor, .. } if entered => run.check_admission(quorum, node, floor).err(),
            _ => None,
        }
    }
}

impl JoinRun {
    /// A bootstrap must claim all nodes, and then probe them all again.
    fn check_bootstrap(&self, node_count: usize) -> Result<(), &'static str> {
        match (self.claimed.len() == node_count, self.probed.len() == node_count) {
            (false, _) => Err("a first start without the claims of all nodes"),
            (true, false) => Err("a first start without a second look at all nodes"),
            (true, true) => Ok(()),
        }
    }

    fn check_admission(&self, quorum: Quorum, node: Host, floor: u64) -> Result<(), &'static str> {
        if !self.claimed.contains(&node) {
            return Err("a node was admitted that was not claimed before the others were raised");
        }
        if !self.has_raised {
            return self.check_bootstrap(quorum.nodes());
        }
        // The log does not show which replies the run received, but it needs those of a quorum.
        let below = self.raised.values().filter(|high| **high < floor).count();
        match (quorum.is_reached_by(self.raised.len()), quorum.is_reached_by(below)) {
            (false, _) => Err("a node was admitted before a quorum was raised"),
            (true, false) => Err("a node was admitted at a number that others have told"),
            (true, true) => Ok(()),
        }
    }
}
