//! Several locks at once (`R23`) and the read-write lock (`R24`), in virtual time.

mod breaks;
mod leader_value;
mod manual;
mod min_hold;
mod rwlock;
mod several;

use std::time::Duration;

use redfence::AcquireError;

use crate::stage::{Client, Stage};

const TTL: Duration = Duration::from_secs(1);

/// Long enough for a few round trips.
const MOMENT: Duration = Duration::from_millis(150);

/// Three nodes and `N` connected clients.
fn stage<const N: usize>() -> (Stage, [Client; N]) {
    let mut stage = Stage::new(3, N);
    let clients = [(); N].map(|()| stage.client(|builder| builder.ttl(TTL)));
    clients.iter().for_each(|client| stage.warm(client, TTL));
    (stage, clients)
}

/// The names of the locks that have a key on any node.
fn held(stage: &mut Stage, client: &Client) -> Vec<String> {
    let listing = stage.call(client, async |caller| caller.locks.list().await);
    listing.locks.into_keys().collect()
}

#[track_caller]
fn assert_contended<T: std::fmt::Debug>(result: &Result<T, AcquireError>, name: &str) {
    assert!(
        matches!(result, Err(AcquireError::Contended { resource, .. }) if resource == name),
        "{result:?}"
    );
}

#[test]
fn a_long_name_is_reported_with_its_own_length_and_limit() {
    let (mut stage, [client]) = stage();
    let result = stage.call(&client, async |caller| caller.locks.semaphore(&"s".repeat(1012), 2).await);
    assert_eq!(result.unwrap_err(), redfence::ConfigError::LongResource { bytes: 1012, max: 1011 }.into());
}
