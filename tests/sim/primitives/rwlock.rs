//! The read-write lock: order, fencing, failures and round trips.

use std::assert_matches;
use std::cell::RefCell;
use std::rc::Rc;

use futures_util::future::join_all;
use redfence::lock::clock::Clock;
use redfence::memory::{Change, InProcessStore, Read, Store, Written};
use redfence::primitives::{MAX_READERS, ReadGuard, WriteGuard};
use redfence::{AcquireError, ConfigError};

use super::{SETTLE_TIME, TTL, assert_contended, harness, held_locks};
use crate::harness::{Client, Harness, PendingCall};
use crate::world::Host;

const LOCK_NAME: &str = "doc";

fn read(client: &Client) -> PendingCall<ReadGuard> {
    client.start(async |caller| caller.locks.read(LOCK_NAME).auto_extend(true).await.expect("no timeout"))
}

fn write(client: &Client) -> PendingCall<WriteGuard> {
    client.start(async |caller| caller.locks.write(LOCK_NAME).auto_extend(false).await.expect("no timeout"))
}

#[track_caller]
fn assert_waits<T>(harness: &mut Harness, call: &PendingCall<T>) {
    harness.run_for(TTL * 2);
    assert!(call.borrow().is_none());
}

#[test]
fn a_live_reader_does_not_renew_a_dead_one() {
    let (mut harness, [live, dead, writer]) = harness();
    let (alive, _gone) = (harness.finish(&read(&live)), harness.finish(&read(&dead)));
    harness.world.crash(dead.host);
    harness.run_for(TTL + SETTLE_TIME);
    assert_eq!(held_locks(&mut harness, &writer), [alive.resource()]);
    let writing = write(&writer);
    assert_waits(&mut harness, &writing);
    drop(alive);
    harness.run_for(SETTLE_TIME);
    assert!(writing.take().is_some_and(|guard| guard.remaining() > TTL / 2));
    harness.assert_safe();
}

#[test]
fn a_waiting_writer_holds_back_later_readers_until_it_dies() {
    let (mut harness, [early, writer, late]) = harness();
    let first = harness.finish(&read(&early));
    let _writing = write(&writer);
    harness.run_for(SETTLE_TIME);
    assert_contended(
        &harness.call(&late, async |caller| caller.locks.read(LOCK_NAME).try_acquire().await),
        LOCK_NAME,
    );
    let reading = read(&late);
    assert_waits(&mut harness, &reading);
    harness.world.crash(writer.host);
    harness.run_for(TTL + SETTLE_TIME * 2);
    assert!(reading.borrow().is_some() && first.is_held());
}

#[test]
fn a_writer_that_dies_while_it_waits_does_not_delay_readers_by_its_ttl() {
    for extends in [false, true] {
        let (mut harness, [early, writer, late]) = harness();
        let _first = harness.finish(&read(&early));
        let _writing = writer.start(async move |caller| {
            caller.locks.write(LOCK_NAME).ttl(TTL * 60).auto_extend(extends).await
        });
        harness.run_for(SETTLE_TIME);
        let reading = read(&late);
        harness.run_for(TTL * 25);
        assert!(reading.borrow().is_none());
        harness.world.crash(writer.host);
        harness.run_for(TTL * 4);
        assert!(reading.borrow().is_some());
    }
}

#[test]
fn an_outage_at_any_step_of_a_writer_is_not_reported_as_a_loss() {
    let is_admitted = |step: u32| {
        let (mut harness, [writer]) = harness();
        (0..3).for_each(|node| harness.world.set_latency(writer.host, Host::Node(node), TTL / 50));
        let writing =
            writer.start(async |caller| caller.locks.write(LOCK_NAME).ttl(TTL * 60).timeout(TTL).await);
        harness.run_for(TTL / 50 * step);
        (0..2).for_each(|node| harness.world.crash(Host::Node(node)));
        let result = harness.finish(&writing);
        assert_matches!(result, Ok(_) | Err(AcquireError::NoQuorum { .. }), "{step}: {result:?}");
        result.is_ok()
    };
    assert!((0..50).position(is_admitted) > Some(2));
}

#[test]
fn an_admitted_writer_has_its_own_ttl_and_extends_by_it() {
    let (mut harness, [early, writer]) = harness();
    let first = harness.finish(&read(&early));
    let writing = writer
        .start(async |caller| caller.locks.write(LOCK_NAME).ttl(TTL * 12).auto_extend(true).await.unwrap());
    assert_waits(&mut harness, &writing);
    drop(first);
    let guard = harness.finish(&writing);
    assert!(guard.remaining() > TTL * 9);
    for _ in 0..15 {
        harness.run_for(TTL);
        assert!(guard.remaining() > TTL * 6);
    }
    harness.assert_safe();
}

#[test]
fn readers_and_writers_are_served_in_order_of_arrival() {
    let (mut harness, clients) = harness::<6>();
    let first = harness.finish(&write(&clients[0]));
    let (served, mut calls) = (Rc::new(RefCell::new(Vec::new())), Vec::new());
    for (index, client) in clients.iter().enumerate().skip(1) {
        let served = Rc::clone(&served);
        calls.push(client.start(async move |caller| {
            let work = async |lease: redfence::Lease| {
                served.borrow_mut().push(index);
                caller.clock.sleep(SETTLE_TIME).await;
                lease.token()
            };
            let locks = &caller.locks;
            if index % 2 == 0 {
                locks.write(LOCK_NAME).run(work).await
            } else {
                locks.read(LOCK_NAME).run(work).await
            }
        }));
        harness.run_for(SETTLE_TIME / 2);
    }
    let oldest = first.token();
    drop(first);
    let tokens: Vec<_> = calls.iter().map(|call| harness.finish(call).unwrap()).collect();
    assert_eq!(*served.borrow(), [1, 2, 3, 4, 5]);
    assert!(oldest < tokens[1] && tokens[1] < tokens[3]);
    harness.assert_safe();
}

#[test]
fn a_downgrade_does_not_admit_a_waiting_writer() {
    let (mut harness, [one, two]) = harness();
    let guard = harness.finish(&write(&one));
    let writing = write(&two);
    harness.run_for(SETTLE_TIME);
    let reader = harness.call(&one, async |_| guard.downgrade().await.unwrap());
    harness.run_for(TTL / 2);
    assert!(reader.is_held() && writing.borrow().is_none());
    drop(reader);
    let guard = harness.finish(&writing);
    harness.run_for(TTL);
    let error = harness.call(&two, async |_| guard.downgrade().await.unwrap_err());
    assert_matches!(error, AcquireError::LostWhileWaiting { .. });
    harness.assert_safe();
}

#[test]
fn releasing_a_read_lock_leaves_a_write_lock_alone() {
    let (mut harness, [client, other]) = harness();
    let expired =
        harness.call(&client, async |caller| caller.locks.read(LOCK_NAME).auto_extend(false).await.unwrap());
    let writer = harness.finish(&write(&client));
    assert!(!expired.is_held());
    harness.call(&client, async |_| expired.release().await);
    assert_contended(
        &harness.call(&other, async |caller| caller.locks.write(LOCK_NAME).try_acquire().await),
        LOCK_NAME,
    );
    assert!(writer.is_held());
}

#[test]
fn an_upgrade_is_refused_at_once() {
    let (mut harness, [client]) = harness();
    harness.call(&client, async |caller| {
        let (locks, nested) =
            (&caller.locks, AcquireError::from(ConfigError::Nested { resource: LOCK_NAME.into() }));
        let upgrade = async |_| {
            let started_at = caller.clock.now();
            assert_eq!(locks.write(LOCK_NAME).await.unwrap_err(), nested);
            assert_eq!(caller.clock.now(), started_at);
            locks.write("other").await.unwrap().release().await;
        };
        locks.read(LOCK_NAME).run(upgrade).await.unwrap();
        assert_eq!(
            locks.write(LOCK_NAME).run(async |_| locks.read(LOCK_NAME).await.unwrap_err()).await,
            Ok(nested)
        );

        let _reader = locks.read(LOCK_NAME).await.unwrap();
        assert_contended(&locks.write(LOCK_NAME).try_acquire().await, LOCK_NAME);
    });
}

#[test]
fn a_rejoin_restores_every_reader() {
    let (mut harness, [readers, writer]) = harness();
    let guards = harness.call(&readers, async |caller| {
        join_all((0..5).map(|_| caller.locks.read(LOCK_NAME).ttl(TTL * 30).acquire())).await
    });
    let guards: Vec<_> = guards.into_iter().map(Result::unwrap).collect();
    // The readers cannot restore their own keys.
    harness.world.node_hosts().for_each(|node| harness.world.partition(readers.host, node));
    for node in 0..3 {
        harness.restart_empty(node);
        harness.finish(&Harness::join(&writer, |_| {}));
        for guard in &guards {
            assert_eq!(
                harness.world.key(node, guard.resource()).map(|(owner, _)| owner),
                Some(guard.owner())
            );
        }
    }
    assert_contended(
        &harness.call(&writer, async |caller| caller.locks.write(LOCK_NAME).timeout(TTL).await),
        LOCK_NAME,
    );
    assert!(guards.iter().all(|guard| guard.is_held()));
}

#[test]
fn readers_fence_out_an_earlier_writer_but_not_each_other() {
    let (mut harness, [client]) = harness();
    harness.call(&client, async |caller| {
        let (locks, store) = (&caller.locks, InProcessStore::default());
        let late = locks.write(LOCK_NAME).await.unwrap().to_fence();
        let readers = [locks.read(LOCK_NAME).await.unwrap(), locks.read(LOCK_NAME).await.unwrap()];
        for reader in readers.iter().chain(readers.iter().rev()) {
            store.read("key", reader.barrier()).await.unwrap();
            let read = store.read("key", reader.fence().as_ref()).await.unwrap();
            assert_matches!(read, Read::Missing { .. });
        }
        let written = store.write("key", Change::set(b"late").under(&late)).await.unwrap();
        assert_matches!(written, Written::Fenced { .. });
        drop(readers);
        let next = locks.write(LOCK_NAME).await.unwrap();
        let written = store.write("key", Change::set(b"new").under(&next.fence().unwrap())).await.unwrap();
        assert_matches!(written, Written::Applied { .. });
    });
}

#[test]
fn a_reader_beyond_the_limit_waits_for_any_other() {
    let (mut harness, [many, last]) = harness();
    let mut guards: Vec<_> = (0..MAX_READERS).map(|_| harness.finish(&read(&many))).collect();
    assert_contended(
        &harness.call(&last, async |caller| caller.locks.read(LOCK_NAME).try_acquire().await),
        LOCK_NAME,
    );
    let reading = read(&last);
    assert_waits(&mut harness, &reading);
    assert_contended(
        &harness.call(&many, async |caller| caller.locks.read(LOCK_NAME).try_acquire().await),
        LOCK_NAME,
    );
    let freed = guards.remove(7).resource().to_owned();
    let guard = harness.finish(&reading);
    assert_eq!(guard.resource(), freed);
    drop((guard, guards));
    harness.run_for(SETTLE_TIME);
    assert_eq!(held_locks(&mut harness, &last), [""; 0]);
}

#[test]
fn readers_that_do_not_wait_do_not_refuse_each_other() {
    for processes in [1, 4, 12] {
        let (mut harness, clients) = harness::<12>();
        for (client, node) in clients.iter().flat_map(|client| [0, 1, 2].map(|node| (client, node))) {
            harness.world.set_latency(client.host, Host::Node(node), TTL / 50);
        }
        let try_read = |client: &Client| {
            client.start(async |caller| caller.locks.read(LOCK_NAME).ttl(TTL * 30).try_acquire().await)
        };
        let calls: Vec<_> = clients[..processes].iter().cycle().take(12).map(try_read).collect();
        let guards: Vec<_> = calls.iter().map(|call| harness.finish(call).unwrap()).collect();
        assert!(guards.iter().all(|guard| guard.is_held()));
        harness.assert_safe();
    }
}

#[test]
fn of_many_readers_that_do_not_wait_only_those_without_a_slot_are_refused() {
    let (mut harness, [client]) = harness();
    let results = harness.call(&client, async |caller| {
        join_all((0..40).map(|_| caller.locks.read(LOCK_NAME).ttl(TTL * 30).try_acquire())).await
    });
    let (admitted, refused) = results.split_at(MAX_READERS as usize);
    assert!(admitted.iter().all(Result::is_ok), "{admitted:?}");
    refused.iter().for_each(|result| assert_contended(result, LOCK_NAME));
}

#[test]
fn a_reader_that_does_not_wait_reports_one_attempt() {
    let (mut harness, [writer, reader]) = harness();
    let _held =
        harness.call(&writer, async |caller| caller.locks.write(LOCK_NAME).ttl(TTL * 30).await.unwrap());
    let refused =
        harness.call(&reader, async |caller| caller.locks.read(LOCK_NAME).try_acquire().await.unwrap_err());
    assert!(refused.to_string().contains(", 1 attempt)"), "{refused}");
}

#[test]
fn eight_readers_of_one_client_enter_within_five_round_trips() {
    let (mut harness, [client]) = harness();
    harness.call(&client, async |caller| {
        let (locks, clock) = (&caller.locks, &caller.clock);
        // The nodes load their scripts on first use.
        locks.write(LOCK_NAME).await.unwrap().downgrade().await.unwrap().release().await;
        let started_at = clock.now();
        let _plain = locks.acquire("plain").await.unwrap();
        let (round_trip, started_at) = (clock.now().since(started_at), clock.now());
        let guards = join_all((0..8).map(async |_| locks.read(LOCK_NAME).await.unwrap())).await;
        let round_trips = clock.now().since(started_at).div_duration_f64(round_trip);
        assert!(round_trips <= 5.0, "{round_trips}");
        assert!(
            guards.iter().all(|guard| guard.barrier().is_some() && guard.barrier() == guards[0].barrier())
        );
    });
    harness.assert_safe();
}

#[test]
fn readers_with_different_limits_do_not_share_the_gate() {
    let (mut harness, [client]) = harness();
    harness.call(&client, async |caller| {
        let read = || caller.locks.read(LOCK_NAME);
        for other in [read().max_hold(TTL), read().ttl(TTL / 2)] {
            let guards = join_all([read(), other].map(async |request| request.await.unwrap())).await;
            assert_ne!(guards[0].barrier(), guards[1].barrier());
        }
    });
}

#[test]
fn a_shared_gate_admits_no_reader_ahead_of_a_writer() {
    let (mut harness, [client]) = harness();
    let (early, writing, late) = ([read(&client), read(&client)], write(&client), read(&client));
    let early = early.map(|call| harness.finish(&call));
    assert_waits(&mut harness, &late);
    drop(early);
    let writer = harness.finish(&writing);
    assert!(late.borrow().is_none());
    drop(writer);
    assert!(harness.finish(&late).is_held());
}

#[test]
fn cancelling_a_reader_at_any_step_leaves_the_others_their_gate() {
    let (mut harness, [client]) = harness();
    for (steps, cancelled) in (1..12).flat_map(|steps| [(steps, 0), (steps, 1)]) {
        harness.call(&client, async move |caller| {
            let reader = async |index| {
                let limit = if index == cancelled { SETTLE_TIME / 30 * steps } else { SETTLE_TIME * 2 };
                let read = tokio::time::timeout(limit, caller.locks.read(LOCK_NAME)).await;
                assert!(index == cancelled || matches!(read, Ok(Ok(_))), "after {steps} steps: {read:?}");
            };
            join_all((0..3).map(reader)).await;
            assert!(caller.locks.drain(SETTLE_TIME).await);
        });
        assert_eq!(held_locks(&mut harness, &client), [""; 0], "after {steps} steps");
    }
}

#[test]
fn a_writer_that_is_paused_while_it_waits_queues_again() {
    let (mut harness, [early, writer, late]) = harness();
    let first = harness.finish(&read(&early));
    let writing = write(&writer);
    harness.run_for(SETTLE_TIME);
    harness.world.pause_switch(writer.host).pause(2 * TTL.as_micros() as u64);
    let second = harness.finish(&read(&late));
    drop(first);
    assert_waits(&mut harness, &writing);
    drop(second);
    assert!(harness.finish(&writing).is_held());
    harness.assert_safe();
}

#[test]
fn a_cancelled_writer_leaves_no_lock() {
    let (mut harness, [reader, writer]) = harness();
    let guard = harness.finish(&read(&reader));
    for after in (1..10).map(|steps| SETTLE_TIME / 30 * steps) {
        harness.call(&writer, async move |caller| {
            assert!(tokio::time::timeout(after, caller.locks.write(LOCK_NAME)).await.is_err());
            assert!(caller.locks.drain(SETTLE_TIME).await);
        });
        assert_eq!(held_locks(&mut harness, &writer), [guard.resource()], "after {after:?}");
    }
}

#[test]
fn an_uncontended_acquisition_takes_three_round_trips() {
    let (mut harness, [client]) = harness();
    harness.call(&client, async |caller| {
        let (locks, clock) = (&caller.locks, &caller.clock);
        // The nodes load their scripts on first use.
        locks.write(LOCK_NAME).await.unwrap().release().await;
        locks.read(LOCK_NAME).await.unwrap().release().await;
        let started_at = clock.now();
        let _plain = locks.acquire("plain").await.unwrap();
        let round_trip = clock.now().since(started_at);
        for (writes, ttl) in [(true, TTL), (false, TTL), (true, TTL * 60), (false, TTL * 60)] {
            let started_at = clock.now();
            let guard = match writes {
                true => locks.write(LOCK_NAME).ttl(ttl).await.unwrap().into_inner(),
                false => locks.read(LOCK_NAME).ttl(ttl).await.unwrap().into_inner(),
            };
            let taken = clock.now().since(started_at);
            assert!(
                taken <= round_trip * 3,
                "writes: {writes}, {taken:?}, and a round trip is {round_trip:?}"
            );
            guard.release().await;
        }
    });
}
