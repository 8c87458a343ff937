//! Every attempt's state machine, run again from the inputs that were recorded: the outputs must be
//! the recorded ones.
//!
//! So the lock that ran in the simulation is the machine that was model-checked, step by step, and
//! nothing but its inputs decides.

use std::collections::BTreeMap;

use redfence_proto::session::Config;
use redfence_proto::{NodeSet, Output, Owner, Request, Round, Session, Timestamp, Ttl};

use super::Findings;
use super::nodes::Nodes;
use crate::world::log::{Entry, What};
use crate::world::{Host, World, node_millis_at};

struct Again {
    session: Session,
    config: Config,
    host: Host,
    resource: String,
    /// Its outputs for the latest input, until the recorded outputs are compared with it.
    produced: Vec<Output>,
    /// The longest life asked for any key.
    longest: Ttl,
    /// When its first release was sent.
    let_go: Option<Timestamp>,
    /// Nodes that were asked to release.
    told: NodeSet,
}

#[derive(Default)]
pub(super) struct Sessions(BTreeMap<Owner, Again>);

fn wrong(owner: Owner, produced: &[Output], recorded: &[Output]) -> String {
    format!("{}, run again, says {produced:?}; recorded were {recorded:?}", owner.short())
}

impl Sessions {
    pub(super) fn see(&mut self, entry: &Entry, nodes: &Nodes, world: &World, findings: &mut Findings) {
        let problems = &mut findings.problems;
        match &entry.what {
            What::Start { owner, resource, config, hint, now } => {
                let mut produced = Vec::new();
                let session = Session::new(config, *owner, *hint, *now, &mut produced);
                let (host, resource, longest) = (entry.host, resource.clone(), config.ttl);
                let config = **config;
                let (let_go, told) = (None, NodeSet::EMPTY);
                let again = Again { session, config, host, resource, produced, longest, let_go, told };
                self.0.insert(*owner, again);
            }
            What::Input { owner, now, input } => {
                let Some(again) = self.0.get_mut(owner) else {
                    problems.push(wrong(*owner, &[], &[]));
                    return;
                };
                if !again.produced.is_empty() {
                    problems.push(wrong(*owner, &again.produced, &[]));
                }
                again.produced.clear();
                let was_done = again.session.is_done();
                again.session.handle(&again.config, *now, *input, &mut again.produced);
                findings.inputs_replayed += 1;
                again.note_asked(*now);
                if again.session.is_done() && !was_done {
                    problems.extend(again.left_behind(*now, entry.at, nodes, world));
                }
            }
            What::Outputs { owner, outputs } => {
                let produced = self.0.get_mut(owner).map(|again| std::mem::take(&mut again.produced));
                let produced = produced.unwrap_or_default();
                if produced != *outputs {
                    problems.push(wrong(*owner, &produced, outputs));
                }
            }
            _ => {}
        }
    }

    pub(super) fn end(self, findings: &mut Findings) {
        let open = self.0.into_iter().filter(|(_, again)| !again.produced.is_empty());
        findings.problems.extend(open.map(|(owner, again)| wrong(owner, &again.produced, &[])));
    }
}

impl Again {
    fn note_asked(&mut self, now: Timestamp) {
        for output in &self.produced {
            match output {
                Output::Send { request: Request::Extend { ttl, .. }, .. } => {
                    self.longest = self.longest.max(*ttl);
                }
                Output::Send { to, round: Round::Release, .. } => {
                    self.let_go.get_or_insert(now);
                    self.told = self.told.union(*to);
                }
                _ => {}
            }
        }
    }

    /// R5 and R12: nobody looks after this attempt any more. Until its keys must have ended by
    /// themselves, none that it set may be left where no release was ever sent.
    fn left_behind(&self, now: Timestamp, at: u64, nodes: &Nodes, world: &World) -> Option<String> {
        let longest = self.longest.as_duration() + self.config.drift.margin(self.longest);
        if now >= self.let_go.unwrap_or(now) + longest {
            return None;
        }
        let owner = self.session.owner();
        let holds = |node: &Host| {
            let (.., lock) = nodes.stand(*node, &self.resource);
            let millis = node_millis_at(world.clock(*node), at);
            lock.is_some_and(|key| key.owner == owner && key.end >= millis && !key.is_copy)
        };
        let untold = self.config.quorum.all().without(self.told);
        let node = untold.iter().map(|id| world.shape.node(self.host, id)).find(holds)?;
        let (owner, host) = (owner.short(), self.host);
        Some(format!("{host} at {at}us: {owner} is over, and its key is left at {node}"))
    }
}
