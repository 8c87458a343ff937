//! The address of X leads to the server of Y, which must not count twice (R29).
//!
//! Each run returns whether it did. `voided_grants` has the runs of grants and successful extensions.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use redfence::LockGuard;
use redfence::lock::report::NodeAnswer;
use redfence::lock::{JoinStep, PortableLease, ReleaseOutcome};
use redfence_proto::NodeId;
use redfence_proto::mutant::Mutants;

use crate::stage::{Client, SECOND, Stage};
use crate::world::Host;

const JOB: &str = "job";
const TTL: Duration = Duration::from_secs(600);
const X: u8 = 0;
const Y: u8 = 1;
const Z: u8 = 2;

fn connected(mutants: Mutants) -> (Stage, Client) {
    let mut stage = Stage::mutated(3, 1, mutants);
    let client = stage.client(|builder| builder.auto_join(false).node_timeout(SECOND * 2).ttl(TTL));
    stage.warm(&client, TTL);
    stage.pass(SECOND / 10);
    (stage, client)
}

fn misroute(stage: &mut Stage, client: &Client, address: u8, server: u8) {
    stage.world.route(client.host, address, server);
    stage.world.reset_connections(address);
    stage.pass(SECOND / 10);
}

/// A valid lease on X and Z. The client then reaches only the server of Y, which lacks the key.
fn missing_at_y(mutants: Mutants) -> (Stage, Client, LockGuard) {
    let (mut stage, client) = connected(mutants);
    let guard = stage.call(&client, async |caller| caller.locks.try_acquire(JOB).await).expect("free");
    stage.pass(SECOND / 10);
    stage.world.evict(Y, Some(JOB), false);
    stage.world.refuse(client.host, Z, true);
    misroute(&mut stage, &client, X, Y);
    (stage, client, guard)
}

/// A lease on all nodes. Z then loses its vote, so a final release needs tombstones at X and Y.
fn without_a_vote_at_z(mutants: Mutants) -> (Stage, Client, PortableLease) {
    let (mut stage, client) = connected(mutants);
    let lease =
        stage.call(&client, async |caller| caller.locks.lock(JOB).acquire_portable().await).expect("free");
    stage.pass(SECOND / 10);
    stage.world.crash(Host::Node(Z));
    stage.world.restart(Host::Node(Z));
    stage.pass(SECOND / 10);
    (stage, client, lease)
}

fn release(mutants: Mutants) -> bool {
    let (mut stage, client, guard) = missing_at_y(mutants);
    stage.call(&client, async |_| guard.release().await).outcome != ReleaseOutcome::Unknown
}

/// The extension is sent behind the handshake of another request.
fn refused_extension(mutants: Mutants) -> bool {
    let (mut stage, client, guard) = missing_at_y(mutants);
    client.start(async |caller| _ = caller.locks.lock("other").max_attempts(1).acquire().await);
    stage.world.step();
    let (extended, guard) = stage.call(&client, async |_| (guard.extend(TTL).await, guard));
    stage.pass(SECOND);
    extended.is_ok() || stage.call(&client, async move |_| guard.remaining().is_zero())
}

fn search(mutants: Mutants) -> bool {
    let (mut stage, client, guard) = missing_at_y(mutants);
    let owner = guard.owner();
    let report = stage.call(&client, async move |caller| caller.locks.release_owner(JOB, owner).await);
    report.expect("a valid name").count(|answer| *answer == NodeAnswer::NotMine) != 1
}

fn listing(mutants: Mutants) -> bool {
    let (mut stage, client, _guard) = missing_at_y(mutants);
    let listing = stage.call(&client, async |caller| caller.locks.list().await);
    listing.failed.answer(NodeId::new(X.into())).is_none()
}

fn tombstones(mutants: Mutants) -> bool {
    let (mut stage, client, lease) = without_a_vote_at_z(mutants);
    misroute(&mut stage, &client, X, Y);
    stage.call(&client, async move |caller| caller.release(&lease).await)
}

/// The server answers for Y, which then leaves it. A repetition of the release reaches it through X.
fn departure(mutants: Mutants) -> bool {
    let (mut stage, client, lease) = without_a_vote_at_z(mutants);
    stage.world.refuse(client.host, X, true);
    let owner = lease.owner();
    let release = client.start(async move |caller| caller.release(&lease).await);
    stage.until("Y has a tombstone", |world| world.has_tombstone(Y, owner));
    stage.pass(SECOND / 20);
    misroute(&mut stage, &client, Y, Z);
    stage.pass(SECOND);
    misroute(&mut stage, &client, X, Y);
    stage.world.refuse(client.host, X, false);
    stage.finish(&release)
}

/// The address moves between the probes and the raises of a join, which must not admit Z.
fn raise(mutants: Mutants) -> bool {
    let (mut stage, client) = connected(mutants);
    stage.restart_empty(Z);
    let has_claimed = Rc::new(Cell::new(false));
    let seen = Rc::clone(&has_claimed);
    let join = Stage::join(&client, move |step| seen.set(seen.get() || matches!(step, JoinStep::Claim(_))));
    stage.until("the join claims Z", |_| has_claimed.get());
    stage.world.hold(client.host, Host::Node(Z));
    misroute(&mut stage, &client, X, Y);
    stage.world.mend(client.host, Host::Node(Z));
    stage.finish(&join);
    stage.world.votes(Z)
}

/// The other servers have restarted. A bootstrap must not proceed without the counters of X.
fn bootstrap(mutants: Mutants) -> bool {
    let (mut stage, client) = connected(mutants);
    [Y, Z].into_iter().for_each(|node| stage.restart_empty(node));
    stage.call(&client, async |caller| _ = caller.locks.inspect(JOB).await);
    misroute(&mut stage, &client, X, Y);
    let _join = Stage::join(&client, |_| {});
    stage.world.run_until(SECOND * 10, |world| world.votes(Z))
}

/// In a build with mutants, also checks that the run detects this one.
#[track_caller]
fn assert_one_vote(counts_twice: fn(Mutants) -> bool, mutant: &str) {
    assert!(!counts_twice(Mutants::NONE), "one server counted twice");
    if cfg!(feature = "mutants") {
        assert!(counts_twice(Mutants::named(mutant).expect("a mutant")), "{mutant} was not detected");
    }
}

#[test]
fn a_release_is_sent_to_another_nodes_server() {
    let (mut stage, client, lease) = without_a_vote_at_z(Mutants::NONE);
    stage.world.refuse(client.host, Y, true);
    misroute(&mut stage, &client, X, Y);
    assert!(!stage.call(&client, async move |caller| caller.release(&lease).await));
    assert_eq!(stage.world.key(Y, JOB), None);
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
