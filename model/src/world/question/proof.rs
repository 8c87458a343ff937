//! Decides whether the theorems of `model/proof/README.md` cover a question.
//!
//! Each condition lists what is allowed, so a new setting or fault is not covered until it is added here.

use super::base::CUSTOM_SETTINGS;
use super::validation::data_losses;
use crate::world::{Fault, Guard, JoinTask, Property, Settings, Time, Workload};

/// The faults that every theorem allows.
const ALLOWED_FAULTS: [Fault; 9] = [
    Fault::Loss,
    Fault::Pause,
    Fault::Partition,
    Fault::Delay,
    Fault::Crash,
    Fault::Extend,
    Fault::Restart,
    Fault::Wipe,
    Fault::Rollback,
];

/// The further faults that T1 and T2 allow, because they depend on no clock and on no key's lifetime.
const ALLOWED_FOR_TOKENS: [Fault; 5] =
    [Fault::Jump, Fault::JumpBack, Fault::Stop, Fault::ClockBack, Fault::Evict];

/// The proof's allowance for drift, as a percentage of the TTL.
const MARGIN_PERCENT: u32 = 16;

/// The theorems that imply a property.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Proof {
    /// Their names in `model/proof/README.md`.
    pub theorems: &'static [&'static str],
}

/// The proof of a property, if these settings meet its assumptions.
pub fn proof(settings: &Settings, property: Property) -> Option<Proof> {
    if !is_shipped_protocol(settings) || !has_surviving_majority(settings) {
        return None;
    }
    let has_ordered_tokens = has_only(settings, &[&ALLOWED_FAULTS[..], &ALLOWED_FOR_TOKENS].concat());
    let is_fenced = settings.workload == Workload::Update(Guard::ReadsAndWrites);
    let theorems: &[&str] = match property {
        Property::MutualExclusion if has_only(settings, &ALLOWED_FAULTS) && has_steady_clocks(settings) => {
            &["Exclusion"]
        }
        Property::TokenOrder if has_ordered_tokens => &["T1", "T2"],
        Property::NoLostUpdate if has_ordered_tokens && is_fenced => &["T1", "Fence"],
        _ => return None,
    };
    Some(Proof { theorems })
}

/// Whether the settings differ from those of `custom` only in what no theorem depends on, or what is checked separately.
fn is_shipped_protocol(settings: &Settings) -> bool {
    let allowed = Settings {
        nodes: settings.nodes,
        clients: settings.clients,
        attempts: settings.attempts,
        counters: settings.counters,
        time: settings.time,
        workload: settings.workload,
        faults: settings.faults,
        joiners: settings.joiners,
        snapshots: settings.snapshots,
        atomic_reads: settings.atomic_reads,
        in_turn: settings.in_turn,
        prefers_reduced_model: settings.prefers_reduced_model,
        ..CUSTOM_SETTINGS
    };
    // Each joiner lists all nodes and has an epoch of its own. The nodes begin in epoch 1.
    let has_usual_joiners =
        (2..).zip(settings.joiners).all(|(epoch, joiner)| *joiner == JoinTask::new(epoch));
    *settings == allowed && has_usual_joiners
}

/// Whether a majority keeps its data, even if all losses precede the first rejoin.
fn has_surviving_majority(settings: &Settings) -> bool {
    let survivors = settings.nodes.saturating_sub(data_losses(settings).into());
    settings.config().quorum.is_reached_by(survivors)
}

fn has_only(settings: &Settings, allowed: &[Fault]) -> bool {
    let mut budgets = Fault::ALL.iter().zip(settings.faults.counts());
    budgets.all(|(fault, count)| count == 0 || allowed.contains(fault))
}

/// The proof allows clocks to differ by 16%. The model's least drift is one tick in a TTL of five, which is more, so
/// only exact clocks are covered, whatever the margin.
fn has_steady_clocks(settings: &Settings) -> bool {
    let Time::Timed { ttl, margin, fast: 0, slow: 0 } = settings.time else { return false };
    100 * u32::from(margin) > MARGIN_PERCENT * u32::from(ttl)
}
