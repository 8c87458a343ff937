//! Faults that come at random times, last for a while, and end.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use redfence_proto::Quorum;
use redfence_testing::marks::Mark;

use super::config::{RunConfig, Strategy};
use crate::world::capture::NotificationFault;
use crate::world::clock::micros;
use crate::world::{Host, World};

enum ScheduledAction {
    BeginFault(Mark),
    RepairLink(Host, Host),
    RestoreLatency(Host, Host),
    EndMessageLoss,
    Restart(Host),
    /// The replica takes the node's place.
    Promote(u8),
    RestoreNotifications(u8),
    /// A rolling restart reaches this node.
    RollingRestart(u8),
}

pub(super) struct FaultInjector {
    config: RunConfig,
    rng: fastrand::Rng,
    schedule: BTreeMap<(u64, u64), ScheduledAction>,
    scheduled_count: u64,
    /// Links that currently have a fault. A link can have only one at a time.
    faulty_links: BTreeSet<(Host, Host)>,
    slow_nodes: BTreeSet<Host>,
    faulty_notifiers: BTreeSet<u8>,
    lossy: bool,
    /// The next worker that sends a step of a join will crash.
    crash_next_joiner: bool,
    /// How often each fault was injected.
    pub(super) injected: BTreeMap<Mark, u64>,
}

impl FaultInjector {
    pub(super) fn new(config: &RunConfig, world: &World) -> Self {
        let rng = fastrand::Rng::with_seed(config.world.seed ^ 0xfa_017);
        let mut injector = Self {
            config: config.clone(),
            rng,
            schedule: BTreeMap::new(),
            scheduled_count: 0,
            faulty_links: BTreeSet::new(),
            slow_nodes: BTreeSet::new(),
            faulty_notifiers: BTreeSet::new(),
            lossy: false,
            crash_next_joiner: false,
            injected: BTreeMap::new(),
        };
        injector.set_clocks(world);
        for worker in world.workers() {
            world.pause_switch(worker).set_pause_rates(config.pause_rates);
        }
        let faults: Vec<Mark> = config.faults.keys().copied().collect();
        faults.into_iter().for_each(|fault| injector.schedule_fault(0, fault));
        injector.schedule_rolling_restart(0, 0);
        injector
    }

    fn set_clocks(&mut self, world: &World) {
        let ppm = self.config.max_drift_ppm;
        if ppm == 0 {
            return;
        }
        for host in world.node_hosts().chain(world.workers()) {
            world.clock(host).set_rate(self.rng.i64(-ppm..=ppm));
            let mark = match host {
                Host::Node(_) => Mark::NodeClockDrifted,
                _ => Mark::ClientClockDrifted,
            };
            *self.injected.entry(mark).or_default() += 1;
        }
    }

    fn schedule_at(&mut self, at: u64, action: ScheduledAction) {
        self.scheduled_count += 1;
        self.schedule.insert((at, self.scheduled_count), action);
    }

    /// Schedules the next fault of this kind. Arrivals form a Poisson process.
    fn schedule_fault(&mut self, now: u64, fault: Mark) {
        let rate = self.config.faults.get(&fault).copied().unwrap_or_default();
        let wait = -(1.0 - self.rng.f64()).ln() / rate;
        self.schedule_at(now + micros(Duration::from_secs_f64(wait)), ScheduledAction::BeginFault(fault));
    }

    fn schedule_rolling_restart(&mut self, now: u64, node: u8) {
        if let Some(gap) = self.config.rolling_restart_gap {
            let at = now + self.rng.u64(micros(gap) / 4..=micros(gap));
            self.schedule_at(at, ScheduledAction::RollingRestart(node));
        }
    }

    /// Restarts a node with or without its data. Returns false if it is down, or if others must rejoin first.
    fn rolling_restart(&mut self, world: &mut World, node: u8) -> bool {
        let host = Host::Node(node);
        if world.is_down(host) || !self.may_lose_data(world) {
            return false;
        }
        let fault = if self.rng.bool() {
            world.wipe(node);
            Mark::NodeRestartedEmpty
        } else {
            world.crash(host);
            Mark::NodeRestartedIntact
        };
        world.restart(host);
        *self.injected.entry(fault).or_default() += 1;
        true
    }

    /// Runs the scheduled actions that are due.
    pub(super) fn tick(&mut self, world: &mut World) {
        let now = world.time.now();
        while let Some(entry) = self.schedule.first_entry()
            && entry.key().0 <= now
        {
            let action = entry.remove();
            if let ScheduledAction::BeginFault(fault) = action {
                self.schedule_fault(now, fault);
                if self.inject(world, fault) {
                    *self.injected.entry(fault).or_default() += 1;
                }
            } else if let ScheduledAction::RollingRestart(node) = action {
                let done = self.rolling_restart(world, node);
                self.schedule_rolling_restart(now, (node + u8::from(done)) % world.config.nodes as u8);
            } else {
                self.end(world, action);
            }
        }
        if let Some(joiner) = world.take_joiner()
            && self.crash_next_joiner
            && self.crash(world, joiner)
        {
            self.crash_next_joiner = false;
            *self.injected.entry(Mark::JoinerCrashed).or_default() += 1;
        }
    }

    /// Ends all faults.
    pub(super) fn heal(&mut self, world: &mut World) {
        for (_, action) in std::mem::take(&mut self.schedule) {
            self.end(world, action);
        }
        world.set_loss_rate(0.0);
        let workers: Vec<Host> = world.workers().collect();
        for worker in workers {
            world.pause_switch(worker).set_pause_rates(Default::default());
            world.pause_switch(worker).resume();
            world.clock(worker).set_rate(0);
            let others: Vec<Host> = world.node_hosts().chain([Host::Store]).collect();
            others.into_iter().for_each(|other| world.repair(worker, other));
        }
        let nodes: Vec<Host> = world.node_hosts().collect();
        for node in nodes {
            world.pause_switch(node).resume();
            world.clock(node).set_rate(0);
        }
    }

    fn end(&mut self, world: &mut World, action: ScheduledAction) {
        match action {
            ScheduledAction::BeginFault(_) | ScheduledAction::RollingRestart(_) => {}
            ScheduledAction::RepairLink(a, b) => {
                self.faulty_links.remove(&(a, b));
                world.repair(a, b);
            }
            ScheduledAction::RestoreLatency(a, b) => {
                self.slow_nodes.remove(&b);
                world.reset_latency(a, b);
            }
            ScheduledAction::EndMessageLoss => {
                self.lossy = false;
                world.set_loss_rate(0.0);
            }
            ScheduledAction::Restart(host) => world.restart(host),
            ScheduledAction::RestoreNotifications(node) => {
                self.faulty_notifiers.remove(&node);
                world.set_notification_fault(node, None);
            }
            ScheduledAction::Promote(node) => {
                let host = Host::Node(node);
                if !world.is_down(host) && self.may_lose_data(world) && world.load_dump(node) {
                    world.restart(host);
                    *self.injected.entry(Mark::ReplicaPromoted).or_default() += 1;
                }
            }
        }
    }

    fn random_duration(&mut self) -> u64 {
        self.rng.u64(5_000..=micros(self.config.max_fault_duration).max(10_000))
    }

    fn random_node(&mut self, world: &World) -> Host {
        Host::Node(self.rng.u8(..world.config.nodes as u8))
    }

    fn random_worker(&mut self, world: &World) -> Host {
        Host::Worker(self.rng.u8(..world.config.workers as u8))
    }

    /// Injects one fault. Returns false if it is not possible now, or if it is counted later.
    fn inject(&mut self, world: &mut World, fault: Mark) -> bool {
        let now = world.time.now();
        match fault {
            Mark::LinkCut | Mark::LinkCutOneWay | Mark::LinkHeld | Mark::OldRequestLate => {
                self.inject_on_links(world, fault)
            }
            Mark::MemoryAnswersLost => {
                let worker = self.random_worker(world);
                self.inject_on_link(world, worker, Host::Store, |world| {
                    world.partition_one_way(Host::Store, worker)
                })
            }
            Mark::MessagesLost if !self.lossy => {
                self.lossy = true;
                world.set_loss_rate(0.0005 + 0.01 * self.rng.f64());
                let end = now + self.random_duration();
                self.schedule_at(end, ScheduledAction::EndMessageLoss);
                true
            }
            Mark::NodeSlow => self.slow_node(world),
            Mark::NodeStopped => {
                let (node, duration) = (self.random_node(world), self.random_duration());
                world.log_fault(node, format!("stands still for {}ms", duration / 1_000));
                world.pause_switch(node).pause(duration);
                true
            }
            Mark::ClientPaused | Mark::ClientClockStopped => {
                let (worker, duration) = (self.random_worker(world), self.random_duration());
                world.log_fault(worker, format!("stands still for {}ms", duration / 1_000));
                world.pause_switch(worker).pause(duration);
                if fault == Mark::ClientClockStopped {
                    world.clock(worker).stop_until(now + duration);
                }
                true
            }
            Mark::ClientSuspended => {
                let (worker, duration) = (self.random_worker(world), self.random_duration());
                world.log_fault(worker, format!("suspended for {}ms", duration / 1_000));
                world.pause_switch(worker).suspend(duration);
                true
            }
            Mark::ConnectionDead => {
                let (worker, node) = (self.random_worker(world), self.random_node(world));
                world.blackhole_connection(worker, node)
            }
            Mark::NotificationLost | Mark::NotificationLate => {
                self.disrupt_notifications(world, fault);
                // The coverage mark is reached only when a notification is affected.
                false
            }
            Mark::KeyEvicted | Mark::RecordEvicted | Mark::BothEvicted => self.evict(world, fault),
            Mark::ReplicaPromoted => {
                let Host::Node(node) = self.random_node(world) else { return false };
                if !world.is_down(Host::Node(node)) {
                    world.save_dump(node);
                    let lag = self.rng.u64(0..=100_000);
                    self.schedule_at(now + lag, ScheduledAction::Promote(node));
                }
                // The fault is counted when the replica takes over.
                false
            }
            Mark::JoinerCrashed => {
                self.crash_next_joiner = true;
                false
            }
            Mark::NodeRestartedIntact => {
                let node = self.random_node(world);
                self.crash(world, node)
            }
            Mark::ClientCrashed => {
                let worker = self.random_worker(world);
                self.crash(world, worker)
            }
            Mark::MemoryRestarted => self.crash(world, Host::Store),
            Mark::NodeRestartedOlder | Mark::NodeRestartedEmpty => self.lose_data(world, fault),
            Mark::NodeClockForward | Mark::NodeClockBack => {
                // One clock, or those of a quorum: they may follow one time server.
                let count = if self.rng.bool() { 1 } else { Quorum::of(world.config.nodes).needed() };
                let offset = self.random_duration().cast_signed();
                let offset = if fault == Mark::NodeClockBack { -offset } else { offset };
                for node in self.rng.choose_multiple(world.node_hosts(), count) {
                    world.log_fault(node, format!("clock steps by {}ms", offset / 1_000));
                    world.clock(node).jump(offset);
                }
                true
            }
            _ => false,
        }
    }

    /// Injects the fault between one worker and a random subset of the nodes.
    fn inject_on_links(&mut self, world: &mut World, fault: Mark) -> bool {
        let worker = self.random_worker(world);
        let mut nodes: Vec<Host> = world.node_hosts().collect();
        self.rng.shuffle(&mut nodes);
        let count = if fault == Mark::OldRequestLate { 1 } else { self.rng.usize(1..=nodes.len()) };
        let outwards = self.rng.bool();
        let mut any = false;
        for &node in &nodes[..count] {
            any |= self.inject_on_link(world, worker, node, |world| match fault {
                Mark::LinkCut => world.partition(worker, node),
                Mark::LinkCutOneWay if outwards => world.partition_one_way(worker, node),
                Mark::LinkCutOneWay => world.partition_one_way(node, worker),
                Mark::LinkHeld => world.hold(worker, node),
                _ => world.stall_connection(worker, node),
            });
        }
        any
    }

    fn inject_on_link(
        &mut self,
        world: &mut World,
        a: Host,
        b: Host,
        inject: impl FnOnce(&mut World),
    ) -> bool {
        if !self.faulty_links.insert((a, b)) {
            return false;
        }
        inject(world);
        let end = world.time.now() + self.random_duration();
        self.schedule_at(end, ScheduledAction::RepairLink(a, b));
        true
    }

    fn slow_node(&mut self, world: &mut World) -> bool {
        let node = self.random_node(world);
        if !self.slow_nodes.insert(node) {
            return false;
        }
        let max_millis = micros(self.config.world.lock.ttl).div_ceil(2_000).max(10);
        let latency = Duration::from_millis(self.rng.u64(5..=max_millis));
        let end = world.time.now() + self.random_duration();
        let workers: Vec<Host> = world.workers().collect();
        for worker in workers {
            world.set_latency(worker, node, latency.max(self.config.world.tick));
            self.schedule_at(end, ScheduledAction::RestoreLatency(worker, node));
        }
        true
    }

    fn crash(&mut self, world: &mut World, host: Host) -> bool {
        if world.is_down(host) {
            return false;
        }
        world.crash(host);
        let end = world.time.now() + self.random_duration();
        self.schedule_at(end, ScheduledAction::Restart(host));
        true
    }

    /// A quorum must keep its data, because no protocol could recover the counters otherwise. Classic mode
    /// has no counters.
    fn may_lose_data(&self, world: &World) -> bool {
        self.config.strategy != Strategy::Fenced
            || world.nodes_with_lost_data() < Quorum::of(world.config.nodes).spare()
    }

    /// Drops or delays the notifications of some nodes.
    fn disrupt_notifications(&mut self, world: &mut World, fault: Mark) {
        let kind =
            if fault == Mark::NotificationLost { NotificationFault::Lost } else { NotificationFault::Late };
        let count = self.rng.usize(1..=world.config.nodes);
        let end = world.time.now() + self.random_duration();
        for node in self.rng.choose_multiple(0..world.config.nodes as u8, count) {
            if self.faulty_notifiers.insert(node) {
                world.set_notification_fault(node, Some(kind));
                self.schedule_at(end, ScheduledAction::RestoreNotifications(node));
            }
        }
    }

    /// Evicts a lock key, the node record or both from a random node.
    fn evict(&mut self, world: &mut World, fault: Mark) -> bool {
        let Host::Node(node) = self.random_node(world) else { return false };
        let record = fault != Mark::KeyEvicted;
        if world.is_down(Host::Node(node)) || (record && !self.may_lose_data(world)) {
            return false;
        }
        let lock_name = format!("counter-{}", self.rng.u8(..self.config.lock_count));
        world.evict(node, (fault != Mark::RecordEvicted).then_some(&*lock_name), record);
        true
    }

    /// Crashes a node, which later restarts from an old dump or without data.
    fn lose_data(&mut self, world: &mut World, fault: Mark) -> bool {
        let Host::Node(index) = self.random_node(world) else { return false };
        let host = Host::Node(index);
        if world.is_down(host) || !self.may_lose_data(world) {
            return false;
        }
        if fault == Mark::NodeRestartedEmpty {
            world.wipe(index);
        } else if !world.load_dump(index) {
            // The node has no dump yet. Save one for the next fault.
            world.save_dump(index);
            return false;
        }
        let restart_at = world.time.now() + self.random_duration();
        self.schedule_at(restart_at, ScheduledAction::Restart(host));
        true
    }
}
