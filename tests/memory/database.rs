//! Reaches into the database of an SQL store.

use redfence::memory::Store;

use crate::fixture::{Fixture, StoreKind};
use crate::support::{DEADLINE, eventually_async};

/// A direct connection to the store's database.
pub(crate) enum Database {
    Sqlite(rusqlite::Connection),
    Postgres(tokio_postgres::Client),
}

impl Database {
    pub(crate) async fn connect(fixture: &Fixture, kind: StoreKind) -> Self {
        if kind == StoreKind::Sqlite {
            return Self::Sqlite(rusqlite::Connection::open(fixture.file()).expect("a connection"));
        }
        let (client, connection) =
            tokio_postgres::connect(&fixture.url(kind), tokio_postgres::NoTls).await.expect("a connection");
        tokio::spawn(connection);
        Self::Postgres(client)
    }

    pub(crate) async fn execute(&self, statements: &str) {
        match self {
            Self::Sqlite(connection) => connection.execute_batch(statements).expect(statements),
            Self::Postgres(client) => client.batch_execute(statements).await.expect(statements),
        }
    }

    pub(crate) async fn update(&self, key: &str, change: &str) {
        let table = if matches!(self, Self::Sqlite(_)) { "entry" } else { "redfence_value" };
        self.execute(&format!("UPDATE {table} SET {change} WHERE key = '{key}'")).await;
    }

    /// Waits until a read that `store` has begun has seen the key as it was before this connection's transaction.
    pub(crate) async fn wait_for_the_snapshot(&self, store: &dyn Store) {
        match self {
            // The reading connection serves its requests in order.
            Self::Sqlite(_) => drop(store.backend().await.expect("a reply")),
            Self::Postgres(client) => {
                let blocked = "SELECT FROM pg_locks WHERE pg_backend_pid() = ANY (pg_blocking_pids(pid))";
                eventually_async(DEADLINE, || async {
                    !client.query_typed(blocked, &[]).await.expect("rows").is_empty()
                })
                .await;
            }
        }
    }

    pub(crate) async fn read_only_url(&self, fixture: &Fixture) -> String {
        match self {
            Self::Sqlite(_) => format!("sqlite:file:{}?mode=ro", fixture.file().display()),
            Self::Postgres(_) => {
                self.execute(
                    "CREATE USER onlooker; GRANT SELECT ON ALL TABLES IN SCHEMA public TO onlooker;
                     GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA public TO onlooker",
                )
                .await;
                fixture.url(StoreKind::Postgres).replacen("tester@", "onlooker@", 1)
            }
        }
    }
}
