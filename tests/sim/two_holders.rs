//! Five schedules in which release 0.3.0 had two valid leases after one node restart, with exact clocks.
//!
//! Each test checks that its faults happen as described, and leaves the verdict to the judge.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use redfence::lock::JoinStep;
use redfence::lock::clock::Clock;
use redfence_proto::mutant::Mutants;

use crate::stage::{Client, Pending, SECOND, Stage};
use crate::world::Host;
use crate::world::stateless::Handle;

const JOB: &str = "job";
const SHORT: Duration = Duration::from_secs(3);
const LONG: Duration = Duration::from_secs(30);

const X: u8 = 0;
const Y: u8 = 1;
const Z: u8 = 2;
const V: u8 = 3;
const W: u8 = 4;

/// A client that rejoins nodes only when told to, and is connected to all of them.
fn client(stage: &mut Stage, node_timeout: Duration, ttl: Duration) -> Client {
    let client = stage.client(move |builder| builder.auto_join(false).node_timeout(node_timeout).ttl(ttl));
    stage.warm(&client, ttl);
    client
}

/// Makes one attempt, and then holds and extends the lock for as long as it can. The result is whether it won.
fn hold(client: &Client, ttl: Duration) -> Pending<bool> {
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
    let mut stage = Stage::new(3, 3);
    let [a, b, joiner] =
        [SECOND / 2, SECOND * 15, SECOND / 2].map(|timeout| client(&mut stage, timeout, SHORT));
    assert!(stage.finish(&hold(&a, SHORT)));
    let (first, _) = stage.world.key(Y, JOB).expect("A's key");
    stage.world.refuse(a.host, X, true);
    stage.until("A's key at X expires", |world| world.key(X, JOB).is_none());

    stage.world.refuse(b.host, Y, true);
    stage.world.hold(b.host, Host::Node(Z));
    let second = hold(&b, LONG);
    stage.until("X grants B", |world| world.key(X, JOB).is_some_and(|(owner, _)| owner != first));
    stage.pass(SECOND / 10);
    stage.restart_empty(X);
    stage.world.refuse(b.host, X, true);
    stage.world.refuse(a.host, X, false);

    Stage::join(&joiner, |_| {});
    stage.until("X has a copy", |world| world.key(X, JOB).is_some_and(|(owner, _)| owner == first));
    stage.world.crash(joiner.host);
    stage.world.refuse(a.host, Z, true);
    stage.until("A's key at Z expires", |world| world.key(Z, JOB).is_none());
    assert!(!stage.world.votes(X) && second.borrow().is_none(), "X has no vote, and B still waits for Z");

    stage.world.mend(b.host, Host::Node(Z));
    stage.until("Z grants B", |world| world.key(Z, JOB).is_some());
    stage.finish(&second);
    stage.pass(SHORT);
    stage.assert_safe();
}

/// Heartbeats keep a short lease. X executes one long extension, restarts empty and rejoins, and only then
/// does the request reach Y. The heartbeats stop, and a rival asks for the lock.
fn slow_extension(
    mutants: Mutants,
    start: impl FnOnce(&mut Stage, &Client, Handle) -> Pending<bool>,
) -> Stage {
    let mut stage = Stage::mutated(3, 3, mutants);
    let [near, far, rival] =
        [SECOND / 2, SECOND * 10, SECOND / 2].map(|timeout| client(&mut stage, timeout, SHORT));
    let handle = stage.call(&near, async |caller| caller.acquire(JOB, SHORT, SECOND).await).expect("free");
    near.start(async move |caller| {
        let lease = caller.resume(handle).await.expect("held");
        loop {
            caller.extend(handle, &lease, SHORT).await;
            caller.clock.sleep(SECOND / 2).await;
        }
    });

    let is_long = |key: Option<(_, Duration)>| key.is_some_and(|(_, left)| left > SHORT);
    stage.world.refuse(far.host, Z, true);
    stage.world.slow(far.host, Host::Node(Y), SECOND / 10);
    let extension = start(&mut stage, &far, handle);
    stage.until("X executes the extension", |world| is_long(world.key(X, JOB)));
    stage.world.hold(far.host, Host::Node(Y));
    stage.pass(SECOND / 10);
    stage.restart_empty(X);
    stage.world.refuse(far.host, X, true);
    stage.finish(&Stage::join(&rival, |_| {}));
    assert!(stage.world.votes(X) && extension.borrow().is_none(), "the round spans a rejoin");
    assert!([X, Y, Z].iter().all(|node| !is_long(stage.world.key(*node, JOB))), "X's extension is lost");

    stage.world.mend(far.host, Host::Node(Y));
    stage.finish(&extension);
    assert!(is_long(stage.world.key(Y, JOB)), "Y executes the extension");
    stage.world.crash(near.host);
    let second = stage.call(&rival, async |caller| caller.acquire(JOB, SHORT, SHORT * 3).await);
    assert!(second.is_some(), "one node's key does not block the lock");
    stage
}

fn by_owner(_: &mut Stage, far: &Client, handle: Handle) -> Pending<bool> {
    far.start(async move |caller| caller.extend_owner(handle, LONG * 2).await)
}

fn by_heartbeat(stage: &mut Stage, far: &Client, handle: Handle) -> Pending<bool> {
    let lease = stage.call(far, async move |caller| caller.resume(handle).await).expect("held");
    far.start(async move |caller| caller.extend(handle, &lease, LONG * 10).await)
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
fn old_dump(mutants: Mutants) -> Stage {
    let mut stage = Stage::mutated(3, 2, mutants);
    let [a, b] = [(); 2].map(|()| stage.client(|builder| builder));
    let handle = stage.call(&a, async |caller| caller.acquire(JOB, LONG, LONG).await).expect("free");
    let lease = stage.call(&a, async move |caller| caller.resume(handle).await).expect("held");
    stage.until("all nodes have the key", |world| {
        [X, Y, Z].iter().all(|node| world.key(*node, JOB).is_some())
    });
    stage.world.save(Y);

    stage.world.refuse(b.host, X, true);
    assert!(stage.call(&b, async |caller| caller.break_lock(JOB).await));
    let second = stage.call(&b, async |caller| caller.acquire(JOB, LONG, SHORT).await).expect("free again");
    assert!(stage.world.turn_back(Y));
    stage.world.restart(Host::Node(Y));
    let owners = [X, Y, Z].map(|node| stage.world.key(node, JOB).map(|(owner, _)| owner));
    assert_eq!(owners, [handle.owner, handle.owner, second.owner].map(Some));

    // The heartbeats first miss Z, which alone remembers the break.
    let lease = Rc::new(lease);
    for refused in [true, true, true, false, false] {
        stage.world.refuse(a.host, Z, refused);
        let lease = Rc::clone(&lease);
        stage.call(&a, async move |caller| caller.extend(handle, &lease, LONG).await);
        stage.pass(SECOND / 2);
    }
    stage
}

#[test]
fn an_old_dump_does_not_revive_a_broken_lease() {
    old_dump(Mutants::NONE).assert_safe();
}

/// One rejoin copies A's unfinished acquisition to X and dies. The next reads more nodes and decides to delete
/// the copy, but its write is slow. Meanwhile A's other requests arrive, and A extends at V, W and X.
#[test]
fn a_late_deletion_does_not_remove_a_valid_lease() {
    const TTL: Duration = Duration::from_secs(6);
    let mut stage = Stage::new(5, 5);
    let [a, b, early, first, second] = [(); 5].map(|()| client(&mut stage, SECOND * 20, TTL));
    stage.restart_empty(X);
    // X was noticed a TTL ago, so no rejoin has a reason to wait.
    let noticed = Rc::new(Cell::new(false));
    let flag = Rc::clone(&noticed);
    Stage::join(&early, move |step| flag.set(step != JoinStep::Look));
    stage.until("X is noticed", |_| noticed.get());
    stage.world.crash(early.host);
    stage.pass(TTL + SECOND);

    [X, Z].into_iter().for_each(|node| stage.world.refuse(a.host, node, true));
    [W, Y].into_iter().for_each(|node| stage.world.hold(a.host, Host::Node(node)));
    let attempt = hold(&a, TTL);
    stage.until("V grants A", |world| world.key(V, JOB).is_some());
    stage.world.refuse(first.host, Z, true);
    Stage::join(&first, |_| {});
    stage.until("X has a copy", |world| world.key(X, JOB).is_some());
    stage.world.crash(first.host);

    let (writing, host) = (Rc::new(Cell::new(false)), second.host);
    let flag = Rc::clone(&writing);
    let rejoin = Stage::join(&second, move |step| {
        if matches!(step, JoinStep::Copy(_)) && !flag.replace(true) {
            turmoil::hold(host.to_string(), Host::Node(X).to_string());
        }
    });
    stage.until("the deletion is sent", |_| writing.get());
    [W, Y].into_iter().for_each(|node| stage.world.mend(a.host, Host::Node(node)));
    stage.until("Y grants A", |world| world.key(Y, JOB).is_some());
    assert!(!stage.world.votes(X) && stage.world.key(X, JOB).is_some(), "the deletion is under way");
    stage.finish(&attempt);
    stage.pass(SECOND / 10);
    stage.world.refuse(a.host, X, false);
    stage.world.refuse(a.host, Y, true);
    stage.until("A's key at Y is gone", |world| world.key(Y, JOB).is_none());

    stage.world.refuse(a.host, X, true);
    stage.world.mend(second.host, Host::Node(X));
    stage.finish(&rejoin);
    assert!(stage.world.votes(X) && stage.world.key(X, JOB).is_none(), "X is admitted without the key");
    assert!(stage.finish(&hold(&b, TTL)), "X, Y and Z are free");
    stage.assert_safe();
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
