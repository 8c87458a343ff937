//! `redfence break`: frees a lock whose holder is stuck.

use std::io::{BufRead, IsTerminal, stdin};

use redfence::lock::error::AcquireError;
use redfence::lock::{LockState, Overview};
use redfence::{FencingToken, Owner};
use redfence_proto::primitives::rwlock::parse_reader;
use serde::Serialize;

use super::readers;
use crate::args::BreakArgs;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::global::GlobalArgs;
use crate::holder::{self, Holder};
use crate::output::note;
use crate::{clock, nodes, output};

#[derive(Debug, Serialize)]
struct BreakReport {
    schema: &'static str,
    resource: String,
    /// `broken` or `not held`.
    outcome: &'static str,
    /// The holder before the break.
    #[serde(flatten)]
    holder: Holder,
    /// Larger than that of the old holder; `null` if somebody else has the lock already.
    token: Option<u64>,
    /// The lock of each current reader. They were not broken.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    readers: Vec<String>,
}

pub(crate) async fn run(global: &GlobalArgs, args: BreakArgs) -> Result<Exit, Failure> {
    let locks = nodes::client(global)?;
    let lock_name = args.resource.as_str();
    let nodes = locks.inspect(lock_name).await?;
    let overview = Overview::of(&nodes, locks.quorum());
    // A value that redfence did not write is another client's lock only if a quorum has it.
    let mut values = nodes.iter().filter_map(|node| node.answer.as_ref().ok()?.holder.as_deref());
    let is_lock = overview.state == LockState::Held || values.any(|value| value.parse::<Owner>().is_ok());
    if overview.state == LockState::NotALock
        || (overview.state == LockState::Free && overview.holder.is_some() && !is_lock)
    {
        let what = format!("{lock_name:?} is not a lock: it holds other data, which was left unchanged");
        return Err(Failure::new(Exit::Configuration, what).next("use the name of a lock"));
    }
    if overview.state == LockState::Unknown && !is_lock {
        let what =
            format!("it is unknown whether {lock_name:?} is held: too few nodes vote; nothing was changed");
        return Err(Failure::new(Exit::NoQuorum, what).next("run redfence ready to see what is missing"));
    }
    // These services identify a foreign queue entry by its path.
    if matches!(locks.backend_name(), "etcd" | "zookeeper")
        && let Some(path) = overview.holder.as_ref().filter(|holder| holder.parse::<Owner>().is_err())
    {
        let what = format!(
            "{lock_name:?} is blocked by {path:?}, which redfence did not create; nothing was changed"
        );
        return Err(Failure::new(Exit::Configuration, what)
            .next("delete it with the service's own client, or use another name"));
    }
    if overview.holder.is_some() && !args.yes {
        confirm(lock_name, &overview)?;
    }
    let reason = format!("{}: {}", holder::process_label(""), args.reason);
    let broken = locks.admin().break_lock(lock_name, &reason).await?;
    // Breaking acquires the lock once, and that release must reach every node.
    locks.drain(nodes::drain_timeout(global)).await;
    match broken.next {
        None => {}
        // Either the next holder was quicker, or too few nodes deleted the key.
        Some(AcquireError::Contended { .. }) => {
            let now = Overview::of(&locks.inspect(lock_name).await?, locks.quorum());
            if now.state != LockState::Free && now.holder == broken.former.holder {
                let what = format!(
                    "{lock_name:?} may still be held by the same owner: too few nodes deleted its key"
                );
                return Err(Failure::new(Exit::NoQuorum, what).next("run redfence doctor, then try again"));
            }
        }
        Some(error) => return Err(error.into()),
    }
    if args.wait
        && let Some(remaining) = nodes
            .iter()
            .filter_map(|node| node.answer.as_ref().ok()?.remaining)
            .chain(broken.former.remaining)
            .max()
    {
        note!("waiting {:.1} s for the old holder's lease to end", remaining.as_secs_f64());
        tokio::time::sleep(remaining).await;
    }
    let was_held = broken.former.holder.is_some();
    let report = BreakReport {
        schema: "redfence.break/1",
        resource: lock_name.to_owned(),
        outcome: if was_held { "broken" } else { "not held" },
        holder: Holder::of(broken.former.label.as_ref()),
        token: broken.token.map(FencingToken::get),
        readers: readers::of(&locks, lock_name, &broken.former).await,
    };
    match global.json {
        true => output::json(&report)?,
        false if !report.readers.is_empty() => {
            if was_held {
                print(&report);
            }
            output::line(format_args!("{}: still held by readers", output::escaped(lock_name)));
            readers::print(&report.readers);
        }
        false if !was_held => output::line(format_args!("{}: not held", output::escaped(lock_name))),
        false => print(&report),
    }
    Ok(Exit::Ok)
}

fn print(report: &BreakReport) {
    let BreakReport { resource: lock_name, token, .. } = report;
    let lock_name = output::escaped(lock_name);
    let state = if token.is_some() && report.readers.is_empty() { "free" } else { "broken" };
    match token {
        _ if parse_reader(&report.resource).is_some() => output::line(format_args!(
            "{lock_name}: {state}. Until the old reader notices, it may read parts of different writes"
        )),
        Some(token) => output::line(format_args!(
            "{lock_name}: {state}. The old holder may still write until it notices. A store that has seen token {token} \
             rejects it"
        )),
        None => output::line(format_args!("{lock_name}: broken, and already acquired by another holder")),
    }
}

/// Asks for confirmation. Fails if stdin is not a terminal.
fn confirm(lock_name: &str, overview: &Overview) -> Result<(), Failure> {
    let (who, since) = Holder::of(overview.label.as_ref()).display_parts(clock::wall());
    let held = format!("{lock_name:?} is held by {who}, since {since}");
    if !stdin().is_terminal() {
        return Err(Failure::new(Exit::Usage, held).next("pass --yes to break it without confirmation"));
    }
    note!("{held}.\nIts work is not stopped, and the next holder may run concurrently. Break it? [y/N]");
    let mut answer = String::new();
    let read = stdin().lock().read_line(&mut answer);
    match read.is_ok() && matches!(answer.trim(), "y" | "Y" | "yes") {
        true => Ok(()),
        false => Err(Failure::new(Exit::Usage, "nothing was changed")),
    }
}
