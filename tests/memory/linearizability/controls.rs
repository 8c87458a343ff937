//! The checker accepts a correct history, and rejects it after one reply is changed to that of a faulty store.

use redfence_proto::FencingToken;
use redfence_proto::memory::fencing::{LockToken, Reading};

use super::checker::{Allowances, is_linearizable};
use super::history::{Call, Event, History};
use super::request::{Reply, Request, Write};
use crate::fixture::StoreKind;
use crate::support::live;

const HOLDER: Option<LockToken<'static>> = Some(LockToken { lock: "x", token: FencingToken::from_wire(4) });
const READ: Request = Request::UNFENCED_READ;

/// A call from `start` to `end`, which are both its times and its positions.
fn call(start: usize, end: usize, request: Request, reply: Reply) -> Call {
    Call { end: Some((event(end), reply)), ..open(start, request) }
}

fn open(start: usize, request: Request) -> Call {
    Call { client: 0, request, start: event(start), end: None }
}

fn event(position: usize) -> Event {
    Event { position, time: position as i64 }
}

fn write(id: u64, conditions: Write) -> Request {
    Request::Write(Write { id, ..conditions })
}

fn set(id: u64) -> Request {
    write(id, Write::default())
}

fn update(id: u64, expected: u64) -> Request {
    write(id, Write { expected: Some(expected), ..Write::default() })
}

/// Writes version 1, which expires between 101 and 102.
fn expiring() -> Call {
    call(1, 2, write(1, Write { ttl: Some(100), ..Write::default() }), applied(1))
}

const fn applied(version: u64) -> Reply {
    Reply::Applied { version, replayed: false }
}

const fn value(value: u64, version: u64) -> Reply {
    Reply::Value { value, version, deadline: None }
}

fn passes(calls: &[Call], allowances: Allowances) -> bool {
    is_linearizable(&History { calls: calls.to_vec(), failures: 0 }, allowances)
}

/// The calls are linearizable, but not if the last one has the reply `wrong`.
#[track_caller]
fn assert_rejects(calls: &[Call], wrong: Reply) {
    assert!(passes(calls, Allowances::default()), "the correct history is rejected");
    let mut doctored = calls.to_vec();
    doctored.last_mut().and_then(|call| call.end.as_mut()).expect("a reply").1 = wrong;
    assert!(!passes(&doctored, Allowances::default()), "{wrong:?} is accepted");
}

#[live(on = [StoreKind::InProcess])]
async fn a_holder_that_erases_an_update_is_not_linearizable(_: StoreKind) {
    let calls = [
        call(1, 2, Request::Read { token: HOLDER, reading: Reading::Plain }, Reply::Missing { version: 0 }),
        call(3, 4, update(1, 0), applied(1)),
        call(5, 6, write(2, Write { token: HOLDER, ..Write::default() }), Reply::Fenced { seen: 5 }),
    ];
    assert_rejects(&calls, applied(2));
}

#[live(on = [StoreKind::InProcess])]
async fn an_expiry_that_shares_its_version_is_not_linearizable(_: StoreKind) {
    let renewal = call(99, 110, update(2, 1), applied(2));
    assert_rejects(&[expiring(), renewal, call(104, 112, READ, value(2, 2))], Reply::Missing { version: 2 });
    let expiry = call(104, 105, READ, Reply::Missing { version: 2 });
    let refusal = call(99, 110, update(2, 1), Reply::Conflict { value: None, version: 2 });
    assert_rejects(&[expiring(), expiry, refusal], applied(2));
}

#[live(on = [StoreKind::InProcess])]
async fn an_expiry_at_the_wrong_time_is_not_linearizable(_: StoreKind) {
    let alive = |deadline| Reply::Value { value: 1, version: 1, deadline: Some(deadline) };
    let expired = Reply::Missing { version: 2 };
    assert_rejects(&[expiring(), call(99, 100, READ, alive(102))], expired);
    assert_rejects(&[expiring(), call(102, 103, READ, expired)], alive(102));
    let touch = call(50, 51, Request::Touch, Reply::Touched);
    assert_rejects(&[expiring(), touch, call(60, 61, READ, alive(150))], alive(102));
    assert_rejects(&[expiring(), touch, call(120, 121, READ, alive(151))], expired);
}

#[live(on = [StoreKind::InProcess])]
async fn a_version_that_returns_to_0_is_not_linearizable(_: StoreKind) {
    let calls = [expiring(), call(110, 111, READ, Reply::Missing { version: 2 })];
    assert_rejects(&calls, Reply::Missing { version: 0 });
}

#[live(on = [StoreKind::InProcess])]
async fn an_open_write_that_is_repeated_or_undone_is_not_linearizable(_: StoreKind) {
    let missing = Reply::Missing { version: 0 };
    let lost = open(1, set(1));
    assert_rejects(&[lost, call(2, 3, READ, missing)], value(2, 1));
    let late =
        [lost, call(2, 3, READ, missing), call(4, 5, READ, value(1, 1)), call(6, 7, READ, value(1, 1))];
    assert_rejects(&late, missing);
    assert_rejects(&[lost, call(2, 3, set(1), Reply::Applied { version: 1, replayed: true })], applied(2));
}
