//! Server commands: `INFO` and `TIME`.

use crate::node::dispatch::Call;
use crate::node::reply::{ErrorReply, Reply};
use crate::node::state::{REDIS_VERSION, State};

type Section = (&'static str, fn(&State) -> Vec<(&'static str, String)>);

const SECTIONS: &[Section] =
    &[("Server", server), ("Persistence", persistence), ("Replication", replication)];

fn server(state: &State) -> Vec<(&'static str, String)> {
    vec![
        ("redis_version", REDIS_VERSION.to_owned()),
        ("redfence_version", env!("CARGO_PKG_VERSION").to_owned()),
        ("redis_mode", "standalone".to_owned()),
        ("run_id", state.identity.run_id.clone()),
    ]
}

fn persistence(state: &State) -> Vec<(&'static str, String)> {
    vec![("loading", "0".to_owned()), ("aof_enabled", u8::from(state.identity.durable).to_string())]
}

/// The node has no replicas. The lock's scripts detect a restart by the replication ID and the run ID.
fn replication(state: &State) -> Vec<(&'static str, String)> {
    vec![
        ("role", "master".to_owned()),
        ("connected_slaves", "0".to_owned()),
        ("master_replid", state.identity.replid.clone()),
    ]
}

pub(super) fn info(call: &mut Call<'_>) -> Result<Reply, ErrorReply> {
    let requested: Vec<String> = (1..call.args.len()).map(|at| call.word(at)).collect();
    let everything = requested.is_empty()
        || requested.iter().any(|word| matches!(word.as_str(), "all" | "default" | "everything"));
    let mut text = String::new();
    for (name, fields) in SECTIONS {
        if everything || requested.contains(&name.to_ascii_lowercase()) {
            if !text.is_empty() {
                text.push_str("\r\n");
            }
            text.push_str(&format!("# {name}\r\n"));
            for (field, value) in fields(call.state) {
                text.push_str(&format!("{field}:{value}\r\n"));
            }
        }
    }
    Ok(Reply::Verbatim(text))
}

/// Returns seconds and microseconds, from the clock by which keys expire.
pub(super) fn time(call: &mut Call<'_>) -> Result<Reply, ErrorReply> {
    let now = call.now();
    let seconds = now / 1_000;
    let micros = now % 1_000 * 1_000;
    Ok(Reply::Array(vec![Reply::bulk(seconds.to_string()), Reply::bulk(micros.to_string())]))
}
