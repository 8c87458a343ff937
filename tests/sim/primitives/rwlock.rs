use std::cell::RefCell;
use std::rc::Rc;

use futures_util::future::join_all;
use redfence::lock::clock::Clock;
use redfence::memory::{Change, InProcessStore, Read, Store, Written};
use redfence::primitives::{MAX_READERS, ReadGuard, WriteGuard};
use redfence::{AcquireError, ConfigError};

use super::{MOMENT, TTL, assert_contended, held, stage};
use crate::stage::{Client, Pending, Stage};
use crate::world::Host;

const NAME: &str = "doc";

fn read(client: &Client) -> Pending<ReadGuard> {
    client.start(async |caller| caller.locks.read(NAME).auto_extend(true).await.expect("no timeout"))
}

fn write(client: &Client) -> Pending<WriteGuard> {
    client.start(async |caller| caller.locks.write(NAME).await.expect("no timeout"))
}

#[track_caller]
fn assert_waits<T>(stage: &mut Stage, call: &Pending<T>) {
    stage.pass(TTL * 2);
    assert!(call.borrow().is_none());
}

#[test]
fn a_live_reader_does_not_renew_a_dead_one() {
    let (mut stage, [live, dead, writer]) = stage();
    let (alive, _gone) = (stage.finish(&read(&live)), stage.finish(&read(&dead)));
    stage.world.crash(dead.host);
    stage.pass(TTL + MOMENT);
    assert_eq!(held(&mut stage, &writer), [alive.resource()]);
    let writing = write(&writer);
    assert_waits(&mut stage, &writing);
    drop(alive);
    stage.pass(MOMENT);
    assert!(writing.take().is_some_and(|guard| guard.remaining() > TTL * 2 / 3));
    stage.assert_safe();
}

#[test]
fn a_waiting_writer_holds_back_later_readers_until_it_dies() {
    let (mut stage, [early, writer, late]) = stage();
    let first = stage.finish(&read(&early));
    let _writing = write(&writer);
    stage.pass(MOMENT);
    assert_contended(&stage.call(&late, async |caller| caller.locks.read(NAME).try_acquire().await), NAME);
    let reading = read(&late);
    assert_waits(&mut stage, &reading);
    stage.world.crash(writer.host);
    stage.pass(TTL + MOMENT * 2);
    assert!(reading.borrow().is_some() && first.is_held());
}

#[test]
fn a_writer_that_dies_while_it_waits_does_not_delay_readers_by_its_ttl() {
    for extends in [false, true] {
        let (mut stage, [early, writer, late]) = stage();
        let _first = stage.finish(&read(&early));
        let _writing = writer
            .start(async move |caller| caller.locks.write(NAME).ttl(TTL * 60).auto_extend(extends).await);
        stage.pass(MOMENT);
        let reading = read(&late);
        stage.pass(TTL * 25);
        assert!(reading.borrow().is_none());
        stage.world.crash(writer.host);
        stage.pass(TTL * 4);
        assert!(reading.borrow().is_some());
    }
}

#[test]
fn an_outage_at_any_step_of_a_writer_is_not_reported_as_a_loss() {
    let is_admitted = |step: u32| {
        let (mut stage, [writer]) = stage();
        (0..3).for_each(|node| stage.world.slow(writer.host, Host::Node(node), TTL / 50));
        let writing = writer.start(async |caller| caller.locks.write(NAME).ttl(TTL * 60).timeout(TTL).await);
        stage.pass(TTL / 50 * step);
        (0..2).for_each(|node| stage.world.crash(Host::Node(node)));
        let result = stage.finish(&writing);
        assert!(matches!(result, Ok(_) | Err(AcquireError::NoQuorum { .. })), "{step}: {result:?}");
        result.is_ok()
    };
    assert!((0..50).position(is_admitted) > Some(2));
}

#[test]
fn an_admitted_writer_has_its_own_ttl_and_extends_by_it() {
    let (mut stage, [early, writer]) = stage();
    let first = stage.finish(&read(&early));
    let writing =
        writer.start(async |caller| caller.locks.write(NAME).ttl(TTL * 12).auto_extend(true).await.unwrap());
    assert_waits(&mut stage, &writing);
    drop(first);
    let guard = stage.finish(&writing);
    assert!(guard.remaining() > TTL * 11);
    for _ in 0..15 {
        stage.pass(TTL);
        assert!(guard.remaining() > TTL * 7);
    }
    stage.assert_safe();
}

#[test]
fn readers_and_writers_are_served_in_order_of_arrival() {
    let (mut stage, clients) = stage::<6>();
    let first = stage.finish(&write(&clients[0]));
    let (served, mut calls) = (Rc::new(RefCell::new(Vec::new())), Vec::new());
    for (index, client) in clients.iter().enumerate().skip(1) {
        let served = Rc::clone(&served);
        calls.push(client.start(async move |caller| {
            let work = async |lease: redfence::Lease| {
                served.borrow_mut().push(index);
                caller.clock.sleep(MOMENT).await;
                lease.token()
            };
            let locks = &caller.locks;
            if index % 2 == 0 { locks.write(NAME).run(work).await } else { locks.read(NAME).run(work).await }
        }));
        stage.pass(MOMENT / 2);
    }
    let oldest = first.token();
    drop(first);
    let tokens: Vec<_> = calls.iter().map(|call| stage.finish(call).unwrap()).collect();
    assert_eq!(*served.borrow(), [1, 2, 3, 4, 5]);
    assert!(oldest < tokens[1] && tokens[1] < tokens[3]);
    stage.assert_safe();
}

#[test]
fn a_downgrade_does_not_admit_a_waiting_writer() {
    let (mut stage, [one, two]) = stage();
    let guard = stage.finish(&write(&one));
    let writing = write(&two);
    stage.pass(MOMENT);
    let reader = stage.call(&one, async |_| guard.downgrade().await.unwrap());
    stage.pass(TTL / 2);
    assert!(reader.is_held() && writing.borrow().is_none());
    drop(reader);
    let guard = stage.finish(&writing);
    stage.pass(TTL);
    let error = stage.call(&two, async |_| guard.downgrade().await.unwrap_err());
    assert!(matches!(error, AcquireError::LostWhileWaiting { .. }), "{error}");
    stage.assert_safe();
}

#[test]
fn releasing_a_read_lock_leaves_a_write_lock_alone() {
    let (mut stage, [client, other]) = stage();
    let expired = stage.call(&client, async |caller| caller.locks.read(NAME).await.unwrap());
    let writer = stage.finish(&write(&client));
    assert!(!expired.is_held());
    stage.call(&client, async |_| expired.release().await);
    assert_contended(&stage.call(&other, async |caller| caller.locks.write(NAME).try_acquire().await), NAME);
    assert!(writer.is_held());
}

#[test]
fn an_upgrade_is_refused_at_once() {
    let (mut stage, [client]) = stage();
    stage.call(&client, async |caller| {
        let (locks, nested) =
            (&caller.locks, AcquireError::from(ConfigError::Nested { resource: NAME.into() }));
        let upgrade = async |_| {
            let begun = caller.clock.now();
            assert_eq!(locks.write(NAME).await.unwrap_err(), nested);
            assert_eq!(caller.clock.now(), begun);
            locks.write("other").await.unwrap().release().await;
        };
        locks.read(NAME).run(upgrade).await.unwrap();
        assert_eq!(locks.write(NAME).run(async |_| locks.read(NAME).await.unwrap_err()).await, Ok(nested));

        let _reader = locks.read(NAME).await.unwrap();
        assert_contended(&locks.write(NAME).try_acquire().await, NAME);
    });
}

#[test]
fn a_rejoin_restores_every_reader() {
    let (mut stage, [readers, writer]) = stage();
    let guards = stage.call(&readers, async |caller| {
        join_all((0..5).map(|_| caller.locks.read(NAME).ttl(TTL * 30).acquire())).await
    });
    let guards: Vec<_> = guards.into_iter().map(Result::unwrap).collect();
    // The readers cannot restore their own keys.
    stage.world.node_hosts().for_each(|node| stage.world.cut(readers.host, node));
    for node in 0..3 {
        stage.restart_empty(node);
        stage.finish(&Stage::join(&writer, |_| {}));
        for guard in &guards {
            assert_eq!(stage.world.key(node, guard.resource()).map(|(owner, _)| owner), Some(guard.owner()));
        }
    }
    assert_contended(&stage.call(&writer, async |caller| caller.locks.write(NAME).timeout(TTL).await), NAME);
    assert!(guards.iter().all(|guard| guard.is_held()));
}

#[test]
fn readers_fence_out_an_earlier_writer_but_not_each_other() {
    let (mut stage, [client]) = stage();
    stage.call(&client, async |caller| {
        let (locks, store) = (&caller.locks, InProcessStore::default());
        let late = locks.write(NAME).await.unwrap().to_fence();
        let readers = [locks.read(NAME).await.unwrap(), locks.read(NAME).await.unwrap()];
        for reader in readers.iter().chain(readers.iter().rev()) {
            store.read("key", reader.barrier()).await.unwrap();
            let read = store.read("key", reader.fence().as_ref()).await.unwrap();
            assert!(matches!(read, Read::Missing { .. }), "{read:?}");
        }
        let written = store.write("key", Change::set(b"late").under(&late)).await.unwrap();
        assert!(matches!(written, Written::Fenced { .. }), "{written:?}");
        drop(readers);
        let next = locks.write(NAME).await.unwrap();
        let written = store.write("key", Change::set(b"new").under(&next.fence().unwrap())).await.unwrap();
        assert!(matches!(written, Written::Applied { .. }), "{written:?}");
    });
}

#[test]
fn a_reader_beyond_the_limit_waits_for_any_other() {
    let (mut stage, [many, last]) = stage();
    let mut guards: Vec<_> = (0..MAX_READERS).map(|_| stage.finish(&read(&many))).collect();
    assert_contended(&stage.call(&last, async |caller| caller.locks.read(NAME).try_acquire().await), NAME);
    let reading = read(&last);
    assert_waits(&mut stage, &reading);
    assert_contended(&stage.call(&many, async |caller| caller.locks.read(NAME).try_acquire().await), NAME);
    let freed = guards.remove(7).resource().to_owned();
    let guard = stage.finish(&reading);
    assert_eq!(guard.resource(), freed);
    drop((guard, guards));
    stage.pass(MOMENT);
    assert_eq!(held(&mut stage, &last), [""; 0]);
}

#[test]
fn readers_that_do_not_wait_do_not_refuse_each_other() {
    for processes in [1, 4, 12] {
        let (mut stage, clients) = stage::<12>();
        for (client, node) in clients.iter().flat_map(|client| [0, 1, 2].map(|node| (client, node))) {
            stage.world.slow(client.host, Host::Node(node), TTL / 50);
        }
        let try_read = |client: &Client| {
            client.start(async |caller| caller.locks.read(NAME).ttl(TTL * 30).try_acquire().await)
        };
        let calls: Vec<_> = clients[..processes].iter().cycle().take(12).map(try_read).collect();
        let guards: Vec<_> = calls.iter().map(|call| stage.finish(call).unwrap()).collect();
        assert!(guards.iter().all(|guard| guard.is_held()));
        stage.assert_safe();
    }
}

#[test]
fn of_many_readers_that_do_not_wait_only_those_without_a_slot_are_refused() {
    let (mut stage, [client]) = stage();
    let results = stage.call(&client, async |caller| {
        join_all((0..40).map(|_| caller.locks.read(NAME).ttl(TTL * 30).try_acquire())).await
    });
    let (admitted, refused) = results.split_at(MAX_READERS as usize);
    assert!(admitted.iter().all(Result::is_ok), "{admitted:?}");
    refused.iter().for_each(|result| assert_contended(result, NAME));
}

#[test]
fn a_reader_that_does_not_wait_reports_one_attempt() {
    let (mut stage, [writer, reader]) = stage();
    let _held = stage.call(&writer, async |caller| caller.locks.write(NAME).ttl(TTL * 30).await.unwrap());
    let refused =
        stage.call(&reader, async |caller| caller.locks.read(NAME).try_acquire().await.unwrap_err());
    assert!(refused.to_string().contains(", 1 attempt)"), "{refused}");
}

#[test]
fn eight_readers_of_one_client_enter_within_five_round_trips() {
    let (mut stage, [client]) = stage();
    stage.call(&client, async |caller| {
        let (locks, clock) = (&caller.locks, &caller.clock);
        // The nodes load their scripts on first use.
        locks.write(NAME).await.unwrap().downgrade().await.unwrap().release().await;
        let begun = clock.now();
        let _plain = locks.acquire("plain").await.unwrap();
        let (round_trip, begun) = (clock.now().since(begun), clock.now());
        let guards = join_all((0..8).map(async |_| locks.read(NAME).await.unwrap())).await;
        let round_trips = clock.now().since(begun).div_duration_f64(round_trip);
        assert!(round_trips <= 5.0, "{round_trips}");
        assert!(
            guards.iter().all(|guard| guard.barrier().is_some() && guard.barrier() == guards[0].barrier())
        );
    });
    stage.assert_safe();
}

#[test]
fn readers_with_different_limits_do_not_share_the_gate() {
    let (mut stage, [client]) = stage();
    stage.call(&client, async |caller| {
        let read = || caller.locks.read(NAME);
        for other in [read().max_hold(TTL), read().ttl(TTL / 2)] {
            let guards = join_all([read(), other].map(async |request| request.await.unwrap())).await;
            assert_ne!(guards[0].barrier(), guards[1].barrier());
        }
    });
}

#[test]
fn a_shared_gate_admits_no_reader_ahead_of_a_writer() {
    let (mut stage, [client]) = stage();
    let (early, writing, late) = ([read(&client), read(&client)], write(&client), read(&client));
    let early = early.map(|call| stage.finish(&call));
    assert_waits(&mut stage, &late);
    drop(early);
    let writer = stage.finish(&writing);
    assert!(late.borrow().is_none());
    drop(writer);
    assert!(stage.finish(&late).is_held());
}

#[test]
fn cancelling_a_reader_at_any_step_leaves_the_others_their_gate() {
    let (mut stage, [client]) = stage();
    for (steps, cancelled) in (1..12).flat_map(|steps| [(steps, 0), (steps, 1)]) {
        stage.call(&client, async move |caller| {
            let reader = async |index| {
                let limit = if index == cancelled { MOMENT / 30 * steps } else { MOMENT * 2 };
                let read = tokio::time::timeout(limit, caller.locks.read(NAME)).await;
                assert!(index == cancelled || matches!(read, Ok(Ok(_))), "after {steps} steps: {read:?}");
            };
            join_all((0..3).map(reader)).await;
            assert!(caller.locks.drain(MOMENT).await);
        });
        assert_eq!(held(&mut stage, &client), [""; 0], "after {steps} steps");
    }
}

#[test]
fn a_writer_that_is_paused_while_it_waits_queues_again() {
    let (mut stage, [early, writer, late]) = stage();
    let first = stage.finish(&read(&early));
    let writing = write(&writer);
    stage.pass(MOMENT);
    stage.world.pauses(writer.host).pause(2 * TTL.as_micros() as u64);
    let second = stage.finish(&read(&late));
    drop(first);
    assert_waits(&mut stage, &writing);
    drop(second);
    assert!(stage.finish(&writing).is_held());
    stage.assert_safe();
}

#[test]
fn a_cancelled_writer_leaves_no_lock() {
    let (mut stage, [reader, writer]) = stage();
    let guard = stage.finish(&read(&reader));
    for after in (1..10).map(|steps| MOMENT / 30 * steps) {
        stage.call(&writer, async move |caller| {
            assert!(tokio::time::timeout(after, caller.locks.write(NAME)).await.is_err());
            assert!(caller.locks.drain(MOMENT).await);
        });
        assert_eq!(held(&mut stage, &writer), [guard.resource()], "after {after:?}");
    }
}

#[test]
fn an_uncontended_acquisition_takes_three_round_trips() {
    let (mut stage, [client]) = stage();
    stage.call(&client, async |caller| {
        let (locks, clock) = (&caller.locks, &caller.clock);
        // The nodes load their scripts on first use.
        locks.write(NAME).await.unwrap().release().await;
        locks.read(NAME).await.unwrap().release().await;
        let begun = clock.now();
        let _plain = locks.acquire("plain").await.unwrap();
        let round_trip = clock.now().since(begun);
        for (writes, ttl) in [(true, TTL), (false, TTL), (true, TTL * 60), (false, TTL * 60)] {
            let begun = clock.now();
            let guard = match writes {
                true => locks.write(NAME).ttl(ttl).await.unwrap().into_inner(),
                false => locks.read(NAME).ttl(ttl).await.unwrap().into_inner(),
            };
            let taken = clock.now().since(begun);
            assert!(
                taken <= round_trip * 3,
                "writes: {writes}, {taken:?}, and a round trip is {round_trip:?}"
            );
            guard.release().await;
        }
    });
}
