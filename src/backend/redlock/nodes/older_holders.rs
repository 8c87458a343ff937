//! Postpones the conversion of older nodes while a client of 0.3.0 holds a lock.
//!
//! A conversion stops every such holder. Deciding node by node would fail twice: a node that lacks the holder's key
//! would be converted alone, and one that returns to a converted cluster with an old dump would stay out. So all
//! nodes are searched, and a holder counts only if it can still have a quorum.
//!
//! Safety does not depend on the search. A holder that it misses is stopped by the conversion.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use redis::RedisError;

use super::conversion::{Search, Trigger};
use super::listing::{self, Lock};
use super::node::Node;
use super::upgrade::{PAGE, is_unsearchable, with_readable};
use crate::backend::redlock::transport::{Connection, Fault};
use crate::backend::redlock::wire::handshake::{self, Greeting};
use crate::backend::redlock::wire::reply::text;
use crate::lease::Label;
use crate::lease::report::NodeError;
use crate::proto::Owner;

/// Readiness probes reuse a result for this many times as long as its search took, which bounds their load.
const REUSE: u32 = 10;

/// The least time for which a readiness probe waits for a search.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

const SEARCHING: &str =
    "still searching for holders of 0.3.0; if no such client runs, redfence join converts the nodes";

struct Holder {
    key: String,
    description: String,
}

impl Node {
    /// Performs the handshake, and converts an older record unless that stops a holder.
    pub(super) async fn converting_handshake(
        self: &Arc<Self>,
        connection: &Connection,
        trigger: Trigger,
    ) -> Result<Greeting, Fault> {
        let conversion = &self.common.conversion;
        loop {
            let is_cleanup = trigger == Trigger::Release && conversion.has_refused.load(Ordering::Relaxed);
            match handshake::greet(connection, &self.common.layout, conversion.is_allowed(), &self.address)
                .await
            {
                Err(fault)
                    if handshake::is_older_format(&fault) && !conversion.is_forbidden && !is_cleanup => {}
                result => return result,
            }
            let result = self
                .check_conversion(trigger)
                .await
                .unwrap_or_else(|| Err(NodeError::Other(SEARCHING.into())));
            conversion.has_refused.fetch_or(result.is_err(), Ordering::Relaxed);
            result?;
            conversion.allow();
        }
    }

    /// Fails unless a write may convert the nodes. Concurrent callers share one search.
    ///
    /// Returns `None` if the search takes long, and lets it continue. A request that waited for it would be sent after
    /// its session has stopped releasing its keys.
    pub(super) fn check_conversion(
        self: &Arc<Self>,
        trigger: Trigger,
    ) -> BoxFuture<'_, Option<Result<(), NodeError>>> {
        let (conversion, called) = (&self.common.conversion, self.common.clock.now());
        let (node_timeout, is_probe) = (self.common.settings.node_timeout, trigger == Trigger::Probe);
        let except = if let Trigger::Owner(owner) = trigger { Some(owner) } else { None };
        let is_usable = move |search: &&Search| {
            let reuse = match is_probe {
                true => search.duration * REUSE,
                // The write that started a long search has failed, and is repeated.
                false if search.duration > node_timeout / 2 => search.duration + node_timeout,
                false => Duration::ZERO,
            };
            search.except == except && called <= search.ended + reuse
        };
        let checking = async move {
            if conversion.is_forbidden {
                return Err(NodeError::OlderFormat("node record before version 3".into()));
            }
            let mut latest = Arc::clone(&conversion.search).lock_owned().await;
            if conversion.is_allowed() {
                return Ok(());
            }
            if let Some(search) = latest.as_ref().filter(is_usable) {
                return search.result.clone();
            }
            let node = Arc::clone(self);
            let searching = self.common.executor.spawn(async move {
                let search = node.run_search(except, latest.take().and_then(|search| search.key)).await;
                latest.insert(search).result.clone()
            });
            searching.await.map_err(|error| NodeError::Other(error.to_string()))?
        };
        let limit = if is_probe { node_timeout.max(PROBE_TIMEOUT) } else { node_timeout };
        Box::pin(async move { tokio::time::timeout(limit, checking).await.ok() })
    }

    async fn run_search(&self, except: Option<Owner>, known: Option<String>) -> Search {
        let started = self.common.clock.now();
        let (key, result) = match self.older_holder(except, known.as_slice()).await {
            Ok(Some(Holder { key, description })) => (Some(key), Err(NodeError::OlderHolder(description))),
            other => (None, other.map(drop)),
        };
        let ended = self.common.clock.now();
        Search { except, ended, duration: ended.since(started), key, result }
    }

    /// Searches the nodes until their results decide.
    async fn older_holder(
        &self,
        except: Option<Owner>,
        known: &[String],
    ) -> Result<Option<Holder>, NodeError> {
        let nodes: Vec<Arc<Self>> =
            self.peers.get().into_iter().flatten().filter_map(Weak::upgrade).collect();
        let mut results: FuturesUnordered<_> = nodes.iter().map(|node| node.search(except, known)).collect();
        let (quorum, mut holders, mut free) = (self.common.quorum, Vec::new(), 0);
        while !quorum.is_reached_by(holders.len())
            && let Some(result) = results.next().await
        {
            free += usize::from(matches!(result, Ok(None)));
            holders.extend(result.ok().flatten());
            if quorum.is_blocked_by(free) {
                return Ok(None);
            }
        }
        let unknown = "too few nodes respond to tell whether a client of 0.3.0 holds a lock";
        holders.pop().map(Some).ok_or_else(|| NodeError::Other(unknown.into()))
    }

    async fn search(&self, except: Option<Owner>, known: &[String]) -> Result<Option<Holder>, Fault> {
        let searching = |connection, _| async move {
            if !handshake::peek(&connection, &self.common.layout).await?.was_old() {
                return Ok(None);
            }
            match self.scan_for_holder(&connection, except, known.to_vec()).await {
                Err(error) if is_unsearchable(&error) => Ok(None),
                found => Ok::<_, Fault>(found?),
            }
        };
        self.link.repeatable(searching).await
    }

    /// Reads `keys` before it scans.
    async fn scan_for_holder(
        &self,
        connection: &Connection,
        except: Option<Owner>,
        mut keys: Vec<String>,
    ) -> Result<Option<Holder>, RedisError> {
        let (layout, mut cursor) = (&self.common.layout, Some(0));
        let read = |keys: Vec<String>| async move {
            connection.query::<Vec<Lock>>(("EVAL", listing::LOCKS, keys.len(), keys)).await
        };
        let older = |(key, value, ttl): Lock| {
            let owner: Owner = str::from_utf8(&value).ok()?.parse().ok()?;
            (ttl >= 0 && owner.converted() != owner && Some(owner) != except).then_some((key, owner))
        };
        loop {
            if let Some((key, owner)) =
                with_readable(connection, keys, read).await?.into_iter().find_map(older)
            {
                let label = connection.ask_each("GET", &[layout.label(owner)]).await?;
                let label = label.first().and_then(text).and_then(Label::read);
                let holder = label.map_or_else(|| format!("owner {}", owner.short()), |label| label.text);
                let description =
                    format!("{:?} ({holder})", layout.namespace.lock_name(&key).unwrap_or(&key));
                return Ok(Some(Holder { key, description }));
            }
            let Some(from) = cursor else { return Ok(None) };
            let (next, page) = listing::scan(connection, layout, "", (from, PAGE)).await?;
            (cursor, keys) = (Some(next).filter(|next| *next != 0), page);
            self.link.advance();
        }
    }
}
