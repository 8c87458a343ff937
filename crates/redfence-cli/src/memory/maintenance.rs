//! The commands that maintain a store without changing its values.

use std::time::Duration;

use clap::Args;
use redfence::memory::removed_keys::{self, Report};
use redfence::memory::{Store, StoreError, VectorIndex};
use serde_json::json;

use super::print;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::global::GlobalArgs;
use crate::{output, parse};

/// How many expired values one transaction reclaims.
const PURGE_BATCH_SIZE: usize = 1000;

/// `forget-removed` reports its progress after this many keys.
const PROGRESS_INTERVAL: u64 = 10_000;

#[derive(Debug, Args)]
pub(super) struct IndexArgs {
    /// Connections of each embedding in the index.
    #[arg(long, default_value_t = VectorIndex::default().m, value_name = "N")]
    m: u16,
    /// Candidates for these connections; at least twice --m.
    #[arg(long, default_value_t = VectorIndex::default().ef_construction, value_name = "N")]
    ef_construction: u16,
    /// Drop the index, so that searches are exact again.
    #[arg(long, conflicts_with_all = ["m", "ef_construction"])]
    drop: bool,
}

/// Opening the store has upgraded it, except for an optional upgrade that this role cannot do.
pub(super) async fn report_upgrade(global: &GlobalArgs, store: &dyn Store) -> Result<(), Failure> {
    // A check that fails does not undo the upgrade.
    let findings = store.check().await.unwrap_or_default();
    if let Some(skipped) = findings.iter().find(|finding| finding.code == "store-upgrade-optional") {
        output::note!("warning: {}", skipped.message);
    }
    print::result(global, "upgrade", json!({}), "the store is now up to date")
}

pub(super) async fn purge(global: &GlobalArgs, store: &dyn Store) -> Result<(), Failure> {
    let purging = async {
        let mut values = 0;
        loop {
            let purged = store.purge_expired(PURGE_BATCH_SIZE).await?;
            values += purged;
            if purged < PURGE_BATCH_SIZE {
                return Ok((values, store.purge_history().await?));
            }
        }
    };
    let (values, operations) =
        output::with_wait_notice("purging the store", purging).await.map_err(with_retry_advice)?;
    let message = format!("expired values purged: {values}; old operations purged: {operations}");
    print::result(global, "purge", json!({ "values": values, "operations": operations }), &message)
}

pub(super) fn check_forget_removed(prefix: &str, removed_for: Duration) -> Result<(), Failure> {
    if prefix.is_empty() {
        let failure = Failure::new(Exit::Usage, "forget-removed needs --prefix");
        return Err(failure.next("name the keys that are never used again, as in --prefix sessions/"));
    }
    if removed_for.is_zero() {
        return Err(Failure::new(
            Exit::Usage,
            "--removed-for must be more than 0, so that late writers can end",
        ));
    }
    Ok(())
}

pub(super) async fn forget_removed(
    global: &GlobalArgs,
    store: &dyn Store,
    prefix: &str,
    removed_for: Duration,
) -> Result<(), Failure> {
    let counts = |report: &Report| {
        let Report { forgotten, skipped, noted, .. } = report;
        format!("keys forgotten: {forgotten}; changed since their note: {skipped}; newly noted: {noted}")
    };
    let mut next_report = PROGRESS_INTERVAL;
    let mut progress = |report: &Report| {
        let done = report.forgotten + report.skipped + report.noted;
        if done >= next_report {
            output::note!("so far, {}", counts(report));
            next_report = done + PROGRESS_INTERVAL;
        }
    };
    let forgetting = removed_keys::forget(store, prefix, removed_for, &mut progress);
    let report =
        output::with_wait_notice("forgetting removed keys", forgetting).await.map_err(with_retry_advice)?;
    let due =
        report.due_in.map(|wait| Duration::from_secs(wait.as_secs() + u64::from(wait.subsec_nanos() > 0)));
    let next = due.map(|wait| format!("; the noted keys are due in {}", parse::duration_text(wait)));
    let fields = json!({
        "forgotten": report.forgotten,
        "skipped": report.skipped,
        "noted": report.noted,
        "due_in_ms": report.due_in.map(output::millis),
    });
    print::result(global, "forget-removed", fields, &(counts(&report) + &next.unwrap_or_default()))
}

pub(super) async fn vector_index(
    global: &GlobalArgs,
    store: &dyn Store,
    args: IndexArgs,
) -> Result<(), Failure> {
    let index = (!args.drop).then(|| VectorIndex::default().m(args.m).ef_construction(args.ef_construction));
    let min_candidates = 2 * u32::from(args.m);
    let failed = |error: StoreError| match error {
        StoreError::Invalid { .. } if args.m <= 100 && u32::from(args.ef_construction) < min_candidates => {
            Failure::from(error)
                .next(format!("with --m {}, pass --ef-construction {min_candidates} or more", args.m))
        }
        _ => with_retry_advice(error),
    };
    output::with_wait_notice("changing the vector index", store.set_vector_index(index))
        .await
        .map_err(failed)?;
    let message = match index {
        Some(_) => "the store has a vector index; vector searches are approximate",
        None => "the store has no vector index; vector searches are exact",
    };
    print::result(global, "vector-index", json!({ "indexed": index.is_some() }), message)
}

fn with_retry_advice(error: StoreError) -> Failure {
    match error.is_retryable() {
        true => Failure::from(error).next("repeat the command"),
        false => error.into(),
    }
}
