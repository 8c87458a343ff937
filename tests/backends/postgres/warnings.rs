//! The log warns of risky server settings, and names the cause of a lost lease.

use crate::postgres::database::{TTL, acquire, locks, release, url};
use crate::postgres::support::{DEADLINE, PostgresServer, eventually, live, log, require_postgres};

#[live(needs = require_postgres)]
async fn risks_are_logged_once_and_a_loss_has_a_cause() {
    let (server, (lines, _log_guard)) = (PostgresServer::start(), log::listen());
    let _standby = server.standby();
    eventually(DEADLINE, || server.sql("SELECT count(*) FROM pg_stat_replication").trim() == "1").await;
    server.sql("CREATE ROLE app LOGIN; GRANT CREATE ON DATABASE postgres TO app");
    server.sql("REVOKE SELECT ON pg_stat_replication FROM PUBLIC");
    release(acquire(&locks(&format!("postgres://app@{}/postgres", server.addr()))).await).await;
    assert_eq!(lines.warnings(), 0, "a denial is tolerated: {lines:?}");

    let locks = locks(&url(server.addr()));
    release(acquire(&locks).await).await;
    let guard = acquire(&locks).await;
    let found = ["fsync is off", "replication is asynchronous"].map(|text| lines.of(text));
    assert_eq!((found, lines.warnings()), ([1, 1], 2), "{lines:?}");

    server.sql("DELETE FROM redfence_lock.entry");
    guard.extend(TTL).await.expect_err("lost");
    eventually(DEADLINE, || lines.of("ended or deleted") == 1).await;
}
