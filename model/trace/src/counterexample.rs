//! Loads the model's counterexamples, for the test suites that replay them.
//!
//! The files in `tests/support/counterexamples` are traces of the model. `model/tests/model/counterexamples.rs`
//! compares them with what the model finds now.

use std::path::Path;

use serde::Deserialize;

use crate::trace::{Settings, Trace};

/// The model's actions that can be replayed. Loading a file with any other action fails.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Action {
    /// A client begins an attempt.
    Begin {
        /// The client's index.
        client: usize,
    },
    /// A client's request arrives at a node, which executes it.
    Execute {
        /// The client's index.
        client: usize,
        /// The node's index.
        node: usize,
    },
    /// A node's reply arrives at a client.
    Deliver {
        /// The client's index.
        client: usize,
        /// The node's index.
        node: usize,
    },
    /// A client reads the guarded value.
    Read(usize),
    /// A client checks that its lease is valid, just before it writes.
    Check(usize),
    /// A client writes the guarded value.
    Write(usize),
    /// A client releases the lock.
    Release(usize),
    /// The lock key expires at a node.
    Expire(usize),
    /// A node's clock jumps forward, past the expiry of its lock key.
    Jump(usize),
    /// A node restarts without its data.
    Wipe(usize),
    /// A client pauses while its clock keeps running.
    Pause(usize),
    /// A client pauses, and its clock stops too.
    Stop(usize),
    /// A paused client resumes.
    Resume(usize),
    /// Time passes.
    Tick,
}

/// A parsed counterexample file.
#[derive(Clone, Debug)]
pub struct Counterexample {
    /// The model's trace.
    pub trace: Trace,
    /// The protocol and fence that the scenario assumes.
    pub settings: Settings,
    /// The action of each step.
    pub actions: Vec<Action>,
}

impl Counterexample {
    /// Loads `tests/support/counterexamples/{name}.json`.
    pub fn load(name: &str) -> Self {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/support/counterexamples");
        let file = folder.join(format!("{name}.json"));
        let text =
            std::fs::read_to_string(&file).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
        let trace = Trace::from_json(&text).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
        let settings = trace.settings.unwrap_or_else(|| panic!("{}: no settings", file.display()));
        let action = |step: &crate::trace::Step| {
            let json = step.does.clone().unwrap_or_else(|| panic!("{name}, step {}: no action", step.number));
            serde_json::from_value(json).unwrap_or_else(|error| {
                panic!("{name}, step {}: cannot be done outside the model: {error}", step.number)
            })
        };
        let actions = trace.steps.iter().map(action).collect();
        Self { settings, actions, trace }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::trace::{Fence, Protocol};

    #[test]
    fn every_step_of_a_file_is_an_action() {
        let loaded = Counterexample::load("fact4-fence-on-writes-no-lost-update");
        assert_eq!(loaded.settings, Settings { protocol: Protocol::Fenced, fence: Fence::Writes });
        assert_eq!(loaded.actions.len(), loaded.trace.steps.len());
        assert_eq!(loaded.actions[0], Action::Begin { client: 0 });
    }
}
