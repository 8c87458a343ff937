//! What there was at one moment of a history: who considered itself the holder, and whose keys
//! lived, by an observer who knows all.
//!
//! The same fields as in a trace of the model (`redfence_testing::trace::Moment`), so that the two
//! can be held together.

use std::collections::BTreeMap;

use redfence_proto::invariants::{Acquisition, History};
use redfence_proto::{Event, Input, Output, Owner};
use redfence_testing::trace::{Client, Key, Moment, Node, Resource};

use crate::judge::nodes::Nodes;
use crate::judge::{Findings, history};
use crate::world::log::{Entry, What};
use crate::world::memory::{Answer, Ask};
use crate::world::{Host, World, node_millis_at};

/// The name of the property that is about every moment.
pub(crate) const MUTUAL_EXCLUSION: &str = "mutual-exclusion";

#[derive(Clone, Default)]
struct Worker {
    attempts: u64,
    owner: Option<Owner>,
    /// When the attempt began, by its own clock.
    begun: u64,
    does: &'static str,
    holds: bool,
    /// Its machine has said that it has the lock, in this attempt.
    won: bool,
    down: bool,
    /// The version it has read.
    read: Option<u64>,
}

/// Goes through a history, entry by entry.
pub(crate) struct Timeline<'a> {
    world: &'a World,
    resource: &'a str,
    /// Acquisitions of this resource over the whole history.
    acquired: BTreeMap<Owner, Acquisition>,
    owners: BTreeMap<Owner, (Host, u64)>,
    workers: BTreeMap<Host, Worker>,
    nodes: Nodes,
    version: u64,
    mark: u64,
}

impl<'a> Timeline<'a> {
    /// Before the first of these entries, looking at one resource.
    pub(crate) fn new(entries: &[Entry], world: &'a World, resource: &'a str) -> Self {
        let history = history::histories(entries, world).remove(resource);
        let History { acquisitions, .. } = history.unwrap_or_default();
        Self {
            world,
            resource,
            acquired: acquisitions.into_iter().map(|won| (won.owner, won)).collect(),
            owners: BTreeMap::new(),
            workers: world
                .workers()
                .map(|host| (host, Worker { does: "idle", ..Worker::default() }))
                .collect(),
            nodes: Nodes::of(world),
            version: 0,
            mark: 0,
        }
    }

    /// Who signs so, and in which of its attempts; nothing if it is about another resource.
    pub(crate) fn attempt(&self, owner: Owner) -> Option<(Host, u64)> {
        self.owners.get(&owner).copied()
    }

    /// One more entry.
    pub(crate) fn see(&mut self, entry: &Entry) {
        self.nodes.see(entry, &mut Findings::default());
        let Entry { at, host, what } = entry;
        match what {
            What::Start { owner, resource, .. } if resource == self.resource => {
                let begun = self.world.clock(*host).at(*at);
                let Some(worker) = self.workers.get_mut(host) else { return };
                let attempts = worker.attempts + 1;
                *worker = Worker {
                    attempts,
                    owner: Some(*owner),
                    begun,
                    does: "waiting for the lock",
                    ..Worker::default()
                };
                self.owners.insert(*owner, (*host, attempts));
            }
            What::Outputs { owner, outputs } => {
                let Some(worker) = self.of(*host, *owner) else { return };
                for output in outputs {
                    match output {
                        Output::Event(Event::Acquired { .. }) => {
                            (worker.holds, worker.won, worker.does) = (true, true, "holding the lock");
                        }
                        Output::Event(Event::Failed(_)) => worker.does = "failed",
                        Output::Event(Event::Lost(_)) => {
                            (worker.holds, worker.does) = (false, "lost the lock")
                        }
                        _ => {}
                    }
                }
            }
            What::Input { owner, input: Input::Release, .. } => {
                if let Some(worker) = self.of(*host, *owner) {
                    (worker.holds, worker.does) = (false, "done");
                }
            }
            What::Crashed => self.stopped(*host, true),
            What::Restarted => self.stopped(*host, false),
            What::Access(access) if access.resource == self.resource => {
                if access.answer != Answer::Fenced {
                    self.mark = self.mark.max(access.token.unwrap_or(0));
                }
                let by = access.from.and_then(|from| self.workers.get_mut(&from));
                match (&access.ask, access.answer) {
                    (Ask::Read, Answer::Value { version, .. }) => {
                        if let Some(worker) = by {
                            worker.read = Some(version);
                        }
                    }
                    (Ask::Write { .. }, Answer::Applied) => {
                        if let Some(worker) = by {
                            worker.read = None;
                        }
                        self.version = access.version + u64::from(!access.repeated);
                    }
                    _ => {}
                }
            }
            _ => {}
        }
    }

    fn of(&mut self, host: Host, owner: Owner) -> Option<&mut Worker> {
        self.workers.get_mut(&host).filter(|worker| worker.owner == Some(owner))
    }

    fn stopped(&mut self, host: Host, down: bool) {
        if let Some(worker) = self.workers.get_mut(&host) {
            let attempts = worker.attempts;
            *worker =
                Worker { attempts, down, does: if down { "down" } else { "idle" }, ..Worker::default() };
        }
    }

    /// All there is at this time: not before the last entry seen, and not after the next.
    pub(crate) fn at(&self, time: u64) -> Moment {
        let clients: Vec<Client> =
            self.workers.iter().map(|(host, worker)| self.client(*host, worker, time)).collect();
        let holders = clients.iter().filter(|client| client.in_validity).count();
        Moment {
            at: time,
            clients,
            nodes: self.world.node_hosts().map(|host| self.node(host, time)).collect(),
            operators: Vec::new(),
            resource: Some(Resource { mark: self.mark }),
            violated: if holders > 1 { vec![MUTUAL_EXCLUSION.to_owned()] } else { Vec::new() },
        }
    }

    fn client(&self, host: Host, worker: &Worker, time: u64) -> Client {
        let won = worker.owner.filter(|_| worker.won).and_then(|owner| self.acquired.get(&owner));
        let left = won.map_or(0, |won| won.until.as_micros().saturating_sub(time));
        let clock = worker.owner.map_or(0, |_| self.world.clock(host).at(time).saturating_sub(worker.begun));
        let paused = self.world.pauses(host).was_closed(time);
        let token = won.and_then(|won| won.token).map(redfence::FencingToken::get);
        let mut words = worker.does.to_owned();
        if let Some(token) = token {
            words += &format!(", token {token}");
        }
        Client {
            lane: host.to_string(),
            words,
            does: worker.does.to_owned(),
            attempt: worker.attempts,
            token,
            clock: clock.cast_signed(),
            pace: if worker.down {
                "stopped"
            } else if paused {
                "paused"
            } else {
                "running"
            }
            .to_owned(),
            holds: worker.holds,
            in_validity: left > 0,
            validity_left: (left > 0).then_some(left),
            outdated: worker.read.is_some_and(|read| read < self.version),
        }
    }

    fn node(&self, host: Host, time: u64) -> Node {
        let (record, number, lock) = self.nodes.stand(host, self.resource);
        let now = node_millis_at(self.world.clock(host), time);
        let key = lock.filter(|key| key.end >= now).and_then(|key| {
            let (client, attempt) = self.attempt(key.owner)?;
            Some(Key { client: client.to_string(), attempt, left: Some((key.end - now) * 1_000) })
        });
        let signed = key.as_ref().map_or_else(|| "no key".to_owned(), |key| format!("key of {}", key.client));
        Node {
            lane: host.to_string(),
            words: if record.epoch.is_some() { format!("{signed}, number {number}") } else { signed },
            key,
            number,
            largest: record.high.unwrap_or(0),
            epoch: record.epoch,
            joining: record.joining,
            silent: 0,
        }
    }
}
