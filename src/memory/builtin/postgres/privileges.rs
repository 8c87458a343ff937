//! The privileges on the store's tables and functions: a new store grants none, an upgrade keeps them, and a check finds
//! the wrong ones.
//!
//! `redfence_mark` must have no row security, because a hidden mark counts as absent, and an old token would pass.
//! Only privileges protect it, so a role that row security shuts out of the store gets none on it.

use tokio_postgres::types::Type;

use super::columns::get;
use super::definitions;
use super::transport::Transport;
use crate::memory::store::fault::{ErrorClass, with_causes};
use crate::memory::{Finding, StoreError};

/// These functions only refuse the clients of schema 1.
const UNUSED_FUNCTIONS: [&str; 3] = ["redfence_lock", "redfence_read", "redfence_write"];

/// A PL/pgSQL block that runs `statements`, and opens what they create to the roles that could use the store.
pub(super) fn preserving(statements: &str) -> String {
    with_admission(include_str!("copy_privileges.sql")).replace("{statements}", statements)
}

/// A PL/pgSQL block that runs `statements`, and leaves what they create to its owner alone.
pub(super) fn closing(statements: &str) -> String {
    include_str!("close_privileges.sql").replace("{statements}", statements)
}

/// Warnings with the SQL that corrects each fault.
pub(super) async fn findings(transport: &Transport) -> Vec<Finding> {
    let corrections = match Corrections::find(transport).await {
        Ok(corrections) => corrections,
        Err(error) => {
            let message = format!("the privileges cannot be checked: {}", error.with_causes());
            return vec![Finding::info("store-privileges-unknown", message)];
        }
    };
    let mut findings = Vec::new();
    if !corrections.missing.is_empty() {
        let message =
            format!("a role that uses the store lacks privileges; {}", advice(&corrections.missing));
        findings.push(Finding::warning("store-privileges", message));
    }
    if !corrections.marks.is_empty() {
        let message = format!(
            "redfence_mark has row security, or is open to a role that cannot write the values; {}",
            advice(&corrections.marks)
        );
        findings.push(Finding::warning("store-marks", message));
    }
    findings
}

/// Explains why this role has failed to read the row of `redfence_store`, if privileges or row security are the cause.
pub(super) async fn explain(transport: &Transport, error: StoreError) -> StoreError {
    let denied = |problem: String| ErrorClass::Denied.into_store_error(transport.store(), problem);
    match &error {
        StoreError::Denied { source, .. } => match Corrections::find(transport).await {
            Ok(Corrections { missing, .. }) if !missing.is_empty() => {
                denied(format!("{}; {}", with_causes(&**source), advice(&missing)))
            }
            _ => error,
        },
        // The row seems to be missing.
        StoreError::Refused { .. } => {
            let hidden = transport.query("SELECT WHERE row_security_active('redfence_store')", &[]).await;
            if hidden.is_ok_and(|rows| !rows.is_empty()) {
                return denied("row security hides the store's rows from this role".to_owned());
            }
            error
        }
        _ => error,
    }
}

/// SQL statements.
#[derive(Default)]
struct Corrections {
    missing: Vec<String>,
    marks: Vec<String>,
}

impl Corrections {
    async fn find(transport: &Transport) -> Result<Self, StoreError> {
        let mut functions = definitions::function_names();
        functions.retain(|name| !UNUSED_FUNCTIONS.contains(name));
        let query = with_admission(include_str!("check_privileges.sql"));
        let mut corrections = Self::default();
        for row in transport.query(&query, &[(&functions, Type::TEXT_ARRAY)]).await? {
            let statement = get::<String>(&row, "statement");
            match get(&row, "subject") {
                Some("marks") => corrections.marks.extend(statement),
                _ => corrections.missing.extend(statement),
            }
        }
        // The order is that of execution: the marks are closed before their row security ends.
        corrections.marks.reverse();
        Ok(corrections)
    }
}

fn with_admission(sql: &str) -> String {
    sql.replace("{admission}", include_str!("admission.sql"))
}

fn advice(statements: &[String]) -> String {
    format!("as the owner of the tables, run: {};", statements.join("; "))
}
