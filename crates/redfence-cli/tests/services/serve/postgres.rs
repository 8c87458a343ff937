//! A server whose only setting is a PostgreSQL URL.

use serde_json::json;

use super::Daemon;
use crate::command;
use crate::support::{PostgresServer, live, require_pgvector, require_postgres};

#[live(needs = require_pgvector)]
fn one_url_gives_locks_memory_and_vector_search() {
    let server = PostgresServer::start_with_pgvector();
    let url = PostgresServer::url_at(server.addr(), "postgres");
    let start = |args: &[&str]| Daemon::start_as(command(&["serve", "--backend", &url]), args);
    let (one, other) = (start(&[]), start(&["--store", &url]));
    let lease = one.lease("a", 120_000);
    other.acquire("a", 120_000, 0).expect(409);
    other.heartbeat(&lease).expect(200);
    let lease_header = [("redfence-lease", lease.as_str())];
    one.put_entry("a", &lease_header, &json!({ "value": "east", "embedding": [1, 0] })).expect(200);
    one.put_entry("b", &[], &json!({ "value": "north", "embedding": [0, 1] })).expect(200);
    let nearest = other.post("/v1/search", &json!({ "vector": [2, 1], "limit": 1 })).expect(200).json();
    assert_eq!(nearest["items"][0]["key"], "a");
    assert_eq!(other.release(&lease), "released");
    other.lease("a", 120_000);
    start(&["--store", "in-process"]).read("a", &[]).expect(404);
}

/// Here a release and the next attempt use different connections, so only the server keeps their order.
#[live(needs = require_postgres)]
fn a_lock_that_a_write_has_released_is_free_for_the_next_attempt() {
    let server = PostgresServer::start();
    let url = PostgresServer::url_at(server.addr(), "postgres");
    let daemon = Daemon::start_as(command(&["serve", "--backend", &url]), &[]);
    let lease = daemon.lease("a", 120_000);
    // The release has not begun its work when the next request arrives.
    server.sql(
        "ALTER FUNCTION redfence_lock.leave RENAME TO leave_now;
         CREATE FUNCTION redfence_lock.leave(text, text, bigint) RETURNS boolean LANGUAGE sql
           AS 'SELECT pg_sleep(0.3); SELECT redfence_lock.leave_now($1, $2, $3)';
         ALTER FUNCTION redfence_lock.withdraw RENAME TO withdraw_now;
         CREATE FUNCTION redfence_lock.withdraw(text, text) RETURNS boolean LANGUAGE sql
           AS 'SELECT pg_sleep(0.3); SELECT redfence_lock.withdraw_now($1, $2)'",
    );
    daemon.put("a", &[("redfence-lease", &lease), ("redfence-release", "true")], b"1").expect(200);
    daemon.acquire("a", 120_000, 0).expect(201);
}

#[live(needs = require_postgres)]
fn a_role_that_may_only_read_is_reported_and_stays_ready() {
    let server = PostgresServer::start();
    let url = PostgresServer::url_at(server.addr(), "postgres");
    let owner = Daemon::start(&["--store", &url]);
    assert_eq!(owner.get("/readyz").expect(200).json().get("store_read_only"), None);

    server.sql("CREATE ROLE reader LOGIN; GRANT SELECT ON ALL TABLES IN SCHEMA public TO reader");
    server.sql("GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA public TO reader");
    let url = format!("postgres://reader@{}/postgres", server.addr());
    let reader = Daemon::start(&["--store", &url]);
    assert_eq!(reader.get("/readyz").expect(200).json()["store_read_only"], true);
    let diagnosis = crate::redfence(&["doctor", "--store", &url, "--json"]).expect(1).stdout;
    assert!(diagnosis.contains("store-read-only"), "{diagnosis}");
}
