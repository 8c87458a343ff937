//! Checks a store without creating or migrating it.

use redfence::memory::{self, StoreError, StoreOptions, StoreUrl};
use serde::Serialize;

use super::finding::{Finding, Severity, finding, missing};
use crate::failure::Failure;
use crate::global::GlobalArgs;
use crate::remedy::FINISH_IMPORT;

const UNFINISHED_IMPORT: &str = "store-unfinished-import";
const OLD_FUNCTIONS: &str = "store-functions";
const READ_ONLY: &str = "store-read-only";
const RESTORE: &str = "do what the message says; a restore of the whole server or database also resets its other data and its locks";
const CHECK_STORE: &str = "check --store, and that its server is running and is the primary";

#[derive(Debug, Serialize)]
pub(super) struct Summary {
    pub(super) name: String,
    /// Facts that need no action.
    pub(super) notes: Vec<String>,
}

/// What the deployment needs of its store.
#[derive(Clone, Copy, PartialEq, Eq)]
enum StoreRequirement {
    Existing,
    Creatable,
    /// The store is only the default, and the database role may be one that uses only locks.
    Optional,
}

/// The summary is `None` if the store cannot be opened.
pub(super) async fn check(
    global: &GlobalArgs,
    url: &str,
    prefix: &str,
    require_existing: bool,
) -> Result<(Option<Summary>, Vec<Finding>), Failure> {
    let url = crate::store::parse_durable_url(url)?;
    let options = crate::store::options(global, &url)?;
    let requirement = if require_existing { StoreRequirement::Existing } else { StoreRequirement::Creatable };
    Ok(inspect(&url, &crate::store::redis_prefix(global, prefix)?, options, requirement).await)
}

/// Checks the store that `serve` uses by default with a PostgreSQL back end. Omits the warnings about the
/// server's settings, because the back end's check has them.
pub(super) async fn check_default(global: &GlobalArgs) -> Result<(Option<Summary>, Vec<Finding>), Failure> {
    let Some((url, options)) = crate::store::of_backend(global)? else { return Ok((None, Vec::new())) };
    let (summary, mut findings) = inspect(&url, "", options, StoreRequirement::Optional).await;
    findings.retain(|finding| {
        finding.severity == Severity::Problem
            || finding.check == READ_ONLY
            || consequence(finding.check).is_some()
    });
    let is_unusable = |finding: &Finding| {
        finding.severity == Severity::Problem && !matches!(finding.check, UNFINISHED_IMPORT | OLD_FUNCTIONS)
    };
    for finding in findings.iter_mut().filter(|finding| is_unusable(finding)) {
        finding.why = "this database is the default store of serve and mcp, which need it to start; if you use \
                       only locks, pass --store in-process";
        if finding.next == CHECK_STORE {
            finding.next =
                "check the database and the schema that --backend names, and that its server is the primary"
                    .to_owned();
        }
    }
    Ok((summary, findings))
}

/// The note on the removed keys in the store of `--shared`, which is not checked otherwise.
pub(super) async fn note_on_shared(global: &GlobalArgs, prefix: &str) -> Option<String> {
    let server = global.store_server.as_ref()?;
    let url = crate::store::parse_durable_url(global.store_url.as_deref()?).ok()?;
    let options = crate::store::options(global, &url).ok()?.existing_only();
    let store = crate::store::open(Some(server), &url, prefix, &options).await.ok()?;
    removed_keys_note(&*store).await
}

async fn removed_keys_note(store: &dyn memory::Store) -> Option<String> {
    let count = match store.count_removed().await {
        Ok(count) => count.filter(|count| *count > 0)?,
        Err(error) => return Some(format!("removed keys cannot be counted: {}", error.with_causes())),
    };
    Some(format!(
        "removed or expired keys that still take space: about {count}; if their names are never used again, see \
         redfence memory forget-removed --help"
    ))
}

async fn inspect(
    url: &StoreUrl,
    prefix: &str,
    options: StoreOptions,
    requirement: StoreRequirement,
) -> (Option<Summary>, Vec<Finding>) {
    let options = options.existing_only();
    let mut findings = Vec::new();
    let is_unused = |error: &StoreError| {
        requirement == StoreRequirement::Optional && matches!(error, StoreError::Denied { .. })
    };
    let (mut summary, checked) = match url.open_with(prefix, &options).await {
        Ok(store) => {
            let why = "the store may hold only a part of that dump, and cannot be exported";
            for import in memory::dump::unfinished_imports(&*store).await.unwrap_or_default() {
                findings.push(finding(
                    Severity::Problem,
                    UNFINISHED_IMPORT,
                    import.to_string(),
                    why,
                    FINISH_IMPORT,
                ));
            }
            if store.is_read_only().await.unwrap_or(false) {
                findings.push(read_only());
            }
            let notes = removed_keys_note(&*store).await.into_iter().collect();
            (Summary { name: store.name().to_owned(), notes }, store.check().await)
        }
        Err(StoreError::NotCreated { store }) if requirement == StoreRequirement::Existing => {
            return (None, vec![missing(format!("the store {store} does not exist"))]);
        }
        Err(StoreError::NotCreated { store: name }) => match url.check_creation(prefix, &options).await {
            Ok(checked) => {
                let note = "it does not exist yet; serve, mcp or the first write creates it".to_owned();
                (Summary { name, notes: vec![note] }, Ok(checked))
            }
            Err(error) if requirement == StoreRequirement::Optional => {
                return as_note(&not_creatable(url, &error));
            }
            Err(error) => return (None, vec![not_creatable(url, &error)]),
        },
        Err(error) if is_unused(&error) => return as_note(&unusable(&error)),
        Err(error) => return (None, vec![unusable(&error)]),
    };
    let checked = match checked {
        Ok(checked) => checked,
        Err(error) if is_unused(&error) => return as_note(&unusable(&error)),
        Err(error) => return (Some(summary), vec![unusable(&error)]),
    };
    for found in checked {
        if let (Some(why), Some((what, next))) = (consequence(found.code), found.message.split_once("; ")) {
            let nodes = vec![summary.name.clone()];
            let severity = if found.code == OLD_FUNCTIONS { Severity::Problem } else { Severity::Warning };
            findings.push(Finding { nodes, ..finding(severity, found.code, what, why, next) });
            continue;
        }
        let refuses_writes = matches!(url, StoreUrl::Redis(_))
            && matches!(found.code, "store-no-aof" | "store-fsync" | "store-eviction");
        if let (true, Some((what, next))) = (refuses_writes, found.message.split_once("; ")) {
            let why =
                "a store that loses an acknowledged write lets budgets be overspent and tasks run again";
            let nodes = vec![summary.name.clone()];
            findings.push(Finding { nodes, ..finding(Severity::Problem, found.code, what, why, next) });
            continue;
        }
        match found.severity {
            _ if found.code == "store-vector-index" => findings.push(Finding {
                severity: Severity::Warning,
                check: found.code,
                nodes: vec![summary.name.clone()],
                what: found.message,
                why: "an index that is left over takes space and can slow writes, and no search uses an invalid one",
                next: "run redfence memory vector-index with the settings that you want, or with --drop".to_owned(),
            }),
            memory::Severity::Info => summary.notes.push(found.message),
            _ => findings.push(Finding {
                severity: Severity::Warning,
                check: found.code,
                nodes: vec![summary.name.clone()],
                what: found.message,
                why: "a store that loses an acknowledged write lets budgets be overspent and tasks run again",
                next: "change the setting, then run redfence doctor again".to_owned(),
            }),
        }
    }
    (Some(summary), findings)
}

/// Why a finding about the tables and functions of a PostgreSQL store matters.
fn consequence(check: &str) -> Option<&'static str> {
    match check {
        OLD_FUNCTIONS => Some("every locked update fails, although plain reads and exports work"),
        "store-upgrade" => Some(
            "a claim's write is refused if the value that it read has expired, and a key slows down with every \
             lock that has used it",
        ),
        "store-privileges" => Some(
            "that role's calls fail; one that needs redfence_mark fails only once a key has had many locks",
        ),
        "store-marks" => Some("a mark that is deleted or hidden lets an old fencing token pass"),
        _ => None,
    }
}

fn read_only() -> Finding {
    let next = "unless that is intended, grant this role INSERT, UPDATE and DELETE on the store's tables";
    finding(Severity::Warning, READ_ONLY, "this role may only read the store", "every write is refused", next)
}

fn as_note(Finding { what, next, .. }: &Finding) -> (Option<Summary>, Vec<Finding>) {
    let next = if next == CHECK_STORE { "grant this role the store's schema and tables" } else { next };
    let notes =
        vec![what.clone(), format!("locks do not need it; to run serve or mcp without --store, {next}")];
    (Some(Summary { name: "this database".to_owned(), notes }), Vec::new())
}

fn not_creatable(url: &StoreUrl, error: &StoreError) -> Finding {
    let found = unusable(error);
    let next = match (url, error) {
        (StoreUrl::Postgres(_), StoreError::Denied { .. }) => {
            "GRANT USAGE, CREATE ON SCHEMA public TO this role, or on the schema that the URL names"
        }
        (StoreUrl::Redis(_), StoreError::Denied { .. }) => "grant the store's commands; see docs/backends.md",
        (StoreUrl::Sqlite(_), _) => "create the directory, and let this user write to it",
        _ => found.next.as_str(),
    };
    Finding {
        check: "store-schema",
        what: format!("the store cannot be created: {}", found.what),
        next: next.to_owned(),
        ..found
    }
}

fn unusable(error: &StoreError) -> Finding {
    let (check, next) = match error {
        StoreError::DataLoss { .. } => ("store-data-loss", RESTORE),
        StoreError::Refused { source, .. } if source.to_string().contains("dropped or emptied") => {
            ("store-data-loss", RESTORE)
        }
        StoreError::NotMigrated { .. } => {
            ("store-schema", "stop the clients of the earlier release, then run redfence memory upgrade")
        }
        _ => ("store-unusable", CHECK_STORE),
    };
    let why = "values, budgets and tasks need a writable store";
    let what = error.with_causes();
    // A denial can end with the SQL that grants the privileges.
    match what.split_once("; ").filter(|(_, advice)| advice.contains("run: GRANT")) {
        Some((what, next)) => finding(Severity::Problem, check, what, why, next),
        None => finding(Severity::Problem, check, what, why, next),
    }
}
