//! Passes the state of the lock to the command: in its environment, and in a file that is kept up to date.

use std::collections::BTreeMap;
use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use redfence::lock::BackendId;
use redfence::lock::clock::Clock;
use redfence::{FencingToken, Lease};
use serde::Serialize;
use tempfile::TempDir;

use super::enclosing;
use super::held::HeldLocks;
use crate::output::note;

/// The JSON content of `REDFENCE_STATE_FILE`.
#[derive(Debug, Serialize)]
struct StateFile<'a> {
    schema: &'static str,
    resource: &'a str,
    /// `null` without `--permits`.
    permit: Option<u32>,
    owner: String,
    /// `null` in classic mode.
    token: Option<u64>,
    /// Only with `--also`: the token of each lock.
    #[serde(skip_serializing_if = "Option::is_none")]
    tokens: Option<BTreeMap<&'a str, Option<u64>>>,
    /// Only with `--read`.
    #[serde(skip_serializing_if = "Option::is_none")]
    barrier: Option<u64>,
    backend_id: &'a str,
    held: bool,
    valid_until_unix_ms: u64,
}

/// The state of a lock, for the command that runs under it.
#[derive(Debug)]
pub(super) struct LeaseState {
    /// The lease of the lock that the `RESOURCE` argument names.
    lease: Lease,
    all: Vec<Lease>,
    combined: Lease,
    is_multi_lock: bool,
    barrier: Option<FencingToken>,
    backend_id: BackendId,
    service: Option<String>,
    clock: Arc<dyn Clock>,
    /// Private to this user, because the owner value suffices to release the lock. `None` if the file cannot
    /// be written.
    folder: Option<TempDir>,
}

impl LeaseState {
    /// The file is written by the first [`update`](Self::update).
    pub(super) fn new(
        held: &HeldLocks,
        lock_name: &str,
        backend_id: BackendId,
        clock: Arc<dyn Clock>,
    ) -> Self {
        let private = Permissions::from_mode(0o700);
        let folder = tempfile::Builder::new().prefix("redfence-run-").permissions(private).tempdir();
        let folder = folder.map_err(|error| warn_of_write_error(&error)).ok();
        let all = held.leases().to_vec();
        let is_multi_lock = matches!(held, HeldLocks::All(..));
        let lease = all.iter().find(|lease| lease.resource() == lock_name).unwrap_or(held).clone();
        Self {
            lease,
            all,
            combined: Lease::clone(held),
            is_multi_lock,
            barrier: held.barrier(),
            backend_id,
            service: None,
            clock,
            folder,
        }
    }

    /// Lets the command use the tokens, which this [lock service](enclosing::lock_service) has issued.
    pub(super) fn with_service(self, service: Option<String>) -> Self {
        Self { service, ..self }
    }

    /// Sets or removes every documented variable, so that the command inherits none that describes the lock of an
    /// enclosing `redfence run`.
    pub(super) fn set_variables(&self, command: &mut Command) {
        let StateFile {
            resource,
            permit,
            owner,
            token,
            tokens,
            barrier,
            backend_id,
            valid_until_unix_ms,
            ..
        } = self.document();
        if let Some(service) = &self.service {
            let fences = enclosing::fences_with(service, &self.lease, &self.all, self.folder());
            command.env(enclosing::FENCES_VARIABLE, fences);
        }
        let variables = [
            (enclosing::RUNS_VARIABLE, Some(enclosing::runs_with(&self.all).into())),
            ("REDFENCE_RESOURCE", Some(resource.into())),
            ("REDFENCE_PERMIT", permit.map(|index| index.to_string().into())),
            ("REDFENCE_OWNER", Some(owner.into())),
            ("REDFENCE_TOKEN", token.map(|token| token.to_string().into())),
            ("REDFENCE_TOKENS", tokens.map(|tokens| serde_json::json!(tokens).to_string().into())),
            ("REDFENCE_BARRIER", barrier.map(|token| token.to_string().into())),
            ("REDFENCE_BACKEND_ID", Some(backend_id.into())),
            ("REDFENCE_VALID_UNTIL_UNIX_MS", Some(valid_until_unix_ms.to_string().into())),
            ("REDFENCE_STATE_FILE", self.file().map(PathBuf::into_os_string)),
        ];
        for (name, value) in variables {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
    }

    /// Replaces the file atomically.
    pub(super) fn update(&mut self) {
        if let Err(error) = self.write() {
            warn_of_write_error(&error);
            self.folder = None;
        }
    }

    fn write(&self) -> io::Result<()> {
        let Some((folder, file)) = self.folder.as_ref().zip(self.file()) else {
            return Ok(());
        };
        let next = folder.path().join("next.json");
        std::fs::write(&next, serde_json::to_vec(&self.document())?)?;
        std::fs::rename(next, file)
    }

    /// The directory that contains the state file.
    pub(super) fn folder(&self) -> Option<&Path> {
        self.folder.as_ref().map(TempDir::path)
    }

    fn file(&self) -> Option<PathBuf> {
        Some(self.folder.as_ref()?.path().join("state.json"))
    }

    fn document(&self) -> StateFile<'_> {
        // The wall clock is read first, so that a stall between the two reads shortens the validity.
        let unix_micros = self.clock.unix_micros();
        let left = self.combined.valid_until().since(self.clock.now());
        let until = u128::from(unix_micros) + left.as_micros();
        StateFile {
            schema: "redfence.run/1",
            resource: self.lease.resource(),
            permit: self.lease.permit(),
            owner: self.lease.owner().to_string(),
            token: self.lease.token().map(FencingToken::get),
            tokens: self.is_multi_lock.then(|| {
                self.all
                    .iter()
                    .map(|lease| (lease.resource(), lease.token().map(FencingToken::get)))
                    .collect()
            }),
            barrier: self.barrier.map(FencingToken::get),
            backend_id: self.backend_id.as_str(),
            held: self.combined.is_held(),
            valid_until_unix_ms: u64::try_from(until / 1_000).unwrap_or(u64::MAX),
        }
    }
}

fn warn_of_write_error(error: &io::Error) {
    note!("REDFENCE_STATE_FILE cannot be written: {error}; TMPDIR sets the directory for temporary files");
}
