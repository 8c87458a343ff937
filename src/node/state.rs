//! Everything a node holds, behind one lock.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::hash::{BuildHasher, Hasher, RandomState};
use std::path::PathBuf;

use bytes::Bytes;
use tokio_util::sync::CancellationToken;

use super::bus::Bus;
use super::deferral::Deferral;
use super::keyspace::Keyspace;
use super::reply::ErrorReply;
use super::session::Session;

/// The version of Redis whose answers this node gives; `tests/redis/conformance` compares them.
pub(crate) const REDIS_VERSION: &str = "7.0.15";

/// The number of scripts kept for EVALSHA. Redis has no limit; this node evicts the oldest.
const MAX_SCRIPTS: usize = 4096;

/// Scripts by their digest.
#[derive(Default, Debug)]
pub(crate) struct Scripts {
    texts: HashMap<String, Bytes>,
    order: VecDeque<String>,
}

impl Scripts {
    /// Stores a script if `check` accepts it, and returns its digest.
    pub(crate) fn insert(
        &mut self,
        text: &Bytes,
        check: impl FnOnce(&[u8]) -> Result<(), ErrorReply>,
    ) -> Result<String, ErrorReply> {
        let digest = sha1_smol::Sha1::from(text).digest().to_string();
        if self.texts.contains_key(&digest) {
            return Ok(digest);
        }
        check(text)?;
        if self.order.len() >= MAX_SCRIPTS
            && let Some(oldest) = self.order.pop_front()
        {
            self.texts.remove(&oldest);
        }
        self.texts.insert(digest.clone(), Bytes::copy_from_slice(text));
        self.order.push_back(digest.clone());
        Ok(digest)
    }

    pub(crate) fn text(&self, digest: &str) -> Option<Bytes> {
        self.texts.get(digest).cloned()
    }

    pub(crate) fn clear(&mut self) {
        self.texts.clear();
        self.order.clear();
    }
}

/// Generates unique run IDs and replication IDs of 40 hexadecimal digits.
#[derive(Debug)]
pub(crate) struct IdGenerator {
    seed: u64,
    generated: u64,
}

impl IdGenerator {
    pub(crate) fn random() -> Self {
        Self::from_seed(RandomState::new().build_hasher().finish())
    }

    pub(crate) const fn from_seed(seed: u64) -> Self {
        Self { seed, generated: 0 }
    }

    pub(crate) fn next(&mut self) -> String {
        self.generated += 1;
        sha1_smol::Sha1::from(format!("{}.{}", self.seed, self.generated)).digest().to_string()
    }
}

/// The IDs and settings of a node, which are constant between restarts.
#[derive(Debug)]
pub(crate) struct Identity {
    /// 40 hexadecimal digits, new at each start.
    pub(crate) run_id: String,
    /// The replication ID, which identifies the history of the data.
    pub(crate) replid: String,
    pub(crate) ids: IdGenerator,
    pub(crate) password: Option<String>,
    pub(crate) durable: bool,
}

/// Everything a node holds.
#[derive(Debug)]
pub(crate) struct State {
    pub(crate) keyspace: Keyspace,
    pub(crate) scripts: Scripts,
    pub(crate) bus: Bus,
    /// The token that closes each open connection, by client ID.
    pub(crate) clients: BTreeMap<u64, CancellationToken>,
    pub(crate) identity: Identity,
    /// The append-only file, if there is one.
    pub(crate) log_path: Option<PathBuf>,
    /// Present if the log syncs only some changes.
    pub(crate) deferral: Option<Deferral>,
    /// Whether the lock's scripts run as Lua too.
    pub(crate) interprets_all_scripts: bool,
}

impl Identity {
    /// Generates new IDs, as a restart does.
    pub(crate) fn new_incarnation(&mut self) {
        self.run_id = self.ids.next();
        self.replid = self.ids.next();
    }
}

impl State {
    pub(crate) fn new(identity: Identity) -> Self {
        Self {
            interprets_all_scripts: false,
            keyspace: Keyspace::default(),
            scripts: Scripts::default(),
            bus: Bus::default(),
            clients: BTreeMap::new(),
            identity,
            log_path: None,
            deferral: None,
        }
    }

    /// Removes a connection and its subscriptions.
    pub(crate) fn close_session(&mut self, session: &mut Session) {
        self.clients.remove(&session.id);
        for name in std::mem::take(&mut session.channels) {
            self.bus.unsubscribe(&name, session.id);
        }
    }
}
