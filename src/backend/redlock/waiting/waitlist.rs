//! Runs a [`Waiter`] against the nodes' wait lists (`R17`). The machine makes every decision.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use redis::{RedisError, Value};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_util::task::TaskTracker;

use crate::backend::redlock::nodes::Cluster;
use crate::backend::redlock::nodes::Node;
use crate::backend::redlock::nodes::notifications::Subscription;
use crate::backend::redlock::wire::layout::Keys;
use crate::backend::redlock::wire::{Listing, Precedence};
use crate::lease::Label;
use crate::lease::report::{NodeAnswer, NodeError, Report};
use crate::proto::retry::Backoff;
use crate::proto::waiting::Snapshot;
use crate::proto::waitlist::{Config, Input, Notice, Obstacle, Output, Reply, Standing, Waiter, scripts};
use crate::proto::{NodeId, NodeSet};

/// One waiter's entry in the lists, and its requests to them.
#[derive(Debug)]
pub(crate) struct Entry {
    member: String,
    keys: Keys,
    /// The channel on which its client listens.
    channel: String,
    nodes: Arc<[Arc<Node>]>,
    tasks: TaskTracker,
    requests: Mutex<Requests>,
}

#[derive(Debug)]
struct Requests {
    /// Nodes that were asked to list the entry, and not yet to remove it.
    entered: NodeSet,
    /// The latest request to each node. The next one waits for it, so that none overtakes another.
    latest: Vec<Option<JoinHandle<()>>>,
}

impl Entry {
    fn requests(&self) -> MutexGuard<'_, Requests> {
        self.requests.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn send(
        &self,
        requests: &mut Requests,
        node: NodeId,
        request: impl Future<Output = ()> + Send + 'static,
    ) {
        let latest = &mut requests.latest[node.index()];
        let previous = latest.take();
        *latest = Some(self.tasks.spawn(async move {
            if let Some(previous) = previous {
                let _ = previous.await;
            }
            request.await;
        }));
    }

    fn enter(
        self: &Arc<Self>,
        id: NodeId,
        ticket: u64,
        life: Duration,
        inputs: mpsc::UnboundedSender<Input>,
    ) {
        let (entry, mut requests) = (Arc::clone(self), self.requests());
        requests.entered.insert(id);
        self.send(&mut requests, id, async move {
            let (entry, node) = (&*entry, &entry.nodes[id.index()]);
            let life = u64::try_from(life.as_millis()).unwrap_or(u64::MAX);
            let entering = node.link.with_connection(|connection, generation| async move {
                let entered = async {
                    // A node drops the entry of a client that is not listening.
                    node.listen(&connection, generation, &entry.channel).await?;
                    entry
                        .keys
                        .layout
                        .wait
                        .call(&connection, &entry.keys.lock, (&entry.member, ticket, life))
                        .await
                };
                match entered.await {
                    Ok(value) => Ok(standing(value).map_or(Reply::Denied, Reply::Listed)),
                    Err(error) if is_denial(&error) => {
                        tracing::debug!(node = %node.address, %error, "no wait list at this node");
                        Ok(Reply::Denied)
                    }
                    Err(error) => Err(error),
                }
            });
            let _ = inputs.send(Input::Reply(id, entering.await.unwrap_or(Reply::Failed)));
        });
    }

    /// Removes the entry from these nodes, in the background.
    fn remove(self: &Arc<Self>, nodes: NodeSet) {
        let mut requests = self.requests();
        for id in requests.entered.intersection(nodes).iter() {
            requests.entered.remove(id);
            let entry = Arc::clone(self);
            self.send(&mut requests, id, async move {
                let (entry, node) = (&*entry, &entry.nodes[id.index()]);
                let leaving = node.link.with_connection(|connection, _| async move {
                    entry.keys.layout.wait.call(&connection, &entry.keys.lock, &entry.member).await
                });
                if let Err(error) = leaving.await.map_err(NodeError::from) {
                    tracing::debug!(node = %node.address, %error, "the wait list entry is left to expire");
                }
            });
        }
    }
}

impl Listing for Entry {
    fn member(&self) -> &str {
        &self.member
    }

    fn leave(self: Arc<Self>, nodes: NodeSet) {
        self.remove(nodes);
    }
}

/// Whether a node that serves locks refuses the list: by its ACL, or because it lacks a command.
fn is_denial(error: &RedisError) -> bool {
    const UNRELATED: [&str; 8] =
        ["NOTTL", "LOADING", "BUSY", "OOM", "READONLY", "MISCONF", "TRYAGAIN", "NOREPLICAS"];
    // What a script says of a key that a slot migration has moved.
    error.code().is_some_and(|code| !UNRELATED.contains(&code))
        && !error.to_string().contains("non local key")
}

fn standing(value: Value) -> Option<Standing> {
    let (ticket, position, kind, left): (u64, u32, u8, i64) = redis::from_redis_value(value).ok()?;
    let left = Duration::from_millis(u64::try_from(left).unwrap_or(0));
    let obstacle = match kind {
        0 => None,
        1 => Some(Obstacle::Held(left)),
        _ => Some(Obstacle::Turn(left)),
    };
    Some(Standing { ticket, position, obstacle })
}

/// A waiter in the lists. Dropping it leaves them.
pub(crate) struct Queued {
    cluster: Arc<Cluster>,
    entry: Arc<Entry>,
    serial: u64,
    config: Config,
    machine: Waiter,
    outputs: Vec<Output>,
    sender: mpsc::UnboundedSender<Input>,
    inputs: mpsc::UnboundedReceiver<Input>,
    /// The releases of this lock, and how many had been heard at the last input.
    releases: Option<(Arc<Subscription>, Snapshot)>,
    /// Each node's latest obstacle.
    obstacles: Vec<Option<Obstacle>>,
    was_called: bool,
    runtime: tokio::runtime::Handle,
    /// The nodes to leave on drop.
    listed: NodeSet,
}

/// The end of a wait for the turn.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Turn {
    Attempt,
    /// The nodes do not let this client use the list.
    Unordered,
}

impl Queued {
    /// Enters the lists of `resource`.
    pub(crate) fn enter(
        cluster: &Arc<Cluster>,
        resource: &str,
        backoff: Backoff,
        label: Option<&str>,
    ) -> Self {
        let (quorum, node_timeout) = (cluster.settings.quorum, cluster.settings.node_timeout);
        let (config, keys) = (Config { quorum, backoff, node_timeout }, cluster.keys(resource));
        cluster.unsubscribe_if_idle(&keys.channel);
        let (sender, inputs) = mpsc::unbounded_channel();
        let mailboxes = &cluster.common.notifications.mailboxes;
        let (client, serial) = mailboxes.open(keys.slot, sender.clone(), || cluster.fresh_id());
        let label = Label::new(label.unwrap_or_default(), cluster.clock.unix_micros()).written();
        let latest = cluster.nodes.iter().map(|_| None).collect();
        let entry = Arc::new(Entry {
            member: format!("{client:x} {serial} {} {label}", config.turn_timeout().as_millis()),
            keys,
            channel: cluster.namespace().own(&format!("{}{client:x}", scripts::CHANNEL_PREFIX)),
            nodes: Arc::clone(&cluster.nodes),
            tasks: cluster.tasks.clone(),
            requests: Mutex::new(Requests { entered: NodeSet::EMPTY, latest }),
        });
        let mut outputs = Vec::new();
        Self {
            machine: Waiter::new(&config, cluster.clock.now(), &mut outputs),
            cluster: Arc::clone(cluster),
            entry,
            serial,
            config,
            outputs,
            sender,
            inputs,
            releases: None,
            obstacles: vec![None; quorum.nodes()],
            was_called: false,
            runtime: tokio::runtime::Handle::current(),
            listed: quorum.all(),
        }
    }

    pub(crate) fn precedence(&self) -> Precedence {
        Precedence::Listed(self.entry.clone())
    }

    /// Waits until an attempt is due. Cancel-safe. `obstructed` receives each new reason to wait.
    pub(crate) async fn turn(&mut self, mut obstructed: impl FnMut(Report)) -> Turn {
        loop {
            if let Some(turn) = self.follow() {
                return turn;
            }
            let input = self.next_input().await;
            self.was_called |= matches!(input, Input::Notice(_, Notice::Go));
            if let Input::Reply(node, reply) = input {
                self.obstacles[node.index()] = match reply {
                    Reply::Listed(standing) => standing.obstacle,
                    Reply::Denied | Reply::Failed => None,
                };
                if self.config.quorum.is_blocked_by(self.obstacles.iter().flatten().count()) {
                    obstructed(self.report());
                }
            }
            self.handle(input);
        }
    }

    /// The attempt has failed.
    pub(crate) fn failed(&mut self, contended: bool) {
        while let Ok(input) = self.inputs.try_recv() {
            self.handle(input);
        }
        self.handle(Input::Failed { contended });
    }

    /// The attempt has succeeded. Its driver leaves the nodes that did not grant the lock.
    pub(crate) fn won(mut self) {
        self.listed = self.machine.overtaken();
    }

    /// Whether a node has called this waiter, and so others were ahead of it.
    pub(crate) fn was_called(&self) -> bool {
        self.was_called
    }

    fn handle(&mut self, input: Input) {
        let (now, chance) = (self.cluster.clock.now(), self.cluster.entropy().chance());
        self.machine.handle(&self.config, now, input, chance, &mut self.outputs);
    }

    fn follow(&mut self) -> Option<Turn> {
        let mut turn = None;
        for output in self.outputs.drain(..) {
            match output {
                Output::Enter { to, ticket } => {
                    let (ticket, life) = (ticket.unwrap_or(0), self.config.list_life());
                    to.iter().for_each(|node| self.entry.enter(node, ticket, life, self.sender.clone()));
                }
                Output::Attempt => turn = Some(Turn::Attempt),
                Output::Unordered => turn = Some(Turn::Unordered),
            }
        }
        if self.releases.is_none() && self.machine.wants_releases() {
            let subscription = self.cluster.subscribe_to(&self.entry.keys.channel);
            let heard = subscription.snapshot();
            self.releases = Some((subscription, heard));
        }
        turn
    }

    async fn next_input(&mut self) -> Input {
        if let Ok(input) = self.inputs.try_recv() {
            return input;
        }
        let (clock, quorum) = (self.cluster.clock(), self.config.quorum);
        let released = async {
            let Some((subscription, heard)) = &mut self.releases else { return std::future::pending().await };
            subscription.notified_since(*heard, quorum).await;
            *heard = subscription.snapshot();
        };
        let timeout = self.machine.poll_timeout();
        tokio::select! {
            biased;
            Some(input) = self.inputs.recv() => input,
            () = released => Input::Released,
            () = crate::lease::clock::until(clock, timeout) => Input::Wake,
        }
    }

    fn report(&self) -> Report {
        let mut report = self.cluster.silence();
        for (node, obstacle) in self.cluster.nodes.iter().zip(&self.obstacles) {
            if let Some(Obstacle::Held(left) | Obstacle::Turn(left)) = obstacle {
                report.set(node.id, NodeAnswer::Taken { remaining: Some(*left) });
            }
        }
        report
    }
}

impl Drop for Queued {
    fn drop(&mut self) {
        self.cluster.common.notifications.mailboxes.close(self.serial);
        // A future can be dropped outside its runtime.
        let _runtime = self.runtime.enter();
        self.entry.remove(self.listed);
    }
}
