//! `redfence watch`: one line for each change of holder.

use redfence::lock::{Inspection, LockState, Overview};
use serde::Serialize;

use crate::args::WatchArgs;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::global::GlobalArgs;
use crate::holder::Holder;
use crate::{clock, nodes, output, signals, telemetry};

/// The state of the lock after a change; one line of output.
#[derive(Debug, Serialize)]
struct LockChange {
    schema: &'static str,
    at: String,
    state: String,
    #[serde(flatten)]
    holder: Holder,
    /// The largest token counter among the nodes, which grows with each holder.
    number: Option<u64>,
    remaining_ms: Option<u64>,
}

pub(crate) async fn run(global: &GlobalArgs, args: WatchArgs) -> Result<Exit, Failure> {
    telemetry::serve_metrics(global)?;
    let locks = nodes::client(global)?;
    let mut stop = std::pin::pin!(signals::stop());
    let mut last: Option<(LockState, Option<String>, Holder)> = None;
    loop {
        let inspections = locks.inspect(&args.resource).await?;
        let lock = Overview::of(&inspections, locks.quorum());
        let holder = Holder::of(lock.label.as_ref());
        // An attempt without a quorum is not a change of holder.
        let owner = if lock.state == LockState::Held { lock.holder.clone() } else { None };
        let now = Some((lock.state, owner, holder.clone()));
        if now != last {
            let known = inspections.iter().filter_map(|node| node.answer.as_ref().ok());
            let number = known.filter_map(|node: &Inspection| node.counter).max();
            let at = humantime::format_rfc3339_millis(clock::wall()).to_string();
            let state = lock.state.to_string();
            let remaining_ms = lock.remaining.map(output::millis);
            let change = LockChange { schema: "redfence.watch/1", at, state, holder, number, remaining_ms };
            print(global, &change)?;
            last = now;
        }
        tokio::select! {
            exit = &mut stop => return Ok(exit),
            () = tokio::time::sleep(args.interval) => {}
        }
    }
}

fn print(global: &GlobalArgs, change: &LockChange) -> Result<(), Failure> {
    if global.json {
        // One object per line, so that a consumer can parse each as it arrives.
        let line = serde_json::to_string(change).map_err(|error| Failure::new(Exit::Internal, error))?;
        output::line(line);
        return Ok(());
    }
    let LockChange { at, state, number, remaining_ms, .. } = change;
    let (holder, _) = change.holder.display_parts(clock::wall());
    let left = remaining_ms.map(|left| format!(", {left} ms left")).unwrap_or_default();
    match (state.as_str(), number) {
        ("held", Some(number)) => output::line(format_args!("{at} held by {holder}, counter {number}{left}")),
        ("held", None) => output::line(format_args!("{at} held by {holder}{left}")),
        _ => output::line(format_args!("{at} {state}")),
    }
    Ok(())
}
