//! What an operator's break does to a read-write lock.

use redfence::primitives::WriteGuard;
use redfence::{AcquireError, LostReason};

use super::{MOMENT, TTL, held, stage};
use crate::stage::{Client, Stage};
use crate::world::Host;

const NAME: &str = "doc";

fn write(stage: &mut Stage, client: &Client) -> WriteGuard {
    stage.call(client, async |caller| caller.locks.write(NAME).ttl(TTL * 10).await.expect("no timeout"))
}

fn break_lock(stage: &mut Stage, client: &Client, name: &str) {
    let name = name.to_owned();
    stage.call(client, async move |caller| caller.break_lock(&name).await);
}

#[test]
fn a_broken_writer_cannot_downgrade() {
    let (mut stage, [old, new]) = stage();
    let broken = write(&mut stage, &old);
    break_lock(&mut stage, &new, NAME);
    let writer = write(&mut stage, &new);
    assert!(broken.is_held());
    let error = stage.call(&old, async |_| broken.downgrade().await.unwrap_err());
    assert!(
        matches!(error, AcquireError::LostWhileWaiting { reason: LostReason::QuorumGone, .. }),
        "{error}"
    );
    stage.pass(MOMENT);
    assert_eq!(held(&mut stage, &new), [writer.resource()]);
    stage.assert_safe();
}

#[test]
fn a_broken_writer_cannot_downgrade_when_a_node_restarts_meanwhile() {
    for ticks in 0..6 {
        let (mut stage, [old, new]) = stage();
        let broken = write(&mut stage, &old);
        // The break misses this node.
        stage.world.cut(new.host, Host::Node(2));
        break_lock(&mut stage, &new, NAME);
        let writer = write(&mut stage, &new);
        let downgrading = old.start(async |_| broken.downgrade().await);
        stage.pass(MOMENT / 30 * ticks);
        stage.world.crash(Host::Node(0));
        stage.world.restart(Host::Node(0));
        assert!(stage.finish(&downgrading).is_err() && writer.is_held(), "after {ticks} ticks");
    }
}

#[test]
fn a_reader_whose_gate_is_broken_queues_again() {
    let (mut stage, [reader, writer]) = stage();
    let reading = reader.start(async |caller| caller.locks.read(NAME).await.expect("no timeout"));
    stage.until("the reader has the gate", |world| (0..3).all(|node| world.key(node, NAME).is_some()));
    stage.world.pauses(reader.host).pause(TTL.as_micros() as u64 / 4);
    break_lock(&mut stage, &writer, NAME);
    let guard = write(&mut stage, &writer);
    stage.pass(TTL);
    assert!(reading.borrow().is_none() && guard.is_held());
    drop(guard);
    assert!(stage.finish(&reading).is_held());
    stage.assert_safe();
}

#[test]
fn a_break_of_the_gate_leaves_readers_alone_and_a_break_of_a_slot_ends_one() {
    let (mut stage, [reader, writer]) = stage();
    let guard = stage.call(&reader, async |caller| caller.locks.read(NAME).auto_extend(true).await.unwrap());
    let writing = writer.start(async |caller| caller.locks.write(NAME).auto_extend(true).await.unwrap());
    stage.pass(MOMENT);
    break_lock(&mut stage, &reader, NAME);
    stage.pass(TTL * 2);
    assert!(guard.is_held() && writing.borrow().is_none());
    break_lock(&mut stage, &reader, guard.resource());
    let next = stage.finish(&writing);
    stage.pass(TTL / 2);
    assert!(next.is_held() && guard.lost_reason() == Some(LostReason::QuorumGone));
    stage.assert_safe();
}

/// The break misses one node, and another loads a dump from before it. Both would execute a release.
#[test]
fn a_broken_writer_cannot_downgrade_on_an_old_dump() {
    let (mut stage, [old, new]) = stage();
    let broken = write(&mut stage, &old);
    stage.pass(MOMENT);
    stage.world.save(0);
    stage.world.refuse(new.host, 2, true);
    break_lock(&mut stage, &new, NAME);
    let writer = write(&mut stage, &new);
    // The downgrade is over before anybody has rejoined the node.
    stage.world.refuse(new.host, 0, true);
    assert!(stage.world.turn_back(0));
    stage.world.restart(Host::Node(0));
    let downgraded = stage.call(&old, async |_| broken.downgrade().await);
    assert!(downgraded.is_err() && writer.is_held());
}
