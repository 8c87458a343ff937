//! The versions that a model has read, which its results expect unless they state one.
//!
//! A model cannot be relied on to pass a version back. Every read is kept in the session, under its agent and its
//! lock. One under a `claim_id` is also kept [in the store](crate::service::claim_reads).

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher, RandomState};

/// How many reads a session remembers.
const MAX_READS: usize = 1_000_000;

/// Of how many open claims a session knows the agent.
const MAX_CLAIMS: usize = 1_000;

/// Who has made a call: its agent, whose name can be empty, and the lock that it names.
#[derive(Clone, Copy)]
pub(super) struct Reader<'a> {
    pub(super) agent: &'a str,
    pub(super) lock_id: Option<&'a str>,
}

/// Under what a read is remembered.
#[derive(Hash)]
enum Scope<'a> {
    Agent(&'a str),
    Lock(&'a str),
}

/// The reads of one session.
#[derive(Default)]
pub(super) struct AgentReads {
    /// By a hash of the scope and the key.
    versions: HashMap<u64, u64>,
    hasher: RandomState,
    /// Whether a read may be missing from `versions`.
    has_overflowed: bool,
    /// The agent of each claim that was received and not ended.
    claimants: HashMap<String, String>,
    /// The names that may stand for several agents: they have had several claims at once, since they last had none.
    shared_names: HashSet<String>,
}

impl AgentReads {
    /// Without `replaces`, as for a later part of a value, an earlier read stays.
    pub(super) fn note_read(&mut self, reader: Reader<'_>, key: &str, version: u64, replaces: bool) {
        self.record(Scope::Agent(reader.agent), key, version, replaces);
        if let Some(id) = reader.lock_id {
            self.record(Scope::Lock(id), key, version, replaces);
        }
    }

    /// Notes a search result. A whole value replaces the agent's earlier read, unless that can be the read of another
    /// agent that still works on its task. A search names no claim or lock, and so leaves their reads as they are.
    pub(super) fn note_hit(&mut self, agent: &str, key: &str, version: u64, is_whole: bool) {
        let replaces = is_whole && !self.shared_names.contains(agent);
        self.record(Scope::Agent(agent), key, version, replaces);
    }

    /// Notes a protected write. While unnamed agents have several claims, their earlier read may be another's than
    /// the writer's, and stays.
    pub(super) fn note_write(&mut self, writer: Reader<'_>, key: &str, version: u64) {
        let unnamed_claims = self.claimants.values().filter(|agent| agent.is_empty());
        let is_one_agent = !writer.agent.is_empty() || unnamed_claims.count() <= 1;
        self.record(Scope::Agent(writer.agent), key, version, is_one_agent);
        if let Some(id) = writer.lock_id {
            self.record(Scope::Lock(id), key, version, true);
        }
    }

    /// The version that a result must expect: the one read under its lock, under its claim, by its agent, or by an
    /// unnamed one, since a model can forget its name. If a read may have been dropped, only a new key can be written.
    pub(super) fn version(&self, writer: Reader<'_>, key: &str, under_claim: Option<u64>) -> Option<u64> {
        let known = |scope| self.known(scope, key);
        let under_lock = writer.lock_id.map(Scope::Lock).and_then(known);
        let by_agent = known(Scope::Agent(writer.agent)).or(known(Scope::Agent("")));
        under_lock.or(under_claim).or(by_agent).or(self.has_overflowed.then_some(0))
    }

    pub(super) fn note_claim(&mut self, agent: &str, claim_id: &str) {
        if self.claimants.len() == MAX_CLAIMS {
            self.claimants.retain(|_, agent| agent.is_empty());
        }
        if self.claimants.len() < MAX_CLAIMS {
            self.claimants.insert(claim_id.to_owned(), agent.to_owned());
        }
        for name in [agent, ""] {
            if claims_of(&self.claimants, name) > 1 {
                self.shared_names.insert(name.to_owned());
            }
        }
    }

    /// The agent that has received this claim, unless the caller names itself.
    pub(super) fn claimant(&self, caller: &str, claim_id: &str) -> String {
        self.claimants.get(claim_id).filter(|_| caller.is_empty()).map_or(caller, String::as_str).to_owned()
    }

    pub(super) fn end_claim(&mut self, claim_id: &str) {
        self.claimants.remove(claim_id);
        self.shared_names.retain(|name| claims_of(&self.claimants, name) > 0);
    }

    fn known(&self, scope: Scope<'_>, key: &str) -> Option<u64> {
        self.versions.get(&self.hasher.hash_one((scope, key))).copied()
    }

    fn record(&mut self, scope: Scope<'_>, key: &str, version: u64, replaces: bool) {
        if self.versions.len() == MAX_READS {
            self.versions.clear();
            self.has_overflowed = true;
        }
        let known = self.versions.entry(self.hasher.hash_one((scope, key))).or_insert(version);
        if replaces {
            *known = version;
        }
    }
}

/// The empty name has every claim, since any agent can omit its own.
fn claims_of(claimants: &HashMap<String, String>, name: &str) -> usize {
    claimants.values().filter(|claimant| name.is_empty() || *claimant == name).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_agents_own_write_advances_its_read() {
        let [a, b, unnamed] = ["a", "b", ""].map(|agent| Reader { agent, lock_id: None });
        let mut reads = AgentReads::default();
        for agent in [a, b, unnamed] {
            reads.note_read(agent, "list", 1, true);
        }
        reads.note_write(a, "list", 2);
        reads.note_read(b, "list", 2, false);
        assert_eq!([a, b].map(|agent| reads.version(agent, "list", None)), [Some(2), Some(1)]);
        assert_eq!(reads.version(a, "status", None), None);

        reads.note_claim("", "one");
        reads.note_claim("", "two");
        reads.note_write(unnamed, "list", 2);
        assert_eq!(reads.version(unnamed, "list", None), Some(1));
        reads.end_claim("two");
        reads.note_write(unnamed, "list", 3);
        assert_eq!(reads.version(unnamed, "list", None), Some(3));
    }
}
