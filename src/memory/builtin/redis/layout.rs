//! The store's keys and scripts: opening, migration, and the checks on every reply.
//!
//! | Key after the prefix | Type | Content |
//! |---|---|---|
//! | `store` | hash | schema, random id, write counter, lock back end |
//! | `store:embedded` | sorted set | the keys that have embeddings |
//! | `store:histories` | sorted set | the keys that remember operations, and when the oldest expire |
//! | `keys` | sorted set | the keys that have a value |
//! | `expiry` | sorted set | deadline and key of each expiring value |
//! | `value:KEY` | hash | value, metadata, recorded tokens with the versions that they read, and the latest 1024 operation IDs |

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use redfence_proto::memory::REMEMBERED_FOR;
use redis::{Script, ScriptInvocation};

use super::reply::ScriptReply;
use super::transport::{SideEffect, Transport};
use crate::lease::Topology;
use crate::memory::builtin::upgrade::{self, BEFORE_UPGRADE, COMPLETED_VERSION};
use crate::memory::store::entry::{micros, now};
use crate::memory::store::fault::ErrorClass;
use crate::memory::store::key_range::upgrade_marker;
use crate::memory::{BackendId, StoreError, StoreOptions, new_operation};
use crate::net::topology::Target;
use crate::proto::node::namespace::in_one_slot;

const SCHEMA_VERSION: i64 = 2;

/// The maximum number of keys in one listing or maintenance script, since a script blocks the server.
pub(super) const CHUNK_SIZE: usize = 1024;

const WRITE: &str = include_str!("scripts/write.lua");

static OPEN: LazyLock<Script> = LazyLock::new(|| Script::new(include_str!("scripts/open.lua")));
static MAINTAIN: LazyLock<Script> = LazyLock::new(|| with_history(include_str!("scripts/maintain.lua")));
pub(super) static FETCH: LazyLock<Script> = LazyLock::new(|| {
    // Lua creates its functions on every call, so a read without a fence skips those that write.
    let fence = include_str!("scripts/fence.lua");
    let fetch = include_str!("scripts/fetch.lua");
    script(&format!("if ARGV[7] then\n{WRITE}{fence}end\n{fetch}"))
});
pub(super) static COMMIT: LazyLock<Script> =
    LazyLock::new(|| with_history(include_str!("scripts/commit.lua")));
pub(super) static LIST: LazyLock<Script> = LazyLock::new(|| script(include_str!("scripts/list.lua")));

fn script(body: &str) -> Script {
    Script::new(&[include_str!("scripts/prelude.lua"), body].concat())
}

fn with_history(body: &str) -> Script {
    let history = include_str!("scripts/history.lua");
    script(&format!("{WRITE}local REMEMBERED_FOR = {}\n{history}{body}", micros(REMEMBERED_FOR)))
}

/// The field of a value's hash that remembers [`BEFORE_UPGRADE`].
fn removed_field() -> String {
    format!("o:{:032x}", BEFORE_UPGRADE.0)
}

#[derive(Debug)]
pub(super) struct Layout {
    pub(super) transport: Transport,
    /// The keys that every script declares, the store's record first.
    pub(super) keys: Vec<String>,
    value_prefix: String,
    store_id: String,
    /// The highest write counter seen. A server with a lower one has lost data.
    write_counter: AtomicU64,
    /// Whether the latest reply reported data loss, so that a persistent loss is logged only once.
    has_logged_loss: AtomicBool,
}

impl Layout {
    pub(super) async fn open(
        url: &str,
        prefix: Arc<str>,
        options: &StoreOptions,
    ) -> Result<Self, StoreError> {
        let target = Target::parse(url).map_err(|problem| StoreError::Address { problem })?;
        let (prefix, names) = match target.topology {
            // Also declare the key `value:`, which never exists. While a slot is migrating, Redis refuses a
            // script if one of its declared keys is missing. A script is thus refused before it starts,
            // instead of failing halfway at a key that has moved.
            Topology::Cluster => {
                let invalid = |why| StoreError::Address { problem: format!("invalid key prefix: {why}") };
                (
                    in_one_slot(&prefix, "{store}:").map_err(invalid)?,
                    &["store", "keys", "expiry", "value:"][..],
                )
            }
            _ => (prefix.to_string(), &["store", "keys", "expiry"][..]),
        };
        let transport = Transport::new(target, &prefix, options)?;
        let keys: Vec<_> = names.iter().map(|name| format!("{prefix}{name}")).collect();
        let value_prefix = format!("{prefix}value:");
        let mut open = OPEN.key(&keys);
        open.arg(format!("{:032x}", new_operation().0)).arg(options.existing_only);
        open.arg(format!("{value_prefix}{}", upgrade_marker())).arg(removed_field());
        let (mut reply, session) = transport.invoke(SideEffect::None, Duration::ZERO, &open).await?;
        match reply.number().ok_or_else(|| transport.unexpected_reply(SideEffect::None))? {
            SCHEMA_VERSION => {}
            found @ ..SCHEMA_VERSION => options.check_migration_allowed(transport.store(), found)?,
            found => {
                return Err(StoreError::Schema {
                    store: transport.store().to_owned(),
                    found,
                    known: SCHEMA_VERSION,
                });
            }
        }
        let store_id = reply.text().unwrap_or_default();
        let write_counter = AtomicU64::new(reply.number().unwrap_or(0));
        transport
            .confirm_replication(&session, SideEffect::None, (!store_id.is_empty()).then_some(&keys[0]))
            .await?;
        let layout =
            Self { transport, keys, value_prefix, store_id, write_counter, has_logged_loss: false.into() };
        let store = layout.transport.store();
        let indexing = reply.text();
        let unrecorded = reply.text().is_some();
        let upgrading = indexing.as_deref() == Some("upgrade");
        if indexing.is_some() {
            options.check_migration_allowed(store, 1)?;
            if upgrading {
                // Log the migration now: `open.lua` has already made the writes of older clients fail,
                // whether or not this client finishes rebuilding the index.
                upgrade::log_migration(store, 1, SCHEMA_VERSION);
            }
            layout.rebuild_index().await?;
        }
        if (upgrading || unrecorded) && !options.existing_only {
            upgrade::report_removed_keys(store, options, layout.record_removed().await)?;
        }
        Ok(layout)
    }

    /// Rebuilds the index of keys by scanning the server. This is idempotent, and every client that opens the
    /// store runs it until one of them has finished.
    async fn rebuild_index(&self) -> Result<(), StoreError> {
        let mut cursor = Some(0);
        while let Some(keys) = self.scan("", &mut cursor).await? {
            let keys: Vec<_> = keys.iter().map(String::as_str).collect();
            for keys in keys.chunks(CHUNK_SIZE) {
                self.maintain(SideEffect::None, "index", keys).await?;
            }
        }
        self.maintain(SideEffect::None, "finish_index", &[&upgrade_marker()]).await.map(drop)
    }

    /// Records the keys that were removed before the upgrade, and returns their number; see [`upgrade`].
    /// Idempotent, like [`rebuild_index`](Self::rebuild_index).
    async fn record_removed(&self) -> Result<u64, StoreError> {
        let marker = upgrade_marker();
        let field = removed_field();
        let version = COMPLETED_VERSION.to_string();
        let session = self.transport.session().await?;
        let mut cursor = Some(0);
        let mut total = 0;
        while let Some(keys) = self.scan("", &mut cursor).await? {
            let keys: Vec<_> = keys.iter().map(String::as_str).filter(|key| key.contains('/')).collect();
            for keys in keys.chunks(CHUNK_SIZE) {
                let arguments = [&[marker.as_str(), &field, &version], keys].concat();
                match self.maintain(SideEffect::Upkeep, "record_removed", &arguments).await?.number::<u64>() {
                    Some(count) => total += count,
                    None => return Ok(total),
                }
            }
        }
        // Fail if the connection has changed, because a `SCAN` cursor is valid only on the server that issued
        // it. A completed task that the scan missed could run again.
        if !Arc::ptr_eq(&session, &self.transport.session().await?) {
            return Err(ErrorClass::Transient
                .into_store_error(self.transport.store(), "the connection ended during the scan"));
        }
        self.maintain(SideEffect::Upkeep, "finish_removed", &[&marker, &field]).await?;
        Ok(total)
    }

    /// Drops all expired operations. Once a day, it also scans all keys and schedules the expiry of the
    /// operations that clients of 0.3.0 and earlier have recorded.
    pub(super) async fn purge_history(&self) -> Result<u64, StoreError> {
        let mut total = 0;
        let scan_due = loop {
            let mut reply =
                self.maintain(SideEffect::Upkeep, "purge_history", &[&CHUNK_SIZE.to_string()]).await?;
            total += reply.number::<u64>().unwrap_or(0);
            if reply.text().is_none() {
                break reply.text().is_some();
            }
        };
        if scan_due {
            let mut cursor = Some(0);
            while let Some(keys) = self.scan("", &mut cursor).await? {
                let keys: Vec<_> = keys.iter().map(String::as_str).collect();
                for keys in keys.chunks(CHUNK_SIZE) {
                    self.maintain(SideEffect::Upkeep, "find_histories", keys).await?;
                }
            }
            self.maintain(SideEffect::Upkeep, "finish_histories", &[]).await?;
        }
        Ok(total)
    }

    /// Returns some of the keys below `prefix`, including removed ones, and advances the cursor. `None` is the end.
    pub(super) async fn scan(
        &self,
        prefix: &str,
        cursor: &mut Option<u64>,
    ) -> Result<Option<Vec<String>>, StoreError> {
        let Some(position) = *cursor else { return Ok(None) };
        let escape = |c| r"\*?[]".contains(c).then_some('\\').into_iter().chain([c]);
        let pattern: String =
            self.value_prefix.chars().chain(prefix.chars()).flat_map(escape).chain(['*']).collect();
        let mut scan = redis::cmd("SCAN");
        scan.arg(position).arg("MATCH").arg(&pattern).arg("COUNT").arg(CHUNK_SIZE).arg("TYPE").arg("hash");
        let request =
            |mut connection| async move { scan.query_async::<(u64, Vec<String>)>(&mut connection).await };
        let (next, names) = self.transport.request(SideEffect::None, Duration::ZERO, request).await?;
        *cursor = (next != 0).then_some(next);
        Ok(Some(
            names
                .iter()
                .filter_map(|name| name.strip_prefix(&self.value_prefix))
                .map(str::to_owned)
                .collect(),
        ))
    }

    /// Starts a script invocation with the keys and arguments that `prelude.lua` expects.
    pub(super) fn call(&self, script: &'static Script) -> ScriptInvocation<'static> {
        let mut call = script.key(&self.keys);
        call.arg(&self.store_id)
            .arg(self.write_counter.load(Ordering::Relaxed))
            .arg(&self.value_prefix)
            .arg(now());
        call
    }

    pub(super) async fn maintain(
        &self,
        effect: SideEffect,
        request: &str,
        arguments: &[&str],
    ) -> Result<ScriptReply, StoreError> {
        Ok(self.run(effect, Duration::ZERO, self.call(&MAINTAIN).arg(request).arg(arguments)).await?.1)
    }

    /// Returns the tag and the remaining fields of the reply, unless the tag names an error.
    pub(super) async fn run(
        &self,
        effect: SideEffect,
        extra_timeout: Duration,
        call: &ScriptInvocation<'_>,
    ) -> Result<(String, ScriptReply), StoreError> {
        let (mut reply, session) = self.transport.invoke(effect, extra_timeout, call).await?;
        let (write_counter, tag) =
            reply.number().zip(reply.text()).ok_or_else(|| self.transport.unexpected_reply(effect))?;
        let is_new = write_counter > self.write_counter.load(Ordering::Relaxed);
        self.transport.confirm_replication(&session, effect, is_new.then_some(&self.keys[0])).await?;
        let store = self.transport.store();
        let mut field = || reply.text().unwrap_or_default();
        let lost = |evidence| StoreError::DataLoss { store: store.to_owned(), evidence };
        let error = match tag.as_str() {
            "other" => {
                return Err(StoreError::OtherBackend {
                    stored: BackendId::new(field()),
                    shown: BackendId::new(field()),
                });
            }
            "dimension" => {
                let [stored, given] = [field(), field()].map(|number| number.parse().unwrap_or(0));
                return Err(StoreError::Dimension { stored, given });
            }
            "schema" => {
                let found = field().parse().unwrap_or(i64::MAX);
                return Err(StoreError::Schema { store: store.to_owned(), found, known: SCHEMA_VERSION });
            }
            "vanished" => lost(
                "the store's record or index is gone (a restart without appendonly, a flush or \
                 eviction); unless the address now leads to the wrong server, restore a backup on a separate \
                 server, so that no other data goes back in time, export the store from there, import it into an \
                 empty database, and restart this process"
                    .to_owned(),
            ),
            "rollback" => {
                lost(format!("{} after a restart or failover; later requests use the older data", field()))
            }
            "evicted" => StoreError::KeyLost { store: store.to_owned(), key: field() },
            _ => {
                self.write_counter.fetch_max(write_counter, Ordering::Relaxed);
                self.has_logged_loss.store(false, Ordering::Relaxed);
                return Ok((tag, reply));
            }
        };
        if !self.has_logged_loss.swap(true, Ordering::Relaxed) {
            tracing::error!(store, %error, "the store has lost acknowledged writes");
        }
        Err(error)
    }
}
