//! Carries one waiter's requests to the nodes' wait lists and release channels (`R17`).

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use redis::{RedisError, Value};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::backend::redlock::nodes::{Cluster, Node};
use crate::backend::redlock::wire::layout::Keys;
use crate::backend::redlock::wire::{ListedWaiter, Precedence};
use crate::lease::Label;
use crate::lease::clock::until;
use crate::lease::report::{NodeAnswer, NodeError, Report};
use crate::proto::wait::acquisition::Input;
use crate::proto::wait::waitlist::{
    Config, EntryReply, EntryRequest, EntryRequests, Obstacle, Reply, Standing, scripts,
};
use crate::proto::{NodeId, NodeSet};

#[derive(Clone, Copy, Debug)]
enum Request {
    /// Enter the list with this ticket; `None` asks for a new one.
    Enter(Option<u64>),
    Leave,
    /// Subscribe to the lock's releases, or unsubscribe after its last waiter.
    Update,
}

/// One waiter's entry in the nodes' wait lists. A successful attempt keeps a reference, so that it can remove
/// the entry from the nodes that did not grant the lock.
#[derive(Debug)]
struct WaitListEntry {
    sender: Arc<WaiterSender>,
    /// The queue of requests to each node. Each request has a tracker token, which makes a drain wait for it.
    lanes: Vec<UnboundedSender<(Request, TaskTrackerToken)>>,
    tasks: TaskTracker,
}

impl WaitListEntry {
    fn send(&self, nodes: NodeSet, request: Request) {
        for node in nodes.iter() {
            let _ = self.lanes[node.index()].send((request, self.tasks.token()));
        }
    }
}

impl ListedWaiter for WaitListEntry {
    fn member(&self) -> &str {
        &self.sender.member
    }

    fn leave(&self, nodes: NodeSet) {
        self.send(nodes, Request::Leave);
    }
}

/// Sends a waiter's requests from one task, which outlives a cancelled acquisition.
#[derive(Debug)]
struct WaiterSender {
    member: String,
    keys: Keys,
    /// The channel on which its client listens.
    channel: String,
    config: Config,
    inputs: UnboundedSender<Input>,
}

impl WaiterSender {
    /// Sends the requests to one node, one at a time. Ends after the wait, once no removal is due.
    async fn serve(&self, node: &Node, mut lane: UnboundedReceiver<(Request, TaskTrackerToken)>) {
        let clock = &*node.context.clock;
        let mut entry = EntryRequests::new(&self.config, node.context.settings.mutants);
        let mut updates = 0;
        let mut tokens = Vec::new();
        let mut is_waiting = true;
        loop {
            let next = if let Ok(next) = lane.try_recv() {
                Some(next)
            } else if let Some(request) = entry.poll_request(clock.now()) {
                let reply = self.send_entry_request(node, request).await;
                entry.complete(clock.now(), reply);
                continue;
            } else if updates > 0 {
                updates -= 1;
                self.send_update(node).await;
                continue;
            } else {
                // A drain does not wait for the repetitions of a removal.
                tokens.clear();
                tokio::select! {
                    biased;
                    next = lane.recv(), if is_waiting => next,
                    () = until(clock, entry.poll_timeout()), if entry.poll_timeout().is_some() => continue,
                    else => return,
                }
            };
            let Some((request, token)) = next else {
                is_waiting = false;
                entry.end(clock.now());
                continue;
            };
            tokens.push(token);
            match request {
                Request::Enter(ticket) => entry.enter(ticket),
                Request::Leave => entry.leave(clock.now()),
                Request::Update => updates += 1,
            }
        }
    }

    async fn send_entry_request(&self, node: &Node, request: EntryRequest) -> EntryReply {
        let request = match request {
            EntryRequest::Enter(ticket) => Request::Enter(ticket),
            EntryRequest::Leave => Request::Leave,
        };
        let answer = self.send(node, request).await;
        let reply = match &answer {
            Ok(Some(_)) => EntryReply::Executed,
            Ok(None) => EntryReply::Denied,
            Err(NodeError::NoAnswer(_)) => EntryReply::Unknown,
            Err(_) => EntryReply::Failed,
        };
        if let Request::Enter(_) = request {
            let listed = answer.map(|value| value.and_then(standing).map_or(Reply::Denied, Reply::Listed));
            let _ = self.inputs.send(Input::Reply(node.id, listed.unwrap_or(Reply::Failed)));
        }
        reply
    }

    async fn send_update(&self, node: &Node) {
        let input = match self.send(node, Request::Update).await {
            Ok(Some(_)) => Input::Subscribed(node.id),
            Ok(None) => return,
            Err(_) => Input::Disconnected(node.id),
        };
        let _ = self.inputs.send(input);
    }

    /// `None` if the node denies the request.
    async fn send(&self, node: &Node, request: Request) -> Result<Option<Value>, NodeError> {
        let notifications = &node.context.notifications;
        let Keys { lock, layout, .. } = &self.keys;
        let sending = node.link.with_connection(|connection, generation| async move {
            let answer = async {
                match request {
                    Request::Enter(ticket) => {
                        // Subscribe first, because a node drops the entry of a client that is not listening.
                        notifications.listen(node.id, (&connection, generation), &self.channel).await?;
                        let life_ms = u64::try_from(self.config.list_life().as_millis()).unwrap_or(u64::MAX);
                        layout
                            .wait
                            .call(&connection, lock, (&self.member, ticket.unwrap_or(0), life_ms))
                            .await
                    }
                    Request::Leave => layout.wait.call(&connection, lock, &self.member).await,
                    Request::Update => notifications.update(node.id, &connection, &self.keys.channel).await,
                }
            };
            match answer.await {
                Err(error) if is_denial(&error) => {
                    tracing::debug!(node = %node.address, ?request, %error, "a waiter's request is denied");
                    Ok(None)
                }
                answer => answer.map(Some),
            }
        });
        sending.await.map_err(NodeError::from).inspect_err(|error| {
            tracing::debug!(node = %node.address, ?request, %error, "a waiter's request has failed");
        })
    }
}

/// Whether a node that serves locks refuses the list: by its ACL, or because it lacks a command.
fn is_denial(error: &RedisError) -> bool {
    const UNRELATED: [&str; 8] =
        ["NOTTL", "LOADING", "BUSY", "OOM", "READONLY", "MISCONF", "TRYAGAIN", "NOREPLICAS"];
    // A script fails with "non local key" if a slot migration has moved the key.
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

/// A waiter's link to the nodes. Dropping it ends its notices and its subscription.
pub(crate) struct WaitListClient {
    cluster: Arc<Cluster>,
    entry: Arc<WaitListEntry>,
    serial: u64,
    /// Replies and notices.
    pub(crate) inputs: UnboundedReceiver<Input>,
    is_subscribed: bool,
    /// Each node's latest reply.
    answers: Vec<NodeAnswer>,
}

impl WaitListClient {
    pub(crate) fn new(cluster: &Arc<Cluster>, lock_name: &str, config: Config, label: Option<&str>) -> Self {
        let keys = cluster.keys(lock_name);
        let (input_sender, inputs) = unbounded_channel();
        let (client, serial) =
            cluster.notifications.open(keys.slot, &keys.channel, input_sender.clone(), || cluster.fresh_id());
        let label = Label::new(label.unwrap_or_default(), cluster.clock.unix_micros()).written();
        let sender = Arc::new(WaiterSender {
            member: format!("{client:x} {serial} {} {label}", config.turn_timeout().as_millis()),
            keys,
            channel: cluster.layout.namespace.own(&format!("{}{client:x}", scripts::CHANNEL_PREFIX)),
            config,
            inputs: input_sender,
        });
        let (lanes, requests): (Vec<_>, Vec<_>) = cluster.nodes.iter().map(|_| unbounded_channel()).unzip();
        let serving = Arc::clone(&sender);
        let nodes = cluster.nodes.clone();
        tokio::spawn(async move {
            join_all(nodes.iter().zip(requests).map(|(node, lane)| serving.serve(node, lane))).await;
        });
        let entry = Arc::new(WaitListEntry { sender, lanes, tasks: cluster.tasks.clone() });
        let answers = vec![NodeAnswer::Silent; cluster.nodes.len()];
        Self { cluster: Arc::clone(cluster), entry, serial, inputs, is_subscribed: false, answers }
    }

    pub(crate) fn precedence(&self) -> Precedence {
        Precedence::Listed(Arc::clone(&self.entry) as Arc<dyn ListedWaiter>)
    }

    pub(crate) fn enter(&self, nodes: NodeSet, ticket: Option<u64>) {
        self.entry.send(nodes, Request::Enter(ticket));
    }

    pub(crate) fn leave(&self, nodes: NodeSet) {
        self.entry.leave(nodes);
    }

    pub(crate) fn subscribe(&mut self, nodes: NodeSet) {
        if !nodes.is_empty() && !std::mem::replace(&mut self.is_subscribed, true) {
            self.cluster.notifications.watch(self.serial, &self.entry.sender.keys.channel);
        }
        self.entry.send(nodes, Request::Update);
    }

    /// Notes a reply. Returns the nodes' latest answers if they leave no quorum for this waiter.
    pub(crate) fn obstruction(&mut self, node: NodeId, reply: Reply) -> Option<Report> {
        let taken =
            |(Obstacle::Held(left) | Obstacle::Turn(left))| NodeAnswer::Taken { remaining: Some(left) };
        self.answers[node.index()] = match reply {
            Reply::Listed(standing) => standing.obstacle.map_or(NodeAnswer::Ready, taken),
            Reply::Denied | Reply::Failed => NodeAnswer::Silent,
        };
        let obstacles = self.answers.iter().filter(|answer| matches!(answer, NodeAnswer::Taken { .. }));
        self.cluster.quorum.is_blocked_by(obstacles.count()).then(|| self.report())
    }

    /// The nodes' latest replies to this waiter.
    pub(crate) fn report(&self) -> Report {
        self.cluster.report(self.answers.iter().cloned())
    }
}

impl Drop for WaitListClient {
    fn drop(&mut self) {
        self.cluster.notifications.close(self.serial, &self.entry.sender.keys.channel);
        if self.is_subscribed {
            self.entry.send(self.cluster.quorum.all(), Request::Update);
        }
    }
}
