//! How callers reach a driver.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Waker;

use tokio::runtime::{Handle, RuntimeFlavor};

use super::table::Entry;
use crate::backend::redlock::nodes::Cluster;
use crate::backend::redlock::transport::Pump;
use crate::lease::{Command, Commands};
use crate::proto::NodeId;

pub(super) enum Post {
    /// A new session, and the nodes that it asks.
    Session(u64, Box<dyn Entry>, Arc<Cluster>),
    Command(u64, Option<Box<Command>>),
    /// A new connection, and its generation.
    Pump(NodeId, u64, Box<Pump>),
    NodeReturned,
}

#[derive(Default)]
pub(super) struct Inbox(Mutex<State>);

#[derive(Default)]
struct State {
    posts: Vec<Post>,
    driver: Option<Waker>,
    is_closed: bool,
}

impl Inbox {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the post if the driver has ended.
    pub(super) fn post(&self, post: Post) -> Option<Post> {
        let mut state = self.state();
        if state.is_closed {
            return Some(post);
        }
        state.posts.push(post);
        let driver = state.driver.take();
        drop(state);
        driver.into_iter().for_each(Waker::wake);
        None
    }

    /// Appends all posts to `posts`. The next one wakes `driver`.
    pub(super) fn take(&self, posts: &mut Vec<Post>, driver: &Waker) {
        let mut state = self.state();
        posts.append(&mut state.posts);
        state.driver.get_or_insert_with(|| driver.clone());
    }

    pub(super) fn is_closed(&self) -> bool {
        self.state().is_closed
    }

    /// Closes it unless something has been posted. Returns whether it did.
    pub(super) fn close_if_empty(&self) -> bool {
        let mut state = self.state();
        state.is_closed = state.posts.is_empty();
        state.is_closed
    }

    /// Returns the posts, to be dropped outside the lock.
    pub(super) fn close(&self) -> Vec<Post> {
        let mut state = self.state();
        state.is_closed = true;
        std::mem::take(&mut state.posts)
    }
}

/// A caller's line to its session. Dropping it gives up the attempt, or releases the lease.
pub(super) struct Line {
    pub(super) inbox: Arc<Inbox>,
    pub(super) session: u64,
    /// The session takes no further command.
    pub(super) is_closed: AtomicBool,
}

impl Commands for Line {
    fn send(&self, command: Box<Command>) -> bool {
        let is_last = !matches!(*command, Command::Extend { .. });
        let is_awaited = matches!(*command, Command::Extend { .. } | Command::Release { .. });
        let is_sent = !self.is_closed.fetch_or(is_last, Ordering::Relaxed)
            && self.inbox.post(Post::Command(self.session, Some(command))).is_none();
        if !is_awaited {
            share_the_driver();
        }
        is_sent
    }
}

impl Drop for Line {
    fn drop(&mut self) {
        if !*self.is_closed.get_mut() {
            self.inbox.post(Post::Command(self.session, None));
            share_the_driver();
        }
    }
}

/// Tokio reserves the task woken last for the thread that woke it. A caller that goes on to block that thread
/// would stop every lease of the driver, so an empty task takes the reservation.
fn share_the_driver() {
    if let Ok(runtime) = Handle::try_current()
        && runtime.runtime_flavor() == RuntimeFlavor::MultiThread
    {
        runtime.spawn(async {});
    }
}
