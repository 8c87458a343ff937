//! Tools for the text files of the project. Only a session on stdio has a project.

use std::io::ErrorKind;
use std::path::PathBuf;
use std::time::Duration;

use redfence::files::{self, FileError};
use redfence::lock::Label;
use redfence::{AcquireError, Lease};
use rmcp::handler::server::wrapper::Parameters;
use rmcp::model::CallToolResult;
use rmcp::schemars::{self, JsonSchema};
use rmcp::service::RequestContext;
use rmcp::{RoleServer, tool, tool_router};
use serde::Deserialize;
use serde_json::{Value, json};

use super::change::EditArguments;
use super::excerpts::Part;
use super::file_change::{FileChange, FileFormat, MAX_FILE_BYTES};
use super::progress::progress;
use super::proofs::Text;
use super::result::Refusal;
use super::session::{Session, not_held};
use crate::service::digest::hex_digest;
use crate::service::locks::NotAcquired;

/// The limit on each wait for a lock. MCP clients commonly give up after a minute.
const WAIT: Duration = Duration::from_secs(20);

/// The file to read.
#[derive(Debug, Deserialize, JsonSchema)]
struct Read {
    /// The path, relative to the project.
    path: String,
    #[serde(flatten)]
    part: Part,
}

/// The change.
#[derive(Debug, Deserialize, JsonSchema)]
struct Edit {
    /// The path, relative to the project.
    path: String,
    #[serde(flatten)]
    arguments: EditArguments,
    /// The `lock_id`, if you hold a lock for this work. Nothing is written once it is lost.
    lock_id: Option<String>,
}

/// The new content.
#[derive(Debug, Deserialize, JsonSchema)]
struct Write {
    /// The path, relative to the project.
    path: String,
    /// The whole new text.
    content: String,
    /// The `digest` that file_read returned. Omit it only to create the file.
    expected_digest: Option<String>,
    /// The `lock_id`, if you hold a lock for this work. Nothing is written once it is lost.
    lock_id: Option<String>,
}

/// A file inside the project.
struct ProjectFile {
    resolved: PathBuf,
    /// The name under which `lock_acquire` locks it.
    relative: String,
}

#[tool_router(router = file_tools, vis = "pub(super)")]
impl Session {
    /// Read a text file of the project. The digest that file_write needs comes with the whole, or with its last part.
    #[tool(annotations(read_only_hint = true))]
    async fn file_read(&self, Parameters(arguments): Parameters<Read>) -> CallToolResult {
        self.respond(self.read_file(&arguments))
    }

    /// Append to a file that other agents also change, or replace one passage. It needs no read or lock, and keeps
    /// their changes.
    #[tool(annotations(read_only_hint = false))]
    async fn file_edit(
        &self,
        Parameters(edit): Parameters<Edit>,
        context: RequestContext<RoleServer>,
    ) -> CallToolResult {
        let edited = async {
            let change =
                FileChange::Edit { change: edit.arguments.change()?, is_json_item: edit.arguments.json };
            self.change_file(&edit.path, change, edit.lock_id.as_deref()).await?;
            // It has no digest, since the caller has not seen the rest of the file.
            Ok(json!({ "outcome": "written" }))
        };
        self.respond(unless_cancelled(&context, &edit.path, edited).await)
    }

    /// Create a file, or replace one that you have read to its end. It fails if the file has changed since.
    #[tool(annotations(read_only_hint = false))]
    async fn file_write(
        &self,
        Parameters(write): Parameters<Write>,
        context: RequestContext<RoleServer>,
    ) -> CallToolResult {
        let change =
            FileChange::Write { content: &write.content, expected_digest: write.expected_digest.as_deref() };
        let written = async {
            self.change_file(&write.path, change, write.lock_id.as_deref()).await?;
            Ok(json!({ "outcome": "written", "digest": hex_digest(&write.content) }))
        };
        self.respond(unless_cancelled(&context, &write.path, written).await)
    }
}

async fn unless_cancelled(
    context: &RequestContext<RoleServer>,
    path: &str,
    change: impl Future<Output = Result<Value, Refusal>>,
) -> Result<Value, Refusal> {
    tokio::select! {
        biased;
        () = progress(context, path) => Err(Refusal::cancelled()),
        changed = Box::pin(change) => changed,
    }
}

impl Session {
    /// Does nothing without a project.
    pub(super) fn add_file_tools(&mut self) {
        let Some(project) = &self.project else { return };
        let mut tools = Self::file_tools();
        let description = tools.map.get_mut("file_read").and_then(|route| route.attr.description.as_mut());
        if let Some(description) = description {
            *description = format!("{description} {}", project.limits()).into();
        }
        self.add_tools(tools);
    }

    fn read_file(&self, Read { path, part }: &Read) -> Result<Value, Refusal> {
        let file = self.project_file(path)?;
        let text = match files::read_file::<String>(&file.resolved) {
            // Its directory is missing.
            Err(error) if is_not_found(&error) => None,
            read => read.map_err(refusal)?,
        };
        let Some(text) = text else { return Ok(json!({ "exists": false, "content": null })) };
        let shown = Text::new(&file.relative, 0, text.as_bytes());
        let mut read = part.of(json!({ "exists": true, "content": text }), "content");
        if part.continues(&shown, &mut read) && shown.is_completed_by(&mut read, "content") {
            read["digest"] = hex_digest(&text).into();
        }
        Ok(read)
    }

    async fn change_file(
        &self,
        path: &str,
        change: FileChange<'_>,
        lock_id: Option<&str>,
    ) -> Result<(), Refusal> {
        let file = self.project_file(path)?;
        self.verify(lock_id).await;
        let given = lock_id.map(|id| self.leases(id)).transpose()?;
        let own = self.own_leases(&file.relative);
        let label = match self.caller.agent.as_str() {
            "" => "editing the file".to_owned(),
            agent => Label::of_agent(agent, "editing the file"),
        };
        let locks = &self.service.locks;
        // Agents that change the file with other tools hold this lock.
        let mut guard = None;
        if own.is_none() {
            let request = locks.lock(&file.relative).ttl(self.terms.ttl).timeout(WAIT).label(&label);
            match request.await {
                Ok(acquired) => guard = Some(acquired),
                Err(error) => return Err(self.file_busy(&file.relative, error).await),
            }
        }
        // The wait has left time to replace the file with a link.
        let file = self.project_file(path)?;
        let mut leases: Vec<_> = given.into_iter().chain(own).flatten().collect();
        leases.sort_by(|one, other| one.resource().cmp(other.resource()));
        leases.dedup_by(|one, other| one.resource() == other.resource());
        let request =
            locks.file(&file.resolved).ttl(self.terms.ttl).timeout(WAIT).label(&label).under_all(leases);
        let format = FileFormat::of(&file.resolved);
        let apply = |old: Option<String>| std::future::ready(change.apply(old.as_deref(), format));
        let updated = request.try_update(apply).await;
        if let Some(guard) = guard {
            guard.release().await;
        }
        match updated.map_err(FileError::split) {
            Ok(_) => Ok(()),
            Err(Ok(refusal)) => Err(refusal),
            Err(Err(FileError::Acquire(error))) => {
                Err(self.file_busy(&file.resolved.to_string_lossy(), error).await)
            }
            Err(Err(error)) => Err(refusal(error)),
        }
    }

    fn project_file(&self, path: &str) -> Result<ProjectFile, Refusal> {
        let project = self.project.as_deref().expect("the file tools have a project");
        let forbidden =
            || Refusal::new("forbidden", format!("{} Trying again does not help.", project.limits()));
        // These come first, so that no error tells what exists elsewhere.
        let relative = project.relative(path).ok_or_else(forbidden)?;
        let joined = Some(project.directory.join(&relative))
            .filter(|path| project.allows(path))
            .ok_or_else(forbidden)?;
        if project.is_store_file(&joined) {
            let hint = "This file belongs to the store of the shared memory. Use the memory tools instead.";
            return Err(Refusal::new("forbidden", hint));
        }
        let resolved = match files::lock_name(&joined) {
            Err(error) if is_not_found(&error) => joined,
            name => PathBuf::from(name.map_err(refusal)?),
        };
        if !project.allows(&resolved) {
            return Err(forbidden());
        }
        // The temporary file of the project itself would be outside it.
        if resolved.is_dir() || path.ends_with('/') {
            return Err(Refusal::new("rejected", "The path is that of a directory."));
        }
        if resolved.metadata().is_ok_and(|metadata| metadata.len() > MAX_FILE_BYTES) {
            return Err(Refusal::new(
                "rejected",
                format!("The file is larger than {} MiB.", MAX_FILE_BYTES >> 20),
            ));
        }
        Ok(ProjectFile { resolved, relative })
    }

    /// The caller's leases on this lock, if it holds it.
    fn own_leases(&self, lock_name: &str) -> Option<Vec<Lease>> {
        if let Some(borrowed) = self.borrowed.as_ref().filter(|borrowed| borrowed.resource() == lock_name) {
            return borrowed.leases();
        }
        self.held().is_own(&self.caller, lock_name).filter(|is_own| *is_own)?;
        let id = self.held().id_of(lock_name)?;
        self.leases(&id).ok()
    }

    async fn file_busy(&self, lock_name: &str, error: AcquireError) -> Refusal {
        let hint = "Somebody else holds the lock of this file, and nothing was written. Call again later.";
        match self.service.lock_target(&self.client, lock_name) {
            Ok(lock) => Self::not_acquired(&lock, NotAcquired::Lock(error), hint).await,
            Err(forbidden) => forbidden.into(),
        }
    }
}

fn is_not_found(error: &FileError) -> bool {
    matches!(error, FileError::Io { source, .. } if source.kind() == ErrorKind::NotFound)
}

fn refusal(error: FileError) -> Refusal {
    match error {
        FileError::LeaseLost { .. } => not_held(),
        FileError::Conflicts { .. } => {
            Refusal::new("conflict", format!("{error}. Call again later.")).retry_after(5)
        }
        FileError::NotSynced { .. } => Refusal::new("unknown", format!("{error}. Do not repeat the change.")),
        _ if is_not_found(&error) => Refusal::new(
            "rejected",
            format!("{error}. The file tools create no directory. Nothing was written."),
        ),
        _ => Refusal::new("rejected", format!("{error}. Nothing was written.")),
    }
}
