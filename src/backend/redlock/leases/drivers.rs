//! How callers and new connections reach the driver.
//!
//! A lock client has one driver for each runtime that uses it, so that a lease survives the shutdown of other
//! runtimes. A connection is served by the driver of the runtime that opened it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use redis::PushInfo;
use tokio::runtime::{Handle, Id, RuntimeFlavor};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

use super::driver::{Driver, DriverMessage};
use super::table::SessionHandler;
use crate::backend::redlock::nodes::{ClientContext, Cluster};
use crate::backend::redlock::transport::{Observer, Pump};
use crate::lease::{Command, CommandSender};
use crate::proto::NodeId;
use crate::sync::Mutex;

pub(crate) struct Drivers {
    context: Arc<ClientContext>,
    inboxes: Mutex<Vec<(Id, UnboundedSender<DriverMessage>)>>,
    next_session_id: AtomicU64,
}

impl Drivers {
    pub(crate) fn new(context: Arc<ClientContext>) -> Arc<Self> {
        Arc::new(Self { context, inboxes: Mutex::default(), next_session_id: AtomicU64::new(0) })
    }

    pub(super) fn start(&self, session: Box<dyn SessionHandler>, cluster: &Arc<Cluster>) -> SessionHandle {
        let id = self.next_session_id.fetch_add(1, Ordering::Relaxed);
        let inbox = self.inbox();
        let _ = inbox.send(DriverMessage::Session(id, session, Arc::clone(cluster)));
        SessionHandle { inbox, id, is_closed: AtomicBool::new(false) }
    }

    /// Tells every session that a node which was away votes again.
    pub(super) fn node_returned(&self, node: NodeId) {
        for (_, inbox) in self.inboxes.lock().iter() {
            let _ = inbox.send(DriverMessage::NodeReturned(node));
        }
    }

    /// Returns the inbox of the current runtime's driver, and starts that driver if necessary.
    fn inbox(&self) -> UnboundedSender<DriverMessage> {
        let runtime = Handle::current();
        let mut inboxes = self.inboxes.lock();
        inboxes.retain(|(_, inbox)| !inbox.is_closed());
        if let Some((_, inbox)) = inboxes.iter().find(|(id, _)| *id == runtime.id()) {
            return inbox.clone();
        }
        let (inbox, messages) = unbounded_channel();
        inboxes.push((runtime.id(), inbox.clone()));
        drop(inboxes);
        runtime.spawn(Driver::new(messages, Arc::clone(&self.context.clock)));
        inbox
    }
}

impl Observer for Drivers {
    fn opened(&self, node: NodeId, generation: u64, pump: Pump) {
        let _ = self.inbox().send(DriverMessage::Pump(node, generation, Box::new(pump)));
        self.closed(node);
    }

    fn pushed(&self, node: NodeId, push: &PushInfo) {
        self.context.notifications.notify(node, push, &self.context.layout, &self.context.counters);
    }

    fn closed(&self, node: NodeId) {
        self.context.notifications.disconnected(node);
    }
}

/// A caller's handle to its session. Dropping it cancels the attempt, or releases the lease.
pub(super) struct SessionHandle {
    inbox: UnboundedSender<DriverMessage>,
    id: u64,
    /// The session takes no further command.
    is_closed: AtomicBool,
}

impl CommandSender for SessionHandle {
    fn send(&self, command: Box<Command>) -> bool {
        let is_last = !matches!(*command, Command::Extend { .. });
        let is_awaited = matches!(*command, Command::Extend { .. } | Command::Release { .. });
        let was_closed = self.is_closed.fetch_or(is_last, Ordering::Relaxed);
        // Check the inbox again after sending: a driver that ends meanwhile may leave the command unanswered.
        let is_sent = !was_closed
            && self.inbox.send(DriverMessage::Command(self.id, Some(command))).is_ok()
            && !self.inbox.is_closed();
        if !is_awaited {
            free_lifo_slot();
        }
        is_sent
    }
}

impl Drop for SessionHandle {
    fn drop(&mut self) {
        if !*self.is_closed.get_mut() {
            let _ = self.inbox.send(DriverMessage::Command(self.id, None));
            free_lifo_slot();
        }
    }
}

/// Spawns an empty task to push the driver out of Tokio's LIFO slot. That slot holds the task that was woken
/// last, and only the waking thread can run it. If the caller then blocked its thread, the driver and all its
/// leases would stall.
fn free_lifo_slot() {
    if let Ok(runtime) = Handle::try_current()
        && runtime.runtime_flavor() == RuntimeFlavor::MultiThread
    {
        runtime.spawn(async {});
    }
}
