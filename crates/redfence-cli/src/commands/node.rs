//! `redfence node`: serves an embedded node, for testing.

use redfence::node::{EmbeddedNode, NodeOptions};
use serde::Serialize;

use crate::args::NodeArgs;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::global::GlobalArgs;
use crate::output::note;
use crate::{output, signals, telemetry};

#[derive(Debug, Serialize)]
struct NodeReport {
    schema: &'static str,
    url: String,
    port: u16,
}

pub(crate) async fn run(global: &GlobalArgs, args: NodeArgs) -> Result<Exit, Failure> {
    telemetry::serve_metrics(global)?;
    let mut options = NodeOptions::new();
    if let Some(password) = args.password {
        options = options.password(password);
    }
    if let Some(file) = &args.aof {
        options = options.aof(file);
    }
    let node = EmbeddedNode::new(&options).map_err(|error| {
        let file = args.aof.as_deref().unwrap_or_else(|| std::path::Path::new("")).display().to_string();
        let failure = Failure::new(Exit::Configuration, error);
        failure.next(format!("check the append-only file {file:?}, or use another one with --aof"))
    })?;
    let address = (args.bind.as_str(), args.port);
    let handle = node.listen(address).await.map_err(|error| {
        let what = format!("cannot listen on {}:{}: {error}", args.bind, args.port);
        Failure::new(Exit::Configuration, what).next("use another --port; 0 chooses a free one")
    })?;
    let listening =
        NodeReport { schema: "redfence.node/1", url: handle.url(), port: handle.address().port() };
    let stop = signals::stop();
    match global.json {
        true => output::json(&listening)?,
        false => output::line(&listening.url),
    }
    if args.aof.is_none() {
        note!("locks and token counters are in memory only and are lost on exit; --aof FILE persists them");
    }
    tokio::select! {
        _ = stop => {}
        () = handle.stopped() => {
            let failed = "the node has stopped because it can no longer write its append-only file";
            return Err(Failure::new(Exit::Internal, failed).next("see the log lines above"));
        }
    }
    handle.shutdown().await;
    Ok(Exit::Ok)
}
