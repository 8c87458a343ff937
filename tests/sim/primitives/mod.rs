//! Several locks at once (`R23`) and the read-write lock (`R24`), in virtual time.

mod breaks;
mod leader_value;
mod manual;
mod min_hold;
mod rwlock;
mod several;

use std::assert_matches;
use std::time::Duration;

use redfence::AcquireError;

use crate::harness::{Client, Harness};

const TTL: Duration = Duration::from_secs(1);

/// Long enough for a few round trips.
const SETTLE_TIME: Duration = Duration::from_millis(150);

/// Three nodes and `N` connected clients.
fn harness<const N: usize>() -> (Harness, [Client; N]) {
    let mut harness = Harness::new(3, N);
    let clients = [(); N].map(|()| harness.client(|builder| builder.ttl(TTL)));
    clients.iter().for_each(|client| harness.warm_up(client, TTL));
    (harness, clients)
}

/// The names of the locks that have a key on any node.
fn held_locks(harness: &mut Harness, client: &Client) -> Vec<String> {
    let listing = harness.call(client, async |caller| caller.locks.list().await);
    listing.locks.into_keys().collect()
}

#[track_caller]
fn assert_contended<T: std::fmt::Debug>(result: &Result<T, AcquireError>, name: &str) {
    assert_matches!(result, Err(AcquireError::Contended { resource: lock_name, .. }) if lock_name == name);
}

#[test]
fn a_long_name_is_reported_with_its_own_length_and_limit() {
    let (mut harness, [client]) = harness();
    let result = harness.call(&client, async |caller| caller.locks.semaphore("s".repeat(1012), 2).await);
    assert_eq!(result.unwrap_err(), redfence::ConfigError::LongResource { bytes: 1012, max: 1011 }.into());
}
