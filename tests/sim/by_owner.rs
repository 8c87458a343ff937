//! Checks and extensions by owner value that the sweep does not reach.

use std::time::Duration;

use redfence::lock::Mode;

use crate::stage::{SECOND, Stage};
use crate::world::Host;

const JOB: &str = "job";
const TTL: Duration = Duration::from_secs(3);

#[test]
fn a_classic_check_promises_only_the_life_that_a_quorum_has() {
    let mut stage = Stage::new(3, 2);
    let [holder, other] = [(); 2].map(|()| stage.client(|builder| builder.mode(Mode::Classic)));
    let handle = stage.call(&holder, async |caller| caller.acquire(JOB, TTL, SECOND).await).expect("free");
    stage.pass(SECOND);
    [1, 2].into_iter().for_each(|node| stage.world.refuse(holder.host, node, true));
    assert!(!stage.call(&holder, async move |caller| caller.extend_owner(handle, TTL * 10).await));
    assert!(stage.world.key(0, JOB).is_some_and(|(_, life)| life > TTL), "one key outlives the lease");

    stage.world.slow(other.host, Host::Node(2), SECOND / 20);
    let lease = stage.call(&other, async move |caller| caller.resume(handle).await).expect("held");
    let (_, life) = stage.world.key(1, JOB).expect("the key");
    assert!(life < TTL - SECOND, "a check extends nothing");
    assert!((life / 2..=life).contains(&lease.remaining()), "{:?} of {life:?}", lease.remaining());

    assert!(stage.call(&other, async |caller| caller.acquire(JOB, TTL, TTL * 2).await).is_some());
    assert!(!stage.call(&other, async move |caller| caller.verify(handle, &lease).await));
    stage.assert_safe();
}

/// A release has reached only one node, whose reply to the extension follows those of a quorum.
#[test]
fn an_extension_is_lost_when_a_late_reply_shows_a_tombstone() {
    let mut stage = Stage::new(3, 2);
    let [holder, operator] = [(); 2].map(|()| stage.client(|builder| builder));
    let handle = stage.call(&holder, async |caller| caller.acquire(JOB, TTL * 3, TTL).await).expect("free");
    [0, 1].into_iter().for_each(|node| stage.world.refuse(operator.host, node, true));
    stage.call(&operator, async move |caller| caller.release_owner(handle).await);

    stage.world.hold(holder.host, Host::Node(2));
    let extension = holder.start(async move |caller| caller.extend_owner(handle, TTL * 10).await);
    stage.pass(SECOND / 10);
    let is_extended = |node| stage.world.key(node, JOB).is_some_and(|(_, life)| life > TTL * 3);
    assert!(is_extended(0) && is_extended(1) && extension.borrow().is_none());
    stage.world.mend(holder.host, Host::Node(2));
    assert!(!stage.finish(&extension), "the report shows a quorum");
    stage.pass(SECOND / 10);
    assert_eq!([0, 1, 2].map(|node| stage.world.key(node, JOB)), [None; 3]);
    stage.assert_safe();
}
