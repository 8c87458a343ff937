//! A failover of one replicated endpoint, decided by stateright (R19).

use redfence_model::failover::{FailoverModel, Sight};
use redfence_proto::replication::Wait;
use stateright::{Checker, Model};

const UNGUARDED: FailoverModel = FailoverModel {
    wait: Wait::Replicas(0),
    shared_store: false,
    replica_can_lag: false,
    sight: Sight::Incarnation,
    skips_confirmation: false,
};

const DEFAULT: FailoverModel = FailoverModel { wait: Wait::All, shared_store: true, ..UNGUARDED };

#[track_caller]
fn assert_violates(model: FailoverModel, expected: &[&str]) {
    let checker = model.checker().spawn_bfs().join();
    let safety = ["mutual-exclusion", "unique-tokens", "token-order", "no-lost-update"];
    let violated: Vec<_> = safety.into_iter().filter(|name| checker.discovery(name).is_some()).collect();
    eprintln!("{model:?}: {} states", checker.unique_state_count());
    assert_eq!(violated, expected, "{model:?}");
    // With a fixed number, the new primary grants nothing: it has no replica.
    assert_eq!(checker.discovery("a-holder-on-each-server").is_some(), model.wait != Wait::Replicas(1));
}

#[test]
fn without_wait_there_are_two_holders_and_only_a_separate_store_keeps_every_update() {
    assert_violates(UNGUARDED, &["mutual-exclusion", "token-order"]);
    let shared = FailoverModel { shared_store: true, ..UNGUARDED };
    assert_violates(shared, &["mutual-exclusion", "token-order", "no-lost-update"]);
}

#[test]
fn waiting_for_all_replicas_keeps_everything_unless_one_was_left_behind() {
    assert_violates(DEFAULT, &[]);
    assert_violates(FailoverModel { shared_store: false, ..DEFAULT }, &[]);
    let lagging = FailoverModel { replica_can_lag: true, ..DEFAULT };
    assert_violates(lagging, &["mutual-exclusion", "token-order", "no-lost-update"]);
    assert_violates(FailoverModel { shared_store: false, ..lagging }, &["mutual-exclusion", "token-order"]);
}

#[test]
fn waiting_for_a_fixed_number_keeps_everything() {
    for shared_store in [false, true] {
        assert_violates(
            FailoverModel { wait: Wait::Replicas(1), replica_can_lag: true, shared_store, ..DEFAULT },
            &[],
        );
    }
}

#[test]
fn a_shortfall_needs_its_confirmation() {
    let careless = FailoverModel { skips_confirmation: true, ..DEFAULT };
    assert_violates(careless, &["mutual-exclusion", "token-order", "no-lost-update"]);
}

#[test]
fn an_unseen_failover_repeats_a_token_unless_tokens_follow_the_clock() {
    let unseen = FailoverModel { sight: Sight::Nothing, ..UNGUARDED };
    assert_violates(unseen, &["mutual-exclusion", "unique-tokens", "token-order", "no-lost-update"]);
    assert_violates(FailoverModel { sight: Sight::ClockBound, ..unseen }, &["mutual-exclusion"]);
}
