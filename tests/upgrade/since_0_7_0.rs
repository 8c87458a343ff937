//! What is stored since release 0.7.0: the marks of many locks, recorded expiries, removal notes, task states, renewed
//! priorities and their notices, the outcomes of writes, opt-outs on Redis, and embedded pieces.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use redfence::FencingToken;
use redfence::memory::recipes::{Claim, TaskError, TaskQueue, TaskState};
use redfence::memory::{
    BackendId, Change, Entry, Fence, Fetch, Idempotency, KeyedWrite, Priority, Put, Query, Read,
    SharedMemory, SourceState, Store, Written, removed_keys,
};

use crate::upgrade::stores::LONG_TTL;
use crate::upgrade::{Fixture, Result};

/// The keys that every store has gained.
pub(crate) const KEYS: [&str; 7] = [
    "conditional",
    "marks/checked",
    "marks/read",
    "marks/written",
    "private",
    "transfer/from",
    "transfer/to",
];

/// The keys of a server's transaction. Only a server computes the digest in its receipt;
/// `tests/upgrade/test_transactions.py` tests that.
pub(crate) const TRANSACTION: [&str; 2] = ["accounts/a", "accounts/b"];

/// The text that a server has embedded in pieces. Only the stores with vector search have it.
pub(crate) const PIECES: &str = "pieces/long";

/// How many locks have used each key below `marks/`. PostgreSQL has the marks of the first 32 in `redfence_mark`.
const LOCKS: u64 = 40;

const CENTURY: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// The Unix time of every change in the queue `states`.
const CHANGED_AT: Duration = Duration::from_secs(1_700_000_000);

pub(crate) async fn check_store(memory: &SharedMemory) -> Result {
    let store = memory.store().as_ref();
    check_marks(store).await?;
    check_removal_notes(store).await?;
    check_held_keys(store).await?;
    check_values_and_tasks(memory).await
}

/// An export has no operation IDs, so only the outcome in its receipt confirms a write.
pub(crate) async fn check_export(fixture: Fixture, memory: &SharedMemory) -> Result {
    let store = memory.store().as_ref();
    let unconditional =
        Idempotency::new("write-1", "request").commit(store, Put::set("once", b"once")).await?;
    assert_eq!(unconditional, KeyedWrite::Applied { version: 0 });
    assert_eq!(entry(store, "once").await?.version, 1);
    check_pieces(fixture, store).await?;
    check_values_and_tasks(memory).await
}

async fn check_values_and_tasks(memory: &SharedMemory) -> Result {
    let store = memory.store().as_ref();
    let source = entry(store, "private").await?.source;
    assert_eq!(source.map(|source| source.state), Some(SourceState::OptedOut));
    check_conditional_write(store).await?;
    check_update_all(memory).await?;
    let queue = TaskQueue::new(memory.clone(), "states");
    check_task_receipts(&queue).await?;
    check_task_states(&queue).await?;
    check_retry_after_permanent_failure(&queue).await
}

pub(crate) async fn check_marks(store: &dyn Store) -> Result {
    check_stale_marks(store, "marks/written", LOCKS).await?;
    check_stale_marks(store, "marks/checked", 1).await?;
    check_read_marks(store).await?;
    check_recorded_expiry(store).await
}

/// The last lock has written the key, which is at `version`. Every other mark is stale, and still refuses a smaller
/// token.
async fn check_stale_marks(store: &dyn Store, key: &str, version: u64) -> Result {
    let unnamed = Fence::new(BackendId::new("redlock"), FencingToken::from_wire(199));
    assert_eq!(store.read(key, Some(&unnamed)).await?, Read::Fenced { seen: holder(0).token }, "{key}");
    for order in 0..LOCKS - 1 {
        let earlier = order_fence(order, 199 - order);
        let seen = holder(order).token;
        assert_eq!(store.read(key, Some(&earlier)).await?, Read::Fenced { seen }, "{key}: {order}");
        assert_eq!(write(store, key, order).await?, stale(order), "{key}: {order}");
    }
    assert_eq!(write(store, key, LOCKS - 1).await?, Written::Applied { version: version + 1 }, "{key}");
    Ok(())
}

/// The first 20 locks have read version 1, and the others version 2.
async fn check_read_marks(store: &dyn Store) -> Result {
    for order in 0..20 {
        assert_eq!(write(store, "marks/read", order).await?, stale(order), "{order}");
    }
    assert_eq!(write(store, "marks/read", 20).await?, Written::Applied { version: 3 });
    assert_eq!(write(store, "marks/read", 21).await?, stale(21));
    Ok(())
}

/// The store tells the expiry from a removal, and a lock that has read the expired value has missed no write.
async fn check_recorded_expiry(store: &dyn Store) -> Result {
    assert!(store.is_expiry("marks/expired", 2).await?);
    assert!(!store.is_expiry("removed", 2).await?);
    assert_eq!(write(store, "marks/expired", 0).await?, Written::Applied { version: 3 });
    Ok(())
}

/// The note names `ended` and `reused` at version 2, and not `later`.
async fn check_removal_notes(store: &dyn Store) -> Result {
    let forget = async |removed_for| -> Result<_> {
        let report = removed_keys::forget(store, "sessions/", removed_for, &mut |_| ()).await?;
        Ok((report.forgotten, report.skipped, report.noted))
    };
    assert_eq!(forget(CENTURY).await?, (0, 0, 0));
    assert_eq!(forget(Duration::ZERO).await?, (1, 1, 2));
    for (key, version) in [("sessions/ended", 0), ("sessions/reused", 4), ("sessions/later", 2)] {
        assert_eq!(store.read(key, None).await?, Read::Missing { version }, "{key}");
    }
    Ok(())
}

/// The notices name the held keys, and only the update that has the priorities can renew them.
async fn check_held_keys(store: &dyn Store) -> Result {
    let keys = ["held/a", "held/b"];
    let [with_priority, reserved] = Priority::noted_keys(store, "").await?;
    assert_eq!(with_priority, ["contended", "held/a", "held/b"]);
    assert_eq!(reserved, ["reserved"]);
    for key in keys {
        assert!(Priority::take_all(store, &[key], b"new update", LONG_TTL).await?.is_err(), "{key}");
    }
    assert!(!Priority::renew_all(store, &keys, b"new update", LONG_TTL, CENTURY).await?);
    assert!(Priority::renew_all(store, &keys, b"slow update", LONG_TTL, CENTURY).await?);
    Ok(())
}

async fn check_conditional_write(store: &dyn Store) -> Result {
    let put = Put::set("conditional", b"once").expecting(0);
    let write = async |request| Idempotency::new("write-2", request).commit(store, put).await;
    assert_eq!(write("request").await?, KeyedWrite::Applied { version: 1 });
    assert_eq!(write("another request").await?, KeyedWrite::Reused);
    assert_eq!(entry(store, "conditional").await?.version, 1);
    Ok(())
}

/// A repetition succeeds without a call of its function.
async fn check_update_all(memory: &SharedMemory) -> Result {
    memory
        .update_all(["transfer/to", "transfer/from"])
        .idempotent(Idempotency::new("transfer-1", "request"))
        .run_json(async |_| Err::<BTreeMap<String, i64>, _>(std::io::Error::other("it has run again")))
        .await?;
    for (key, balance) in [("transfer/from", "-10"), ("transfer/to", "10")] {
        let stored = entry(memory.store().as_ref(), key).await?;
        assert_eq!((&stored.value[..], stored.version), (balance.as_bytes(), 1), "{key}");
    }
    Ok(())
}

/// The claims of the first two calls have ended, so only their receipts confirm them.
async fn check_task_receipts(queue: &TaskQueue) -> Result {
    queue.idempotent("postpone-1").postpone(&claim("postponed", 1), CENTURY, Some("rate limited")).await?;
    queue.idempotent("fail-1").fail_permanently(&claim("permanent", 1), "invalid input").await?;
    let reused = queue.idempotent("fail-1").fail(&claim("permanent", 1), "invalid input").await;
    assert!(matches!(reused, Err(TaskError::KeyReused)), "{reused:?}");

    let claimed =
        queue.idempotent("claim-3").claim_in_detail("old worker", CENTURY).await?.ok_or("no task")?;
    assert_eq!((claimed.claim, claimed.attempt), (claim("claimed", 3), Some(2)));
    Ok(())
}

async fn check_task_states(queue: &TaskQueue) -> Result {
    for (task, state, attempts, error) in [
        ("postponed", TaskState::Delayed, 0, Some("rate limited")),
        ("permanent", TaskState::Dead, 1, Some("invalid input")),
        ("claimed", TaskState::Claimed, 2, None),
        ("waiting", TaskState::Waiting, 0, None),
    ] {
        let status = queue.status(task).await?.ok_or(task)?;
        assert_eq!(
            (status.state, status.attempts, status.error.as_deref(), status.since),
            (state, attempts, error, Some(UNIX_EPOCH + CHANGED_AT)),
            "{task}"
        );
    }
    Ok(())
}

/// The task has died in the first of three attempts, and gets all three again.
async fn check_retry_after_permanent_failure(queue: &TaskQueue) -> Result {
    assert!(queue.cancel("waiting").await?);
    assert!(queue.retry("permanent").await?);
    for number in 2..=4 {
        assert_eq!(queue.claim("new worker", LONG_TTL).await?, Some(claim("permanent", number)));
        queue.give_back(&claim("permanent", number)).await?;
    }
    assert_eq!(queue.status("permanent").await?.map(|status| status.state), Some(TaskState::Dead));
    Ok(())
}

/// The model `length` has given each piece the vector `[length, 1]`, and a search uses the nearest.
pub(crate) async fn check_pieces(fixture: Fixture, store: &dyn Store) -> Result {
    let long = entry(store, PIECES).await?;
    let lengths: &[f32] = if fixture.is_since_0_9_0() {
        &[494.0, 504.0, 504.0, 504.0, 306.0]
    } else {
        &[1019.0, 1008.0, 285.0]
    };
    assert_eq!(long.embeddings, Vec::from_iter(lengths.iter().map(|length| [*length, 1.0])));
    let source = long.source.ok_or("no source")?;
    assert_eq!((source.state, source.model.as_str()), (SourceState::Current, "length"));

    let mut query = Query::prefix("pieces/").near(vec![0.0, 1.0]);
    query.model = Some("length".to_owned());
    let found = store.search(&query).await?.entries;
    let score = found.first().and_then(|entry| entry.score).ok_or("not ranked")?;
    let of_last_piece = 1.0 / f64::from(lengths[lengths.len() - 1]).hypot(1.0);
    assert!((score - of_last_piece).abs() < 1e-5, "{score}");
    Ok(())
}

async fn entry(store: &dyn Store, key: &str) -> Result<Entry> {
    match store.fetch(key, Fetch::default().with_embeddings()).await? {
        Read::Value { value, .. } => Ok(value),
        other => Err(format!("{key}: {other:?}").into()),
    }
}

/// The holder of the lock `orders/N` that the store has seen.
fn holder(order: u64) -> Fence {
    order_fence(order, 200 - order)
}

fn order_fence(order: u64, token: u64) -> Fence {
    Fence::new(BackendId::new("redlock"), FencingToken::from_wire(token)).for_lock(&format!("orders/{order}"))
}

async fn write(store: &dyn Store, key: &str, order: u64) -> Result<Written<Vec<u8>>> {
    Ok(store.write(key, Change::set(b"new").under(&holder(order))).await?)
}

/// The refusal of a stale holder, whose mark rises by one.
fn stale(order: u64) -> Written<Vec<u8>> {
    Written::Fenced { seen: FencingToken::from_wire(201 - order) }
}

fn claim(task: &str, number: u32) -> Claim {
    Claim { task: task.to_owned(), payload: Vec::new(), number }
}
