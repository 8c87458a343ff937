//! Five schedules in which release 0.3.0 had two valid leases after one node restart, with exact clocks.
//!
//! Each test checks that its faults happen as described, and leaves the verdict to the checker.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use redfence::lock::JoinStep;
use redfence::lock::clock::Clock;
use redfence_proto::mutant::Mutants;

use crate::harness::{Client, Harness, PendingCall, SECOND};
use crate::world::Host;
use crate::world::caller::LeaseHandle;

const JOB: &str = "job";
const SHORT_TTL: Duration = Duration::from_secs(3);
const LONG_TTL: Duration = Duration::from_secs(30);

const X: u8 = 0;
const Y: u8 = 1;
const Z: u8 = 2;
const V: u8 = 3;
const W: u8 = 4;

/// A client that rejoins nodes only when told to, and is connected to all of them.
fn client(harness: &mut Harness, node_timeout: Duration, ttl: Duration) -> Client {
    let client = harness.client(move |builder| builder.auto_join(false).node_timeout(node_timeout).ttl(ttl));
    harness.warm_up(&client, ttl);
    client
}

/// Makes one attempt, and then holds and extends the lock for as long as it can. The result is whether it
/// won.
fn hold(client: &Client, ttl: Duration) -> PendingCall<bool> {
    client.start(async move |caller| {
        let request = caller.locks.lock(JOB).ttl(ttl).auto_extend(true).max_attempts(1);
        let won = request.acquire().await;
        won.map(|guard| tokio::spawn(async move { guard.lost().await })).is_ok()
    })
}

/// B's grant at X is lost in a restart, and its request to Z is slow. A rejoin copies A's lease to X and
/// dies. Neither A's extension at X, which has no vote, nor B's lost grant may count.
#[test]
fn a_copy_does_not_count_beside_a_lost_grant() {
    let mut harness = Harness::new(3, 3);
    let [a, b, joiner] =
        [SECOND / 2, SECOND * 15, SECOND / 2].map(|timeout| client(&mut harness, timeout, SHORT_TTL));
    assert!(harness.finish(&hold(&a, SHORT_TTL)));
    let (first, _) = harness.world.key(Y, JOB).expect("A's key");
    harness.world.refuse(a.host, X, true);
    harness.until("A's key at X expires", |world| world.key(X, JOB).is_none());

    harness.world.refuse(b.host, Y, true);
    harness.world.hold(b.host, Host::Node(Z));
    let second = hold(&b, LONG_TTL);
    harness.until("X grants B", |world| world.key(X, JOB).is_some_and(|(owner, _)| owner != first));
    harness.run_for(SECOND / 10);
    harness.restart_empty(X);
    harness.world.refuse(b.host, X, true);
    harness.world.refuse(a.host, X, false);

    Harness::join(&joiner, |_| {});
    harness.until("X has a copy", |world| world.key(X, JOB).is_some_and(|(owner, _)| owner == first));
    harness.world.crash(joiner.host);
    harness.world.refuse(a.host, Z, true);
    harness.until("A's key at Z expires", |world| world.key(Z, JOB).is_none());
    assert!(
        !harness.world.has_vote(X) && second.borrow().is_none(),
        "X has no vote, and B still waits for Z"
    );

    harness.world.repair(b.host, Host::Node(Z));
    harness.until("Z grants B", |world| world.key(Z, JOB).is_some());
    harness.finish(&second);
    harness.run_for(SHORT_TTL);
    harness.assert_safe();
}

/// Heartbeats keep a short lease. X executes one long extension, restarts empty and rejoins, and only then
/// does the request reach Y. The heartbeats stop, and a rival asks for the lock.
fn slow_extension(
    mutants: Mutants,
    start: impl FnOnce(&mut Harness, &Client, LeaseHandle) -> PendingCall<bool>,
) -> Harness {
    let mut harness = Harness::mutated(3, 3, mutants);
    let [near, far, rival] =
        [SECOND / 2, SECOND * 10, SECOND / 2].map(|timeout| client(&mut harness, timeout, SHORT_TTL));
    let handle =
        harness.call(&near, async |caller| caller.acquire(JOB, SHORT_TTL, SECOND).await).expect("free");
    near.start(async move |caller| {
        let lease = caller.resume(handle).await.expect("held");
        loop {
            caller.extend(handle, &lease, SHORT_TTL).await;
            caller.clock.sleep(SECOND / 2).await;
        }
    });

    let is_long = |key: Option<(_, Duration)>| key.is_some_and(|(_, remaining)| remaining > SHORT_TTL);
    harness.world.refuse(far.host, Z, true);
    harness.world.set_latency(far.host, Host::Node(Y), SECOND / 10);
    let extension = start(&mut harness, &far, handle);
    harness.until("X executes the extension", |world| is_long(world.key(X, JOB)));
    harness.world.hold(far.host, Host::Node(Y));
    harness.run_for(SECOND / 10);
    harness.restart_empty(X);
    harness.world.refuse(far.host, X, true);
    harness.finish(&Harness::join(&rival, |_| {}));
    assert!(harness.world.has_vote(X) && extension.borrow().is_none(), "the round spans a rejoin");
    assert!([X, Y, Z].iter().all(|node| !is_long(harness.world.key(*node, JOB))), "X's extension is lost");

    harness.world.repair(far.host, Host::Node(Y));
    harness.finish(&extension);
    assert!(is_long(harness.world.key(Y, JOB)), "Y executes the extension");
    harness.world.crash(near.host);
    let second = harness.call(&rival, async |caller| caller.acquire(JOB, SHORT_TTL, SHORT_TTL * 3).await);
    assert!(second.is_some(), "one node's key does not block the lock");
    harness
}

fn by_owner(_: &mut Harness, far: &Client, handle: LeaseHandle) -> PendingCall<bool> {
    far.start(async move |caller| caller.extend_owner(handle, LONG_TTL * 2).await)
}

fn by_heartbeat(harness: &mut Harness, far: &Client, handle: LeaseHandle) -> PendingCall<bool> {
    let lease = harness.call(far, async move |caller| caller.resume(handle).await).expect("held");
    far.start(async move |caller| caller.extend(handle, &lease, LONG_TTL * 10).await)
}

#[test]
fn an_extension_by_owner_does_not_count_across_a_rejoin() {
    slow_extension(Mutants::NONE, by_owner).assert_safe();
}

#[test]
fn a_heartbeat_does_not_count_across_a_rejoin() {
    slow_extension(Mutants::NONE, by_heartbeat).assert_safe();
}

/// A break misses X, and B acquires on Y and Z. Y then loads a dump from before the break. All settings are
/// the defaults.
fn old_dump(mutants: Mutants) -> Harness {
    let mut harness = Harness::mutated(3, 2, mutants);
    let [a, b] = [(); 2].map(|()| harness.client(|builder| builder));
    let handle =
        harness.call(&a, async |caller| caller.acquire(JOB, LONG_TTL, LONG_TTL).await).expect("free");
    let lease = harness.call(&a, async move |caller| caller.resume(handle).await).expect("held");
    harness.until("all nodes have the key", |world| {
        [X, Y, Z].iter().all(|node| world.key(*node, JOB).is_some())
    });
    harness.world.save_dump(Y);

    harness.world.refuse(b.host, X, true);
    assert!(harness.call(&b, async |caller| caller.break_lock(JOB).await));
    let second =
        harness.call(&b, async |caller| caller.acquire(JOB, LONG_TTL, SHORT_TTL).await).expect("free again");
    assert!(harness.world.load_dump(Y));
    harness.world.restart(Host::Node(Y));
    let owners = [X, Y, Z].map(|node| harness.world.key(node, JOB).map(|(owner, _)| owner));
    assert_eq!(owners, [handle.owner, handle.owner, second.owner].map(Some));

    // The heartbeats first miss Z, which alone remembers the break.
    let lease = Rc::new(lease);
    for refused in [true, true, true, false, false] {
        harness.world.refuse(a.host, Z, refused);
        let lease = Rc::clone(&lease);
        harness.call(&a, async move |caller| caller.extend(handle, &lease, LONG_TTL).await);
        harness.run_for(SECOND / 2);
    }
    harness
}

#[test]
fn an_old_dump_does_not_revive_a_broken_lease() {
    old_dump(Mutants::NONE).assert_safe();
}

/// One rejoin copies A's unfinished acquisition to X and dies. The next reads more nodes and decides to
/// delete the copy, but its write is slow. Meanwhile A's other requests arrive, and A extends at V, W and X.
#[test]
fn a_late_deletion_does_not_remove_a_valid_lease() {
    const TTL: Duration = Duration::from_secs(6);
    let mut harness = Harness::new(5, 5);
    let [a, b, early, first, second] = [(); 5].map(|()| client(&mut harness, SECOND * 20, TTL));
    harness.restart_empty(X);
    // X was noticed a TTL ago, so no rejoin has a reason to wait.
    let noticed = Rc::new(Cell::new(false));
    let flag = Rc::clone(&noticed);
    Harness::join(&early, move |step| flag.set(step != JoinStep::Probe));
    harness.until("X is noticed", |_| noticed.get());
    harness.world.crash(early.host);
    harness.run_for(TTL + SECOND);

    [X, Z].into_iter().for_each(|node| harness.world.refuse(a.host, node, true));
    [W, Y].into_iter().for_each(|node| harness.world.hold(a.host, Host::Node(node)));
    let attempt = hold(&a, TTL);
    harness.until("V grants A", |world| world.key(V, JOB).is_some());
    harness.world.refuse(first.host, Z, true);
    Harness::join(&first, |_| {});
    harness.until("X has a copy", |world| world.key(X, JOB).is_some());
    harness.world.crash(first.host);

    let (writing, host) = (Rc::new(Cell::new(false)), second.host);
    let flag = Rc::clone(&writing);
    let rejoin = Harness::join(&second, move |step| {
        if matches!(step, JoinStep::Copy(_)) && !flag.replace(true) {
            turmoil::hold(host.to_string(), Host::Node(X).to_string());
        }
    });
    harness.until("the deletion is sent", |_| writing.get());
    [W, Y].into_iter().for_each(|node| harness.world.repair(a.host, Host::Node(node)));
    harness.until("Y grants A", |world| world.key(Y, JOB).is_some());
    assert!(!harness.world.has_vote(X) && harness.world.key(X, JOB).is_some(), "the deletion is under way");
    harness.finish(&attempt);
    harness.run_for(SECOND / 10);
    harness.world.refuse(a.host, X, false);
    harness.world.refuse(a.host, Y, true);
    harness.until("A's key at Y is gone", |world| world.key(Y, JOB).is_none());

    harness.world.refuse(a.host, X, true);
    harness.world.repair(second.host, Host::Node(X));
    harness.finish(&rejoin);
    assert!(
        harness.world.has_vote(X) && harness.world.key(X, JOB).is_none(),
        "X is admitted without the key"
    );
    assert!(harness.finish(&hold(&b, TTL)), "X, Y and Z are free");
    harness.assert_safe();
}

/// The other two schedules each break more than one rule, so no single mutant brings them back.
#[test]
#[cfg_attr(not(feature = "mutants"), ignore = "this build has no mutants; run scripts/test long mutants")]
fn mutants_bring_three_of_the_schedules_back() {
    let mutant = |name| Mutants::named(name).expect("a mutant");
    assert!(slow_extension(mutant("renewal-ignores-epoch"), by_owner).had_two_holders());
    assert!(slow_extension(mutant("renewal-ignores-epoch"), by_heartbeat).had_two_holders());
    assert!(old_dump(mutant("extension-without-vote")).had_two_holders());
}
