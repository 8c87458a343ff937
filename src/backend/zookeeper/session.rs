//! One session, and what is known about its connection.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

use zookeeper_client::{Acls, Client, CreateMode, Error, SessionState};

use super::errors::is_connection_loss;
use super::lookup::Members;
use super::path_budget::PathBudget;
use super::timeouts::Negotiated;

/// One session. It is closed when nobody uses it any more, and its znodes go with it.
#[derive(Debug)]
pub(super) struct Session {
    /// Its paths are relative to the chroot.
    pub(super) client: Client,
    /// The same session outside the chroot.
    root: Client,
    class: Duration,
    pub(super) members: Members,
    pub(super) paths: PathBudget,
    /// Counts the replies to reads, which tells a busy connection from a dead one.
    replies: AtomicUsize,
    /// A request has failed since the last reply to a read.
    has_failed: AtomicBool,
}

impl Session {
    pub(super) fn new(root: Client, chroot: &str, class: Duration, members: Members) -> Result<Self, Error> {
        let mut client = root.clone();
        if !chroot.is_empty() {
            client = client.chroot(chroot).map_err(|_| Error::NoNode)?;
        }
        Ok(Self {
            client,
            root,
            class,
            members,
            paths: PathBudget::new(),
            replies: AtomicUsize::new(0),
            has_failed: AtomicBool::new(false),
        })
    }

    /// The children of a znode. A missing znode has none.
    pub(super) async fn children(&self, path: &str) -> Result<Vec<String>, Error> {
        let names = match retry_on_connection_loss(|| self.client.list_children(path)).await {
            Err(Error::NoNode) => Vec::new(),
            names => names?,
        };
        self.replies.fetch_add(1, Relaxed);
        self.has_failed.store(false, Relaxed);
        Ok(names)
    }

    /// Returns when no call of [`children`](Self::children) has had a reply for `span`.
    pub(super) async fn silent_for(&self, span: Duration) {
        loop {
            let before = self.replies.load(Relaxed);
            tokio::time::sleep(span).await;
            if self.replies.load(Relaxed) == before {
                return;
            }
        }
    }

    pub(super) fn note_failure(&self) {
        self.has_failed.store(true, Relaxed);
    }

    /// Whether there is a sign that its connection is dead.
    pub(super) fn is_suspect(&self) -> bool {
        self.has_failed.load(Relaxed) || self.client.state() != SessionState::SyncConnected
    }

    /// Whether the client library has seen the session end.
    pub(super) fn has_ended(&self) -> bool {
        self.client.state().is_terminated()
    }

    /// Whether new calls may use the session. They may not once any member's name has moved, because the
    /// client library does not say which member it is connected to.
    pub(super) fn is_usable(&self) -> bool {
        !self.has_ended() && !self.members.has_moved()
    }

    pub(super) fn timeout(&self) -> Negotiated {
        Negotiated { requested: self.class, agreed: self.client.session_timeout() }
    }

    /// Creates the chroot. That needs the right to create in its parent even if it exists.
    pub(super) async fn create_chroot(&self) -> Result<(), Error> {
        self.root.mkdir(self.client.path(), &CreateMode::Persistent.with_acls(Acls::anyone_all())).await
    }

    /// Returns when the session has ended.
    pub(super) async fn ended(&self) {
        let mut watcher = self.client.state_watcher();
        if self.has_ended() {
            return;
        }
        while !watcher.changed().await.is_terminated() {}
    }

    /// Returns when the session is connected, or has ended.
    pub(super) async fn connected(&self) {
        let mut watcher = self.client.state_watcher();
        while self.client.state() == SessionState::Disconnected {
            watcher.changed().await;
        }
    }
}

/// Sends an idempotent request, and once more on the session's next connection if this one is lost.
pub(super) async fn retry_on_connection_loss<T, F>(request: impl Fn() -> F) -> Result<T, Error>
where
    F: Future<Output = Result<T, Error>>,
{
    match request().await {
        Err(error) if is_connection_loss(&error) => request().await,
        reply => reply,
    }
}
