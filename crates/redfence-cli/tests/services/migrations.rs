//! Stores of 0.2.0: what their migration logs, and what becomes of their task queues.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use redfence::memory::recipes::TaskQueue;
use redfence::memory::{Change, Expiry, Put, SharedMemory, StoreUrl, new_operation};
use tempfile::TempDir;

use crate::support::{
    PostgresServer, RedisServer, live, require_nothing, require_postgres, require_redis_cli,
};
use crate::{CommandOutput, redfence};

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

const PASSWORD: &str = "hunter2";
const SCHEMA_LOG: &str = "from schema 1 to schema 2; clients of 0.2.0 and earlier can no longer use it";
const QUEUE_LOG: &str = "migrated tasks from the format of 0.2.0 to that of 0.3.0";
const RECORD_LOG: &str = "recorded the removed keys";

/// The fixture's prefix in Redis.
const PREFIX: &str = "app:";

fn fixture(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/upgrade/fixtures/efecec4").join(file)
}

/// The fixture of 0.2.0, whose queue `jobs` has three open tasks and the completed task `done`.
enum OldStore {
    Sqlite(TempDir),
    Postgres(PostgresServer),
    Redis(RedisServer),
}

impl OldStore {
    fn sqlite() -> Result<Self> {
        let folder = tempfile::tempdir()?;
        std::fs::copy(fixture("store.sqlite"), folder.path().join("m"))?;
        Ok(Self::Sqlite(folder))
    }

    fn postgres() -> Result<Self> {
        let server = PostgresServer::start();
        server.sql(&std::fs::read_to_string(fixture("store.sql"))?);
        Ok(Self::Postgres(server))
    }

    fn redis() -> Result<Self> {
        let (server, log) = (RedisServer::start(), File::open(fixture("store.aof"))?);
        let replay = Command::new("redis-cli").args(["-u", &server.url(), "--pipe"]).stdin(log).output()?;
        assert!(replay.status.success(), "{replay:?}");
        server.ask::<()>(&["ACL", "SETUSER", "app", "on", &format!(">{PASSWORD}"), "~*", "+@all"]);
        Ok(Self::Redis(server))
    }

    fn url(&self) -> String {
        match self {
            Self::Sqlite(folder) => format!("sqlite:{}", folder.path().join("m").display()),
            Self::Postgres(server) => {
                PostgresServer::url_at(server.addr(), "postgres").replace('@', &format!(":{PASSWORD}@"))
            }
            Self::Redis(server) => server.url_as("app", PASSWORD),
        }
    }

    #[track_caller]
    fn run(&self, args: &[&str]) -> CommandOutput {
        let url = self.url();
        let result = redfence(&[&["memory", "--store", &url, "--redis-prefix", PREFIX], args].concat());
        assert!(!result.stderr.contains(PASSWORD), "{}", result.stderr);
        result
    }

    async fn open(&self) -> Result<SharedMemory> {
        Ok(SharedMemory::shared(self.url().parse::<StoreUrl>()?.open(PREFIX).await?))
    }
}

async fn write_and_delete(memory: &SharedMemory, key: &str) -> Result {
    for change in [Change::set(b"1"), Change::set(b"2"), Change::remove()] {
        memory.store().write(key, change).await?;
    }
    Ok(())
}

async fn check_migration(old: &OldStore) -> Result {
    old.run(&["migrate-queue", "jobs"]).expect(78).expect_stderr("redfence memory upgrade");
    old.run(&["upgrade"]).expect(0).expect_stderr(SCHEMA_LOG).expect_stderr(RECORD_LOG);
    let again = old.run(&["upgrade"]).expect(0).stderr;
    assert!(!again.contains("migrated") && !again.contains("record"), "{again}");

    for key in ["mail/a", "mail/failed/b", "mail/failed/c", "mail/to/d"] {
        old.run(&["put", key, r#"{"payload":[112],"claims":0,"holder":null}"#]).expect(0);
    }
    let memory = old.open().await?;
    let queue = |name| TaskQueue::new(memory.clone(), name);
    assert_eq!((queue("mail").open_tasks().await?, queue("mail/failed").open_tasks().await?), (1, 2));
    assert_eq!(
        old.run(&["migrate-queue", "mail", "--task-prefix", "x", "--json"]).expect(0).json()["tasks"],
        0
    );
    let assigned = old.run(&["migrate-queue", "mail", "--json"]).expect(0);
    assert_eq!(assigned.expect_stderr(QUEUE_LOG).json()["tasks"], 1);
    assert_eq!(queue("mail").open_tasks().await?, 2);
    old.run(&["migrate-queue", &"q".repeat(600)]).expect(2);

    write_and_delete(&memory, "docs/x").await?;
    let expired = Put::set("docs/y", b"2").expiry(Expiry::At(std::time::UNIX_EPOCH + Duration::from_secs(1)));
    memory.store().write("docs/y", Change::set(b"1")).await?;
    memory.store().commit(&[expired], new_operation()).await?;
    // Reopening the store must not record these removed keys as completed tasks.
    let memory = old.open().await?;
    let [docs, jobs] = ["docs", "jobs"].map(|name| TaskQueue::new(memory.clone(), name));
    assert!(docs.add("x", b"").await? && docs.add("y", b"").await?);
    assert!(!jobs.add("done", b"").await?);
    memory.store().write("jobs/done", Change::set(b"a result")).await?;
    assert!(!jobs.add("done", b"").await?, "a later value does not undo the completion");
    old.run(&["forget", "jobs/done"]).expect(0);
    write_and_delete(&memory, "jobs/done").await?;
    assert!(jobs.add("done", b"").await?);
    Ok(())
}

/// `erase` deletes an operation ID from every key, which leaves the store as the migration of 0.3.0 did.
async fn is_recorded_after_0_3_0(old: &OldStore, erase: impl FnOnce(&str)) -> Result {
    write_and_delete(&old.open().await?, "docs/done").await?;
    erase(&format!("{:032x}", u128::from_be_bytes(*b"redfence:upgrade")));
    let upgraded = old.run(&["upgrade"]).expect(0);
    assert!(!upgraded.expect_stderr(RECORD_LOG).stderr.contains("migrated"), "{}", upgraded.stderr);
    let memory = old.open().await?;
    write_and_delete(&memory, "docs/z").await?;
    let docs = TaskQueue::new(memory, "docs");
    assert_eq!((docs.add("done", b"").await?, docs.add("z", b"").await?), (false, true));
    Ok(())
}

#[live(needs = require_nothing)]
async fn an_sqlite_store_and_its_queues_migrate() -> Result {
    check_migration(&OldStore::sqlite()?).await
}

#[live(needs = require_postgres)]
async fn a_postgres_store_and_its_queues_migrate() -> Result {
    let old = OldStore::postgres()?;
    check_migration(&old).await?;
    let OldStore::Postgres(server) = &old else { unreachable!() };
    is_recorded_after_0_3_0(&old, |operation_id| {
        server.sql(&format!(
            "DELETE FROM redfence_operation WHERE encode(operation, 'hex') = '{operation_id}'"
        ));
    })
    .await
}

#[live(needs = require_redis_cli)]
async fn a_redis_store_and_its_queues_migrate() -> Result {
    let old = OldStore::redis()?;
    check_migration(&old).await?;
    let OldStore::Redis(server) = &old else { unreachable!() };
    is_recorded_after_0_3_0(&old, |operation_id| {
        for key in server.keys(&format!("{PREFIX}value:*")) {
            server.ask::<()>(&["HDEL", &key, &format!("o:{operation_id}")]);
        }
    })
    .await
}

#[cfg(all(feature = "serve", feature = "mcp"))]
#[live(needs = require_nothing)]
fn servers_log_a_migration_by_default() -> Result {
    // Both stop at the end of their input, which is empty.
    for server in [&["serve", "--listen", "127.0.0.1:0", "--stop-with-stdin"][..], &["mcp"]] {
        let old = OldStore::sqlite()?;
        let log = redfence(&[server, &["--embedded", "3", "--store", &old.url()]].concat()).stderr;
        assert_eq!(log.matches(SCHEMA_LOG).count(), 1, "{log}");
    }
    Ok(())
}

#[track_caller]
fn is_created_silently(url: &str) {
    let log = redfence(&["memory", "--store", url, "upgrade"]).expect(0).stderr;
    assert!(!log.contains("migrated") && !log.contains("record"), "{log}");
}

#[live(needs = require_nothing)]
fn creating_an_sqlite_store_logs_no_migration() {
    let folder = tempfile::tempdir().unwrap();
    is_created_silently(&format!("sqlite:{}", folder.path().join("m").display()));
}

#[live]
fn creating_a_redis_store_logs_no_migration() {
    let server = RedisServer::start();
    is_created_silently(&server.url());
}

#[live(needs = require_postgres)]
fn creating_a_postgres_store_logs_no_migration() {
    let server = PostgresServer::start();
    is_created_silently(&PostgresServer::url_at(server.addr(), "postgres"));
}
