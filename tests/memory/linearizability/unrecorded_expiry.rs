//! A control for the aim of the workload: its histories expose a store that reports an expiry without recording it.

use std::sync::{Arc, Mutex};
use std::time::UNIX_EPOCH;

use async_trait::async_trait;
use redfence::memory::{Committed, Entry, Fetch, Operation, Put, Read, Store};
use rusqlite::{Connection, OptionalExtension};

use super::history::now;
use super::request::duration;
use crate::case::StoreResult;
use crate::fixture::{Fixture, StoreKind};
use crate::support::{live, store_wrapper};

#[live(multi_thread, on = StoreKind::SQLITE)]
#[ignore = "long"]
async fn a_store_that_only_reports_an_expiry_is_not_linearizable(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let wrap = |inner| -> Arc<dyn Store> {
        let file = Mutex::new(Connection::open(fixture.file()).expect("a connection"));
        Arc::new(FaultyStore { inner, file })
    };
    let stores: Vec<_> = super::connect(&fixture).await.into_iter().map(wrap).collect();
    let count = super::find_violation(&stores, kind).await;
    eprintln!("measured {}: the fault shows in aimed history {count}", kind.name());
}

/// Reads without a token as release 0.5.0 did.
#[derive(Debug)]
struct FaultyStore {
    inner: Arc<dyn Store>,
    file: Mutex<Connection>,
}

impl FaultyStore {
    fn read_snapshot(&self, key: &str) -> rusqlite::Result<Read<Entry>> {
        let file = self.file.lock().expect("no client has panicked");
        let query = "SELECT value, version, expires FROM entry WHERE key = ?1";
        let read = file.query_row(query, [key], |row| {
            let version = row.get::<_, i64>(1)?.cast_unsigned();
            let Some(value) = row.get(0)? else { return Ok(Read::Missing { version }) };
            let deadline: Option<i64> = row.get(2)?;
            if deadline.is_some_and(|deadline| deadline <= now()) {
                return Ok(Read::Missing { version: version + 1 });
            }
            let mut entry = Entry::new(key, value, version);
            entry.expires_at = deadline.map(|deadline| UNIX_EPOCH + duration(deadline));
            Ok(Read::Value { value: entry, version })
        });
        Ok(read.optional()?.unwrap_or(Read::Missing { version: 0 }))
    }
}

#[store_wrapper(inner = self.inner)]
#[async_trait]
impl Store for FaultyStore {
    async fn fetch(&self, key: &str, options: Fetch<'_>) -> StoreResult<Read<Entry>> {
        match options.fence {
            Some(_) => self.inner.fetch(key, options).await,
            None => Ok(self.read_snapshot(key).expect("a snapshot")),
        }
    }

    async fn commit(&self, puts: &[Put<'_>], operation_id: Operation) -> StoreResult<Committed> {
        self.inner.commit(puts, operation_id).await
    }

    async fn touch(&self, keys: &[&str]) -> StoreResult<()> {
        self.inner.touch(keys).await
    }
}
