//! The waits of locked updates, in virtual time.

#![expect(clippy::disallowed_methods, reason = "Tokio's clock is paused")]

use tokio::time::Instant;

use super::*;
use crate::service::virtual_clock::VirtualClock;

const QUEUE: &str = "k";

/// With an update that holds the lock.
fn queues() -> UpdateQueues<()> {
    let queues = UpdateQueues::new(Arc::new(VirtualClock(Instant::now())), true);
    take_turn(queues.join(QUEUE, None));
    queues
}

fn take_turn(mut entry: Entry<'_, ()>) {
    entry.begin();
    entry.take_turn(b"holder", Limits::DEFAULT.lease_age, None);
}

async fn wait_of(entry: &Entry<'_, ()>) -> Duration {
    let begun = Instant::now();
    entry.wait_unless_stalled().await;
    entry.move_on();
    begun.elapsed()
}

#[tokio::test(start_paused = true)]
async fn an_only_waiter_does_not_wait_for_a_write_that_may_go_to_another_server() {
    let queues = queues();
    assert_eq!(wait_of(&queues.join(QUEUE, None)).await, Duration::ZERO);
    queues.note_write(QUEUE, b"holder", 0);
    assert_eq!(wait_of(&queues.join(QUEUE, None)).await, STALL);
}

#[tokio::test(start_paused = true)]
async fn further_waiters_wait_for_a_stall_until_a_turn_has_ended_elsewhere() {
    let queues = queues();
    let first = queues.join(QUEUE, None);
    wait_of(&first).await;
    let second = queues.join(QUEUE, None);
    assert_eq!(wait_of(&second).await, STALL);
    first.end_current_turn();
    take_turn(first);
    assert_eq!(wait_of(&queues.join(QUEUE, None)).await, Duration::ZERO);
}
