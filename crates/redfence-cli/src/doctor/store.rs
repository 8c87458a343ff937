//! Checks a store without creating or migrating it.

use redfence::memory::{self, StoreError};
use serde::Serialize;

use super::rules::{Finding, Severity};
use crate::failure::Failure;
use crate::global::Global;

#[derive(Debug, Serialize)]
pub(super) struct Summary {
    pub(super) name: String,
    /// Facts that need no action.
    pub(super) notes: Vec<String>,
}

/// The summary is `None` if the store cannot be opened.
pub(super) async fn check(
    global: &Global,
    url: &str,
    prefix: &str,
) -> Result<(Option<Summary>, Vec<Finding>), Failure> {
    let options = crate::store::options(global)?.existing_only();
    let store = match crate::store::durable(url)?
        .open_with(&crate::store::redis_prefix(global, prefix)?, &options)
        .await
    {
        Ok(store) => store,
        Err(error) => return Ok((None, vec![unusable(&error)])),
    };
    let mut summary = Summary { name: store.name().to_owned(), notes: Vec::new() };
    let checked = match store.check().await {
        Ok(checked) => checked,
        Err(error) => return Ok((Some(summary), vec![unusable(&error)])),
    };
    let mut findings = Vec::new();
    for found in checked {
        match found.severity {
            memory::Severity::Info => summary.notes.push(found.message),
            _ => findings.push(Finding {
                severity: Severity::Warning,
                check: found.code,
                nodes: vec![summary.name.clone()],
                what: found.message,
                why: "a store that loses an acknowledged write lets budgets be overspent and tasks run again",
                next: "change the setting, then run redfence doctor again",
            }),
        }
    }
    Ok((Some(summary), findings))
}

fn unusable(error: &StoreError) -> Finding {
    let (check, next) = match error {
        StoreError::DataLoss { .. } => ("store-data-loss", "restore the store from a backup or an export"),
        StoreError::NotCreated { .. } | StoreError::NotMigrated { .. } => {
            ("store-schema", "check --store; redfence memory upgrade creates or upgrades a store")
        }
        _ => ("store-unusable", "check --store, and that its server is running and is the primary"),
    };
    let why = "values, budgets and tasks need a writable store";
    Finding { severity: Severity::Problem, check, nodes: Vec::new(), what: error.with_causes(), why, next }
}
