//! The task that runs the connections and the sessions of one lock client.
//!
//! With a task for each request, every lock would cost its own wake-ups and system calls. Instead, each
//! iteration of this task passes the callers' messages, the nodes' replies and the expired timers to the
//! sessions. All requests that the sessions then make are one flush: it is encoded once, and sent in one
//! write for each node.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::sync::mpsc::UnboundedReceiver;

use super::table::{InputFuture, SessionHandler, SessionInput, SessionTable, await_replies, reply_inputs};
use crate::backend::redlock::nodes::{Cluster, NodePipeline};
use crate::backend::redlock::transport::Pump;
use crate::backend::redlock::wire::{Pipeline, PipelineCommand};
use crate::lease::Command;
use crate::lease::clock::{Clock, SleepFuture};
use crate::proto::{NodeId, Timestamp};

/// How many callers one iteration wakes before it leaves the remaining replies to the next. The nodes then
/// work on the requests of the first callers while this process serves the others.
const MAX_WAKEUPS: usize = 32;

pub(super) enum DriverMessage {
    /// A new session, and the nodes that it asks.
    Session(u64, Box<dyn SessionHandler>, Arc<Cluster>),
    Command(u64, Option<Box<Command>>),
    /// A new connection, and its generation.
    Pump(NodeId, u64, Box<Pump>),
    NodeReturned(NodeId),
}

pub(super) struct Driver {
    /// Stays open while the client, a session or a connection exists.
    inbox: UnboundedReceiver<DriverMessage>,
    messages: Vec<DriverMessage>,
    clock: Arc<dyn Clock>,
    /// The sessions keep the cluster alive. Dropping the cluster closes the connections, which ends this
    /// task.
    cluster: Weak<Cluster>,
    table: SessionTable,
    sockets: Vec<Socket>,
    futures: FuturesUnordered<InputFuture>,
    timer: Option<(Timestamp, SleepFuture)>,
}

struct Socket {
    node: NodeId,
    generation: u64,
    pump: Box<Pump>,
    /// The commands that this task has written, until they are answered.
    commands: VecDeque<(Arc<NodePipeline>, PipelineCommand)>,
}

impl Future for Driver {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let this = &mut *self;
        while let Poll::Ready(count) = this.inbox.poll_recv_many(context, &mut this.messages, usize::MAX) {
            // Zero means that the inbox is closed.
            if count == 0 {
                return Poll::Ready(());
            }
        }
        // Other callers that the last iteration woke may be about to send, so yield once to batch their
        // requests. A lone request never waits.
        let woken = std::mem::take(&mut this.table.outbox.woken);
        let expects_more = !this.messages.is_empty() && this.messages.len() < woken;
        if expects_more {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        this.handle_messages();
        let is_due = this.poll_timer(context);
        // If a timer is due, read all replies first, so that one that has arrived does not count as timed
        // out.
        this.read(context, if is_due { usize::MAX } else { MAX_WAKEUPS });
        this.poll_futures(context);
        if is_due {
            let now = this.clock.now();
            this.sockets.iter_mut().for_each(|socket| socket.pump.expire(now));
            this.table.expire(now);
        }
        // A future can complete at once, and its session can then ask for more.
        while !this.table.outbox.requests.is_empty() || !this.table.outbox.futures.is_empty() {
            this.flush();
            this.poll_futures(context);
        }
        this.sockets.iter_mut().for_each(|socket| socket.pump.write(context));
        this.sockets.retain(|socket| !socket.pump.is_over());
        let is_due_again = this.set_timer(context);
        if is_due_again || this.has_replies() {
            context.waker().wake_by_ref();
        }
        Poll::Pending
    }
}

impl Driver {
    pub(super) fn new(inbox: UnboundedReceiver<DriverMessage>, clock: Arc<dyn Clock>) -> Self {
        Self {
            inbox,
            messages: Vec::new(),
            clock,
            cluster: Weak::new(),
            table: SessionTable::default(),
            sockets: Vec::new(),
            futures: FuturesUnordered::new(),
            timer: None,
        }
    }

    fn handle_messages(&mut self) {
        for message in self.messages.drain(..) {
            match message {
                DriverMessage::Session(id, session, cluster) => {
                    if self.cluster.strong_count() == 0 {
                        self.cluster = Arc::downgrade(&cluster);
                    }
                    self.table.insert(id, session);
                }
                DriverMessage::Command(id, command) => {
                    self.table.deliver(id, SessionInput::Command(command.map(|command| *command)))
                }
                DriverMessage::Pump(node, generation, pump) => {
                    self.sockets.push(Socket { node, generation, pump, commands: VecDeque::new() });
                }
                DriverMessage::NodeReturned(node) => self.table.node_returned(node),
            }
        }
    }

    fn has_replies(&self) -> bool {
        self.sockets.iter().any(|socket| !socket.pump.replies.is_empty())
    }

    /// Passes replies to their sessions, one from each node in turn. Stops once `max_woken` callers are woken.
    fn read(&mut self, context: &mut Context<'_>, max_woken: usize) {
        self.sockets.iter_mut().for_each(|socket| socket.pump.read(context));
        while self.table.outbox.woken < max_woken && self.has_replies() {
            for Socket { node, pump, commands, .. } in &mut self.sockets {
                let Some(reply) = pump.replies.pop_front() else { continue };
                let Some((node_pipeline, command)) = commands.pop_front() else { continue };
                let requests = node_pipeline.pipeline.members(command);
                match node_pipeline.read(command, &reply) {
                    Some(answers) => {
                        for (id, input) in reply_inputs(*node, requests, answers) {
                            self.table.deliver(id, input);
                        }
                    }
                    // An error, or an answer that must be validated first, may need further requests.
                    None => {
                        let connection = pump.connection().clone();
                        let answers = Arc::clone(&node_pipeline).conclude(command, connection, reply);
                        self.futures.push(await_replies(*node, requests, answers));
                    }
                }
            }
        }
    }

    fn poll_futures(&mut self, context: &mut Context<'_>) {
        self.futures.extend(self.table.outbox.futures.drain(..));
        while !self.futures.is_empty()
            && let Poll::Ready(Some(inputs)) = self.futures.poll_next_unpin(context)
        {
            for (id, input) in inputs {
                self.table.deliver(id, input);
            }
        }
    }

    fn flush(&mut self) {
        let requests = &mut self.table.outbox.requests;
        let now = self.clock.now();
        let Some(cluster) = self.cluster.upgrade() else { return requests.clear() };
        for (pipeline, to) in Pipeline::pack(requests) {
            for node in to.iter() {
                let node_pipeline = NodePipeline::new(&cluster.nodes[node.index()], &pipeline, now);
                let is_direct = |socket: &&mut Socket| {
                    socket.node == node
                        && node_pipeline.is_direct(socket.pump.connection(), socket.generation)
                };
                if let Some(socket) = self.sockets.iter_mut().find(is_direct) {
                    let (bytes, commands) = pipeline.queue(node, socket.pump.connection(), socket.generation);
                    socket.pump.send(bytes, commands.len(), now);
                    let unanswered = commands.iter().map(|command| (Arc::clone(&node_pipeline), *command));
                    socket.commands.extend(unanswered);
                } else {
                    self.futures.push(await_replies(node, &pipeline.requests, node_pipeline.send()));
                }
            }
        }
        requests.clear();
    }

    /// Returns whether the timer has fired, and clears it if so.
    fn poll_timer(&mut self, context: &mut Context<'_>) -> bool {
        let Some((_, sleep)) = &mut self.timer else { return false };
        let is_due = sleep.as_mut().poll(context).is_ready();
        if is_due {
            self.timer = None;
        }
        is_due
    }

    /// Sets the timer to the earliest deadline. Returns whether that has already passed.
    fn set_timer(&mut self, context: &mut Context<'_>) -> bool {
        let deadlines = self.sockets.iter().filter_map(|socket| socket.pump.deadline());
        let Some(at) = deadlines.chain(self.table.deadline()).min() else { return false };
        // Reuse the timer when the deadline moves later: resetting it costs more than an occasional spurious
        // wake-up.
        if self.timer.as_ref().is_some_and(|(fires_at, _)| *fires_at <= at) {
            return false;
        }
        let mut sleep = self.clock.sleep(at.since(self.clock.now()));
        let is_due = sleep.as_mut().poll(context).is_ready();
        if is_due {
            // The next iteration polls the timer, and a completed future must not be polled again.
            sleep = Box::pin(std::future::ready(()));
        }
        self.timer = Some((at, sleep));
        is_due
    }
}
