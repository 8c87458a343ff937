//! What is stored since release 0.6.0: read versions, claim floors, task errors, tied reservations, refused
//! results, priorities, the models of embeddings, and the temporary files of updates.

use std::convert::Infallible;
use std::fs;
use std::path::Path;
use std::time::Duration;

use redfence::memory::recipes::{Budget, Claim, TaskError, TaskQueue};
use redfence::memory::{
    BackendId, Change, Committed, EmbeddingSource, Fence, Fetch, Priority, Put, Query, Read, SharedMemory,
    SourceState, SqliteStore, Store, Strategy, Written, new_operation,
};
use redfence::node::EmbeddedCluster;
use redfence::{DistributedLock, FencingToken};
use redfence_testing::{DEADLINE, Stopwatch, live, require_nothing};

use crate::upgrade::stores::LONG_TTL;
use crate::upgrade::{Fixture, Result, since_0_7_0};

/// The keys that every store has gained.
pub(crate) const KEYS: [&str; 3] = ["read/changed", "read/written", "tied"];

/// The keys that the stores with vector search have gained.
pub(crate) const MODELS: [&str; 3] = ["models/marked", "models/opted-out", "models/wide"];

/// The key that an MCP agent has read under its claim. Only that server interprets the record of the read;
/// `tests/upgrade/test_claim_reads.py` tests that.
pub(crate) const READ_UNDER_CLAIM: &str = "findings";

pub(crate) async fn check_store(fixture: Fixture, memory: &SharedMemory) -> Result {
    check_read_versions(memory.store().as_ref()).await?;
    check_priority(memory).await?;
    check_recipes(fixture, memory).await
}

/// An export has no read versions or priorities, and no embeddings of another dimension.
pub(crate) async fn check_export(fixture: Fixture, memory: &SharedMemory) -> Result {
    let store = memory.store().as_ref();
    check_sources(store, SourceState::Outdated).await?;
    assert_eq!(awaiting_repair(store, "wide").await?[..2], ["models/marked", "models/wide"]);
    check_recipes(fixture, memory).await
}

async fn check_recipes(fixture: Fixture, memory: &SharedMemory) -> Result {
    check_claim_floors(&TaskQueue::new(memory.clone(), "floors")).await?;
    check_uncounted_claims(fixture, memory).await?;
    check_task_errors(&TaskQueue::new(memory.clone(), "errors")).await?;
    check_tied_reservation(memory).await?;
    check_refused_results(memory).await
}

/// Token 20 has read both keys at version 1. Another writer has then changed one, and the holder the other.
async fn check_read_versions(store: &dyn Store) -> Result {
    let reader = Fence::new(BackendId::new("redlock"), FencingToken::from_wire(20)).for_lock("reader");
    let write = async |key| store.write(key, Change::set(b"new").under(&reader)).await;
    let fenced = Written::Fenced { seen: FencingToken::from_wire(21) };
    assert_eq!(write("read/changed").await?, fenced);
    assert_eq!(store.read("read/changed", None).await?, value(b"by another", 2));

    assert_eq!(write("read/written").await?, Written::Applied { version: 3 });
    store.write("read/written", Change::set(b"by another")).await?;
    assert_eq!(write("read/written").await?, fenced);
    assert_eq!(store.read("read/written", None).await?, value(b"by another", 4));
    Ok(())
}

/// The priority delays other updates until its own update gives it up.
async fn check_priority(memory: &SharedMemory) -> Result {
    let store = memory.store().as_ref();
    let priority = Priority::of(store, "contended").ok_or("no transactions")?;
    let held = Committed::Conflict { index: 0, version: 1, value: Some(b"slow update".to_vec()) };
    assert_eq!(store.commit(&[priority.check()], new_operation()).await?, held);
    assert!(!priority.try_take(store, "contended", b"new update", LONG_TTL).await?);

    let patience = Duration::from_millis(200);
    let impatient = memory.clone().lock_timeout(patience);
    let started = Stopwatch::start();
    let change = |_| async { Ok::<_, Infallible>(b"new".to_vec()) };
    let updated = impatient.update("contended", Strategy::Optimistic, change).await?;
    assert!(started.elapsed() >= patience, "the update has not waited");
    assert_eq!(updated.version, 1);

    priority.give_up(store, b"slow update").await?;
    assert!(priority.try_take(store, "contended", b"new update", LONG_TTL).await?);
    Ok(())
}

/// A name that is added again continues above its claims and the versions of its record.
async fn check_claim_floors(queue: &TaskQueue) -> Result {
    for (task, last_claim, next_claim) in [("purged", 3, 8), ("cancelled", 1, 3), ("evicted", 1, 3)] {
        assert!(queue.add(task, b"").await?, "{task}");
        let current = claim_next(queue).await?;
        assert_eq!(current, claim(task, next_claim));
        let late = queue.complete(&claim(task, last_claim)).await;
        assert!(matches!(late, Err(TaskError::Stale { .. })), "{task}: {late:?}");
        queue.complete(&current).await?;
    }
    Ok(())
}

/// Neither the numbers of a cancelled task nor an interrupted claim count, so each task has two attempts left.
async fn check_uncounted_claims(fixture: Fixture, memory: &SharedMemory) -> Result {
    // Earlier releases began a task's numbers at a multiple of its limit on attempts.
    let added_again = if fixture.is_since_0_9_0() { [4, 5] } else { [5, 6] };
    for (name, attempts, numbers) in [("added again", 1, added_again), ("interrupted", 0, [2, 3])] {
        let queue = TaskQueue::new(memory.clone(), name);
        let open = queue.list_open(None, 10).await?.tasks;
        assert!(matches!(&open[..], [task] if task.claims == attempts), "{name}: {open:?}");
        for number in numbers {
            assert_eq!(claim_next(&queue).await?, claim("task", number), "{name}");
            queue.give_back(&claim("task", number)).await?;
        }
        let dead = queue.dead_tasks(None, 10).await?.tasks;
        assert!(matches!(&dead[..], [task] if task.attempts == attempts + 2), "{name}: {dead:?}");
    }
    Ok(())
}

/// The listings show each error, also after the dead task is retried.
async fn check_task_errors(queue: &TaskQueue) -> Result {
    let fatal = Some("no \"café\"\nin line 2");
    let dead = queue.dead_tasks(None, 10).await?.tasks;
    let errors: Vec<_> = dead.iter().map(|task| (task.task.as_str(), task.error.as_deref())).collect();
    assert_eq!(errors, [("dead", fatal)]);

    assert!(queue.retry("dead").await?);
    let open = queue.list_open(None, 10).await?.tasks;
    let errors: Vec<_> = open.iter().map(|task| (task.task.as_str(), task.error.as_deref())).collect();
    let expired = Some("the claim of slow worker expired");
    assert_eq!(errors, [("dead", fatal), ("delayed", Some("rate limited")), ("expired", expired)]);
    Ok(())
}

/// The reservation of 20 is charged when its claim ends, and not for its age.
async fn check_tied_reservation(memory: &SharedMemory) -> Result {
    let budget = Budget::new(memory.clone(), "tied");
    assert_eq!(budget.settle_abandoned(Duration::ZERO).await?, 0);
    let during = budget.account().await?;
    assert_eq!((during.spent, during.reserved()), (0, 20));
    TaskQueue::new(memory.clone(), "paid").give_back(&claim("task", 1)).await?;
    let after = budget.account().await?;
    assert_eq!((after.spent, after.reserved()), (20, 0));
    Ok(())
}

/// The reservation that refused the results has ended, so only their receipt refuses a delayed copy.
async fn check_refused_results(memory: &SharedMemory) -> Result {
    let queue = TaskQueue::new(memory.clone(), "refused");
    let results = [Put::set("refused", b"result").yielding()];
    let copy = queue.idempotent("refused-1").complete_with(&claim("task", 1), &results).await;
    assert!(matches!(&copy, Err(TaskError::Reserved { key }) if key == "refused"), "{copy:?}");
    assert_eq!(memory.store().read("refused", None).await?, Read::Missing { version: 0 });
    queue.idempotent("refused-2").complete_with(&claim("task", 1), &results).await?;
    assert_eq!(memory.store().read("refused", None).await?, value(b"result", 1));
    Ok(())
}

/// The model `length` has two dimensions, like the store, and `wide` has three.
pub(crate) async fn check_models(fixture: Fixture, store: &dyn Store) -> Result {
    check_sources(store, SourceState::Current).await?;
    assert_eq!(ranked(store, "models/", "wide", &[16.0, 1.0, 2.0]).await?, ["models/wide"]);
    assert_eq!(ranked(store, "models/", "length", &[16.0, 1.0]).await?, [""; 0]);
    let mut for_wide = vec!["models/marked", "notes/current", "notes/outdated", "notes/result"];
    for_wide.extend(fixture.is_since_0_7_0().then_some(since_0_7_0::PIECES));
    assert_eq!(awaiting_repair(store, "wide").await?, for_wide);

    let current = store.read(&EmbeddingSource::model_key(), None).await?;
    assert!(matches!(&current, Read::Value { value, .. } if value == b"wide"), "{current:?}");
    Ok(())
}

/// Each value has its source, which decides whether it is ranked and whether it is repaired.
async fn check_sources(store: &dyn Store, wide: SourceState) -> Result {
    // A digest is the first half of the text's SHA-256.
    for (key, state, model, digest) in [
        ("models/marked", SourceState::Outdated, "", ""),
        ("models/opted-out", SourceState::OptedOut, "", ""),
        ("models/wide", wide, "wide", "2eadfd69bb7609b50a1dde9f0114f565"),
        ("notes/current", SourceState::Current, "length", "97b0560280ed60a5a1eaa1bc45492543"),
        ("notes/outdated", SourceState::Outdated, "length", "2a36430635e7505479f0ba76c491f1fe"),
        ("notes/result", SourceState::Current, "length", "8ef99d17b420fd37a306ac016be950ca"),
    ] {
        let read = store.fetch(key, Fetch::default().with_embeddings()).await?;
        let Read::Value { value: entry, .. } = read else { Err(format!("{key}: {read:?}"))? };
        let source = entry.source.ok_or(key)?;
        assert_eq!(
            (source.state, source.model.as_str(), source.digest.as_str()),
            (state, model, digest),
            "{key}"
        );
    }
    assert_eq!(ranked(store, "notes/", "length", &[8.0, 1.0]).await?, ["notes/result", "notes/current"]);
    assert_eq!(ranked(store, "notes/", "another", &[8.0, 1.0]).await?, [""; 0]);
    assert_eq!(awaiting_repair(store, "length").await?, ["models/marked", "models/wide", "notes/outdated"]);
    Ok(())
}

/// The keys that a query of this model finds, nearest first.
async fn ranked(store: &dyn Store, prefix: &str, model: &str, vector: &[f32]) -> Result<Vec<String>> {
    let mut query = Query::prefix(prefix).near(vector.to_vec());
    query.model = Some(model.to_owned());
    keys_found(store, &query).await
}

/// The keys whose embeddings a server with this model must compute.
async fn awaiting_repair(store: &dyn Store, model: &str) -> Result<Vec<String>> {
    let mut query = Query::prefix("");
    query.outdated_for = Some(model.to_owned());
    keys_found(store, &query).await
}

async fn keys_found(store: &dyn Store, query: &Query) -> Result<Vec<String>> {
    Ok(store.search(query).await?.entries.into_iter().map(|entry| entry.key).collect())
}

/// A process of 0.5.0 raises a mark, and leaves the version that the former token has read in `lock_read`.
#[live(on = Fixture::since_0_6_0(), needs = require_nothing)]
async fn sqlite_ignores_the_read_version_of_a_replaced_mark(fixture: Fixture) -> Result {
    let folder = tempfile::tempdir()?;
    let path = folder.path().join("store.sqlite");
    fs::copy(fixture.path("store.sqlite"), &path)?;
    let raise = "REPLACE INTO lock_mark SELECT id, 'reader', 30, 0 FROM entry WHERE key = 'read/changed'";
    assert_eq!(rusqlite::Connection::open(&path)?.execute(raise, [])?, 1);

    let store = SqliteStore::open(path).await?;
    let holder = Fence::new(BackendId::new("redlock"), FencingToken::from_wire(30)).for_lock("reader");
    let written = store.write("read/changed", Change::set(b"new").under(&holder)).await?;
    assert_eq!(written, Written::Applied { version: 3 });
    Ok(())
}

/// An update removes the temporary file of its own target, whichever language has left it, and no other.
#[live(on = Fixture::since_0_6_0(), needs = require_nothing)]
async fn an_update_removes_the_temporary_file_of_a_killed_one(fixture: Fixture) -> Result {
    let folder = tempfile::tempdir()?;
    let mut names = names_in(&fixture.path("files"))?;
    for name in &names {
        fs::copy(fixture.path("files").join(name), folder.path().join(name))?;
    }
    let nodes = EmbeddedCluster::start(3).await?;
    let locks =
        DistributedLock::builder().nodes(nodes.urls()).ttl(LONG_TTL).node_timeout(DEADLINE).build()?;

    // The names of the temporary files sort first, in the order of their targets.
    for target in ["by-edit.md", "by-python.md"] {
        let temporary = names.remove(0);
        assert!(temporary.starts_with(&format!(".{target}.")), "{temporary}");
        let path = folder.path().join(target);
        locks.update_file(&path, |text: Option<String>| text.unwrap_or_default() + "second line\n").await?;
        assert_eq!(fs::read_to_string(&path)?, "first line\nsecond line\n");
        assert_eq!(names_in(folder.path())?, names);
    }
    Ok(())
}

fn names_in(folder: &Path) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(folder)? {
        names.push(entry?.file_name().to_string_lossy().into_owned());
    }
    names.sort_unstable();
    Ok(names)
}

async fn claim_next(queue: &TaskQueue) -> Result<Claim> {
    Ok(queue.claim("new worker", LONG_TTL).await?.ok_or("no task")?)
}

fn claim(task: &str, number: u32) -> Claim {
    Claim { task: task.to_owned(), payload: Vec::new(), number }
}

fn value(value: &[u8], version: u64) -> Read<Vec<u8>> {
    Read::Value { value: value.to_vec(), version }
}
