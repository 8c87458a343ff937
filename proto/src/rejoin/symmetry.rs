//! Hashes a rejoin's state node by node, for the model checker's symmetry reduction.
//!
//! Data that no later step reads is left out, so that runs with the same future count once. The owners of
//! the entries being copied are included: a checker must not rename clients while a run holds any.

use core::hash::{Hash, Hasher};

use super::join::Join;
use super::roster::Roster;
use super::transfer::Transfer;
use super::{Phase, Probe, Rejoin, Settings};
use crate::mutant::mutated;
use crate::values::Record;
use crate::{ByNode, NodeId};

impl<const MAX: usize> Rejoin<MAX> {
    /// Whether the counters in the current probe can affect the token floor. If not, the hash records only
    /// whether a node has counters.
    fn reads_counters(&self) -> bool {
        self.join.as_ref().is_some_and(Join::is_bootstrap)
            || self.floor.has_clock()
            || mutated!(self.plan().mutants, StartWithoutSecondLook)
    }

    fn hash_probe<H: Hasher>(&self, probe: &Probe, state: &mut H) {
        let Probe { record, seating, quarantine, progress, time } = probe;
        let high = record.high.map(|high| if self.reads_counters() { high } else { high.min(1) });
        (Record { high, ..*record }, seating, quarantine, progress, time).hash(state);
    }
}

impl<const MAX: usize> ByNode for Rejoin<MAX> {
    fn hash_shared<H: Hasher>(&self, state: &mut H) {
        let Self {
            survey,
            phase,
            join,
            pending: _,
            floor,
            other_rejoins,
            copied_quarantine,
            has_revoked,
            catch_up_epoch,
            lineage,
            has_found_holder,
            awaits_holder_since,
        } = self;
        let Settings { quorum, plan, cap, remembered, exact_floor, places: _, previous, stragglers: _ } =
            &survey.settings;
        (quorum, plan, cap, remembered, exact_floor, previous, floor, other_rejoins, copied_quarantine)
            .hash(state);
        (has_found_holder, awaits_holder_since).hash(state);
        survey.roster.hash_shared(state);
        (core::mem::discriminant(phase), join.is_some(), has_revoked, catch_up_epoch, lineage).hash(state);
        if let Some(join) = join {
            join.hash_shared(state);
        }
        match phase {
            Phase::Probing { start, round_trip, .. } => (start, round_trip).hash(state),
            Phase::Waiting(until) => until.hash(state),
            Phase::Transferring(transfer, _) => transfer.hash_shared(state),
            Phase::Preparing(_) | Phase::Joining | Phase::Done => {}
        }
    }

    fn hash_node<H: Hasher>(&self, node: NodeId, state: &mut H) {
        let at = node.index();
        let settings = &self.survey.settings;
        (settings.places.get(at), settings.stragglers.contains(node), self.pending.contains(node))
            .hash(state);
        self.survey.roster.hash_node(node, state);
        if let Some(join) = &self.join {
            join.hash_node(node, state);
        }
        // Hash the latest complete probe only for this mutant. Otherwise the join's state has all that later
        // steps need of it.
        if mutated!(settings.plan.mutants, CopyBeforeRaise) {
            let probe = self.survey.probes.get(at).and_then(Option::as_ref);
            probe.map(|probe| probe.record.epoch).hash(state);
        }
        match &self.phase {
            Phase::Probing { probes, histories, nodes, .. } => {
                let probe = probes.get(at).and_then(Option::as_ref);
                (nodes.contains(node), probe.is_some(), histories.get(&node)).hash(state);
                if let Some(probe) = probe {
                    self.hash_probe(probe, state);
                }
            }
            Phase::Transferring(transfer, postponed) => {
                postponed.contains(node).hash(state);
                transfer.hash_node(node, state);
            }
            Phase::Preparing(commands) => commands.get(&node).hash(state),
            Phase::Waiting(_) | Phase::Joining | Phase::Done => {}
        }
    }
}

impl ByNode for Roster {
    fn hash_shared<H: Hasher>(&self, state: &mut H) {
        self.seats.hash(state);
    }

    fn hash_node<H: Hasher>(&self, node: NodeId, state: &mut H) {
        (self.seat_of(node), self.replaced.contains(node), self.displaced.contains(node)).hash(state);
    }
}

impl ByNode for Transfer {
    fn hash_shared<H: Hasher>(&self, state: &mut H) {
        (self.epoch, self.is_bootstrap, self.stage, &self.tombstones, self.quarantine).hash(state);
    }

    fn hash_node<H: Hasher>(&self, node: NodeId, state: &mut H) {
        (self.sources.contains(node), self.targets.contains(node)).hash(state);
        (self.tasks.get(&node), self.source_leases.get(&node), self.target_leases.get(&node)).hash(state);
    }
}
