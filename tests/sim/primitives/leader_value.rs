//! A leader's published value survives rejoins and the death of its process.

use super::{SETTLE_TIME, TTL, harness};
use crate::harness::Harness;

#[test]
fn rejoins_keep_the_value_of_a_term_that_no_process_knows() {
    let (mut harness, [granting, other]) = harness();
    let token = harness.call(&granting, async |caller| {
        let request = caller.locks.election("e").request("a:1").unwrap();
        request.ttl(TTL * 60).acquire_portable().await.unwrap().token()
    });
    harness.run_for(SETTLE_TIME);
    harness.world.crash(granting.host);
    for node in 0..3 {
        harness.restart_empty(node);
        harness.finish(&Harness::join(&other, |_| {}));
    }
    let leader = harness.call(&other, async |caller| caller.locks.election("e").leader().await.unwrap());
    assert_eq!(leader.map(|leader| (leader.token, leader.value)), token.zip(Some("a:1".into())));
}

#[test]
fn the_value_survives_a_process_that_dies_right_after_an_extension() {
    let (mut harness, [granting, other]) = harness();
    let term = harness.call(&granting, async |caller| {
        caller.locks.election("e").request("a:1").unwrap().acquire_portable().await.unwrap()
    });
    harness.run_for(TTL * 2 / 3);
    harness.call(&granting, async move |_| term.extend(TTL).await.unwrap());
    harness.world.node_hosts().for_each(|node| harness.world.partition(granting.host, node));
    harness.world.crash(granting.host);
    harness.run_for(TTL * 2 / 3);
    let leader = harness.call(&other, async |caller| caller.locks.election("e").leader().await.unwrap());
    assert_eq!(leader.unwrap().value, "a:1");
}
