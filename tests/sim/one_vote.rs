//! The address of X leads to the server of Y, which must not count twice (R29).
//!
//! Each scenario returns whether the server counted twice. `voided_grants` covers grants and successful
//! extensions.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use redfence::LockGuard;
use redfence::lock::report::NodeAnswer;
use redfence::lock::{JoinStep, PortableLease, ReleaseOutcome};
use redfence_proto::NodeId;
use redfence_proto::mutant::Mutants;

use crate::harness::{Client, Harness, SECOND};
use crate::world::Host;

const JOB: &str = "job";
const TTL: Duration = Duration::from_secs(600);
const X: u8 = 0;
const Y: u8 = 1;
const Z: u8 = 2;

fn connected(mutants: Mutants) -> (Harness, Client) {
    let mut harness = Harness::mutated(3, 1, mutants);
    let client = harness.client(|builder| builder.auto_join(false).node_timeout(SECOND * 2).ttl(TTL));
    harness.warm_up(&client, TTL);
    harness.run_for(SECOND / 10);
    (harness, client)
}

fn misroute(harness: &mut Harness, client: &Client, address: u8, server: u8) {
    harness.world.route(client.host, address, server);
    harness.world.reset_connections(address);
    harness.run_for(SECOND / 10);
}

/// A valid lease on X and Z. The client then reaches only the server of Y, which lacks the key.
fn missing_at_y(mutants: Mutants) -> (Harness, Client, LockGuard) {
    let (mut harness, client) = connected(mutants);
    let guard = harness.call(&client, async |caller| caller.locks.try_acquire(JOB).await).expect("free");
    harness.run_for(SECOND / 10);
    harness.world.evict(Y, Some(JOB), false);
    harness.world.refuse(client.host, Z, true);
    misroute(&mut harness, &client, X, Y);
    (harness, client, guard)
}

/// A lease on all nodes. Z then loses its vote, so a final release needs tombstones at X and Y.
fn without_a_vote_at_z(mutants: Mutants) -> (Harness, Client, PortableLease) {
    let (mut harness, client) = connected(mutants);
    let lease =
        harness.call(&client, async |caller| caller.locks.lock(JOB).acquire_portable().await).expect("free");
    harness.run_for(SECOND / 10);
    harness.world.crash(Host::Node(Z));
    harness.world.restart(Host::Node(Z));
    harness.run_for(SECOND / 10);
    (harness, client, lease)
}

fn release(mutants: Mutants) -> bool {
    let (mut harness, client, guard) = missing_at_y(mutants);
    harness.call(&client, async |_| guard.release().await).outcome != ReleaseOutcome::Unknown
}

/// The extension is sent behind the handshake of another request.
fn refused_extension(mutants: Mutants) -> bool {
    let (mut harness, client, guard) = missing_at_y(mutants);
    client.start(async |caller| _ = caller.locks.lock("other").max_attempts(1).acquire().await);
    harness.world.step();
    let (extended, guard) = harness.call(&client, async |_| (guard.extend(TTL).await, guard));
    harness.run_for(SECOND);
    extended.is_ok() || harness.call(&client, async move |_| guard.remaining().is_zero())
}

fn search(mutants: Mutants) -> bool {
    let (mut harness, client, guard) = missing_at_y(mutants);
    let owner = guard.owner();
    let report = harness.call(&client, async move |caller| caller.locks.release_owner(JOB, owner).await);
    report.expect("a valid name").count(|answer| *answer == NodeAnswer::NotMine) != 1
}

fn listing(mutants: Mutants) -> bool {
    let (mut harness, client, _guard) = missing_at_y(mutants);
    let listing = harness.call(&client, async |caller| caller.locks.list().await);
    listing.failed.answer(NodeId::new(X.into())).is_none()
}

fn tombstones(mutants: Mutants) -> bool {
    let (mut harness, client, lease) = without_a_vote_at_z(mutants);
    misroute(&mut harness, &client, X, Y);
    harness.call(&client, async move |caller| caller.release(&lease).await)
}

/// Y's server replies, and Y's address then moves elsewhere. A retry of the release reaches that server
/// through X.
fn departure(mutants: Mutants) -> bool {
    let (mut harness, client, lease) = without_a_vote_at_z(mutants);
    harness.world.refuse(client.host, X, true);
    let owner = lease.owner();
    let release = client.start(async move |caller| caller.release(&lease).await);
    harness.until("Y has a tombstone", |world| world.has_tombstone(Y, owner));
    harness.run_for(SECOND / 20);
    misroute(&mut harness, &client, Y, Z);
    harness.run_for(SECOND);
    misroute(&mut harness, &client, X, Y);
    harness.world.refuse(client.host, X, false);
    harness.finish(&release)
}

/// The address moves between the probes and the raises of a join, which must not admit Z.
fn raise(mutants: Mutants) -> bool {
    let (mut harness, client) = connected(mutants);
    harness.restart_empty(Z);
    let has_claimed = Rc::new(Cell::new(false));
    let seen = Rc::clone(&has_claimed);
    let join = Harness::join(&client, move |step| seen.set(seen.get() || matches!(step, JoinStep::Claim(_))));
    harness.until("the join claims Z", |_| has_claimed.get());
    harness.world.hold(client.host, Host::Node(Z));
    misroute(&mut harness, &client, X, Y);
    harness.world.repair(client.host, Host::Node(Z));
    harness.finish(&join);
    harness.world.has_vote(Z)
}

/// The other servers have restarted. A bootstrap must not proceed without the counters of X.
fn bootstrap(mutants: Mutants) -> bool {
    let (mut harness, client) = connected(mutants);
    [Y, Z].into_iter().for_each(|node| harness.restart_empty(node));
    harness.call(&client, async |caller| _ = caller.locks.inspect(JOB).await);
    misroute(&mut harness, &client, X, Y);
    let _join = Harness::join(&client, |_| {});
    harness.world.run_until(SECOND * 10, |world| world.has_vote(Z))
}

/// In a build with mutants, also checks that the scenario detects `mutant`.
#[track_caller]
fn assert_one_vote(counts_twice: fn(Mutants) -> bool, mutant: &str) {
    assert!(!counts_twice(Mutants::NONE), "one server counted twice");
    if cfg!(feature = "mutants") {
        assert!(counts_twice(Mutants::named(mutant).expect("a mutant")), "{mutant} was not detected");
    }
}

#[test]
fn a_release_is_sent_to_another_nodes_server() {
    let (mut harness, client, lease) = without_a_vote_at_z(Mutants::NONE);
    harness.world.refuse(client.host, Y, true);
    misroute(&mut harness, &client, X, Y);
    assert!(!harness.call(&client, async move |caller| caller.release(&lease).await));
    assert_eq!(harness.world.key(Y, JOB), None);
}

#[test]
fn one_server_cannot_show_that_a_released_lock_was_not_held() {
    assert_one_vote(release, "server-counts-twice");
}

#[test]
fn one_server_cannot_refute_an_extension() {
    assert_one_vote(refused_extension, "server-counts-twice");
}

#[test]
fn one_server_cannot_refute_an_owner_value() {
    assert_one_vote(search, "server-counts-twice");
}

#[test]
fn a_listing_reads_one_server_once() {
    assert_one_vote(listing, "server-counts-twice");
}

#[test]
fn one_tombstone_does_not_make_a_release_final() {
    assert_one_vote(tombstones, "server-counts-twice");
}

#[test]
fn a_server_does_not_pass_to_another_node_within_a_round() {
    assert_one_vote(departure, "departure-ignored");
}

#[test]
fn one_raised_server_does_not_admit_a_node() {
    assert_one_vote(raise, "server-counts-twice");
}

#[test]
fn a_bootstrap_does_not_claim_one_server_for_two_nodes() {
    assert_one_vote(bootstrap, "server-counts-twice");
}
