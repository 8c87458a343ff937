//! A common interface to lock clients and stores, so that each case runs on both.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use redfence::credentials::CredentialsProvider;
use redfence::memory::{Change, Store, StoreOptions, StoreUrl};
use redfence::{DistributedLock, LockGuard};
use redfence_proto::memory::{Read, Written};
use redfence_testing::DEADLINE;

use super::deployment::{BackendKind, Deployment};

/// Longer than the default, for a busy machine.
pub(crate) const NODE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone)]
pub(crate) enum Client {
    Locks(DistributedLock),
    Store(Arc<dyn Store>),
}

#[derive(Clone, Default)]
pub(crate) struct Settings {
    pub(crate) credentials: Option<Arc<dyn CredentialsProvider>>,
    pub(crate) store_timeout: Option<Duration>,
    pub(crate) has_default_node_timeout: bool,
}

impl Client {
    /// Opens a client, and waits until it is connected and the servers are ready.
    pub(crate) async fn connected(deployment: &Deployment) -> Self {
        let client = Self::open(deployment, Settings::default()).await.expect("a client");
        if let Self::Locks(locks) = &client {
            locks.acquire_timeout("warm", DEADLINE * 2).await.expect("free").release().await;
            assert!(locks.drain(DEADLINE * 2).await);
        }
        client
    }

    pub(crate) async fn open(deployment: &Deployment, settings: Settings) -> Result<Self, String> {
        let mut locks = DistributedLock::builder();
        let mut store = StoreOptions::default();
        if !settings.has_default_node_timeout {
            locks = locks.node_timeout(NODE_TIMEOUT);
        }
        if let Some(provider) = settings.credentials {
            (locks, store) = (locks.credentials(provider.clone()), store.credentials(provider));
        }
        if let Some(timeout) = settings.store_timeout {
            store = store.timeout(timeout);
        }
        if let pem @ [_, ..] = &deployment.authorities[..] {
            (locks, store) = (locks.tls_authority(pem), store.tls_authority(pem));
        }
        if let Some((files, _)) = &deployment.identity {
            locks = locks.tls_identity_files(&files.certificate, &files.key);
        }
        let url = deployment.url();
        let locks = match deployment.kind {
            BackendKind::RedisStore | BackendKind::PostgresStore => {
                let opened = url.parse::<StoreUrl>().expect("a URL").open_with("memory:", &store).await;
                return opened.map(Self::Store).map_err(|error| error.with_causes());
            }
            BackendKind::Redis | BackendKind::Sentinel | BackendKind::Cluster => locks.nodes(url.split(',')),
            BackendKind::Postgres => locks.postgres(url),
            BackendKind::Etcd => locks.etcd(url.split(',')),
            BackendKind::ZooKeeper => locks.zookeeper(url),
        };
        Ok(Self::Locks(locks.build().expect("a lock")))
    }

    /// One attempt to acquire a free lock, or to write a new key exactly once.
    pub(crate) async fn try_take(&self, name: &str) -> Result<Option<LockGuard>, String> {
        match self {
            Self::Locks(locks) => locks
                .lock(name)
                .auto_extend(true)
                .try_acquire()
                .await
                .map(Some)
                .map_err(|error| error.to_string()),
            Self::Store(store) => {
                let written =
                    store.write(name, Change::set(b"v")).await.map_err(|error| error.with_causes())?;
                assert_matches!(written, Written::Applied { version: 1 });
                Ok(None)
            }
        }
    }

    /// One attempt to read whether the lock is held, or the key exists.
    pub(crate) async fn is_taken(&self, name: &str) -> Result<bool, String> {
        match self {
            Self::Locks(locks) => {
                let (inspection, quorum) = (locks.inspect(name).await.expect("a name"), locks.quorum());
                let held = inspection
                    .count(|answer| answer.as_ref().is_ok_and(|inspection| inspection.holder.is_some()));
                let is_known = quorum.is_reached_by(inspection.count(Result::is_ok));
                is_known.then(|| quorum.is_reached_by(held)).ok_or_else(|| format!("{inspection:?}"))
            }
            Self::Store(store) => {
                let read = store.read(name, None).await.map_err(|error| error.with_causes())?;
                Ok(matches!(read, Read::Value { .. }))
            }
        }
    }
}
