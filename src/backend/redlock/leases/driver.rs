//! The task that runs the connections and the sessions of one lock client.
//!
//! Each turn takes the callers' posts, the nodes' replies and the timers that are due, and passes them to the
//! sessions. Everything that the sessions then ask for is one flush: it is encoded once, and leaves in one
//! write for each node.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::sync::mpsc::UnboundedReceiver;

use super::table::{Entry, Errand, Signal, Table, ask, signals};
use crate::backend::redlock::nodes::{Cluster, Visit};
use crate::backend::redlock::transport::Pump;
use crate::backend::redlock::wire::{Call, Message};
use crate::lease::Command;
use crate::lease::clock::{Clock, SleepFuture};
use crate::proto::{NodeId, Timestamp};

/// Callers that one turn wakes before it leaves the remaining replies to the next. The nodes then work on the
/// requests of the first callers while this process serves the others.
const WAVE: usize = 32;

pub(super) enum Post {
    /// A new session, and the nodes that it asks.
    Session(u64, Box<dyn Entry>, Arc<Cluster>),
    Command(u64, Option<Box<Command>>),
    /// A new connection, and its generation.
    Pump(NodeId, u64, Box<Pump>),
    NodeReturned,
}

pub(super) struct Driver {
    /// The client, its sessions and its connections keep it open.
    inbox: UnboundedReceiver<Post>,
    posts: Vec<Post>,
    clock: Arc<dyn Clock>,
    /// Sessions keep it alive. The connections end when it is dropped, and this task with them.
    cluster: Weak<Cluster>,
    table: Table,
    sockets: Vec<Socket>,
    errands: FuturesUnordered<Errand>,
    timer: Option<(Timestamp, SleepFuture)>,
}

struct Socket {
    node: NodeId,
    generation: u64,
    pump: Box<Pump>,
    /// The commands that this task has written, until they are answered.
    calls: VecDeque<(Arc<Visit>, Call)>,
}

impl Future for Driver {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let this = &mut *self;
        while let Poll::Ready(count) = this.inbox.poll_recv_many(context, &mut this.posts, usize::MAX) {
            if count == 0 {
                return Poll::Ready(());
            }
        }
        // Other callers that the last turn woke may be about to post. A lone request never waits.
        let woken = std::mem::take(&mut this.table.outbox.woken);
        if (1..woken).contains(&this.posts.len()) {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        this.take_posts();
        let is_due = this.timer.take_if(|(_, sleep)| sleep.as_mut().poll(context).is_ready()).is_some();
        // A reply that has arrived is not late, so all are read before any timer.
        this.read(context, if is_due { usize::MAX } else { WAVE });
        this.run_errands(context);
        if is_due {
            let now = this.clock.now();
            this.sockets.iter_mut().for_each(|socket| socket.pump.expire(now));
            this.table.expire(now);
        }
        while !this.table.outbox.questions.is_empty() || !this.table.outbox.errands.is_empty() {
            this.flush();
            this.run_errands(context);
        }
        this.sockets.iter_mut().for_each(|socket| socket.pump.write(context));
        this.sockets.retain(|socket| !socket.pump.is_over());
        if this.set_timer(context) || this.has_replies() {
            context.waker().wake_by_ref();
        }
        Poll::Pending
    }
}

impl Driver {
    pub(super) fn new(inbox: UnboundedReceiver<Post>, clock: Arc<dyn Clock>) -> Self {
        let (posts, cluster, table, sockets, errands, timer) = Default::default();
        Self { inbox, posts, clock, cluster, table, sockets, errands, timer }
    }

    fn take_posts(&mut self) {
        for post in self.posts.drain(..) {
            match post {
                Post::Session(id, entry, cluster) => {
                    if self.cluster.strong_count() == 0 {
                        self.cluster = Arc::downgrade(&cluster);
                    }
                    self.table.insert(id, entry);
                }
                Post::Command(id, command) => {
                    self.table.signal(id, Signal::Command(command.map(|command| *command)))
                }
                Post::Pump(node, generation, pump) => {
                    self.sockets.push(Socket { node, generation, pump, calls: VecDeque::new() });
                }
                Post::NodeReturned => self.table.node_returned(),
            }
        }
    }

    fn has_replies(&self) -> bool {
        self.sockets.iter().any(|socket| !socket.pump.replies.is_empty())
    }

    /// Passes replies to their sessions, one from each node in turn. Stops once `most` callers are woken.
    fn read(&mut self, context: &mut Context<'_>, most: usize) {
        self.sockets.iter_mut().for_each(|socket| socket.pump.read(context));
        while self.table.outbox.woken < most && self.has_replies() {
            for Socket { node, pump, calls, .. } in &mut self.sockets {
                let Some(reply) = pump.replies.pop_front() else { continue };
                let Some((visit, call)) = calls.pop_front() else { continue };
                match visit.read(call, &reply) {
                    Some(answers) => signals(*node, visit.message.members(call), answers)
                        .for_each(|(id, signal)| self.table.signal(id, signal)),
                    None => {
                        let answers = Arc::clone(&visit).conclude(call, pump.connection().clone(), reply);
                        self.errands.push(ask(*node, visit.message.members(call), answers));
                    }
                }
            }
        }
    }

    fn run_errands(&mut self, context: &mut Context<'_>) {
        self.errands.extend(self.table.outbox.errands.drain(..));
        while !self.errands.is_empty()
            && let Poll::Ready(Some(signals)) = self.errands.poll_next_unpin(context)
        {
            signals.into_iter().for_each(|(id, signal)| self.table.signal(id, signal));
        }
    }

    fn flush(&mut self) {
        let (questions, now) = (&mut self.table.outbox.questions, self.clock.now());
        let Some(cluster) = self.cluster.upgrade() else { return questions.clear() };
        for (message, to) in Message::pack(questions) {
            for node in to.iter() {
                let visit = Visit::new(&cluster.nodes[node.index()], &message, now);
                let is_direct = |socket: &&mut Socket| {
                    socket.node == node && visit.is_direct(socket.pump.connection(), socket.generation)
                };
                if let Some(socket) = self.sockets.iter_mut().find(is_direct) {
                    let (bytes, calls) = message.queue(node, socket.pump.connection(), socket.generation);
                    socket.pump.send(bytes, calls.len(), now);
                    socket.calls.extend(calls.iter().map(|call| (Arc::clone(&visit), *call)));
                } else {
                    self.errands.push(ask(node, &message.questions, visit.ask()));
                }
            }
        }
        questions.clear();
    }

    /// Returns whether the time has come already.
    fn set_timer(&mut self, context: &mut Context<'_>) -> bool {
        let deadlines = self.sockets.iter().filter_map(|socket| socket.pump.deadline());
        // An earlier timer is kept: setting one costs more than waking in vain now and then.
        let Some(at) = deadlines.chain(self.table.deadline()).min() else { return false };
        if self.timer.as_ref().is_some_and(|(set, _)| *set <= at) {
            return false;
        }
        let mut sleep = self.clock.sleep(at.since(self.clock.now()));
        let is_due = sleep.as_mut().poll(context).is_ready();
        self.timer = Some((at, if is_due { Box::pin(std::future::ready(())) } else { sleep }));
        is_due
    }
}
