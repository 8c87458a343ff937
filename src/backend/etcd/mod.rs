//! Locks on etcd: a lease and a key for each acquisition, in order of their create revisions.
//!
//! etcd's own Lock service is not used. It grants the lock to waiters whose lease has ended (field report
//! B82), and a repeated Unlock removes a newer lock of the same lease.
//!
//! `contender` is one acquisition, `members` sends its requests, and `errors` classifies failures.

mod contender;
mod dialer;
mod errors;
mod member;
mod members;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use etcd_client::{GetOptions, GetResponse, KeyValue, LeaseTimeToLiveResponse, Txn, TxnOp};

use self::contender::EtcdContender;
use self::members::Members;
use super::config::BackendConfig;
use super::queue::{ExtendOutcome, Queue, Service, Settings, names};
use crate::lease::clock::{Clock, Entropy};
use crate::lease::error::ConfigError;
use crate::lease::report::{NodeError, Report};
use crate::lease::{Capabilities, Inspection};
use crate::net::connect::{Connecting, Network};
use crate::proto::connection::patience::reply_limit;
use crate::proto::{Drift, Owner, Ttl};

/// Keys per response. With the longest names they take under 2 MiB, and gRPC accepts 4 MiB.
const PAGE_SIZE: i64 = 500;

/// Creates the etcd back end, without connecting.
pub(super) fn queue(
    config: BackendConfig,
    clock: Arc<dyn Clock>,
    entropy: Arc<dyn Entropy>,
) -> Result<Queue<Etcd>, ConfigError> {
    config.reject_redis_settings("etcd", true)?;
    let members = Arc::new(Members::new(&config, Arc::clone(&clock))?);
    let etcd = Etcd { members, entropy: Arc::clone(&entropy) };
    let drift = config.drift;
    let prefix = config.prefix;
    let recorder = config.recorder;
    let mutants = config.mutants;
    let capabilities = Etcd::capabilities(drift);
    Ok(Queue::new(etcd, Settings { drift, prefix, clock, entropy, capabilities, recorder, mutants }))
}

/// One etcd cluster.
#[derive(Debug)]
pub(crate) struct Etcd {
    members: Arc<Members>,
    entropy: Arc<dyn Entropy>,
}

impl Etcd {
    pub(super) fn server(&self, member: usize) -> Option<(&Network, &str)> {
        self.members.server(member)
    }

    pub(super) fn connect_to(
        &self,
        member: usize,
        only: Option<SocketAddr>,
    ) -> Option<(&Network, Connecting<'_>)> {
        self.members.connect_to(member, only)
    }

    fn capabilities(drift: Drift) -> Capabilities {
        Capabilities {
            fair: true,
            native_token: true,
            fixed_ttl: true,
            extend_by_owner: true,
            // A lease counts whole seconds.
            min_ttl: Duration::from_secs(1).max(drift.min_ttl()),
        }
    }

    async fn get(
        &self,
        key: &[u8],
        options: GetOptions,
        patience: Duration,
    ) -> Result<GetResponse, NodeError> {
        let read = || {
            self.members.send_patiently(self.members.deadline(Duration::MAX), patience, |mut etcd| {
                let options = options.clone();
                async move { etcd.get(key, Some(options)).await }
            })
        };
        match read().await {
            Err(_) if self.members.reconnect().await => read().await,
            read => read,
        }
        .map_err(members::Failed::into_first_error)
    }

    /// The keys under a prefix that ends with a slash, by name. The pages are not one snapshot.
    async fn keys(&self, key_prefix: &str) -> Result<Vec<KeyValue>, NodeError> {
        // '0' is the byte after '/'.
        let page = GetOptions::new()
            .with_range(format!("{}0", key_prefix.trim_end_matches('/')))
            .with_limit(PAGE_SIZE);
        let mut keys = Vec::new();
        let mut from = key_prefix.as_bytes().to_vec();
        loop {
            let mut read = self.get(&from, page.clone(), Duration::ZERO).await?;
            keys.append(&mut read.take_kvs());
            match keys.last() {
                Some(last) if read.more() => from = [last.key(), b"\0"].concat(),
                _ => return Ok(keys),
            }
        }
    }

    async fn first_key(&self, queue: &str, patience: Duration) -> Result<Option<KeyValue>, NodeError> {
        Ok(self.get(key_prefix(queue).as_bytes(), contender::oldest(), patience).await?.take_kvs().pop())
    }

    async fn time_to_live(
        &self,
        lease: i64,
        patience: Duration,
    ) -> Result<LeaseTimeToLiveResponse, NodeError> {
        let time_to_live = self.members.send_patiently(
            self.members.deadline(Duration::MAX),
            patience,
            move |mut etcd| async move { etcd.lease_time_to_live(lease, None).await },
        );
        time_to_live.await.map_err(members::Failed::into_first_error)
    }
}

impl Service for Etcd {
    type Contender = EtcdContender;

    fn contender(&self, queue: &str, owner: Owner, ttl: Ttl) -> EtcdContender {
        // The client chooses the lease ID, so that it can revoke a lease whose grant got no reply. The ID
        // must be positive: zero would ask etcd to choose.
        #[expect(clippy::cast_possible_truncation, reason = "as many random bits as a lease id has")]
        let lease = (self.entropy.owner().to_bits() as i64 & i64::MAX).max(1);
        EtcdContender::new(Arc::clone(&self.members), key_prefix(queue), owner, lease, ttl)
    }

    fn endpoints(&self) -> Vec<String> {
        self.members.addresses()
    }

    async fn connect(&self, _: Option<Ttl>, limit: Duration) -> Result<(), Report> {
        self.members.connect(limit).await
    }

    async fn list(&self) -> Result<Vec<(String, Inspection)>, NodeError> {
        let mut queues = BTreeMap::new();
        let mut keys = self.keys(&format!("{}/", names::ROOT)).await?;
        keys.sort_unstable_by_key(KeyValue::create_revision);
        for key in keys {
            let path = String::from_utf8_lossy(key.key());
            if let [_root, queue, _entry, ..] = path.split('/').collect::<Vec<_>>()[..] {
                queues.entry(queue.to_owned()).or_insert_with(|| holder(&key));
            }
        }
        Ok(queues.into_iter().collect())
    }

    async fn inspect(&self, queue: &str, patience: Duration) -> Result<Inspection, NodeError> {
        let Some(first) = self.first_key(queue, patience).await? else {
            return Ok(Inspection::free());
        };
        let time_to_live = self.time_to_live(first.lease(), patience).await?;
        let remaining = u64::try_from(time_to_live.ttl()).ok().map(Duration::from_secs);
        Ok(Inspection { remaining, ..holder(&first) })
    }

    /// Sends a transaction with a put in a branch that is never taken. It writes nothing, but a full database
    /// still refuses it.
    async fn check_writable(&self, queue: &str) -> Result<(), NodeError> {
        let transaction = &Txn::new().or_else([TxnOp::put(key_prefix(queue), "", None)]);
        let checked = self.members.send(move |mut etcd| async move { etcd.txn(transaction.clone()).await });
        checked.await.map(drop).map_err(members::Failed::into_first_error)
    }

    async fn evict(&self, queue: &str, owner: Owner) -> Result<bool, NodeError> {
        let keys = self.keys(&key_prefix(queue)).await?;
        let Some(key) = keys.iter().find(|key| belongs_to(key, owner)) else { return Ok(false) };
        let lease = key.lease();
        // A lease of ours has one key, so this removes that key and nothing else.
        let revoked =
            self.members.remove(move |mut etcd| async move { etcd.lease_revoke(lease).await.map(|_| true) });
        revoked.await.map_err(members::Failed::into_first_error)
    }

    async fn prolong(&self, queue: &str, owner: Owner, ttl: Ttl) -> ExtendOutcome {
        let patience = reply_limit(ttl);
        let first = match self.first_key(queue, patience).await {
            Ok(Some(key)) if belongs_to(&key, owner) => key,
            Ok(_) => return ExtendOutcome::NotFirst,
            Err(error) => return ExtendOutcome::Failed(error),
        };
        let granted = match self.time_to_live(first.lease(), patience).await {
            Ok(time_to_live) => Duration::from_secs(u64::try_from(time_to_live.granted_ttl()).unwrap_or(0)),
            Err(error) => return ExtendOutcome::Failed(error),
        };
        if ttl.as_duration() > granted {
            return ExtendOutcome::Shorter { granted };
        }
        match contender::keep_alive(
            &self.members,
            first.lease(),
            self.members.deadline(Duration::MAX),
            patience,
        )
        .await
        {
            Ok(()) => ExtendOutcome::Done,
            Err(failed) if failed.is_not_found() => ExtendOutcome::NotFirst,
            Err(failed) => ExtendOutcome::Failed(failed.into_first_error()),
        }
    }
}

/// Describes the holder, from the first key of a queue.
fn holder(first: &KeyValue) -> Inspection {
    names::holder(
        &String::from_utf8_lossy(first.key()),
        first.value(),
        first.lease() != 0,
        first.create_revision(),
    )
}

fn belongs_to(key: &KeyValue, owner: Owner) -> bool {
    holder(key).holder == Some(owner.to_string())
}

/// The prefix of a queue's keys.
fn key_prefix(queue: &str) -> String {
    format!("{}/{queue}/", names::ROOT)
}
