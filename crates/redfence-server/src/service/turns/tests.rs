//! Two servers on one store, in virtual time.

#![expect(clippy::disallowed_methods, reason = "Tokio's clock is paused")]

use std::pin::pin;
use std::task::{Context, Waker};

use redfence::FencingToken;
use redfence::memory::{BackendId, Change, Fence, Fetch, InProcessStore};
use tokio::time::Instant;

use super::*;
use crate::service::virtual_clock::VirtualClock;

const KEY: &str = "k";
const WAIT: Duration = Duration::from_secs(5);
const HOUR: Duration = Duration::from_secs(3600);
const LONG: Wanted = Wanted { length: HOUR, request: Request::new(false) };

fn servers() -> (Turns, Turns) {
    let store: Arc<dyn Store> = Arc::new(InProcessStore::default());
    let server = || Turns::new(Arc::clone(&store), Arc::new(VirtualClock(Instant::now())));
    (server(), server())
}

fn is_ready(work: impl Future) -> bool {
    pin!(work).poll(&mut Context::from_waker(Waker::noop())).is_ready()
}

async fn duration_of(work: impl Future) -> Duration {
    let begun = Instant::now();
    work.await;
    begun.elapsed()
}

#[tokio::test(start_paused = true)]
async fn turns_begin_in_order_when_the_previous_one_ends() {
    let (turns, _) = servers();
    turns.begin(KEY, b"a", None, WAIT).await.unwrap();
    let mut second = Box::pin(turns.begin(KEY, b"b", None, WAIT));
    let mut third = Box::pin(turns.begin(KEY, b"c", None, WAIT));
    turns.queues.end_turn(KEY, b"c");
    assert!(!is_ready(&mut second) && !is_ready(&mut third));
    assert!(is_ready(turns.begin(KEY, b"a", None, WAIT)), "a resent read has its turn");
    assert!(is_ready(turns.begin("other", b"d", None, WAIT)));
    turns.queues.end_turn(KEY, b"a");
    assert!(!is_ready(&mut third));
    assert!(is_ready(second));
    assert_eq!(duration_of(third).await, SHORT_TURN);
}

#[tokio::test(start_paused = true)]
async fn a_write_through_another_server_ends_the_turn() {
    let (turns, other) = servers();
    turns.begin(KEY, b"a", None, WAIT).await.unwrap();
    turns.queues.note_read(KEY, b"a", 0);
    other.store.write(KEY, Change::set(b"1")).await.unwrap();
    assert_eq!(duration_of(turns.begin(KEY, b"b", None, WAIT)).await, FIRST_PAUSE);
}

#[tokio::test(start_paused = true)]
async fn one_update_has_the_priority_until_it_gives_it_up() {
    let (turns, other) = servers();
    turns.begin(KEY, b"a", Some(LONG), WAIT).await.unwrap();
    other.give_up(KEY, b"b").await;
    assert!(turns.begin(KEY, b"b", None, WAIT).await.is_err());
    assert!(other.begin(KEY, b"b", Some(LONG), WAIT).await.is_err());
    other.give_up(KEY, b"a").await;
    assert!(other.begin(KEY, b"b", Some(LONG), WAIT).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn a_priority_yields_to_a_lock_holder() {
    let (turns, other) = servers();
    turns.begin(KEY, b"a", Some(LONG), WAIT).await.unwrap();
    assert_eq!(duration_of(turns.give_way(KEY)).await, SHORT_TURN);
    turns.give_up(KEY, b"a").await;
    let fence = Fence::new(BackendId::new("test"), FencingToken::from_wire(1));
    turns.store.fetch(KEY, Fetch::default().under(&fence).reserving(HOUR)).await.unwrap();
    assert!(other.begin(KEY, b"b", Some(LONG), WAIT).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn abandoned_turns_do_not_accumulate() {
    let (turns, _) = servers();
    for number in 0..1000 {
        turns.begin(&number.to_string(), b"a", None, WAIT).await.unwrap();
        tokio::time::advance(SHORT_TURN).await;
    }
    assert!(turns.queues.len() < 10);
}

#[tokio::test(start_paused = true)]
async fn an_update_that_has_kept_its_priority_does_not_queue_behind_its_waiters() {
    let (turns, _) = servers();
    turns.begin(KEY, b"a", Some(LONG), WAIT).await.unwrap();
    turns.queues.end_turn(KEY, b"a");
    let mut waiter = Box::pin(turns.begin(KEY, b"b", Some(LONG), HOUR));
    assert!(!is_ready(&mut waiter));
    assert_eq!(turns.begin(KEY, b"a", Some(LONG), WAIT).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn a_renewal_extends_the_turn_unless_the_maximum_hold_is_over() {
    for (max_hold, expected) in [(HOUR * 2, HOUR * 2), (Duration::ZERO, HOUR)] {
        let (turns, _) = servers();
        turns.begin(KEY, b"a", Some(LONG), WAIT).await.unwrap();
        turns.renew(&[KEY], b"a", HOUR * 2, max_hold).await.unwrap();
        assert_eq!(turns.queues.time_left(KEY, b"a"), expected);
    }
}

fn client(name: &str) -> Arc<str> {
    Arc::from(name)
}

/// Gives `a` a turn in which it has read version 0.
async fn first_turn() -> Turns {
    let (turns, _) = servers();
    turns.begin(KEY, b"a", None, WAIT).await.unwrap();
    turns.queues.note_read(KEY, b"a", 0);
    turns
}

fn end_with_write(turns: &Turns, name: &[u8], version: u64) {
    turns.queues.note_write(KEY, name, version - 1);
    turns.queues.pass_on(KEY, name, &client("team"), version, Some(b"value"), None);
    turns.queues.end_turn(KEY, name);
}

#[tokio::test(start_paused = true)]
async fn only_an_heir_of_the_same_client_inherits_the_value() {
    for (heir_of, inherits) in [(Some("team"), true), (Some("other"), false), (None, false)] {
        let turns = first_turn().await;
        let mut next = Box::pin(turns.begin_as_heir(KEY, b"b", None, WAIT, heir_of.map(client)));
        assert!(!is_ready(&mut next));
        end_with_write(&turns, b"a", 1);
        let inherited = next.await.unwrap().map(|written| (written.version, written.value));
        assert_eq!(inherited, inherits.then(|| (1, b"value".to_vec())), "{heir_of:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_update_that_arrives_during_the_write_reads_for_itself() {
    let turns = first_turn().await;
    turns.queues.note_write(KEY, b"a", 0);
    let mut next = Box::pin(turns.begin_as_heir(KEY, b"b", None, WAIT, Some(client("team"))));
    assert!(!is_ready(&mut next));
    end_with_write(&turns, b"a", 1);
    assert!(next.await.unwrap().is_none());
}

#[tokio::test(start_paused = true)]
async fn one_read_serves_twelve_updates() {
    let turns = first_turn().await;
    let mut waiting = Vec::new();
    for name in [b"b"; 24] {
        let mut next = Box::pin(turns.begin_as_heir(KEY, name, None, WAIT, Some(client("team"))));
        assert!(!is_ready(&mut next));
        waiting.push(next);
    }
    end_with_write(&turns, b"a", 1);
    let mut reads = Vec::new();
    for (version, next) in (1..).zip(waiting) {
        if next.await.unwrap().is_none() {
            reads.push(version);
            turns.queues.note_read(KEY, b"b", version);
        }
        end_with_write(&turns, b"b", version + 1);
    }
    assert_eq!(reads, [12, 24]);
}
