//! The replayed counterexamples, and how the production lock is expected to differ from the model in each.

use std::assert_matches;
use std::path::PathBuf;

use redfence_proto::redlock::invariants::Violation;
use redfence_testing::counterexample::{Action, Counterexample};
use redfence_testing::trace::{Fence, Moment, SCHEMA, Trace};

use crate::replay::replayer::{ReplayOptions, ReplayResult, run_replay};
use crate::replay::support::{live, require_own_clock};

#[live(needs = require_own_clock)]
fn s1_a_clock_jump_causes_two_holders() {
    let result =
        replay("s1-clock-jump-mutual-exclusion", "s1", ReplayOptions::as_in_the_model("mutual-exclusion"));
    assert_two_holders(&result);
}

#[live]
fn s3_an_empty_restart_causes_two_holders() {
    let result =
        replay("s3-empty-restart-mutual-exclusion", "s3", ReplayOptions::as_in_the_model("mutual-exclusion"));
    assert_two_holders(&result);
}

/// The same schedule in the fenced protocol, in which the restarted node has no vote.
#[live]
fn s3_an_empty_restart_causes_no_second_holder_with_tokens() {
    let adjust_expected = |step: usize, moment: &mut Moment| {
        if step >= 9 {
            moment.nodes[0].key = None;
        }
        moment.clients[1].in_validity = false;
        moment.violated.clear();
    };
    let model = ReplayOptions::as_in_the_model("mutual-exclusion");
    let options = ReplayOptions { adds_tokens: true, adjust_expected, ..model };
    let result = replay("s3-empty-restart-mutual-exclusion", "s3-fenced", options);
    assert_eq!(result.violations, []);
    assert!(result.clients[1].failed.is_some(), "once it has heard every node, the other one has failed");
    assert_never_two_holders(&result);
}

/// Uses a clock that stops while the machine is suspended, as that of most clients does.
#[live]
fn s8_a_stopped_client_clock_causes_two_holders() {
    let model = ReplayOptions::as_in_the_model("mutual-exclusion");
    let result =
        replay("s8-stopped-clock-mutual-exclusion", "s8", ReplayOptions { clock_stops: true, ..model });
    assert_two_holders(&result);
}

/// The same schedule with the production clock: the frozen holder's validity ends before its keys expire.
#[live]
fn s8p_the_production_clock_counts_the_pause_and_prevents_two_holders() {
    let adjust_expected = |step: usize, moment: &mut Moment| {
        // The lease is valid for two ticks, which have passed after step 8.
        if step >= 8 {
            moment.clients[0].in_validity = false;
        }
        moment.violated.clear();
    };
    let model = ReplayOptions::as_in_the_model("mutual-exclusion");
    let result =
        replay("s8-stopped-clock-mutual-exclusion", "s8p", ReplayOptions { adjust_expected, ..model });
    assert_eq!(result.violations, []);
    let last = result.trace.steps.last().expect("steps");
    assert!(
        last.after.clients[1].in_validity,
        "the other one has got the lock: the schedule went to its end"
    );
    assert_never_two_holders(&result);
}

#[live]
fn s10_a_pause_after_the_check_loses_an_update_without_two_holders() {
    let result = replay(
        "s10-pause-after-check-no-lost-update",
        "s10",
        ReplayOptions::as_in_the_model("no-lost-update"),
    );
    assert_matches!(result.violations[..], [Violation::LostUpdate { .. }], "{:?}", result.violations);
    assert_eq!((result.writes, result.value), (2, 1), "two writes were accepted, and one is gone");
    assert_never_two_holders(&result);
}

#[live]
fn s12_a_plain_delete_removes_another_owners_key() {
    let model = ReplayOptions::as_in_the_model("release-safety");
    let result =
        replay("s12-plain-delete-release-safety", "s12", ReplayOptions { plain_delete: true, ..model });
    assert_matches!(result.violations[..], [Violation::ForeignKeyEnded { .. }], "{:?}", result.violations);
}

#[live]
fn s12_the_production_release_keeps_another_owners_key() {
    let adjust_expected = |step: usize, moment: &mut Moment| {
        if step == 7 {
            let left = redfence_testing::trace::Key { client: "A".into(), attempt: 1, left: None };
            moment.nodes[0].key = Some(left);
        }
        moment.violated.clear();
    };
    let model = ReplayOptions::as_in_the_model("release-safety");
    let result =
        replay("s12-plain-delete-release-safety", "s12-shipped", ReplayOptions { adjust_expected, ..model });
    assert_eq!(result.violations, []);
}

#[live(needs = require_own_clock)]
fn fact4_a_fence_on_writes_only_loses_an_update() {
    let result = replay(
        "fact4-fence-on-writes-no-lost-update",
        "fact4",
        ReplayOptions::as_in_the_model("no-lost-update"),
    );
    let lost = |violation: &Violation| matches!(violation, Violation::LostUpdate { .. });
    assert!(result.violations.iter().any(lost), "{:?}", result.violations);
    assert_eq!((result.writes, result.value, result.refusals), (2, 1, 0));
}

/// The schedule of fact 4, except that the old holder's write is rejected, so the newer read stays current.
#[live(needs = require_own_clock)]
fn fact5_a_fence_on_reads_and_writes_refuses_the_same_schedule() {
    let adjust_expected = |_: usize, moment: &mut Moment| {
        moment.clients[1].outdated = false;
        moment.violated.clear();
    };
    let model = ReplayOptions::as_in_the_model("no-lost-update");
    let fence = Some(Fence::ReadsAndWrites);
    let result = replay(
        "fact4-fence-on-writes-no-lost-update",
        "fact5-same-schedule",
        ReplayOptions { fence, adjust_expected, ..model },
    );
    let lost = |violation: &Violation| matches!(violation, Violation::LostUpdate { .. });
    assert!(!result.violations.iter().any(lost), "{:?}", result.violations);
    assert_eq!((result.writes, result.value, result.refusals), (1, 1, 1));
    assert_two_holders(&result); // Exclusion is violated, but the fence prevents the lost update.
}

#[live(needs = require_own_clock)]
fn fact5_the_older_holder_may_not_even_read() {
    let result =
        replay("fact5-fence-fence-refuses", "fact5", ReplayOptions::as_in_the_model("mutual-exclusion"));
    assert_eq!((result.writes, result.refusals), (0, 1));
}

/// The restarted node is given its old epoch and a counter of 0.
#[live]
fn fact6_a_wiped_node_that_votes_repeats_a_token() {
    let model = ReplayOptions::as_in_the_model("token-order");
    let result = replay(
        "fact6-empty-node-votes-token-order",
        "fact6",
        ReplayOptions { wiped_node_votes: true, ..model },
    );
    let repeated = |violation: &Violation| matches!(violation, Violation::TokenRepeated(_));
    assert!(result.violations.iter().any(repeated), "{:?}", result.violations);
}

#[live]
fn fact6_the_production_node_does_not_vote_after_a_wipe() {
    let adjust_expected = |step: usize, moment: &mut Moment| {
        if step >= 9 {
            let node = &mut moment.nodes[0];
            (node.epoch, node.key, node.number, node.largest) = (None, None, 0, 0);
        }
        let second = &mut moment.clients[1];
        (second.in_validity, second.token) = (false, None);
        moment.violated.clear();
    };
    let model = ReplayOptions::as_in_the_model("token-order");
    let result = replay(
        "fact6-empty-node-votes-token-order",
        "fact6-shipped",
        ReplayOptions { adjust_expected, ..model },
    );
    assert_eq!(result.violations, []);
    let failed = result.clients[1].failed.as_deref();
    assert!(failed.is_some(), "once it has heard every node, the other one has failed");
    assert_never_two_holders(&result);
}

/// Replays a counterexample, and checks the recorded trace.
fn replay(file: &str, run: &str, options: ReplayOptions) -> ReplayResult {
    let model = Counterexample::load(file);
    let result = run_replay(&model, options);
    let text = serde_json::to_string_pretty(&result.trace).expect("JSON");
    let read: Trace = serde_json::from_str(&text).expect("what was written can be read");
    assert_eq!(read, result.trace);
    assert_eq!(read.schema, SCHEMA);
    assert_eq!(read.steps.len(), model.actions.len());
    assert!(
        read.messages.iter().any(|message| message.answer && message.arrives.is_some())
            || run.starts_with("s12")
    );
    let executed = model.actions.iter().filter(|action| matches!(action, Action::Execute { .. }));
    let expected = executed.count() - usize::from(options.plain_delete);
    assert_eq!(result.replies_compared, expected, "answers compared with the reference node's");
    let folder = std::env::var_os("REDFENCE_REPLAY_FOLDER").map(PathBuf::from);
    if let Some(folder) = folder {
        std::fs::create_dir_all(&folder).expect("a folder");
        std::fs::write(folder.join(format!("{run}.json")), text + "\n").expect("a file");
    }
    result
}

fn holders(moment: &Moment) -> usize {
    moment.clients.iter().filter(|client| client.in_validity).count()
}

/// Asserts that the recorded trace has two holders, each valid on its own clock.
fn assert_two_holders(result: &ReplayResult) {
    let overlap = |violation: &Violation| matches!(violation, Violation::TwoHolders(..));
    assert!(result.violations.iter().any(overlap), "{:?}", result.violations);
    let recorded = result.trace.moments().find(|moment| holders(moment) == 2).expect("recorded");
    assert!(recorded.clients.iter().all(|client| client.validity_left > Some(0)));
    assert!(recorded.violated.iter().any(|name| name == "mutual-exclusion"));
}

fn assert_never_two_holders(result: &ReplayResult) {
    assert!(result.trace.moments().all(|moment| holders(moment) < 2));
}
