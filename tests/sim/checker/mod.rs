//! Checks the log of a finished run.
//!
//! `history` builds the input for [`redfence_proto::redlock::invariants`], which the model also uses. `nodes` compares
//! every reply with the node specification. `sessions` replays each session and checks for leftover keys.
//! `attempts` and `votes` restate the rules of clients and nodes independently. `leases` checks exclusion and
//! finality across processes, and `protection` checks the keys that they depend on. `releases` judges the
//! outcome of each release, and `coverage` records the coverage marks.

mod attempts;
mod breaks;
mod coverage;
pub(crate) mod history;
mod keyspace;
mod leases;
pub(crate) mod nodes;
mod protection;
mod releases;
mod sessions;
mod votes;

use std::collections::{BTreeMap, BTreeSet};

use redfence_proto::redlock::invariants::Violation;
use redfence_testing::marks::Mark;

use attempts::AttemptChecker;
use nodes::NodeChecker;
use protection::ProtectionChecker;
use releases::ReleaseChecker;
use sessions::SessionChecker;

use crate::world::World;
use crate::world::log::LogEntry;

/// The errors and statistics of one run.
#[derive(Default)]
pub(crate) struct Findings {
    /// Broken properties.
    pub(crate) violations: Vec<Violation>,
    /// Valid leases during which a rival could have won. They are tolerated whenever two holders are.
    pub(crate) unprotected_leases: Vec<String>,
    /// Valid leases whose release reported a loss. They are tolerated likewise.
    pub(crate) false_losses: Vec<String>,
    /// All other errors. They are never tolerated.
    pub(crate) problems: Vec<String>,
    pub(crate) marks: BTreeSet<Mark>,
    pub(crate) locks_won: u64,
    /// Portable acquisitions and rounds by owner value that won.
    pub(crate) rounds_by_owner_won: u64,
    /// Leases that a break or a portable release ended.
    pub(crate) leases_revoked: u64,
    /// Leases and tombstones that rejoins wrote.
    pub(crate) entries_copied: u64,
    /// Requests that nodes executed as members of a batch.
    pub(crate) requests_batched: u64,
    /// Node replies that match the specification.
    pub(crate) replies_checked: u64,
    pub(crate) inputs_replayed: u64,
}

impl Findings {
    /// All errors, for a run in which no violation is tolerated.
    pub(crate) fn errors(self) -> Vec<String> {
        let violations = self.violations.iter().map(|found| format!("{}: {found}", found.property()));
        violations.chain(self.unprotected_leases).chain(self.false_losses).chain(self.problems).collect()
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

/// Runs all checks on the log.
pub(crate) fn check(entries: &[LogEntry], world: &World) -> Findings {
    let mut findings = Findings::default();
    let (mut nodes, mut sessions) = (NodeChecker::of(world), SessionChecker::default());
    let mut attempts = AttemptChecker::default();
    let mut releases = ReleaseChecker::default();
    let histories = history::histories(entries, world);
    let revoked = leases::check(entries, &histories, world, &mut findings);
    let mut protection = ProtectionChecker::new(world, &revoked);
    for entry in entries {
        nodes.observe(entry, &mut findings);
        protection.observe(entry, &nodes, &mut findings);
        releases.observe(entry, &mut findings);
        attempts.observe(&entry.event, &mut findings);
        sessions.observe(entry, &nodes, world, &mut findings);
    }
    sessions.finish(&mut findings);
    for history in histories.values() {
        findings.locks_won += history.acquisitions.len() as u64;
        // A history has neither rounds by owner value nor breaks, so `leases` checks exclusion.
        let violations = redfence_proto::redlock::invariants::judge(history).into_iter();
        findings.violations.extend(violations.filter(|found| !matches!(found, Violation::TwoHolders(..))));
    }
    coverage::record(entries, &mut findings);
    findings
}
