//! A release's stores open, and the work that it left unfinished can be completed.

use std::assert_matches;
use std::time::Duration;

use redfence::memory::recipes::{Budget, BudgetError, Claim, Reservation, TaskError, TaskQueue};
use redfence::memory::{
    Change, Fence, Filter, Operation, PostgresStore, Query, Read, RedisStore, SharedMemory, SqliteStore,
    Store, StoreError, Written,
};
use redfence::{BackendId, FencingToken};
use redfence_testing::{DEADLINE, PostgresServer, live, require_nothing, require_postgres};

use crate::upgrade::{Fixture, Result};

pub(crate) const LONG_TTL: Duration = Duration::from_secs(600);

#[live(on = Fixture::with_schema(1), needs = require_nothing)]
async fn sqlite(fixture: Fixture) -> Result {
    let folder = tempfile::tempdir()?;
    let path = folder.path().join("store.sqlite");
    std::fs::copy(fixture.path("store.sqlite"), &path)?;
    // Every write of a released client begins with this statement.
    let old_client = rusqlite::Connection::open(&path)?;
    let old_write = || old_client.execute_batch("SELECT version FROM operation WHERE entry = 0");
    old_write()?;
    let store = SqliteStore::open(path).await?;
    assert!(old_write().is_err());
    assert_eq!(store.search(&Query::prefix("").near(vec![0.0, 3.0])).await?.entries[0].value, b"N");

    let other_length = store.write_document("up", Change::set(b"U"), Some(&[0.0, 0.0, 1.0])).await;
    assert_matches!(other_length, Err(StoreError::Dimension { stored: 2, given: 3 }));
    store.write_document("north-east", Change::set(b"NE"), Some(&[0.7, 0.7])).await?;
    let nearest = store.nearest(&[0.0, 1.0], 5).await?;
    let values: Vec<_> = nearest.iter().map(|found| String::from_utf8_lossy(&found.value)).collect();
    assert_eq!(values, ["N", "NE", "E"]);
    continue_work(fixture, "sqlite", SharedMemory::new(store)).await
}

#[live(on = Fixture::with_schema(1), needs = require_postgres)]
async fn postgres(fixture: Fixture) -> Result {
    let server = PostgresServer::start();
    let url = PostgresServer::url_at(server.addr(), "postgres");
    let (client, connection) = tokio_postgres::connect(&url, tokio_postgres::NoTls).await?;
    tokio::spawn(connection);
    client.batch_execute(&std::fs::read_to_string(fixture.path("store.sql"))?).await?;
    let old_write =
        r#"SET search_path = public; SELECT redfence_write('old', NULL, NULL, NULL, 'o', '{"n": 1}')"#;
    client.batch_execute(old_write).await?;
    let store = PostgresStore::open_within(&url, DEADLINE * 10).await?;
    assert!(format!("{:?}", client.batch_execute(old_write).await).contains("upgrade redfence"));
    let filter = Filter::parse(&serde_json::json!({"n": 1}))?;
    assert_eq!(store.search(&Query::prefix("").filter(filter)).await?.entries[0].key, "old");
    continue_work(fixture, "postgres", SharedMemory::new(store)).await
}

#[live(on = Fixture::with_schema(1))]
async fn redis(fixture: Fixture) -> Result {
    let server = fixture.redis("store.aof");
    // The write script of a released client does this before it changes anything.
    let old_write = || server.try_ask::<bool>(&["HEXISTS", "app:keys", "value"]);
    old_write()?;
    let mut keys: Vec<String> = server.ask(&["HKEYS", "app:keys"]);
    keys.sort();
    let store = RedisStore::open_within(&server.url(), "app:", DEADLINE * 10).await?;
    assert!(old_write().is_err());
    assert_eq!(store.keys("", None, 100).await?, keys);
    continue_work(fixture, "redis", SharedMemory::new(store)).await
}

pub(crate) async fn continue_work(fixture: Fixture, store: &str, memory: SharedMemory) -> Result {
    check_values(memory.store().as_ref(), fixture.token()).await?;
    check_budget(&Budget::new(memory.clone(), "budget"), &Reservation::known(fixture.reservation(store), 30))
        .await?;
    check_tasks(&TaskQueue::new(memory, "jobs")).await
}

async fn check_values(store: &dyn Store, seen: FencingToken) -> Result {
    let backend = BackendId::new("redlock");
    assert_eq!(store.backend().await?.as_ref(), Some(&backend));
    let [stale, next] = [seen.get() - 1, seen.get() + 1]
        .map(|token| Fence::new(backend.clone(), FencingToken::from_wire(token)));
    assert_eq!(store.write("value", Change::set(b"late").under(&stale)).await?, Written::Fenced { seen });
    assert_eq!(store.read("value", Some(&stale.for_lock("any"))).await?, Read::Fenced { seen });
    assert_eq!(store.search(&Query::prefix("").text("BUDGET 100")).await?.entries[0].key, "budget");
    let repeated = store.write("value", Change::set(b"first").by(Operation(1))).await?;
    assert_eq!(repeated, Written::Applied { version: 1 });
    assert_eq!(
        store.read("value", None).await?,
        Read::Value { value: b"\0\xff second".to_vec(), version: 2 }
    );
    let third = store.write("value", Change::set(b"third").under(&next).expecting(2)).await?;
    assert_eq!(third, Written::Applied { version: 3 });
    assert_eq!(store.read("removed", None).await?, Read::Missing { version: 2 });
    assert_eq!(store.write("new", Change::set(b"new")).await?, Written::Applied { version: 1 });
    Ok(())
}

pub(crate) async fn check_budget(budget: &Budget, open: &Reservation) -> Result {
    let refused = budget.reserve(64).await;
    assert_matches!(refused, Err(BudgetError::Exceeded { available: 63, limit: 100, .. }));
    budget.settle(open, 20).await?;
    assert_eq!(budget.reserve(64).await?.amount(), 64);
    let account = budget.account().await?;
    assert_eq!((account.spent, account.reserved()), (27, 64));
    Ok(())
}

pub(crate) async fn check_tasks(queue: &TaskQueue) -> Result {
    assert!(!queue.add("done", b"again").await?);
    assert_eq!(queue.open_tasks().await?, 3);
    let claim = |task: &str, number| Claim { task: task.to_owned(), payload: task.into(), number };
    let mut claims = Vec::new();
    while let Some(claim) = queue.claim("new worker", LONG_TTL).await? {
        claims.push(claim);
    }
    claims.sort_by_key(|claim| claim.number);
    assert_eq!(claims, [claim("waiting", 1), claim("expired", 2)]);
    let late = queue.complete(&claim("expired", 1)).await;
    assert_matches!(late, Err(TaskError::Stale { .. }));
    claims.push(claim("claimed", 1));
    for claim in &claims {
        queue.complete(claim).await?;
    }
    assert_eq!(queue.open_tasks().await?, 0);
    Ok(())
}
