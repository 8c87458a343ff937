//! Starts the stores under test, each with its own file, server or database.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use redfence::memory::{InProcessStore, RedisStore, Store, StoreError};
use redfence::node::{EmbeddedNode, NodeHandle, NodeOptions};
use tempfile::TempDir;

use crate::support::{
    DEADLINE, Options, Port, PostgresServer, RedisServer, Restart, Variant, eventually_async,
    require_feature, require_postgres, require_redis, scratch_folder, wait_until,
};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum StoreKind {
    InProcess,
    Sqlite,
    Redis,
    /// The Redis store on the embedded node.
    Embedded,
    Postgres,
}

impl StoreKind {
    pub(crate) const ALL: &[Self] =
        &[Self::InProcess, Self::Sqlite, Self::Redis, Self::Embedded, Self::Postgres];
    /// The stores whose data outlives the process that wrote it.
    pub(crate) const PERSISTENT: &[Self] = &[Self::Sqlite, Self::Redis, Self::Embedded, Self::Postgres];
    /// The stores that are reached over a network connection.
    pub(crate) const REMOTE: &[Self] = &[Self::Redis, Self::Embedded, Self::Postgres];
    pub(crate) const SQLITE: &[Self] = &[Self::Sqlite];
    pub(crate) const REDIS: &[Self] = &[Self::Redis, Self::Embedded];
    pub(crate) const POSTGRES: &[Self] = &[Self::Postgres];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::InProcess => "in-process",
            Self::Sqlite => "sqlite",
            Self::Redis => "redis",
            Self::Embedded => "redis-embedded",
            Self::Postgres => "postgres",
        }
    }
}

impl Variant for StoreKind {
    fn test_name(self, _: &str, function: &str) -> String {
        format!("{}::{function}", self.name())
    }

    fn require(self) -> Result<(), String> {
        match self {
            Self::InProcess | Self::Embedded => Ok(()),
            Self::Sqlite => require_feature("sqlite", cfg!(feature = "sqlite")),
            Self::Redis => require_redis(),
            Self::Postgres => {
                require_feature("postgres", cfg!(feature = "postgres")).and_then(|()| require_postgres())
            }
        }
    }
}

/// A store's data and its server, for the duration of one test.
pub(crate) struct Fixture {
    storage: Storage,
}

enum Storage {
    Process(InProcessStore),
    File(TempDir),
    Redis(RedisServer),
    Embedded { log: PathBuf, node: Option<NodeHandle>, port: Port, _folder: TempDir },
    Postgres { server: Arc<PostgresServer>, database: String },
}

impl Fixture {
    pub(crate) async fn start(kind: StoreKind) -> Self {
        let storage = match kind {
            StoreKind::InProcess => Storage::Process(InProcessStore::default()),
            StoreKind::Sqlite => Storage::File(folder()),
            StoreKind::Redis => Storage::Redis(Options::new().start()),
            StoreKind::Embedded => {
                let folder = folder();
                let log = folder.path().join("log.aof");
                let port = Port::reserve();
                let node = Some(embedded(&log, &port).await);
                Storage::Embedded { log, node, port, _folder: folder }
            }
            StoreKind::Postgres => Storage::in_postgres(shared_postgres()).await,
        };
        Self { storage }
    }

    /// Like `start`, but never shares a server, so that the test can crash it.
    pub(crate) async fn start_dedicated(kind: StoreKind) -> Self {
        match kind {
            StoreKind::Postgres => {
                Self { storage: Storage::in_postgres(Arc::new(PostgresServer::start())).await }
            }
            _ => Self::start(kind).await,
        }
    }

    /// Another connection to the same data.
    pub(crate) async fn open(&self) -> Arc<dyn Store> {
        match &self.storage {
            Storage::Process(store) => Arc::new(store.clone()),
            Storage::File(_) => Arc::new(self.sqlite().await),
            _ => self.open_at(self.addr(), STORE_TIMEOUT).await.expect("the store opens"),
        }
    }

    #[cfg(feature = "sqlite")]
    pub(crate) async fn sqlite(&self) -> redfence::memory::SqliteStore {
        redfence::memory::SqliteStore::open(self.file()).await.expect("the store opens")
    }

    #[cfg(not(feature = "sqlite"))]
    async fn sqlite(&self) -> InProcessStore {
        unreachable!("what it needs is not there")
    }

    pub(crate) fn file(&self) -> PathBuf {
        match &self.storage {
            Storage::File(folder) => folder.path().join("memory.sqlite"),
            _ => panic!("not in a file"),
        }
    }

    /// The store's kind and address, for [`open_location`] in a child process.
    pub(crate) fn location(&self, kind: StoreKind) -> String {
        match &self.storage {
            Storage::File(_) => format!("{} {}", kind.name(), self.file().display()),
            Storage::Postgres { server, database } => {
                format!("{} {}", kind.name(), PostgresServer::url_at(server.addr(), database))
            }
            _ => format!("{} redis://{}", kind.name(), self.addr()),
        }
    }

    /// The store's URL.
    pub(crate) fn url(&self, kind: StoreKind) -> String {
        let scheme = if kind == StoreKind::Sqlite { "sqlite:" } else { "" };
        self.location(kind).replacen(&format!("{} ", kind.name()), scheme, 1)
    }

    /// The server's address.
    pub(crate) fn addr(&self) -> SocketAddr {
        match &self.storage {
            Storage::Redis(server) => server.addr(),
            Storage::Embedded { node, .. } => node.as_ref().expect("it runs").address(),
            Storage::Postgres { server, .. } => server.addr(),
            Storage::Process(_) | Storage::File(_) => panic!("no server"),
        }
    }

    /// Opens the store through another address, such as a proxy's, with the given timeout.
    pub(crate) async fn open_at(
        &self,
        addr: SocketAddr,
        timeout: Duration,
    ) -> Result<Arc<dyn Store>, StoreError> {
        match &self.storage {
            Storage::Postgres { database, .. } => {
                postgres(&PostgresServer::url_at(addr, database), timeout).await
            }
            _ => {
                let url = format!("redis://{addr}");
                Ok(Arc::new(RedisStore::open_within(&url, PREFIX, timeout).await?))
            }
        }
    }

    /// Makes a dedicated PostgreSQL server acknowledge commits long before it writes them, unless a transaction objects.
    pub(crate) fn commit_asynchronously(&self) {
        let Storage::Postgres { server, .. } = &self.storage else { return };
        server.sql("ALTER SYSTEM SET synchronous_commit = off");
        server.sql("ALTER SYSTEM SET wal_writer_delay = '10s'");
        server.sql("SELECT pg_reload_conf()");
        wait_until(DEADLINE, || server.sql("SHOW synchronous_commit") == "off");
    }

    /// Crashes and restarts the server. An SQLite file has no server; the test drops its connections instead.
    pub(crate) async fn crash_and_restart(&mut self) {
        match &mut self.storage {
            Storage::Process(_) => panic!("what is in a process ends with it"),
            Storage::File(_) => {}
            Storage::Redis(server) => server.restart(Restart::KeepData),
            Storage::Postgres { server, .. } => server.crash_and_restart(),
            Storage::Embedded { log, node, port, .. } => {
                node.take().expect("it runs").shutdown().await;
                *node = Some(embedded(log, port).await);
            }
        }
    }
}

/// Opens the store that [`Fixture::location`] describes.
pub(crate) async fn open_location(location: &str) -> Arc<dyn Store> {
    let (kind, location) = location.split_once(' ').expect("a kind and a place");
    match kind {
        "sqlite" => open_file(location).await,
        "postgres" => postgres(location, STORE_TIMEOUT).await.expect("the store opens"),
        _ => {
            Arc::new(RedisStore::open_within(location, PREFIX, STORE_TIMEOUT).await.expect("the store opens"))
        }
    }
}

#[cfg(feature = "sqlite")]
async fn open_file(path: &str) -> Arc<dyn Store> {
    Arc::new(redfence::memory::SqliteStore::open(path).await.expect("the store opens"))
}

#[cfg(not(feature = "sqlite"))]
async fn open_file(_: &str) -> Arc<dyn Store> {
    unreachable!("what it needs is not there")
}

/// The key prefix of the Redis stores.
pub(crate) const PREFIX: &str = "memory:";

/// A request timeout that only a broken store reaches.
pub(crate) const STORE_TIMEOUT: Duration = Duration::from_secs(30);

fn folder() -> TempDir {
    let folder = tempfile::Builder::new().prefix("redfence-memory-").tempdir_in(scratch_folder());
    let folder = folder.expect("a temporary folder");
    crate::support::remove_at_the_end(folder.path());
    folder
}

/// Retries, because a child that another test has forked holds the previous node's socket and file lock until
/// its `exec`.
async fn embedded(log: &PathBuf, port: &Port) -> NodeHandle {
    let address = port.addr().to_string();
    eventually_async(DEADLINE, || async {
        EmbeddedNode::new(&NodeOptions::new().aof(log))?.listen(&address).await
    })
    .await
}

#[cfg(feature = "postgres")]
async fn postgres(url: &str, timeout: Duration) -> Result<Arc<dyn Store>, StoreError> {
    Ok(Arc::new(redfence::memory::PostgresStore::open_within(url, timeout).await?))
}

#[cfg(not(feature = "postgres"))]
async fn postgres(_: &str, _: Duration) -> Result<Arc<dyn Store>, StoreError> {
    unreachable!("what it needs is not there")
}

impl Storage {
    /// Creates a new database on `server`.
    async fn in_postgres(server: Arc<PostgresServer>) -> Self {
        static COUNT: std::sync::atomic::AtomicU32 = std::sync::atomic::AtomicU32::new(0);
        let number = COUNT.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        let database = format!("case_{number}");
        run_sql(&server, &format!("CREATE DATABASE {database}")).await;
        Self::Postgres { server, database }
    }
}

#[cfg(feature = "postgres")]
async fn run_sql(server: &PostgresServer, statement: &str) {
    let url = PostgresServer::url_at(server.addr(), "postgres");
    let (client, connection) =
        tokio_postgres::connect(&url, tokio_postgres::NoTls).await.expect("a connection");
    let connection = tokio::spawn(connection);
    client.batch_execute(statement).await.expect(statement);
    drop(client);
    let _ = connection.await;
}

#[cfg(not(feature = "postgres"))]
async fn run_sql(_: &PostgresServer, _: &str) {}

/// Shared by the tests that do not stop their server, because creating a database is faster than starting
/// one.
static POSTGRES: Mutex<Option<Arc<PostgresServer>>> = Mutex::new(None);

fn shared_postgres() -> Arc<PostgresServer> {
    let mut server = POSTGRES.lock().unwrap_or_else(PoisonError::into_inner);
    Arc::clone(server.get_or_insert_with(|| Arc::new(PostgresServer::start())))
}

/// Must be called before exit, because statics are never dropped.
pub(crate) fn stop_shared_servers() {
    drop(POSTGRES.lock().unwrap_or_else(PoisonError::into_inner).take());
}
