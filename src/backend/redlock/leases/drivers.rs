//! Finds or starts the driver.
//!
//! A lock client has one for each runtime that uses it, so that a lease survives the shutdown of other
//! runtimes. A connection is served by the driver of the runtime that opened it.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::runtime::{Handle, Id};

use super::driver::Driver;
use super::inbox::{Inbox, Line, Post};
use super::table::Entry;
use crate::backend::redlock::nodes::{Cluster, Host};
use crate::backend::redlock::transport::Pump;
use crate::lease::clock::Clock;
use crate::proto::NodeId;

pub(crate) struct Drivers {
    clock: Arc<dyn Clock>,
    inboxes: Mutex<Vec<(Id, Arc<Inbox>)>>,
    sessions: AtomicU64,
}

impl fmt::Debug for Drivers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Drivers")
    }
}

impl Drivers {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Arc<Self> {
        Arc::new(Self { clock, inboxes: Mutex::default(), sessions: AtomicU64::new(0) })
    }

    pub(super) fn start(&self, entry: Box<dyn Entry>, cluster: &Arc<Cluster>) -> Line {
        let session = self.sessions.fetch_add(1, Ordering::Relaxed);
        let inbox = self.post(Post::Session(session, entry, Arc::clone(cluster)));
        Line { inbox, session, is_closed: AtomicBool::new(false) }
    }

    fn inboxes(&self) -> MutexGuard<'_, Vec<(Id, Arc<Inbox>)>> {
        self.inboxes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Posts to the driver of the current runtime.
    fn post(&self, mut post: Post) -> Arc<Inbox> {
        let runtime = Handle::current();
        let mut inboxes = self.inboxes();
        if let Some((_, inbox)) = inboxes.iter().find(|(id, _)| *id == runtime.id()) {
            let Some(refused) = inbox.post(post) else { return Arc::clone(inbox) };
            post = refused;
        }
        let inbox = Arc::<Inbox>::default();
        inbox.post(post);
        inboxes.retain(|(_, inbox)| !inbox.is_closed());
        inboxes.push((runtime.id(), Arc::clone(&inbox)));
        drop(inboxes);
        runtime.spawn(Driver::new(Arc::clone(&inbox), Arc::clone(&self.clock)));
        inbox
    }
}

impl Host for Drivers {
    fn adopt(&self, node: NodeId, generation: u64, pump: Pump) {
        self.post(Post::Pump(node, generation, Box::new(pump)));
    }

    fn node_returned(&self) {
        self.inboxes().iter().for_each(|(_, inbox)| drop(inbox.post(Post::NodeReturned)));
    }
}
