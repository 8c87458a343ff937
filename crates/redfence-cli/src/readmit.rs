//! `redfence readmit`: the deprecated form of `redfence join`, with the JSON and exit codes of 0.1.0.

#![expect(deprecated, reason = "the old command reports the old outcomes")]

use redfence::lock::{Nodes, Readmitted};
use serde_json::json;

use crate::exit::Exit;
use crate::failure::Failure;
use crate::global::GlobalArgs;
use crate::{nodes, output};

pub(crate) async fn run(global: &GlobalArgs) -> Result<Exit, Failure> {
    let locks = nodes::client_with(global, |builder| builder.auto_join(false))?;
    let addresses = locks.addresses();
    let names = |nodes: Nodes| -> Vec<String> {
        nodes.iter().filter_map(|node| addresses.get(node.index()).cloned()).collect()
    };
    let failed = |what: &str| Err(Failure::new(Exit::NoQuorum, what).next("run redfence join for details"));
    let (outcome, admitted, epoch, floor) = match locks.readmit().await {
        Readmitted::NotNeeded => ("not needed", Vec::new(), None, None),
        Readmitted::Done { admitted, epoch, floor } => ("done", names(admitted), Some(epoch), Some(floor)),
        Readmitted::TooFew { .. } => return failed("fewer than a quorum of nodes kept their token counters"),
        Readmitted::Stopped { at } => return failed(&format!("no agreement from {}", names(at).join(", "))),
    };
    if global.json {
        output::json(&json!({
            "schema": "redfence.readmit/1",
            "outcome": outcome,
            "admitted": admitted,
            "epoch": epoch,
            "floor": floor,
        }))?;
    } else if admitted.is_empty() {
        output::line("no node that answered needs to be admitted");
    } else {
        output::line(format_args!("admitted {}", admitted.join(", ")));
    }
    Ok(Exit::Ok)
}
