//! Performs the actions of a counterexample in the simulation, one at a time.

use std::sync::Arc;
use std::time::Duration;

use redfence::lock::Mode;
use redfence_proto::Drift;
use redfence_proto::mutant::Mutants;
use redfence_proto::redlock::Input;
use redfence_testing::counterexample::{Action, Counterexample};
use redfence_testing::resp::Frame;
use redfence_testing::trace::{Fence, Protocol, Trace, Unit};
use tokio::sync::{Mutex, mpsc};

use super::LOCK_NAME;
use super::worker::{Command, run_commands};
use crate::world::log::{LogEntry, LogEvent};
use crate::world::worker::{Job, LockSettings, MAX_REJOIN_WAIT};
use crate::world::{Host, NodeLists, World, WorldConfig};

/// A tick of the model.
const TICK: Duration = Duration::from_secs(1);
/// The TTL for untimed counterexamples. No key expires during a replay.
const LONG_TTL: Duration = Duration::from_secs(60);
/// How long the simulation runs after each step, so that its effects complete.
const SETTLE_TIME: Duration = Duration::from_millis(30);
/// The time limit for a message to arrive, including a new connection.
const DELIVERY_TIMEOUT: Duration = Duration::from_millis(500);

/// Overrides of the settings in a counterexample's file.
#[derive(Clone, Copy, Default)]
pub(super) struct Variant {
    pub(super) mode: Option<Mode>,
    pub(super) fence: Option<Fence>,
    pub(super) clock_counts_pauses: bool,
    pub(super) mutants: Mutants,
}

/// A replay in progress.
pub(super) struct Replay {
    pub(super) trace: Trace,
    actions: Vec<Action>,
    clock_counts_pauses: bool,
    pub(super) world: World,
    commands: Vec<mpsc::UnboundedSender<Command>>,
    /// The length of the log and the true time, at the start and after each step.
    pub(super) checkpoints: Vec<(usize, u64)>,
    /// Steps that could not be done.
    pub(super) failed_steps: Vec<String>,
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
            Unit::None => (LONG_TTL, Drift::default()),
            _ => (ticks(trace.clock.ttl), Drift { rate_ppm: 0, fixed: ticks(trace.clock.margin) }),
        };
        // With this mutant, new nodes vote without a bootstrap.
        let auto_join = Mutants::named("empty-votes") != Some(variant.mutants);
        let lock = LockSettings {
            mode,
            ttl,
            node_timeout: ttl,
            drift,
            max_rejoin_wait: MAX_REJOIN_WAIT,
            auto_join,
            mutants: variant.mutants,
        };
        let (tick, latency) = (Duration::from_millis(1), Duration::from_millis(1));
        let (nodes, workers) = (trace.start.nodes.len(), trace.start.clients.len());
        let node_lists = NodeLists::Same;
        let world_config = WorldConfig {
            seed: 1,
            nodes,
            workers,
            lock,
            tick,
            latency,
            latency_curve: 1.0,
            node_lists,
            executes_lua: false,
        };
        let (commands, queues): (Vec<_>, Vec<_>) = (0..workers).map(|_| mpsc::unbounded_channel()).unzip();
        let queues = Arc::new(Mutex::new(queues.into_iter().map(Some).collect::<Vec<_>>()));
        let job: Job = Arc::new(move |worker| {
            let queues = Arc::clone(&queues);
            Box::pin(async move {
                let Host::Worker(index) = worker.host else { return };
                let commands = queues.lock().await[usize::from(index)].take().expect("started once");
                run_commands(worker, commands, fence).await;
            })
        });
        let world = World::new(world_config, &job);
        let mut replay = Self {
            trace,
            actions,
            clock_counts_pauses: variant.clock_counts_pauses,
            world,
            commands,
            checkpoints: Vec::new(),
            failed_steps: Vec::new(),
        };
        replay.warm_up();
        replay
    }

    /// Bootstraps the nodes, closes all connections, and holds all links. Each connection is then opened by
    /// the request that needs it. Otherwise a node's restart would also drop the requests in flight to it.
    fn warm_up(&mut self) {
        for index in 0..self.commands.len() {
            self.send_command(index, Command::WarmUp);
            let warm = |world: &mut World| {
                world.log.count(|entry| matches!(&entry.event, LogEvent::Note(text) if text == "warm"))
                    > index
            };
            if !self.world.run_until(Duration::from_secs(30), warm) {
                let log = self.world.log.collect(|entry| Some(entry.to_string()));
                panic!("no lock although nothing fails yet:\n{}", log.join("\n"));
            }
        }
        let nodes: Vec<Host> = self.world.node_hosts().collect();
        let workers: Vec<Host> = self.world.workers().collect();
        self.run_for(SETTLE_TIME);
        nodes.iter().for_each(|node| self.world.disconnect(*node));
        self.run_for(SETTLE_TIME);
        nodes.iter().for_each(|node| self.world.reconnect(*node));
        self.run_for(SETTLE_TIME);
        for worker in workers {
            nodes.iter().for_each(|node| self.world.hold(worker, *node));
        }
        self.checkpoint();
    }

    fn run_for(&mut self, duration: Duration) {
        self.world.run_until(duration, |_| false);
    }

    fn checkpoint(&mut self) {
        self.checkpoints.push((self.world.log.len(), self.world.time.now()));
    }

    fn send_command(&mut self, client: usize, command: Command) {
        self.commands[client].send(command).expect("the worker listens");
    }

    /// Steps, delivering messages in these directions, until a new log entry matches. Returns false on a
    /// timeout.
    fn run_until_logged(&mut self, directions: &[(Host, Host)], matches: impl Fn(&LogEntry) -> bool) -> bool {
        let before = self.world.log.count(&matches);
        let directions = directions.to_vec();
        self.world.run_until(DELIVERY_TIMEOUT, |world| {
            if world.log.count(&matches) > before {
                return true;
            }
            directions.iter().for_each(|(from, to)| world.deliver_held(*from, *to));
            false
        })
    }

    /// Delivers the client's next request, and anything that must precede it on the link, such as a new
    /// connection or an obsolete reply. The request's own reply stays held.
    fn execute(&mut self, client: usize, node: usize) -> bool {
        let (worker, at) = (worker(client), node_host(node));
        let owners = self.world.log.collect(|entry| match &entry.event {
            LogEvent::Start { owner, lock_name, .. } if entry.host == worker && lock_name == LOCK_NAME => {
                Some(*owner)
            }
            _ => None,
        });
        self.run_until_logged(&[(worker, at), (at, worker)], |entry| match &entry.event {
            LogEvent::Served(served) if entry.host == at => {
                let done = matches!(&served.reply, Some(reply) if !matches!(reply, Frame::Error(_)));
                done && served.owner().is_some_and(|owner| owners.contains(&owner))
            }
            _ => false,
        })
    }

    fn deliver(&mut self, client: usize, node: usize) -> bool {
        let (worker, at) = (worker(client), node_host(node));
        let directions = [(at, worker), (worker, at)];
        // Without a bootstrap, the client follows a vote with a handshake, which must pass too.
        let needs_handshake = !self.world.config.lock.auto_join;
        self.run_until_logged(&directions[..=usize::from(needs_handshake)], |entry| match &entry.event {
            LogEvent::Input { input: Input::Reply { node: from, .. }, .. } => {
                entry.host == worker && from.index() == node
            }
            _ => false,
        })
    }

    pub(super) fn perform(&mut self, action: Action) {
        let ttl = self.world.config.lock.ttl;
        let happened = match action {
            Action::Begin { client } => {
                self.send_command(client, Command::Begin);
                let host = worker(client);
                self.run_until_logged(&[], |entry| {
                    entry.host == host && matches!(entry.event, LogEvent::Start { .. })
                })
            }
            Action::Execute { client, node } => self.execute(client, node),
            Action::Deliver { client, node } => self.deliver(client, node),
            Action::Read(client) | Action::Write(client) => {
                self.send_command(
                    client,
                    if matches!(action, Action::Read(_)) { Command::Read } else { Command::Write },
                );
                let host = Some(worker(client));
                self.run_until_logged(
                    &[],
                    |entry| matches!(&entry.event, LogEvent::StoreAccess(access) if access.from == host),
                )
            }
            Action::Check(client) => {
                self.send_command(client, Command::Check);
                let held = "looks at its lease: held true";
                self.run_until_logged(
                    &[],
                    |entry| matches!(&entry.event, LogEvent::Note(text) if text == held),
                )
            }
            Action::Release(client) => {
                self.send_command(client, Command::Release);
                true
            }
            Action::Tick => {
                self.run_for(TICK);
                true
            }
            Action::Jump(node) | Action::Expire(node) => {
                self.world.log_fault(node_host(node), format!("clock steps by {ttl:?}"));
                self.world.clock(node_host(node)).jump((ttl.as_micros() as i64) + 1_000);
                true
            }
            Action::Wipe(node) => {
                self.world.wipe(node as u8);
                self.run_for(SETTLE_TIME);
                self.world.restart(node_host(node));
                true
            }
            Action::Pause(client) | Action::Stop(client) => {
                let host = worker(client);
                let clock_too = matches!(action, Action::Stop(_)) && !self.clock_counts_pauses;
                self.world.log_fault(host, format!("stands still, its clock too: {clock_too}"));
                self.world.pause_switch(host).pause(u64::MAX);
                if clock_too {
                    let end = self.world.time.now() + crate::world::clock::micros(LONG_TTL);
                    self.world.clock(host).stop_until(end);
                }
                true
            }
            Action::Resume(client) => {
                self.world.log_fault(worker(client), "goes on");
                self.world.pause_switch(worker(client)).resume();
                true
            }
        };
        self.run_for(SETTLE_TIME);
        if !happened {
            self.failed_steps.push(format!("{action:?} did not happen"));
        }
        self.checkpoint();
    }

    pub(super) fn perform_all(&mut self) {
        std::mem::take(&mut self.actions).into_iter().for_each(|action| self.perform(action));
    }
}
