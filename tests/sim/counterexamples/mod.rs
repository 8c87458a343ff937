//! Replays the model's counterexamples step by step, with the production lock on simulated hosts.
//!
//! Each file in `tests/counterexamples` is a trace (`docs/reference/traces.md`). All links between workers
//! and nodes are held, and each step delivers only the request or reply that the model delivered. After every
//! step, both must agree on the holders, the keys, the counters, and whether the property is violated.
//!
//! These differences from the model affect none of the files:
//!
//! * A message takes a few milliseconds instead of no time, and a tick takes a second. A key thus expires
//!   slightly after its tick, never before. All steps between two ticks together take less than a tick.
//! * Where an untimed model expires a key, the node's clock jumps past the key's expiry.
//! * A request that is resent on a new connection, or with its script's text, counts as one request.

mod compare;
mod replay;
mod worker;

use redfence::lock::Mode;

use redfence_testing::trace::Fence;

use compare::ReplayResult;
use replay::{Replay, Variant};

use crate::timeline::MUTUAL_EXCLUSION;
use crate::world::log::LogEntry;
use crate::world::{Host, World};

pub(crate) const LOCK_NAME: &str = "r";

fn replay(name: &str, property: &str, variant: Variant) -> ReplayResult {
    Replay::new(&format!("{name}-{property}"), variant).finish(property, &[])
}

/// Replays a counterexample, and returns its log and the final state of the world.
pub(crate) fn replay_log(file: &str) -> (Vec<LogEntry>, World) {
    let mut replay = Replay::new(file, Variant::default());
    replay.perform_all();
    (replay.world.log.take(), replay.world)
}

/// Scenario S1.
#[test]
fn a_clock_jump_causes_two_holders() {
    replay("s1-clock-jump", MUTUAL_EXCLUSION, Variant::default()).assert_same(true);
}

/// Scenario S3.
#[test]
fn an_empty_restart_causes_two_holders_in_classic_redlock() {
    replay("s3-empty-restart", MUTUAL_EXCLUSION, Variant::default()).assert_same(true);
}

/// The same schedule against the fenced protocol, in which the restarted node has no vote.
#[test]
fn an_empty_restart_causes_no_second_holder_in_the_fenced_protocol() {
    let fenced = Variant { mode: Some(Mode::Fenced), ..Variant::default() };
    let replayed = replay("s3-empty-restart", MUTUAL_EXCLUSION, fenced);
    assert!(!replayed.is_violated() && replayed.problems.is_empty(), "{}", replayed.report());
    assert!(replayed.token_of(1).is_none(), "{}", replayed.report());
}

/// S8: a process and its clock are suspended, so its lease still appears valid when another has the lock.
#[test]
fn a_stopped_clock_causes_two_holders() {
    replay("s8-stopped-clock", MUTUAL_EXCLUSION, Variant::default()).assert_same(true);
}

/// S8': the production clock counts suspended time, so the paused holder's lease ends at the second tick.
#[test]
fn a_clock_that_counts_suspension_prevents_two_holders() {
    let variant = Variant { clock_counts_pauses: true, ..Variant::default() };
    replay("s8-stopped-clock", MUTUAL_EXCLUSION, variant).assert_averted_at(8);
}

/// S10: a holder is paused between its check and its write. An update is lost although no leases overlap.
#[test]
fn a_pause_after_the_check_loses_an_update() {
    let replayed = replay("s10-pause-after-check", "no-lost-update", Variant::default());
    replayed.assert_same(true);
    assert!(
        replayed.steps.iter().all(|step| step.simulated.in_validity != [true, true]),
        "{}",
        replayed.report()
    );
}

/// F3: the store checks tokens only on writes, and an update is lost.
#[test]
fn a_fence_on_writes_alone_loses_an_update() {
    replay("fact4-fence-on-writes", "no-lost-update", Variant::default()).assert_same(true);
}

/// F5: the same schedule with fenced reads. The second reader's token makes the store reject the first
/// holder.
#[test]
fn a_fence_on_reads_and_writes_refuses_the_same_write() {
    let fenced = Variant { fence: Some(Fence::ReadsAndWrites), ..Variant::default() };
    let replayed = replay("fact4-fence-on-writes", "no-lost-update", fenced);
    replayed.assert_averted_at(16);
    assert_eq!(replayed.fenced(), [(Host::Worker(0), false)], "{}", replayed.report());
}

/// F5: with two holders, the store rejects the read with the smaller token.
#[test]
fn the_fence_refuses_one_of_two_holders() {
    let replayed = replay("fact5-fence", "fence-refuses", Variant::default());
    replayed.assert_same(false);
    assert_eq!(replayed.fenced(), [(Host::Worker(0), true)], "{}", replayed.report());
    assert_eq!(replayed.steps.last().map(|step| &step.simulated.in_validity[..]), Some(&[true, true][..]));
}

/// In this counterexample, a node that lost its data grants at once. The production node replies that it has
/// no vote.
#[test]
fn a_wiped_node_does_not_vote() {
    let replayed = replay("fact6-empty-node-votes", "token-order", Variant::default());
    replayed.assert_averted_at(10);
    assert!(replayed.token_of(1).is_none(), "{}", replayed.report());
}

/// S12 with the production release, which compares the owner value and so keeps another owner's key.
#[test]
fn a_release_that_compares_leaves_a_foreign_key() {
    replay("s12-plain-delete", "release-safety", Variant::default()).assert_averted_at(7);
}

/// Counterexamples that need a mutant.
mod mutants {
    use redfence_proto::mutant::Mutants;

    use super::replay;
    use super::replay::Variant;

    /// Replays with the file's settings and this mutant.
    fn mutated(mutant: &str) -> Variant {
        Variant { mutants: Mutants::named(mutant).expect("a mutant"), ..Variant::default() }
    }

    /// The mutant lets a node vote right after it has lost its data.
    #[test]
    #[cfg_attr(not(feature = "mutants"), ignore = "this build has no mutants; run scripts/test long mutants")]
    fn a_wiped_node_that_votes_repeats_a_token() {
        replay("fact6-empty-node-votes", "token-order", mutated("empty-votes")).assert_same(true);
    }

    /// S12: the release deletes any owner's key. The second client first receives a refusal that it no longer
    /// awaits, because the driver holds the release back until the node has replied.
    #[test]
    #[cfg_attr(not(feature = "mutants"), ignore = "this build has no mutants; run scripts/test long mutants")]
    fn a_plain_delete_ends_a_foreign_key() {
        replay("s12-plain-delete", "release-safety", mutated("plain-delete")).assert_same(true);
    }
}
