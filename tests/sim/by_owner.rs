//! Checks and extensions by owner value that the sweep does not reach.

use std::time::Duration;

use redfence::lock::Mode;

use crate::harness::{Harness, SECOND};
use crate::world::Host;

const JOB: &str = "job";
const TTL: Duration = Duration::from_secs(3);

#[test]
fn a_classic_check_reports_only_the_remaining_ttl_that_a_quorum_has() {
    let mut harness = Harness::new(3, 2);
    let [holder, other] = [(); 2].map(|()| harness.client(|builder| builder.mode(Mode::Classic)));
    let handle = harness.call(&holder, async |caller| caller.acquire(JOB, TTL, SECOND).await).expect("free");
    harness.run_for(SECOND);
    [1, 2].into_iter().for_each(|node| harness.world.refuse(holder.host, node, true));
    assert!(!harness.call(&holder, async move |caller| caller.extend_owner(handle, TTL * 10).await));
    assert!(
        harness.world.key(0, JOB).is_some_and(|(_, remaining_ttl)| remaining_ttl > TTL),
        "one key outlives the lease"
    );

    harness.world.set_latency(other.host, Host::Node(2), SECOND / 20);
    let lease = harness.call(&other, async move |caller| caller.resume(handle).await).expect("held");
    let (_, remaining_ttl) = harness.world.key(1, JOB).expect("the key");
    assert!(remaining_ttl < TTL - SECOND, "a check extends nothing");
    assert!(
        (remaining_ttl / 2..=remaining_ttl).contains(&lease.remaining()),
        "{:?} of {remaining_ttl:?}",
        lease.remaining()
    );

    assert!(harness.call(&other, async |caller| caller.acquire(JOB, TTL, TTL * 2).await).is_some());
    assert!(!harness.call(&other, async move |caller| caller.verify(handle, &lease).await));
    harness.assert_safe();
}

/// A release has reached only one node, whose reply to the extension follows those of a quorum.
#[test]
fn an_extension_that_has_won_removes_no_key_after_a_late_tombstone() {
    let mut harness = Harness::new(3, 2);
    let [holder, operator] = [(); 2].map(|()| harness.client(|builder| builder));
    let handle = harness.call(&holder, async |caller| caller.acquire(JOB, TTL * 3, TTL).await).expect("free");
    [0, 1].into_iter().for_each(|node| harness.world.refuse(operator.host, node, true));
    harness.call(&operator, async move |caller| caller.release_owner(handle).await);

    harness.world.hold(holder.host, Host::Node(2));
    let extension = holder.start(async move |caller| caller.extend_owner(handle, TTL * 10).await);
    harness.run_for(SECOND / 10);
    let is_extended =
        |node| harness.world.key(node, JOB).is_some_and(|(_, remaining_ttl)| remaining_ttl > TTL * 3);
    assert!(is_extended(0) && is_extended(1) && extension.borrow().is_none());
    harness.world.repair(holder.host, Host::Node(2));
    assert!(harness.finish(&extension), "a quorum has extended the lease");
    harness.run_for(SECOND / 10);
    assert_eq!([0, 1, 2].map(|node| harness.world.key(node, JOB).is_some()), [true, true, false]);
    harness.assert_safe();
}
