//! A store in one Redis server. Each access is a Lua script, so no client can leave it half done.
//!
//! The server must not evict (`maxmemory-policy noeviction`) or lose acknowledged writes (`appendonly yes`,
//! `appendfsync always`). Losing a recorded token admits a stale holder, and losing an operation ID lets a
//! resent write be applied twice. So the store refuses to write to such a server.

pub(in crate::memory) mod creation;
mod durability;
mod errors;
mod layout;
mod removed;
mod reply;
mod session;
mod transport;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use redis::ScriptInvocation;

use super::batch::ValidatedCommit;
use super::snapshot::{self, Snapshot};
use crate::memory::store::adapters;
use crate::memory::store::entry::micros;
use crate::memory::store::error::invalid;
use crate::memory::store::key_range::KeyRange;
use crate::memory::store::removed_scan::RemovedKeys;
use crate::memory::store::search::Pager;
use crate::memory::store::{default_count, search_by_scan};
use crate::memory::{
    BackendId, Capabilities, Change, Committed, Entry, Fence, Fetch, Finding, MAX_VALUE_BYTES, Operation,
    Page, Put, Query, Read, SourceState, Store, StoreError, StoreOptions, Written, checked_key,
};
use durability::{RefusedSettings, ServerSettings};
use layout::{CHUNK_SIZE, COMMIT, FETCH, LIST, Layout};
use reply::{ScriptReply, optional_arg};
use transport::SideEffect;

/// A store in one Redis server. Clones share one connection.
///
/// The server needs `maxmemory-policy noeviction`, `appendonly yes` and `appendfsync always`. If it
/// loses writes, it can accept a stale token or apply an operation twice. So writes and fenced reads fail with
/// [`StoreError::Unavailable`] under other settings, unless the URL has `trust_settings=yes`. Follow the steps in that
/// error: a server that is merely restarted with `appendonly yes` loses all its keys.
///
/// Embeddings are stored but cannot be searched.
/// Filters, text search, offsets and ordering by time are evaluated in the client.
#[derive(Clone, Debug)]
pub struct RedisStore {
    layout: Arc<Layout>,
}

impl RedisStore {
    /// Connects to the server at `url` (`redis://`, `rediss://`, `redis+unix://`), or to the primary of
    /// a `redis+sentinel://` or `redis+cluster://` URL.
    ///
    /// All keys start with `prefix`, such as `memory:`. One store's prefix must not start with
    /// another's. On a cluster, `{store}:` is appended to a prefix that has no hash tag.
    ///
    /// # Errors
    /// [`StoreError::Address`] for a malformed URL, [`StoreError::Unavailable`] if the server is
    /// unreachable, [`StoreError::Denied`] for a wrong password or a missing permission,
    /// [`StoreError::Tls`] for an untrusted certificate, and [`StoreError::Schema`] if a newer release
    /// wrote the data.
    pub async fn open(url: &str, prefix: impl Into<Arc<str>>) -> Result<Self, StoreError> {
        Self::open_with(url, prefix.into(), &StoreOptions::default()).await
    }

    /// Like [`open`](Self::open), but overrides the timeout of five seconds. A request whose reply
    /// takes longer fails with [`Unknown`](StoreError::Unknown).
    ///
    /// # Errors
    /// As [`open`](Self::open).
    pub async fn open_within(
        url: &str,
        prefix: impl Into<Arc<str>>,
        node_timeout: Duration,
    ) -> Result<Self, StoreError> {
        Self::open_with(url, prefix.into(), &StoreOptions::default().timeout(node_timeout)).await
    }

    pub(in crate::memory) fn open_with<'a>(
        url: &'a str,
        prefix: Arc<str>,
        options: &'a StoreOptions,
    ) -> BoxFuture<'a, Result<Self, StoreError>> {
        Box::pin(async move { Ok(Self { layout: Arc::new(Layout::open(url, prefix, options).await?) }) })
    }

    /// Lists the start of `range`, with values if there is a `query`, and advances the range past it.
    async fn list(
        &self,
        range: &mut KeyRange,
        limit: usize,
        query: Option<&Query>,
    ) -> Result<ScriptReply, StoreError> {
        let mut call = self.layout.call(&LIST);
        call.arg(&range.from).arg(&range.to).arg(limit.min(CHUNK_SIZE));
        call.arg(optional_arg(query.map(|query| query.max_bytes.min(MAX_VALUE_BYTES))));
        call.arg(query.is_some_and(|query| query.embeddings));
        let (_, mut reply) = self.layout.run(SideEffect::None, Duration::ZERO, &call).await?;
        range.from = reply.text().map_or_else(|| range.to.clone(), |last| last + "\u{1}");
        if let Some(key) = reply.text() {
            if query.is_some_and(|query| query.complete) {
                return Err(StoreError::KeyLost { store: self.name().to_owned(), key });
            }
            tracing::warn!(store = self.name(), key, "a listing omits values that were evicted or deleted");
        }
        Ok(reply)
    }

    async fn take_snapshot(&self, key: &str, options: Fetch<'_>) -> Result<Snapshot, StoreError> {
        let mut call = self.layout.call(&FETCH);
        call.arg(checked_key(key)?).arg(options.embeddings);
        if let Some(fence) = options.fence {
            add_fence(call.arg(fence.backend.as_str()), Some(fence));
            call.arg(optional_arg(options.reserve.map(micros))).arg(options.is_renewal());
        }
        let effect = if options.fence.is_some() { SideEffect::Change } else { SideEffect::None };
        let (tag, reply) = self.layout.run(effect, Duration::ZERO, &call).await?;
        if tag == "fenced" {
            metered!(fenced(self.name()));
        }
        reply.into_snapshot(&tag, key).ok_or_else(|| self.layout.transport.unexpected_reply(effect))
    }

    async fn check_size(&self, batch: &ValidatedCommit) -> Result<(), StoreError> {
        let keys = batch.puts.len();
        let bytes = batch.bytes();
        // Redis drops a client whose request exceeds 1 GiB. The embedded node aborts large scripts.
        if bytes > 900 << 20 {
            return Err(invalid("a commit or import to Redis can have at most 900 MiB; split it"));
        }
        if (keys > 5000 || bytes > 25 << 20)
            && self.layout.transport.session().await?.settings.lock().is_embedded()
        {
            return Err(invalid(
                "a commit or import to an embedded node can have at most 5000 keys and 25 MiB",
            ));
        }
        Ok(())
    }
}

#[async_trait]
impl Store for RedisStore {
    fn name(&self) -> &str {
        self.layout.transport.store()
    }

    fn request_timeout(&self) -> std::time::Duration {
        self.layout.transport.timeout
    }

    fn capabilities(&self) -> Capabilities {
        Capabilities { transactions: true, vector_search: false, computed_embeddings: false }
    }

    async fn read(&self, key: &str, fence: Option<&Fence>) -> Result<Read<Vec<u8>>, StoreError> {
        adapters::read(self, key, fence).await
    }

    async fn write(&self, key: &str, change: Change<'_>) -> Result<Written<Vec<u8>>, StoreError> {
        adapters::write(self, Put::of(key, change), change.operation).await
    }

    async fn forget(&self, key: &str) -> Result<(), StoreError> {
        adapters::forget(self, key).await
    }

    async fn fetch(&self, key: &str, options: Fetch<'_>) -> Result<Read<Entry>, StoreError> {
        let take = || self.take_snapshot(key, options);
        match options.fence {
            // The script has recorded any expiry.
            Some(_) => Ok(take().await?.read),
            None => snapshot::read(self, key, take, |source| source.is::<RefusedSettings>()).await,
        }
    }

    async fn commit(&self, puts: &[Put<'_>], operation_id: Operation) -> Result<Committed, StoreError> {
        let batch = ValidatedCommit::new(puts, operation_id)?;
        self.check_size(&batch).await?;
        let mut call = self.layout.call(&COMMIT);
        let extra_timeout = batch.extra_time();
        call.arg(format!("{:032x}", operation_id.0)).arg(batch.backend.is_some());
        call.arg(optional_arg(batch.backend.as_ref()))
            .arg(batch.purge_limit())
            .arg(optional_arg(batch.dimension));
        for put in batch.puts {
            let successor = optional_arg(put.conditions().mark_if_stale().map(reply::encode_token));
            call.arg(put.key)
                .arg(put.kind.name())
                .arg(put.value.unwrap_or_default())
                .arg(optional_arg(put.expected));
            add_fence(&mut call, put.fence.as_ref());
            call.arg(match (&put.computed, &put.embeddings) {
                (Some(computed), _) if computed.source.state == SourceState::OptedOut => {
                    reply::OPTED_OUT.to_vec()
                }
                (_, Some(embeddings)) => reply::pack_embeddings(embeddings),
                (_, None) => b"keep".to_vec(),
            });
            call.arg(put.keeps_expiry).arg(optional_arg(put.ttl)).arg(put.receipt).arg(put.yields);
            let origin = put.origin;
            call.arg(origin.version).arg(&[origin.created, origin.updated, origin.expires].map(optional_arg));
            call.arg(put.stamped).arg(successor);
        }
        let (tag, reply) = self.layout.run(SideEffect::Change, extra_timeout, &call).await?;
        if tag == "fenced" {
            metered!(fenced(self.name()));
        }
        reply
            .into_committed(&tag, puts.len())
            .ok_or_else(|| self.layout.transport.unexpected_reply(SideEffect::Change))
    }

    async fn keys(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Vec<String>, StoreError> {
        let mut range = KeyRange::new(prefix, after, None);
        let mut keys = Vec::new();
        let mut page_size = limit;
        while range.from < range.to && keys.len() < limit {
            let mut reply = self.list(&mut range, page_size, None).await?;
            keys.extend(std::iter::from_fn(|| reply.text()));
            // Larger steps get past expired keys sooner.
            page_size = page_size.saturating_mul(2);
        }
        keys.truncate(limit);
        Ok(keys)
    }

    async fn search(&self, query: &Query) -> Result<Page, StoreError> {
        if !query.is_listing() {
            return search_by_scan(self, query).await;
        }
        let mut range = query.range();
        let mut pager = Pager::new(query);
        let mut page_size = query.limit.saturating_add(1);
        while range.from < range.to && !pager.page.more {
            let mut reply = self.list(&mut range, page_size, Some(query)).await?;
            while let Some(key) = reply.text() {
                let read = reply
                    .entry(&key)
                    .ok_or_else(|| self.layout.transport.unexpected_reply(SideEffect::None))?;
                if let Read::Value { value, .. } = read {
                    pager.push(value);
                }
            }
            page_size = page_size.saturating_mul(2);
        }
        Ok(pager.page)
    }

    async fn count(&self, prefix: &str) -> Result<u64, StoreError> {
        let KeyRange { from, to } = KeyRange::new(prefix, None, None);
        match self.layout.maintain(SideEffect::None, "count", &[&from, &to, prefix]).await?.number() {
            Some(count) => Ok(count),
            None => default_count(self, prefix).await,
        }
    }

    async fn touch(&self, keys: &[&str]) -> Result<(), StoreError> {
        keys.iter().try_for_each(|key| checked_key(key).map(drop))?;
        for keys in keys.chunks(CHUNK_SIZE) {
            self.layout.maintain(SideEffect::Upkeep, "touch", keys).await?;
        }
        Ok(())
    }

    async fn purge_expired(&self, limit: usize) -> Result<usize, StoreError> {
        let mut total = 0;
        loop {
            let chunk_limit = CHUNK_SIZE.min(limit - total).to_string();
            let purged = self
                .layout
                .maintain(SideEffect::Upkeep, "purge", &[&chunk_limit])
                .await?
                .number()
                .unwrap_or(0);
            total += purged;
            if purged < CHUNK_SIZE {
                return Ok(total);
            }
        }
    }

    async fn purge_history(&self) -> Result<u64, StoreError> {
        self.layout.purge_history().await
    }

    async fn ready(&self) -> Result<(), StoreError> {
        self.layout.maintain(SideEffect::None, "ready", &[]).await?;
        let transport = &self.layout.transport;
        transport.require_durability(&*transport.session().await?).await
    }

    async fn check(&self) -> Result<Vec<Finding>, StoreError> {
        let loss = self.layout.maintain(SideEffect::None, "ready", &[]).await?.text();
        let transport = &self.layout.transport;
        let mut findings = transport
            .findings(&transport.request(SideEffect::None, Duration::ZERO, ServerSettings::read).await?);
        findings.extend(loss.map(|loss| {
            let record = &self.layout.keys[0];
            Finding::warning(
                "store-lost-writes",
                format!("{loss}; check the data, then run HDEL {record} loss"),
            )
        }));
        Ok(findings)
    }

    async fn scan_removed(&self, prefix: &str, cursor: Option<&str>) -> Result<RemovedKeys, StoreError> {
        removed::scan(&self.layout, prefix, cursor).await
    }

    async fn count_removed(&self) -> Result<Option<u64>, StoreError> {
        removed::count(&self.layout).await.map(Some)
    }

    async fn is_expiry(&self, key: &str, version: u64) -> Result<bool, StoreError> {
        let mut reply = self.layout.maintain(SideEffect::None, "expiry", &[checked_key(key)?]).await?;
        Ok(reply.number() == Some(version))
    }

    async fn backend(&self) -> Result<Option<BackendId>, StoreError> {
        Ok(self.layout.maintain(SideEffect::None, "backend", &[]).await?.text().map(BackendId::new))
    }

    async fn change_backend(&self, from: &BackendId, to: &BackendId) -> Result<(), StoreError> {
        self.layout
            .maintain(SideEffect::Change, "change_backend", &[from.as_str(), to.as_str()])
            .await
            .map(drop)
    }
}

fn add_fence(call: &mut ScriptInvocation<'_>, fence: Option<&Fence>) {
    call.arg(optional_arg(fence.map(|fence| reply::encode_token(fence.token))))
        .arg(optional_arg(fence.and_then(Fence::lock)));
}
