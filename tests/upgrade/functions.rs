//! A PostgreSQL store keeps the functions of the release that created it, until the owner of its tables opens it.

use std::time::Duration;

use redfence::FencingToken;
use redfence::memory::{
    BackendId, Change, Expiry, Fence, Fetch, PostgresStore, Put, Read, Store, Written, new_operation,
};
use redfence_testing::{DEADLINE, PostgresServer, eventually_async, live, require_postgres};

use crate::upgrade::{Fixture, Result, since_0_7_0};

const CREATE_USER: &str = "CREATE USER app;
    GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public TO app";

/// What a client of the store's release sends to write `total` under the locks `orders/0` to `orders/39`, with the token 5.
const WRITES_OF_40_LOCKS: &str = "SELECT count(*) FROM generate_series(0, 39) n, LATERAL redfence_commit(
      '10000', uuid_send(gen_random_uuid()), 'redlock', NULL, 0, '{total}', '{set}', '{x}', '{NULL}', '{x}', '{NULL}',
      '{5}', ARRAY[('orders/' || n)::bytea], '{0}', '{}', '{f}', '{NULL}', ARRAY[''::bytea], '{f}', '{0}', '{NULL}',
      '{NULL}', '{NULL}', '{f}', '{6}')
    WHERE answer = 'ok'";

/// The releases whose functions record no read versions.
fn with_old_functions() -> Vec<Fixture> {
    Fixture::with_schema(2).into_iter().filter(|fixture| !fixture.is_since_0_6_0()).collect()
}

/// The releases whose functions record an expiry like a removal.
fn without_expiries() -> Vec<Fixture> {
    Fixture::with_schema(2).into_iter().filter(|fixture| !fixture.is_since_0_7_0()).collect()
}

#[live(on = with_old_functions(), needs = require_postgres)]
async fn postgres_functions(fixture: Fixture) -> Result {
    let server = PostgresServer::start();
    let user = open_as_user(fixture, &server).await?;
    assert!(has_old_functions(&user).await?);
    // Under these functions, a holder's write would erase the update that follows its read.
    assert_eq!(user.write("before", Change::set(b"update")).await?, Written::Applied { version: 1 });
    let refusals = [
        user.read("before", Some(&fence(5))).await.map(drop),
        user.write("before", Change::set(b"holder").under(&fence(5))).await.map(drop),
        user.write("before", Change::remove().under(&fence(5)).expecting(1)).await.map(drop),
    ];
    for refusal in refusals {
        let error = refusal.expect_err("a fenced call is refused");
        assert!(
            !error.is_retryable() && error.with_causes().contains("redfence memory upgrade"),
            "{error:?}"
        );
    }
    assert_eq!(user.read("before", None).await?, Read::Value { value: b"update".to_vec(), version: 1 });

    let url = PostgresServer::url_at(server.addr(), "postgres");
    let owner = PostgresStore::open_within(&url, DEADLINE * 10).await?;
    for (key, store) in [("owner", &owner), ("user", &user)] {
        assert!(!has_old_functions(store).await?, "{key}");
        assert_eq!(
            write_after_an_update(store, key).await?,
            Written::Fenced { seen: fence(6).token },
            "{key}"
        );
        assert_eq!(store.read(key, None).await?, Read::Value { value: b"update".to_vec(), version: 1 });
    }
    // The tokens that the old functions recorded still count.
    let earlier = Fence::new(BackendId::new("redlock"), FencingToken::from_wire(4));
    assert_eq!(owner.read("value", Some(&earlier)).await?, Read::Fenced { seen: fixture.token() });
    Ok(())
}

#[live(on = Fixture::since_0_6_0(), needs = require_postgres)]
async fn postgres_functions_protect_without_the_owner(fixture: Fixture) -> Result {
    let server = PostgresServer::start();
    let user = open_as_user(fixture, &server).await?;
    assert!(!has_old_functions(&user).await?);
    assert_eq!(write_after_an_update(&user, "key").await?, Written::Fenced { seen: fence(6).token });
    assert_eq!(user.read("key", None).await?, Read::Value { value: b"update".to_vec(), version: 1 });
    Ok(())
}

#[live(on = without_expiries(), needs = require_postgres)]
async fn postgres_tells_an_expiry_from_a_removal_once_the_owner_has_opened_it(fixture: Fixture) -> Result {
    let server = PostgresServer::start();
    let user = open_as_user(fixture, &server).await?;
    assert!(!reports_an_expiry(&user, "before").await?);
    PostgresStore::open_within(&PostgresServer::url_at(server.addr(), "postgres"), DEADLINE * 10).await?;
    assert!(reports_an_expiry(&user, "after").await?);
    Ok(())
}

#[live(on = Fixture::since_0_7_0(), needs = require_postgres)]
async fn postgres_knows_expiries_and_the_table_of_marks_without_the_owner(fixture: Fixture) -> Result {
    let server = PostgresServer::start();
    let user = open_as_user(fixture, &server).await?;
    assert!(reports_an_expiry(&user, "key").await?);
    since_0_7_0::check_marks(&user).await
}

/// Release 0.8.0 has changed only `redfence_begin`, so that a busy key's writes stay fast.
#[live(on = Fixture::since_0_7_0(), needs = require_postgres)]
async fn postgres_offers_the_optional_upgrade_only_for_the_functions_of_0_7_0(fixture: Fixture) -> Result {
    let server = PostgresServer::start();
    let user = open_as_user(fixture, &server).await?;
    let expected: &[&str] = if fixture.release == "0.7.0" { &["store-upgrade-optional"] } else { &[] };
    assert_eq!(offered_upgrades(&user).await?, expected);
    PostgresStore::open_within(&PostgresServer::url_at(server.addr(), "postgres"), DEADLINE * 10).await?;
    assert_eq!(offered_upgrades(&user).await?, Vec::<String>::new());
    Ok(())
}

#[live(on = Fixture::with_schema(2), needs = require_postgres)]
async fn postgres_keeps_the_marks_of_many_locks_across_the_upgrade(fixture: Fixture) -> Result {
    let server = PostgresServer::start();
    let user = open_as_user(fixture, &server).await?;
    let of_order = |order: u64, token| fence(token).for_lock(&format!("orders/{order}"));
    assert_eq!(server.sql(WRITES_OF_40_LOCKS), "40");
    PostgresStore::open_within(&PostgresServer::url_at(server.addr(), "postgres"), DEADLINE * 10).await?;
    for order in 40..80 {
        // The first write after the upgrade is under a lock whose mark is in the crowded row.
        let holder = if order == 40 { of_order(39, 5) } else { of_order(order, 5) };
        user.write("total", Change::set(b"x").under(&holder)).await?;
    }
    for order in (0..79).filter(|order| *order != 40) {
        assert_eq!(
            user.read("total", Some(&of_order(order, 4))).await?,
            Read::Fenced { seen: fence(5).token }
        );
        let stale = user.write("total", Change::set(b"y").under(&of_order(order, 5))).await?;
        assert_eq!(stale, Written::Fenced { seen: fence(6).token }, "order {order}");
    }
    Ok(())
}

async fn reports_an_expiry(store: &dyn Store, key: &str) -> Result<bool> {
    let brief = Put::set(key, b"x").expiry(Expiry::After(Duration::from_millis(1)));
    store.commit(&[brief], new_operation()).await?;
    eventually_async(DEADLINE, || async {
        matches!(store.read(key, None).await, Ok(Read::Missing { version: 2 }))
    })
    .await;
    Ok(store.is_expiry(key, 2).await?)
}

/// Restores the release's store, and opens it with a role that does not own its tables.
async fn open_as_user(fixture: Fixture, server: &PostgresServer) -> Result<PostgresStore> {
    let url = PostgresServer::url_at(server.addr(), "postgres");
    let (client, connection) = tokio_postgres::connect(&url, tokio_postgres::NoTls).await?;
    tokio::spawn(connection);
    client.batch_execute(&std::fs::read_to_string(fixture.path("store.sql"))?).await?;
    client.batch_execute(CREATE_USER).await?;
    let user_url = format!("postgres://app@{}/postgres", server.addr());
    Ok(PostgresStore::open_within(&user_url, DEADLINE * 10).await?)
}

async fn has_old_functions(store: &dyn Store) -> Result<bool> {
    Ok(store.check().await?.iter().any(|finding| finding.code == "store-functions"))
}

async fn offered_upgrades(store: &dyn Store) -> Result<Vec<String>> {
    let codes = store.check().await?.into_iter().map(|finding| finding.code.to_owned());
    Ok(codes.filter(|code| code.starts_with("store-upgrade")).collect())
}

/// A holder reads a new key, another writer updates it, and the holder renews its reservation and writes.
async fn write_after_an_update(store: &dyn Store, key: &str) -> Result<Written<Vec<u8>>> {
    let holder = fence(5);
    assert_eq!(store.read(key, Some(&holder)).await?, Read::Missing { version: 0 });
    assert_eq!(store.write(key, Change::set(b"update").expecting(0)).await?, Written::Applied { version: 1 });
    store.fetch(key, Fetch::default().under(&holder).renewing(Duration::from_secs(1))).await?;
    Ok(store.write(key, Change::set(b"holder").under(&holder)).await?)
}

fn fence(token: u64) -> Fence {
    Fence::new(BackendId::new("redlock"), FencingToken::from_wire(token)).for_lock("lock")
}
