//! Creating the schema, privileges, passwords and TLS.

use std::assert_matches;
use std::sync::Arc;

use redfence::credentials::Credentials;
use redfence::lock::report::{NodeAnswer, NodeError};
use redfence::{AcquireError, DistributedLock};

use crate::postgres::database::{NAME, Session, TTL, acquire, builder, locks, release, token, url};
use crate::postgres::fence::fence;
use crate::postgres::support::{
    DEADLINE, LOCKED_USER, PgBouncer, PostgresServer, live, require_pgbouncer, require_postgres,
};

/// The permanent error that an acquisition reports without waiting.
async fn permanent_error(locks: &DistributedLock) -> NodeError {
    let error = locks.acquire_timeout(NAME, DEADLINE).await.expect_err("refused");
    assert_matches!(error, AcquireError::Unusable { .. });
    match error.report().and_then(|report| report.iter().next()).map(|node| &node.answer) {
        Some(NodeAnswer::Failed(error)) => error.clone(),
        _ => panic!("no cause: {error}"),
    }
}

#[live(multi_thread, needs = require_pgbouncer)]
async fn clients_that_start_together_create_one_schema() {
    let server = PostgresServer::start();
    let pooler = PgBouncer::start(server.addr(), "transaction", 4);
    server.sql("ALTER ROLE tester SET default_transaction_isolation = 'repeatable read'");
    let urls = [url(server.addr()), url(pooler.addr())];
    let first_client = locks(&urls[0]);
    assert!(first_client.admin().readiness().await.is_ready() && first_client.list().await.failed.is_empty());
    assert_eq!(server.sql("SELECT to_regnamespace('redfence_lock')"), "", "reading creates nothing");

    let mut attempts = tokio::task::JoinSet::new();
    for url in urls.iter().cycle().take(10) {
        attempts.spawn(locks(url).lock(NAME).try_acquire());
    }
    let mut outcomes = attempts.join_all().await;
    outcomes.retain(|outcome| !matches!(outcome, Err(AcquireError::Contended { .. })));
    let [Ok(guard)] = &outcomes[..] else { panic!("one holder expected: {outcomes:?}") };
    assert_eq!(first_client.list().await.locks.len(), 1);

    // A running client creates a dropped schema again.
    server.sql("DROP SCHEMA redfence_lock CASCADE");
    assert!(token(&first_client.try_acquire(NAME).await.expect("free")) > token(guard));
    assert_eq!(server.sql("SELECT count(*) FROM pg_tables WHERE schemaname = 'public'"), "0");
}

#[live(multi_thread, needs = require_postgres)]
async fn the_statement_that_repairs_emptied_tables_drops_nothing() {
    let server = PostgresServer::start();
    let running = locks(&url(server.addr()));
    let earlier = acquire(&running).await;
    let earlier_token = token(&earlier);
    release(earlier).await;
    server.sql("CREATE VIEW holders AS SELECT name FROM redfence_lock.entry");
    server.sql("TRUNCATE redfence_lock.version, redfence_lock.counter, redfence_lock.entry");

    let error = locks(&url(server.addr())).try_acquire(NAME).await.expect_err("no version").to_string();
    server.sql(error.split('`').nth(1).unwrap_or_else(|| panic!("no statement: {error}")));
    assert!(token(&acquire(&locks(&url(server.addr()))).await) > earlier_token);
    assert_eq!(server.sql("SELECT to_regclass('holders')"), "holders");
}

#[live(multi_thread, needs = require_postgres)]
async fn a_newer_schema_is_refused() {
    let server = PostgresServer::start();
    let running = locks(&url(server.addr()));
    release(acquire(&running).await).await;
    server.sql("UPDATE redfence_lock.version SET version = 2; DROP FUNCTION redfence_lock.enter");
    for locks in [running, locks(&url(server.addr()))] {
        let error = permanent_error(&locks).await;
        assert_matches!(&error, NodeError::NewerFormat(text) if text.contains("version 2"));
    }
}

#[live(multi_thread, needs = require_postgres)]
async fn the_documented_privileges_suffice() {
    let server = PostgresServer::start();
    server.sql("CREATE ROLE app LOGIN; CREATE ROLE other LOGIN");
    let url = |role| format!("postgres://{role}@{}/postgres", server.addr());
    let (app, other) = (locks(&url("app")), locks(&url("other")));
    let error = permanent_error(&app).await;
    assert_matches!(&error, NodeError::Denied(text) if text.contains("CREATE on the database"));
    server.sql("CREATE SCHEMA redfence_lock AUTHORIZATION app");
    release(acquire(&app).await).await;

    assert_matches!(permanent_error(&other).await, NodeError::Denied(_));
    let page = include_str!("../../../docs/operations/postgres.md");
    server.sql(&page.lines().filter(|line| line.starts_with("GRANT ")).collect::<String>());
    let guard = acquire(&other).await;
    Session::open(&url("other")).await.run(&fence(&guard)).await;
    guard.extend(TTL / 4).await.expect("held");
    release(guard).await;
    assert!(other.admin().postgres_deployment().await.expect("PostgreSQL").expect("an answer").notifications);
}

#[live(multi_thread, needs = require_postgres)]
async fn passwords_are_checked_and_never_shown() {
    let server = PostgresServer::start();
    server.sql("ALTER ROLE tester SET password_encryption = 'scram-sha-256'");
    server.sql(&format!("CREATE ROLE {LOCKED_USER} SUPERUSER LOGIN PASSWORD 'right'"));
    let url = format!("postgresql://{LOCKED_USER}:hunter2@{}/postgres", server.addr());
    let wrong = locks(&url);
    let error = permanent_error(&wrong).await;
    assert_matches!(error, NodeError::Authentication(_));
    let printed = format!("{error} {wrong:?} {:?} {:?}", wrong.addresses(), builder(&url));
    assert!(!printed.contains("hunter2"), "{printed}");
    let provided = builder(&url).credentials(Arc::new(Credentials::new("right"))).build().expect("a lock");
    release(acquire(&provided).await).await;

    let error = permanent_error(&locks(&PostgresServer::url_at(server.addr(), "absent"))).await;
    assert!(error.to_string().contains("\"absent\" does not exist"), "{error}");
}

#[live(multi_thread, needs = require_postgres)]
async fn tls_follows_the_url() {
    let server = PostgresServer::start_with_tls();
    let url = format!("postgres://tester@localhost:{}/postgres", server.addr().port());
    let trusting = locks(&format!("{url}?sslrootcert={}", server.authority().display()));
    release(acquire(&trusting).await).await;
    let encrypted = "SELECT bool_and(ssl) FROM pg_stat_ssl JOIN pg_stat_activity USING (pid) WHERE application_name = 'redfence'";
    assert_eq!(server.sql(encrypted), "t");
    // On a system without trusted CAs, building the client already fails.
    match builder(&format!("{url}?sslmode=require")).build() {
        Ok(locks) => assert_matches!(permanent_error(&locks).await, NodeError::Tls(_)),
        Err(error) => assert!(error.to_string().contains("no trusted CA"), "{error}"),
    }
    let explicit_ca =
        builder(&format!("{url}?application_name=given")).tls_authority_file(server.authority());
    let explicit_ca = explicit_ca.build().expect("a lock");
    release(acquire(&explicit_ca).await).await;
    assert_eq!(server.sql(&encrypted.replace("redfence", "given")), "t");
}
