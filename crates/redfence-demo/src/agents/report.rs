//! The report of a run.

use serde::Serialize;

use super::message::Tally;

/// One agent.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct AgentReport {
    /// The name of the agent.
    pub name: String,
    /// The counts of its messages.
    #[serde(flatten)]
    pub tally: Tally,
    /// Whether the supervisor killed it while it held a lock.
    pub killed: bool,
    /// Whether the supervisor froze it while it held a lock.
    pub frozen: bool,
}

/// The counts of the documents in the store.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
pub struct Documents {
    /// Documents that must be in the store.
    pub expected: u64,
    /// Documents that are in the store.
    pub present: u64,
    /// Documents that are missing in the store, or in the list of their topic.
    pub lost: u64,
    /// Documents that were written or listed more than once.
    pub duplicated: u64,
}

impl Documents {
    /// Whether every document is in the store exactly once.
    pub fn are_exact(&self) -> bool {
        self.present == self.expected && self.lost == 0 && self.duplicated == 0
    }
}

/// A document that a search found.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct Hit {
    /// Its key.
    pub key: String,
    /// The distance of its embedding.
    pub distance: f64,
    /// Its text.
    #[serde(skip)]
    pub text: String,
}

/// The content of the store.
#[derive(Clone, PartialEq, Debug)]
pub struct StoreSummary {
    /// The document counts.
    pub documents: Documents,
    /// Tasks that are not completed.
    pub open_tasks: u64,
    /// The documents nearest to the query.
    pub search: Vec<Hit>,
}

/// A whole run.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct Report {
    /// The name and version of this format.
    pub schema: &'static str,
    /// All agents, those that replaced killed ones included.
    pub agents: Vec<AgentReport>,
    /// The document counts.
    pub documents: Documents,
    /// Writes that the store rejected because it had recorded a larger token.
    pub rejected_late_writes: u64,
    /// The time from the first agent's start to the last one's end.
    pub wall_ms: u64,
    /// The documents nearest to the query.
    pub search: Vec<Hit>,
}

impl Report {
    /// Joins the reports of the agents with the content of the store.
    pub fn new(agents: Vec<AgentReport>, found: StoreSummary, wall_ms: u64) -> Self {
        let rejected_late_writes = agents.iter().map(|agent| agent.tally.late_writes).sum();
        Self {
            schema: "redfence.agents/1",
            agents,
            documents: found.documents,
            rejected_late_writes,
            wall_ms,
            search: found.search,
        }
    }
}
