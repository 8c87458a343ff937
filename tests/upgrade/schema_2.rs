//! Stores with schema 2 open without a migration, and keep everything that this schema added. The same holds
//! for an imported export, and for a PostgreSQL store of 0.5.0 or earlier once its functions are replaced.
//!
//! An operation ID can expire after an hour, so the tests make each store appear freshly written.

use std::assert_matches;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use redfence::FencingToken;
use redfence::memory::recipes::{Budget, BudgetError, Claim, Reservation, TaskQueue};
use redfence::memory::{
    BackendId, Change, Committed, Entry, Fence, Fetch, Filter, Idempotency, KeyedWrite, PostgresStore, Put,
    Query, Read, SharedMemory, SqliteStore, Store, StoreOptions, StoreUrl, Written, dump, new_operation,
};
use redfence_testing::{
    DEADLINE, PostgresServer, live, require_nothing, require_own_clock, require_pgvector, require_postgres,
};
use serde_json::{Value, json};

use crate::upgrade::stores::{self, LONG_TTL};
use crate::upgrade::{Fixture, Result, since_0_5_0, since_0_6_0, since_0_7_0};

#[live(on = Fixture::with_schema(2), needs = require_nothing)]
async fn sqlite(fixture: Fixture) -> Result {
    let folder = tempfile::tempdir()?;
    let path = folder.path().join("store.sqlite");
    std::fs::copy(fixture.path("store.sqlite"), &path)?;
    if fixture.is_since_0_4_0() {
        rusqlite::Connection::open(&path)?
            .execute("UPDATE applied SET recorded = unixepoch() * 1000000", [])?;
    }
    let store = open(StoreUrl::Sqlite(path)).await?;
    check_vector_search(store.as_ref()).await?;
    continue_work(fixture, "sqlite", store).await
}

#[live(on = Fixture::with_schema(2), needs = require_postgres)]
async fn postgres(fixture: Fixture) -> Result {
    let server = PostgresServer::start();
    continue_work(fixture, "postgres", restore(fixture, &server, "store.sql").await?).await
}

#[live(on = Fixture::with_schema(2), needs = require_pgvector)]
async fn pgvector(fixture: Fixture) -> Result {
    let server = PostgresServer::start_with_pgvector();
    let store = restore(fixture, &server, "store-pgvector.sql").await?;
    check_vector_search(store.as_ref()).await?;
    continue_work(fixture, "pgvector", store).await
}

#[live(on = Fixture::with_schema(2), needs = require_own_clock)]
async fn redis(fixture: Fixture) -> Result {
    let server = fixture.redis_after_recording("store.aof");
    continue_work(fixture, "redis", open(StoreUrl::Redis(server.url())).await?).await
}

/// The export was taken from the SQLite store.
#[live(on = Fixture::with_schema(2), needs = require_nothing)]
async fn export(fixture: Fixture) -> Result {
    let released = std::fs::read_to_string(fixture.path("export.jsonl"))?;
    let memory = SharedMemory::new(SqliteStore::open_in_memory().await?);
    let store = memory.store().as_ref();
    dump::import(store, released.as_bytes(), drop).await?;

    let mut exported = Vec::new();
    dump::export(store, "", &mut exported, drop).await?;
    let lines =
        |text: &str| text.lines().map(serde_json::from_str).collect::<serde_json::Result<Vec<Value>>>();
    assert_eq!(lines(str::from_utf8(&exported)?)?, lines(&released)?);

    let binary = Read::Value { value: b"\0\xff second".to_vec(), version: 2 };
    assert_eq!(store.read("value", None).await?, binary);
    check_vector_search(store).await?;
    check_metadata(store).await?;
    check_dead_tasks(&TaskQueue::new(memory.clone(), "limited")).await?;
    if fixture.is_since_0_4_0() {
        check_delayed_tasks(&TaskQueue::new(memory.clone(), "delayed")).await?;
    }
    if fixture.is_since_0_5_0() {
        since_0_5_0::check_results(&memory).await?;
        since_0_5_0::check_backoff(&memory).await?;
    }
    if fixture.is_since_0_6_0() {
        since_0_6_0::check_export(fixture, &memory).await?;
    }
    if fixture.is_since_0_7_0() {
        since_0_7_0::check_export(fixture, &memory).await?;
    }
    check_repeated_calls(&memory).await?;
    let reservation = Reservation::known(fixture.reservation("sqlite"), 30);
    stores::check_budget(&Budget::new(memory.clone(), "budget"), &reservation).await?;
    stores::check_tasks(&TaskQueue::new(memory, "jobs")).await
}

async fn restore(fixture: Fixture, server: &PostgresServer, file: &str) -> Result<Arc<dyn Store>> {
    let url = PostgresServer::url_at(server.addr(), "postgres");
    let (client, connection) = tokio_postgres::connect(&url, tokio_postgres::NoTls).await?;
    tokio::spawn(connection);
    client.batch_execute(&std::fs::read_to_string(fixture.path(file))?).await?;
    if fixture.is_since_0_4_0() {
        client.batch_execute("UPDATE public.redfence_operation SET recorded = now()").await?;
    }
    // Older functions take no call under a lock until the owner has replaced them.
    if !fixture.is_since_0_6_0() {
        PostgresStore::open_within(&url, DEADLINE * 10).await?;
    }
    open(StoreUrl::Postgres(url)).await
}

/// Fails if the store would have to be created or migrated.
async fn open(url: StoreUrl) -> Result<Arc<dyn Store>> {
    Ok(url.open_with("app:", &StoreOptions::default().timeout(DEADLINE * 10).existing_only()).await?)
}

async fn continue_work(fixture: Fixture, name: &str, store: Arc<dyn Store>) -> Result {
    let mut keys =
        vec!["budget", "dated", "east", "metered", "north", "once", "renewable", "shared", "value"];
    let has_vector_search = matches!(name, "sqlite" | "pgvector");
    if fixture.is_since_0_5_0() {
        keys.extend(since_0_5_0::RESULTS);
        if has_vector_search {
            keys.extend(since_0_5_0::NOTES);
        }
    }
    if fixture.is_since_0_6_0() {
        keys.extend(since_0_6_0::KEYS);
        if has_vector_search {
            keys.extend(since_0_6_0::MODELS);
            since_0_6_0::check_models(fixture, store.as_ref()).await?;
        }
        // On Redis, the MCP server has a store of its own, under another prefix.
        if name != "redis" {
            keys.push(since_0_6_0::READ_UNDER_CLAIM);
        }
    } else if fixture.is_since_0_5_0() && has_vector_search {
        since_0_5_0::check_digests(fixture, store.as_ref()).await?;
    }
    if fixture.is_since_0_7_0() {
        keys.extend(since_0_7_0::KEYS);
        if has_vector_search {
            keys.push(since_0_7_0::PIECES);
            since_0_7_0::check_pieces(fixture, store.as_ref()).await?;
        }
        if name != "redis" {
            keys.extend(since_0_7_0::TRANSACTION);
        }
    }
    keys.sort_unstable();
    assert_eq!(store.keys("", None, 100).await?, keys);
    // A read would record the expiry, and leave nothing to purge.
    assert_eq!(store.purge_expired(10).await?, 1);
    assert_eq!(store.read("lapsed", None).await?, Read::Missing { version: 2 });
    check_metadata(store.as_ref()).await?;
    check_tokens_per_lock(store.as_ref()).await?;
    check_repeated_write(store.as_ref()).await?;
    let memory = SharedMemory::shared(store);
    check_dead_tasks(&TaskQueue::new(memory.clone(), "limited")).await?;
    if fixture.is_since_0_4_0() {
        check_delayed_tasks(&TaskQueue::new(memory.clone(), "delayed")).await?;
    }
    if fixture.is_since_0_5_0() {
        since_0_5_0::check_results(&memory).await?;
        since_0_5_0::check_backoff(&memory).await?;
        since_0_5_0::check_import_mark(memory.store().as_ref()).await?;
    }
    if fixture.is_since_0_6_0() {
        since_0_6_0::check_store(fixture, &memory).await?;
    }
    if fixture.is_since_0_7_0() {
        since_0_7_0::check_store(&memory).await?;
    }
    check_repeated_calls(&memory).await?;
    stores::continue_work(fixture, name, memory).await
}

async fn entry(store: &dyn Store, key: &str) -> Result<Entry> {
    match store.fetch(key, Fetch::default().with_embeddings()).await? {
        Read::Value { value, .. } => Ok(value),
        other => Err(format!("{key}: {other:?}").into()),
    }
}

async fn check_vector_search(store: &dyn Store) -> Result {
    for (near, expected) in [([1.0, 0.1], ["east", "north"]), ([-1.0, -0.1], ["north", "east"])] {
        let page = store.search(&Query::prefix("").near(near.to_vec())).await?;
        let keys = page.entries.iter().map(|entry| entry.key.as_str());
        let is_computed = |key: &&str| since_0_5_0::NOTES.contains(key) || *key == since_0_7_0::PIECES;
        let nearest: Vec<_> = keys.filter(|key| !is_computed(key)).take(2).collect();
        assert_eq!(nearest, expected);
    }
    Ok(())
}

async fn check_metadata(store: &dyn Store) -> Result {
    let north = entry(store, "north").await?;
    assert_eq!(north.embeddings, [[0.0, 1.0], [-0.5, 0.25]]);
    assert!(north.created_at.is_some() && north.updated_at == north.created_at, "{north:?}");
    assert_eq!((north.expires_at, north.ttl), (None, None));

    let dated = entry(store, "dated").await?;
    let year_2150 = UNIX_EPOCH + Duration::from_secs(5_680_281_600);
    assert_eq!((&dated.value[..], dated.expires_at, dated.ttl), (&b"two\nlines"[..], Some(year_2150), None));

    let renewable = entry(store, "renewable").await?;
    let century = Duration::from_secs(100 * 365 * 24 * 3600);
    assert_eq!(renewable.ttl, Some(century));
    let lifetime =
        renewable.expires_at.ok_or("no expiry")?.duration_since(renewable.updated_at.ok_or("no time")?)?;
    // An export rounds the deadline up to a millisecond.
    assert_eq!(lifetime.as_millis(), century.as_millis());

    let found = store.search(&Query::prefix("").filter(Filter::parse(&json!({"n": 1}))?)).await?;
    assert_eq!(found.entries.iter().map(|entry| &entry.key).collect::<Vec<_>>(), ["renewable"]);
    Ok(())
}

/// Lock `a` wrote `shared` with token 10, and then lock `b` with token 5.
async fn check_tokens_per_lock(store: &dyn Store) -> Result {
    let write = async |lock, token| {
        let fence = Fence::new(BackendId::new("redlock"), FencingToken::from_wire(token)).for_lock(lock);
        store.write("shared", Change::set(b"new").under(&fence)).await
    };
    let fenced = |seen| Written::Fenced { seen: FencingToken::from_wire(seen) };
    assert_eq!(write("a", 9).await?, fenced(10));
    assert_eq!(write("b", 4).await?, fenced(5));
    let overtaken = write("a", 10).await?;
    assert_matches!(overtaken, Written::Fenced { .. });
    assert_eq!(write("b", 5).await?, Written::Applied { version: 3 });

    let yielding = store.commit(&[Put::set("reserved", b"new").yielding()], new_operation()).await?;
    assert_eq!(yielding, Committed::Reserved { index: 0 });
    Ok(())
}

async fn check_repeated_write(store: &dyn Store) -> Result {
    // The key itself also remembers the write. Forget it, so that only the idempotency record remains.
    store.forget("once").await?;
    let write =
        async |request| Idempotency::new("write-1", request).commit(store, Put::set("once", b"once")).await;
    assert_eq!(write("request").await?, KeyedWrite::Applied { version: 1 });
    assert_eq!(write("another request").await?, KeyedWrite::Reused);
    assert_eq!(store.read("once", None).await?, Read::Missing { version: 0 });
    Ok(())
}

async fn check_repeated_calls(memory: &SharedMemory) -> Result {
    let budget = Budget::new(memory.clone(), "metered");
    let reservation = budget.idempotent("reserve-1").reserve(4).await?;
    let reused = budget.idempotent("reserve-1").reserve(5).await;
    assert_matches!(reused, Err(BudgetError::KeyReused));
    budget.settle(&reservation, 3).await?;
    let account = budget.account().await?;
    assert_eq!((account.spent, account.reserved()), (3, 0));

    let queue = TaskQueue::new(memory.clone(), "keyed");
    let claim =
        queue.idempotent("claim-1").claim("old worker", Duration::from_secs(100 * 365 * 24 * 3600)).await?;
    assert_eq!(claim, Some(Claim { task: "task".to_owned(), payload: b"payload".to_vec(), number: 1 }));
    Ok(())
}

async fn check_dead_tasks(queue: &TaskQueue) -> Result {
    let dead = async || -> Result<Vec<_>> {
        let tasks = queue.dead_tasks(None, 10).await?.tasks;
        Ok(tasks.into_iter().map(|dead| (dead.task, dead.payload, dead.attempts)).collect())
    };
    let task = |name: &str, attempts| (name.to_owned(), name.as_bytes().to_vec(), attempts);
    assert_eq!(dead().await?, [task("dead", 1)]);

    let last_attempt = queue.claim("new worker", LONG_TTL).await?.ok_or("no task")?;
    queue.give_back(&last_attempt).await?;
    assert_eq!(dead().await?, [task("dead", 1), task("failing", 2)]);

    assert!(queue.retry("dead").await?);
    let retried = queue.claim("new worker", LONG_TTL).await?.ok_or("no task")?;
    assert_eq!((retried.task.as_str(), retried.number), ("dead", 2));
    Ok(())
}

/// Both tasks were delayed by a century.
async fn check_delayed_tasks(queue: &TaskQueue) -> Result {
    assert_eq!(queue.claim("new worker", LONG_TTL).await?, None);
    let year_2120 = UNIX_EPOCH + Duration::from_secs(4_733_510_400);
    let open = queue.list_open(None, 10).await?.tasks;
    assert!(open.iter().all(|task| task.delayed_until > Some(year_2120) && !task.claimed), "{open:?}");
    let found: Vec<_> =
        open.iter().map(|task| (task.task.as_str(), &task.payload[..], task.claims)).collect();
    assert_eq!(found, [("added", &b"added"[..], 0), ("given back", &b"given back"[..], 1)]);
    Ok(())
}
