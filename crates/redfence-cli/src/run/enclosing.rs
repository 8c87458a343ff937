//! Tells the redfence commands in a job about the runs that enclose them.

use std::env::var;
use std::path::{Path, PathBuf};

use redfence::memory::Fence;
use redfence::{DistributedLock, FencingToken, Lease};
use serde::{Deserialize, Serialize};

use super::tree::own_session;
use crate::global::GlobalArgs;
use crate::{nodes, parse};

/// One `SESSION:OWNER` word for each lock of an enclosing `redfence run`.
pub(super) const RUNS_VARIABLE: &str = "REDFENCE_ENCLOSING_RUNS";

/// A JSON list of [`RunFences`], the nearest run first.
pub(super) const FENCES_VARIABLE: &str = "REDFENCE_ENCLOSING_FENCES";

/// The tokens of one run. A permit or a reader has none, because its tokens order no writers.
#[derive(Debug, Serialize, Deserialize)]
struct RunFences {
    /// See [`lock_service`].
    service: String,
    owner: String,
    /// By lock name. That of the `RESOURCE` argument is the first.
    tokens: Vec<(String, u64)>,
    /// The run's private directory, unless it could not create one.
    folder: Option<String>,
}

/// The value of [`RUNS_VARIABLE`] for the command of a run that holds `leases`.
pub(super) fn runs_with(leases: &[Lease]) -> String {
    let mut runs = var(RUNS_VARIABLE).unwrap_or_default();
    for lease in leases {
        runs.push_str(&format!(" {}:{}", own_session(), lease.owner()));
    }
    runs.trim_start().to_owned()
}

/// The owner values of the runs that wait for this process. A daemon has left their session, and can wait
/// for their locks like any other client.
pub(crate) fn enclosing_owners() -> Vec<String> {
    let runs = var(RUNS_VARIABLE).unwrap_or_default();
    let session = format!("{}:", own_session());
    runs.split(' ').filter_map(|run| run.strip_prefix(&session)).map(str::to_owned).collect()
}

/// The value of [`FENCES_VARIABLE`] for the command of a run that holds the exclusive `leases`, among them `first`.
pub(super) fn fences_with(service: &str, first: &Lease, leases: &[Lease], folder: Option<&Path>) -> String {
    let mut tokens = Vec::new();
    for lease in leases {
        if let Some(token) = lease.token() {
            tokens.push((lease.resource().to_owned(), token.get()));
        }
    }
    tokens.sort_by_key(|(lock_name, _)| lock_name != first.resource());
    let mut runs = enclosing_fences();
    let folder = folder.and_then(Path::to_str).map(str::to_owned);
    runs.insert(
        0,
        RunFences { service: service.to_owned(), owner: first.owner().to_string(), tokens, folder },
    );
    serde_json::json!(runs).to_string()
}

/// Names the service whose tokens `locks` issues, without credentials. Its back end's ID alone is only the kind.
pub(super) fn lock_service(global: &GlobalArgs, locks: &DistributedLock) -> String {
    let addresses = locks.addresses().join(",");
    let mut addresses: Vec<_> = addresses.split(',').collect();
    addresses.sort_unstable();
    let url = global.backend.as_deref().and_then(parse::postgres_url).unwrap_or_default();
    let database = url.split('?').next().and_then(|url| url.splitn(4, '/').nth(3));
    serde_json::json!([locks.backend_id().as_str(), addresses, database, global.namespace]).to_string()
}

/// The fence for `key`, from the enclosing runs whose lock service this command's own settings name. It is that of the
/// lock of the key's name, or else that of the nearest run.
pub(crate) fn enclosing_fence(global: &GlobalArgs, key: &str) -> Option<Fence> {
    let runs = enclosing_fences();
    if runs.is_empty() {
        return None;
    }
    let locks = nodes::client(global).ok()?;
    let service = lock_service(global, &locks);
    let tokens: Vec<_> =
        runs.iter().filter(|run| run.service == service).flat_map(|run| &run.tokens).collect();
    let of_key = tokens.iter().find(|(lock_name, _)| lock_name == key);
    let (lock_name, token) = of_key.or(tokens.first())?;
    Some(Fence::new(locks.backend_id(), FencingToken::from_wire(*token)).for_lock(lock_name))
}

/// The private directory of each enclosing run that has an exclusive lock, the nearest first.
pub(crate) fn enclosing_folders() -> Vec<Option<PathBuf>> {
    enclosing_fences().into_iter().map(|run| run.folder.map(PathBuf::from)).collect()
}

fn enclosing_fences() -> Vec<RunFences> {
    let text = var(FENCES_VARIABLE).unwrap_or_default();
    let mut runs: Vec<RunFences> = serde_json::from_str(&text).unwrap_or_default();
    let owners = enclosing_owners();
    runs.retain(|run| owners.contains(&run.owner));
    runs
}
