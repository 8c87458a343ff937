//! The words with which stateright's Explorer shows the model. No search depends on them.

use std::fmt::Write;

use redfence_proto::Owner;

use super::{Action, CLIENTS, Client, MINORITY_CLIENT, MINORITY_NODE, Stage, State};

/// In pixels.
const LINE_HEIGHT: usize = 20;
const CHAR_WIDTH: usize = 9;

impl Action {
    pub(super) fn sentence(self) -> String {
        match self {
            Self::Acquire(client) => format!("{} asks every node for the lock", name(client)),
            Self::Request { client, node } => format!("node {node} answers {}'s next request", name(client)),
            Self::Read(client) => format!("{} checks its lease and reads the value", name(client)),
            Self::Write(client) => format!("{}'s write reaches the store", name(client)),
            Self::Tick => "one tick passes".to_owned(),
            Self::Drift(node) => format!("node {node}'s clock gains a tick"),
            Self::Pause(client) => format!("{} pauses before its write", name(client)),
            Self::Resume(client) => format!("{} resumes", name(client)),
            Self::Partition => format!("a partition cuts off {}", minority()),
            Self::Heal => "the partition ends".to_owned(),
        }
    }
}

impl State {
    /// Lines of text in an SVG element, which the Explorer shows above the state's fields.
    pub(super) fn picture(&self) -> String {
        let lines = lines(self);
        let width = CHAR_WIDTH * lines.iter().map(String::len).max().unwrap_or(0);
        let height = LINE_HEIGHT * lines.len() + LINE_HEIGHT / 2;
        let mut svg = format!("<svg width='{width}' height='{height}' font-size='14' fill='currentColor'>");
        for (number, line) in (1..).zip(lines) {
            let _ = write!(svg, "<text y='{}'>{line}</text>", number * LINE_HEIGHT);
        }
        svg + "</svg>"
    }
}

fn lines(state: &State) -> Vec<String> {
    let mut lines = Vec::new();
    for (id, client) in state.clients.iter().enumerate() {
        lines.push(format!("client {}: {}", name(id), client_state(client)));
    }
    // The model resets the nodes when no client can win the lock any more.
    if state.count(Stage::Idle) + state.count(Stage::Acquiring) == 0 {
        lines.push("nodes: omitted, since no client asks them any more".to_owned());
    } else {
        for (id, node) in state.nodes.iter().enumerate() {
            lines.push(format!("node {id}: counter {}, {}", node.state.counter, key(node.state.lock)));
        }
    }
    let value = state.store.value().copied().unwrap_or(0);
    lines.push(format!("store: value {value}, accepted writes: {}", state.count(Stage::Committed)));
    if state.is_partitioned {
        lines.push(format!("network: {} are cut off", minority()));
    }
    lines
}

fn client_state(client: &Client) -> String {
    let mut text = match client.stage {
        Stage::Idle => "has not begun".to_owned(),
        Stage::Acquiring => "waits for the nodes".to_owned(),
        Stage::Holding => "holds the lock".to_owned(),
        Stage::Writing(value) => format!("is about to write {value}"),
        Stage::Committed => "its write was accepted".to_owned(),
        Stage::Rejected => "the store has rejected it".to_owned(),
        Stage::GaveUp => "has given up".to_owned(),
    };
    if let Some(token) = client.token {
        let _ = write!(text, ", token {}", token.get());
    }
    if matches!(client.stage, Stage::Holding | Stage::Writing(_)) {
        text += if client.has_valid_lease() { ", lease valid" } else { ", lease expired" };
    }
    if client.is_paused {
        text += ", paused";
    }
    text
}

fn key(lock: Option<(Owner, u64)>) -> String {
    let Some((owner, ticks_left)) = lock else { return "no key".to_owned() };
    let client = (0..CLIENTS).find(|id| super::owner(*id) == owner).expect("only clients set keys");
    format!("{}'s key, ticks left: {ticks_left}", name(client))
}

fn minority() -> String {
    format!("{} and node {MINORITY_NODE}", name(MINORITY_CLIENT))
}

fn name(client: usize) -> &'static str {
    const NAMES: [&str; CLIENTS] = ["A", "B"];
    NAMES[client]
}
