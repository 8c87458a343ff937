//! Does the actions of a file, one by one.

use std::sync::Arc;
use std::time::Duration;

use redfence::lock::Mode;
use redfence_proto::mutant::Mutants;
use redfence_proto::{Drift, Input};
use redfence_testing::counterexample::{Action, Counterexample};
use redfence_testing::trace::{Fence, Protocol, Trace, Unit};
use tokio::sync::{Mutex, mpsc};

use super::RESOURCE;
use super::worker::{Order, obey};
use crate::world::log::{Entry, What};
use crate::world::resp::Frame;
use crate::world::worker::{CAP, Job, LockSettings};
use crate::world::{Host, Lists, Shape, World};

/// A tick of the model.
const TICK: Duration = Duration::from_secs(1);
/// Life of a key where the model has no time: no key ends by itself.
const LONG: Duration = Duration::from_secs(60);
/// For everything that follows from a step by itself.
const SETTLE: Duration = Duration::from_millis(30);
/// For a message, or a connection and a message, to arrive.
const ARRIVE: Duration = Duration::from_millis(500);

/// How a file is done again; by default as it says.
#[derive(Clone, Copy, Default)]
pub(super) struct Variant {
    pub(super) mode: Option<Mode>,
    pub(super) fence: Option<Fence>,
    /// A process that is stopped has a clock that goes on.
    pub(super) honest_clock: bool,
    /// The protocol has this mutant in it.
    pub(super) mutants: Mutants,
}

/// A file that is being done again.
pub(super) struct Replay {
    pub(super) trace: Trace,
    actions: Vec<Action>,
    honest_clock: bool,
    pub(super) world: World,
    orders: Vec<mpsc::UnboundedSender<Order>>,
    /// After each step, from the start: how many entries there are, and the time.
    pub(super) stops: Vec<(usize, u64)>,
    /// Steps that could not be done.
    pub(super) missed: Vec<String>,
}

fn worker(client: usize) -> Host {
    Host::Worker(client as u8)
}

fn node_host(node: usize) -> Host {
    Host::Node(node as u8)
}

impl Replay {
    pub(super) fn new(name: &str, variant: Variant) -> Self {
        let Counterexample { trace, settings, actions } = Counterexample::load(name);
        let mode = variant.mode.unwrap_or(match settings.protocol {
            Protocol::Classic => Mode::Classic,
            Protocol::Fenced => Mode::Fenced,
        });
        let fence = variant.fence.unwrap_or(settings.fence);
        assert!(fence != Fence::LastClaim, "a resource without tokens is not replayed");
        let ticks = |ticks: Option<u64>| TICK * u32::try_from(ticks.unwrap_or(0)).expect("few");
        let (ttl, drift) = match trace.clock.unit {
            Unit::None => (LONG, Drift::default()),
            _ => (ticks(trace.clock.ttl), Drift { rate_ppm: 0, fixed: ticks(trace.clock.margin) }),
        };
        // Nodes that vote although they are empty are as good as started.
        let auto_join = Mutants::named("empty-votes") != Some(variant.mutants);
        let lock = LockSettings {
            mode,
            ttl,
            node_timeout: ttl,
            drift,
            cap: CAP,
            auto_join,
            mutants: variant.mutants,
        };
        let (tick, latency) = (Duration::from_millis(1), Duration::from_millis(1));
        let (nodes, workers) = (trace.start.nodes.len(), trace.start.clients.len());
        let lists = Lists::Same;
        let shape = Shape { seed: 1, nodes, workers, lock, tick, latency, latency_curve: 1.0, lists };
        let (orders, queues): (Vec<_>, Vec<_>) = (0..workers).map(|_| mpsc::unbounded_channel()).unzip();
        let queues = Arc::new(Mutex::new(queues.into_iter().map(Some).collect::<Vec<_>>()));
        let job: Job = Arc::new(move |worker| {
            let queues = Arc::clone(&queues);
            Box::pin(async move {
                let Host::Worker(index) = worker.host else { return };
                let orders = queues.lock().await[usize::from(index)].take().expect("started once");
                obey(worker, orders, fence).await;
            })
        });
        let world = World::new(shape, &job);
        let mut replay = Self {
            trace,
            actions,
            honest_clock: variant.honest_clock,
            world,
            orders,
            stops: Vec::new(),
            missed: Vec::new(),
        };
        replay.warm_up();
        replay
    }

    /// Everything is started, nobody has anything, and all links are held. All connections are
    /// broken, so that each is opened by the request that needs it: a node that restarts later
    /// would end those that were open, and requests on their way with them.
    fn warm_up(&mut self) {
        for index in 0..self.orders.len() {
            self.order(index, Order::WarmUp);
            let warm = |world: &mut World| {
                world.log.count(|entry| matches!(&entry.what, What::Note(text) if text == "warm")) > index
            };
            if !self.world.run_until(Duration::from_secs(30), warm) {
                let log = self.world.log.collect(|entry| Some(entry.to_string()));
                panic!("no lock although nothing fails yet:\n{}", log.join("\n"));
            }
        }
        let nodes: Vec<Host> = self.world.node_hosts().collect();
        let workers: Vec<Host> = self.world.workers().collect();
        self.run(SETTLE);
        nodes.iter().for_each(|node| self.world.disconnect(*node));
        self.run(SETTLE);
        nodes.iter().for_each(|node| self.world.reconnect(*node));
        self.run(SETTLE);
        for worker in workers {
            nodes.iter().for_each(|node| self.world.hold(worker, *node));
        }
        self.stop();
    }

    fn run(&mut self, span: Duration) {
        self.world.run_until(span, |_| false);
    }

    fn stop(&mut self) {
        self.stops.push((self.world.log.len(), self.world.time.now()));
    }

    fn order(&mut self, client: usize, order: Order) {
        self.orders[client].send(order).expect("the worker listens");
    }

    /// Steps, letting messages through, until one more entry is as wanted; false if none comes.
    fn until(&mut self, pass: &[(Host, Host)], wanted: impl Fn(&Entry) -> bool) -> bool {
        let before = self.world.log.count(&wanted);
        let pass = pass.to_vec();
        self.world.run_until(ARRIVE, |world| {
            if world.log.count(&wanted) > before {
                return true;
            }
            pass.iter().for_each(|(from, to)| world.pass(*from, *to));
            false
        })
    }

    /// Lets the client's next request through, and whatever has to come before it on that link: a
    /// connection, an answer that nobody waits for any more. Its answer stays on the link.
    fn execute(&mut self, client: usize, node: usize) -> bool {
        let (worker, at) = (worker(client), node_host(node));
        let owners = self.world.log.collect(|entry| match &entry.what {
            What::Start { owner, resource, .. } if entry.host == worker && resource == RESOURCE => {
                Some(*owner)
            }
            _ => None,
        });
        self.until(&[(worker, at), (at, worker)], |entry| match &entry.what {
            What::Served(served) if entry.host == at => {
                let done = matches!(&served.answer, Some(answer) if !matches!(answer, Frame::Error(_)));
                done && served.owner().is_some_and(|owner| owners.contains(&owner))
            }
            _ => false,
        })
    }

    fn deliver(&mut self, client: usize, node: usize) -> bool {
        let (worker, at) = (worker(client), node_host(node));
        let ways = [(at, worker), (worker, at)];
        // Where no node belongs to a cluster, a vote is followed by a question about that.
        let asks_more = !self.world.shape.lock.auto_join;
        self.until(&ways[..=usize::from(asks_more)], |entry| match &entry.what {
            What::Input { input: Input::Reply { node: from, .. }, .. } => {
                entry.host == worker && from.index() == node
            }
            _ => false,
        })
    }

    pub(super) fn take(&mut self, action: Action) {
        let ttl = self.world.shape.lock.ttl;
        let happened = match action {
            Action::Begin { client } => {
                self.order(client, Order::Begin);
                let host = worker(client);
                self.until(&[], |entry| entry.host == host && matches!(entry.what, What::Start { .. }))
            }
            Action::Execute { client, node } => self.execute(client, node),
            Action::Deliver { client, node } => self.deliver(client, node),
            Action::Read(client) | Action::Write(client) => {
                self.order(
                    client,
                    if matches!(action, Action::Read(_)) { Order::Read } else { Order::Write },
                );
                let host = Some(worker(client));
                self.until(&[], |entry| matches!(&entry.what, What::Access(access) if access.from == host))
            }
            Action::Check(client) => {
                self.order(client, Order::Check);
                let held = "looks at its lease: held true";
                self.until(&[], |entry| matches!(&entry.what, What::Note(text) if text == held))
            }
            Action::Release(client) => {
                self.order(client, Order::Release);
                true
            }
            Action::Tick => {
                self.run(TICK);
                true
            }
            Action::Jump(node) | Action::Expire(node) => {
                self.world.fault(node_host(node), format!("clock steps by {ttl:?}"));
                self.world.clock(node_host(node)).jump((ttl.as_micros() as i64) + 1_000);
                true
            }
            Action::Wipe(node) => {
                self.world.wipe(node as u8);
                self.run(SETTLE);
                self.world.restart(node_host(node));
                true
            }
            Action::Pause(client) | Action::Stop(client) => {
                let host = worker(client);
                let clock_too = matches!(action, Action::Stop(_)) && !self.honest_clock;
                self.world.fault(host, format!("stands still, its clock too: {clock_too}"));
                self.world.pauses(host).pause(u64::MAX);
                if clock_too {
                    let end = self.world.time.now() + crate::world::clock::micros(LONG);
                    self.world.clock(host).stop_until(end);
                }
                true
            }
            Action::Resume(client) => {
                self.world.fault(worker(client), "goes on");
                self.world.pauses(worker(client)).resume();
                true
            }
        };
        self.run(SETTLE);
        if !happened {
            self.missed.push(format!("{action:?} did not happen"));
        }
        self.stop();
    }

    /// Does all of it.
    pub(super) fn take_all(&mut self) {
        std::mem::take(&mut self.actions).into_iter().for_each(|action| self.take(action));
    }
}
