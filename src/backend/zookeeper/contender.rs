//! One acquisition on ZooKeeper: one ephemeral znode.
//!
//! The sequence number in its name cannot be the token, because it restarts when the parent is created again.
//! The token is the `czxid`, the ID of the creating transaction, which grows across sessions, leaders and
//! parents.

use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use zookeeper_client::{Acls, CreateMode, Error, Stat};

use super::errors::is_connection_loss;
use super::path_budget::{MAX_PATH_BYTES, PathShare};
use super::session::{Session, retry_on_connection_loss};
use super::sessions::Sessions;
use super::znodes::{Znode, in_order};
use crate::backend::queue::{Contender, QueueError, names};
use crate::lease::Label;
use crate::lease::report::NodeError;
use crate::proto::connection::patience::reply_limit;
use crate::proto::queue::{Enqueued, Liveness, WaitMode};
use crate::proto::{FencingToken, Owner, Timestamp, Ttl};
use crate::sync::Mutex;

/// A watch can fail silently, so the watched znodes are also read at this interval.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(crate) struct ZooKeeperContender {
    sessions: Arc<Sessions>,
    queue_path: String,
    owner: String,
    ttl: Ttl,
    session: OnceLock<Arc<Session>>,
    /// The znode's path, once it is known.
    path: OnceLock<String>,
    /// Given back when the znode is deleted, or this contender is dropped.
    path_share: Mutex<Option<PathShare>>,
    /// The znode's data once it has a label. Each renewal writes it again.
    labeled_value: OnceLock<String>,
    /// The predecessor's path when the znode was created, which saves `wait_until_first` its first read.
    predecessor: Mutex<Option<String>>,
}

/// Why a wait ended before the znode was first in its queue.
enum WaitError {
    /// The znode at this path is ahead in the queue and belongs to no session, so it never expires.
    PersistentZnode(String),
    Failed(Error),
}

impl From<Error> for WaitError {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

impl ZooKeeperContender {
    pub(super) fn new(sessions: Arc<Sessions>, queue_path: String, owner: Owner, ttl: Ttl) -> Self {
        let owner = owner.to_string();
        let session = OnceLock::new();
        let path = OnceLock::new();
        let predecessor = Mutex::default();
        Self {
            sessions,
            queue_path,
            owner,
            ttl,
            session,
            path,
            path_share: Mutex::default(),
            labeled_value: OnceLock::new(),
            predecessor,
        }
    }

    /// The session that owns the znode.
    fn session(&self) -> Result<&Arc<Session>, QueueError> {
        self.session.get().ok_or(QueueError::Gone)
    }

    /// Counts the znode's path against its session's limit.
    fn reserve_path(&self, session: &Session) -> Result<(), QueueError> {
        let path = format!("{}/{}-{}", self.sessions.absolute(&self.queue_path), self.owner, i32::MAX);
        let Some(share) = session.paths.reserve(&path) else {
            let why = format!(
                "the paths of one session's locks would exceed {} MiB, and ZooKeeper could then fail to restart; \
                 hold fewer locks at once, or use shorter names",
                MAX_PATH_BYTES >> 20
            );
            return Err(self.sessions.report_for_all(NodeError::Unsupported(why)));
        };
        *self.path_share.lock() = Some(share);
        Ok(())
    }

    /// Creates the znode, and the folders above it where they are missing.
    async fn create(&self, session: &Session, deadline: Timestamp) -> Result<Stat, Error> {
        let prefix = format!("{}/{}-", self.queue_path, self.owner);
        let mode = CreateMode::EphemeralSequential.with_acls(Acls::anyone_all());
        loop {
            let created = session.client.create(&prefix, self.owner.as_bytes(), &mode);
            match self.sessions.within(deadline, created).await {
                Ok((stat, sequence)) => {
                    let _ = self.path.set(format!("{prefix}{sequence}"));
                    return Ok(stat);
                }
                Err(Error::NoNode) => {
                    match self.sessions.within(deadline, self.create_queue_path(session)).await {
                        Err(Error::NoNode) => self.sessions.within(deadline, session.create_chroot()).await?,
                        made => made?,
                    }
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Creates the queue's parent znodes as containers, which the servers remove once they are empty.
    async fn create_queue_path(&self, session: &Session) -> Result<(), Error> {
        let container = CreateMode::Container.with_acls(Acls::anyone_all());
        match session.client.mkdir(&self.queue_path, &container).await {
            // Servers before 3.5 have no containers.
            Err(Error::Unimplemented) => {
                let plain = CreateMode::Persistent.with_acls(Acls::anyone_all());
                session.client.mkdir(&self.queue_path, &plain).await
            }
            made => made,
        }
    }

    async fn list(&self, session: &Session, deadline: Timestamp) -> Result<Vec<Znode>, Error> {
        Ok(in_order(
            &self.queue_path,
            self.sessions.within(deadline, session.children(&self.queue_path)).await?,
        ))
    }

    /// Looks for our znode after its creation got no reply.
    ///
    /// After a `sync`, a listing shows every write of this session. Requests are served in order, and the
    /// leader refuses one that a previous server forwards late, because the session has moved.
    async fn find(&self, session: &Session, deadline: Timestamp) -> Result<Option<Znode>, Error> {
        match self.sessions.within(deadline, session.client.sync(&self.queue_path)).await {
            Ok(()) | Err(Error::NoNode) => {}
            Err(error) => return Err(error),
        }
        let znodes = self.list(session, deadline).await?;
        Ok(znodes.into_iter().find(|znode| znode.owner == self.owner))
    }

    /// Waits until our znode or its predecessor is gone.
    ///
    /// It watches their children, although they have none: unlike a data watch, that fires on deletion but
    /// not on each renewal.
    async fn wait_for_change(
        &self,
        session: &Session,
        own_path: &str,
        predecessor: &str,
    ) -> Result<(), WaitError> {
        let deadline = || self.sessions.deadline(Duration::MAX);
        let (_, own) =
            self.sessions.within(deadline(), session.client.list_and_watch_children(own_path)).await?;
        let other =
            self.sessions.within(deadline(), session.client.get_and_watch_children(predecessor)).await;
        let (_, stat, other) = match other {
            Err(Error::NoNode) => return Ok(()),
            other => other?,
        };
        if stat.ephemeral_owner == 0 {
            return Err(WaitError::PersistentZnode(predecessor.to_owned()));
        }
        let mut own = pin!(own.changed());
        let mut other = pin!(other.changed());
        let mut ended = pin!(session.ended());
        loop {
            tokio::select! {
                _ = &mut own => return Ok(()),
                _ = &mut other => return Ok(()),
                () = &mut ended => return Ok(()),
                () = tokio::time::sleep(POLL_INTERVAL) => {}
            }
            for path in [own_path, predecessor] {
                if self.sessions.within(deadline(), session.client.check_stat(path)).await?.is_none() {
                    return Ok(());
                }
            }
        }
    }

    /// Waits until our znode is first. A listing contains every waiter, so it is read only when our znode or
    /// its predecessor goes, and not when a waiter arrives.
    async fn wait_for_predecessors(&self, session: &Session) -> Result<(), WaitError> {
        let own_path = self.path.get().ok_or(Error::NoNode)?;
        let mut known_predecessor = self.predecessor.lock().take();
        loop {
            let predecessor = match known_predecessor.take() {
                Some(predecessor) => predecessor,
                None => {
                    let znodes = self.list(session, self.sessions.deadline(Duration::MAX)).await?;
                    let position =
                        znodes.iter().position(|znode| znode.path == *own_path).ok_or(Error::NoNode)?;
                    match position.checked_sub(1) {
                        Some(predecessor) => znodes[predecessor].path.clone(),
                        None => return Ok(()),
                    }
                }
            };
            self.wait_for_change(session, own_path, &predecessor).await?;
        }
    }

    /// Fails if the queue's first znode never expires.
    async fn reject_persistent(
        &self,
        session: &Session,
        first: &Znode,
        deadline: Timestamp,
    ) -> Result<(), QueueError> {
        match self.sessions.within(deadline, session.client.check_stat(&first.path)).await {
            Ok(Some(stat)) if stat.ephemeral_owner == 0 => Err(self.persistent_znode_error(&first.path)),
            _ => Ok(()),
        }
    }

    fn persistent_znode_error(&self, path: &str) -> QueueError {
        let path = self.sessions.absolute(path);
        let why = format!("{path:?} is not ephemeral, and blocks the lock until it is deleted");
        self.sessions.report_for_all(NodeError::NotALock(why))
    }

    /// Classifies an error during `enter`. There is no entry to lose yet, so an ended session is an ordinary
    /// failure.
    async fn enter_error(&self, session: &Arc<Session>, error: Error, deadline: Timestamp) -> QueueError {
        match self.error(session, error.clone(), deadline).await {
            QueueError::Gone => self.sessions.failed(&error, &self.queue_path, deadline).await,
            failed => failed,
        }
    }

    /// Decides whether an error means that the entry is gone, and records a failure in the session.
    async fn error(&self, session: &Arc<Session>, error: Error, deadline: Timestamp) -> QueueError {
        match error {
            Error::SessionExpired | Error::ClientClosed | Error::SessionMoved => return QueueError::Gone,
            Error::UnexpectedError(_) => self.sessions.retire(session),
            _ if session.has_ended() => return QueueError::Gone,
            _ => session.note_failure(),
        }
        self.sessions.failed(&error, &self.queue_path, deadline).await
    }
}

impl Contender for ZooKeeperContender {
    const SERVICE: &'static str = "zookeeper";
    /// The client library's pings keep the session alive for as long as the process runs.
    const LIVENESS: Liveness = Liveness::Session;

    async fn enter(&self, mode: WaitMode, limit: Duration) -> Result<Option<Enqueued>, QueueError> {
        let deadline = self.sessions.deadline(limit);
        let mut session = self.sessions.get(self.ttl, deadline).await?;
        if mode == WaitMode::OnlyIfFree || session.is_suspect() {
            let names;
            (session, names) = match self.sessions.first_read(session, &self.queue_path, deadline).await {
                Ok(listed) => listed,
                Err(error) => return Err(self.sessions.failed(&error, &self.queue_path, deadline).await),
            };
            if mode == WaitMode::OnlyIfFree
                && let Some(first) = in_order(&self.queue_path, names).first()
            {
                return self.reject_persistent(&session, first, deadline).await.map(|()| None);
            }
        }
        let session = self.session.get_or_init(|| session);
        self.reserve_path(session)?;
        let stat = match self.create(session, deadline).await {
            Ok(stat) => stat,
            Err(error) => return Err(self.enter_error(session, error, deadline).await),
        };
        if stat.ephemeral_owner != session.client.session_id().0 {
            return Err(QueueError::Gone);
        }
        let znodes = match self.list(session, deadline).await {
            Ok(znodes) => znodes,
            Err(error) => return Err(self.enter_error(session, error, deadline).await),
        };
        let position = znodes.iter().position(|znode| znode.owner == self.owner).ok_or(QueueError::Gone)?;
        if !znodes[position].is_ordered() {
            self.leave().await?;
            let path = self.sessions.absolute(&self.queue_path);
            let why = format!(
                "the sequence numbers of {path:?} are used up; delete that znode once nobody holds the lock"
            );
            return Err(self.sessions.report_for_all(NodeError::Damaged(why)));
        }
        if position > 0 && mode == WaitMode::OnlyIfFree {
            // Another client entered the queue after our listing.
            self.leave().await?;
            return Ok(None);
        }
        let token = FencingToken::from_wire(u64::try_from(stat.czxid).unwrap_or(0));
        let predecessor = position.checked_sub(1).map(|predecessor| znodes[predecessor].path.clone());
        *self.predecessor.lock() = predecessor;
        Ok(Some(Enqueued {
            token,
            granted: session.timeout().granted(self.ttl.as_duration()),
            first: position == 0,
        }))
    }

    async fn wait_until_first(&self) -> Result<(), QueueError> {
        let session = self.session()?;
        match self.wait_for_predecessors(session).await {
            Ok(()) => Ok(()),
            Err(WaitError::PersistentZnode(path)) => Err(self.persistent_znode_error(&path)),
            Err(WaitError::Failed(Error::NoNode)) => Err(QueueError::Gone),
            Err(WaitError::Failed(error)) => {
                Err(self.error(session, error, self.sessions.deadline(Duration::MAX)).await)
            }
        }
    }

    async fn write_label(&self, label: &Label) {
        let (Ok(session), Some(path)) = (self.session(), self.path.get()) else { return };
        let text = self.labeled_value.get_or_init(|| names::labeled_value(&self.owner, label));
        let done = session.client.set_data(path, text.as_bytes(), None);
        if let Err(error) = self.sessions.within(self.sessions.deadline(Duration::MAX), done).await {
            tracing::debug!(%error, "no label");
        }
    }

    /// Renews with a write, because a partitioned server would still answer reads.
    async fn renew(&self, limit: Duration) -> Result<(), QueueError> {
        let session = self.session()?;
        // `within` keeps a fifth of the time for diagnosing a failure.
        let patience = (reply_limit(self.ttl) * 5 / 4).min(limit);
        let deadline = self.sessions.deadline(limit).max(self.sessions.clock().now() + patience);
        let path = self.path.get().ok_or(QueueError::Gone)?;
        let text = self.labeled_value.get().unwrap_or(&self.owner);
        let written = retry_on_connection_loss(|| session.client.set_data(path, text.as_bytes(), None));
        match self.sessions.within(deadline, written).await {
            Ok(stat) if stat.ephemeral_owner == session.client.session_id().0 => Ok(()),
            Ok(_) | Err(Error::NoNode) => Err(QueueError::Gone),
            Err(error) => Err(self.error(session, error, deadline).await),
        }
    }

    async fn wait_until_gone(&self) {
        let (Ok(session), Some(path)) = (self.session(), self.path.get()) else { return };
        loop {
            match session.client.list_and_watch_children(path).await {
                Ok((_, watcher)) => tokio::select! {
                    _ = watcher.changed() => {}
                    () = session.ended() => return,
                },
                Err(Error::NoNode) => return,
                Err(_) if session.has_ended() => return,
                // A failed read does not show that the znode is gone.
                Err(_) => {
                    session.connected().await;
                    self.sessions.clock().sleep(self.sessions.node_timeout().min(POLL_INTERVAL) / 10).await;
                }
            }
        }
    }

    async fn leave(&self) -> Result<bool, QueueError> {
        // Without a session nothing was ever created.
        let Some(session) = self.session.get() else { return Ok(false) };
        let deadline = self.sessions.deadline(Duration::MAX);
        let path = match self.path.get() {
            Some(path) => path.clone(),
            None => match self.find(session, deadline).await {
                Ok(Some(znode)) => znode.path,
                Ok(None) => return Ok(false),
                Err(error) => return Err(self.error(session, error, deadline).await),
            },
        };
        let deleted = async {
            match session.client.delete(&path, None).await {
                // If the repetition fails, the outcome is unknown: the first request may have deleted it.
                Err(lost) if is_connection_loss(&lost) => {
                    session.client.delete(&path, None).await.or(Err(lost))
                }
                reply => reply,
            }
        };
        let was_there = match self.sessions.within(deadline, deleted).await {
            Ok(()) => true,
            Err(Error::NoNode) => false,
            Err(error) => return Err(self.error(session, error, deadline).await),
        };
        *self.path_share.lock() = None;
        Ok(was_there)
    }

    async fn clean_up(&self) {}
}
