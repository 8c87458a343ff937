//! What an operator's break does to a read-write lock.

use std::assert_matches;

use redfence::primitives::WriteGuard;
use redfence::{AcquireError, LostReason};

use super::{SETTLE_TIME, TTL, harness, held_locks};
use crate::harness::{Client, Harness};
use crate::world::Host;

const LOCK_NAME: &str = "doc";

fn write(harness: &mut Harness, client: &Client) -> WriteGuard {
    harness
        .call(client, async |caller| caller.locks.write(LOCK_NAME).ttl(TTL * 10).await.expect("no timeout"))
}

fn break_lock(harness: &mut Harness, client: &Client, name: &str) {
    let name = name.to_owned();
    harness.call(client, async move |caller| caller.break_lock(&name).await);
}

#[test]
fn a_broken_writer_cannot_downgrade() {
    let (mut harness, [old, new]) = harness();
    let broken = write(&mut harness, &old);
    break_lock(&mut harness, &new, LOCK_NAME);
    let writer = write(&mut harness, &new);
    assert!(broken.is_held());
    let error = harness.call(&old, async |_| broken.downgrade().await.unwrap_err());
    assert_matches!(error, AcquireError::LostWhileWaiting { reason: LostReason::QuorumGone, .. });
    harness.run_for(SETTLE_TIME);
    assert_eq!(held_locks(&mut harness, &new), [writer.resource()]);
    harness.assert_safe();
}

#[test]
fn a_broken_writer_cannot_downgrade_when_a_node_restarts_meanwhile() {
    for ticks in 0..6 {
        let (mut harness, [old, new]) = harness();
        let broken = write(&mut harness, &old);
        // The break misses this node.
        harness.world.partition(new.host, Host::Node(2));
        break_lock(&mut harness, &new, LOCK_NAME);
        let writer = write(&mut harness, &new);
        let downgrading = old.start(async |_| broken.downgrade().await);
        harness.run_for(SETTLE_TIME / 30 * ticks);
        harness.world.crash(Host::Node(0));
        harness.world.restart(Host::Node(0));
        assert!(harness.finish(&downgrading).is_err() && writer.is_held(), "after {ticks} ticks");
    }
}

#[test]
fn a_reader_whose_gate_is_broken_queues_again() {
    let (mut harness, [reader, writer]) = harness();
    let reading = reader.start(async |caller| caller.locks.read(LOCK_NAME).await.expect("no timeout"));
    harness.until("the reader has the gate", |world| (0..3).all(|node| world.key(node, LOCK_NAME).is_some()));
    harness.world.pause_switch(reader.host).pause(TTL.as_micros() as u64 / 4);
    break_lock(&mut harness, &writer, LOCK_NAME);
    let guard = write(&mut harness, &writer);
    harness.run_for(TTL);
    assert!(reading.borrow().is_none() && guard.is_held());
    drop(guard);
    assert!(harness.finish(&reading).is_held());
    harness.assert_safe();
}

#[test]
fn a_break_of_the_gate_leaves_readers_alone_and_a_break_of_a_slot_ends_one() {
    let (mut harness, [reader, writer]) = harness();
    let guard =
        harness.call(&reader, async |caller| caller.locks.read(LOCK_NAME).auto_extend(true).await.unwrap());
    let writing = writer.start(async |caller| caller.locks.write(LOCK_NAME).auto_extend(true).await.unwrap());
    harness.run_for(SETTLE_TIME);
    break_lock(&mut harness, &reader, LOCK_NAME);
    harness.run_for(TTL * 2);
    assert!(guard.is_held() && writing.borrow().is_none());
    break_lock(&mut harness, &reader, guard.resource());
    let next = harness.finish(&writing);
    harness.run_for(TTL / 2);
    assert!(next.is_held() && guard.lost_reason() == Some(LostReason::QuorumGone));
    harness.assert_safe();
}

/// The break misses one node, and another loads a dump from before it. Both would execute a release.
#[test]
fn a_broken_writer_cannot_downgrade_on_an_old_dump() {
    let (mut harness, [old, new]) = harness();
    let broken = write(&mut harness, &old);
    harness.run_for(SETTLE_TIME);
    harness.world.save_dump(0);
    harness.world.refuse(new.host, 2, true);
    break_lock(&mut harness, &new, LOCK_NAME);
    let writer = write(&mut harness, &new);
    // The downgrade is over before anybody has rejoined the node.
    harness.world.refuse(new.host, 0, true);
    assert!(harness.world.load_dump(0));
    harness.world.restart(Host::Node(0));
    let downgraded = harness.call(&old, async |_| broken.downgrade().await);
    assert!(downgraded.is_err() && writer.is_held());
}
