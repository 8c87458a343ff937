//! Was it right? Looks at the whole log of a world, after its end.
//!
//! `history` gives [`redfence_proto::invariants`], the judge of the model, what it needs; `nodes`
//! holds every answer of a node to the reference of one node; `sessions` runs every attempt's state
//! machine again, and looks for keys that it has left behind; `attempts` and `votes` have the rules
//! of a client and of a node as an observer knows them; `leases` checks exclusion and finality
//! over the rounds of all processes, and `protection` the keys that they rest on; `scenes` notes what was met.

mod attempts;
pub(crate) mod history;
mod keyspace;
mod leases;
pub(crate) mod nodes;
mod protection;
mod scenes;
mod sessions;
mod votes;

use std::collections::{BTreeMap, BTreeSet};

use redfence_proto::invariants::Violation;
use redfence_testing::marks::Mark;

use attempts::Attempts;
use nodes::Nodes;
use protection::Protection;
use sessions::Sessions;

use crate::world::World;
use crate::world::log::Entry;

/// What was found.
#[derive(Default)]
pub(crate) struct Findings {
    /// Broken properties.
    pub(crate) violations: Vec<Violation>,
    /// Valid leases beside which a rival could have won. Whatever excuses two holders excuses these.
    pub(crate) exposed: Vec<String>,
    /// Anything else that must not be: it is never excused.
    pub(crate) problems: Vec<String>,
    pub(crate) marks: BTreeSet<Mark>,
    /// Locks won.
    pub(crate) won: u64,
    /// Stateless rounds that won.
    pub(crate) promises: u64,
    /// Leases that a break or a portable release ended.
    pub(crate) revoked: u64,
    /// Leases and tombstones that rejoins wrote.
    pub(crate) copied: u64,
    /// Requests that nodes executed as members of a batch.
    pub(crate) batched: u64,
    /// Answers of nodes that the reference accepts.
    pub(crate) answers_checked: u64,
    /// Inputs of state machines that were run again.
    pub(crate) inputs_replayed: u64,
}

impl Findings {
    /// Everything that is wrong with a run whose faults excuse nothing.
    pub(crate) fn wrong(self) -> Vec<String> {
        let violations = self.violations.iter().map(|found| format!("{}: {found}", found.property()));
        violations.chain(self.exposed).chain(self.problems).collect()
    }

    /// How often each property was broken.
    pub(crate) fn by_property(&self) -> BTreeMap<&'static str, u64> {
        let mut count = BTreeMap::new();
        for violation in &self.violations {
            *count.entry(violation.property()).or_default() += 1;
        }
        count
    }
}

/// Judges everything that has happened in this world.
pub(crate) fn judge(entries: &[Entry], world: &World) -> Findings {
    let mut findings = Findings::default();
    let (mut nodes, mut sessions) = (Nodes::of(world), Sessions::default());
    let mut attempts = Attempts::default();
    let histories = history::histories(entries, world);
    let revoked = leases::judge(entries, &histories, world, &mut findings);
    let mut protection = Protection::new(world, &revoked);
    for entry in entries {
        nodes.see(entry, &mut findings);
        protection.see(entry, &nodes, &mut findings);
        attempts.see(&entry.what, &mut findings);
        sessions.see(entry, &nodes, world, &mut findings);
    }
    sessions.end(&mut findings);
    for history in histories.values() {
        findings.won += history.acquisitions.len() as u64;
        // A history has neither stateless rounds nor breaks, so `leases` judges exclusion.
        let violations = redfence_proto::invariants::judge(history).into_iter();
        findings.violations.extend(violations.filter(|found| !matches!(found, Violation::TwoHolders(..))));
    }
    scenes::note(entries, &mut findings);
    findings
}
