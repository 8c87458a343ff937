//! Fenced updates of plain files, such as an agent's `MEMORY.md` or `todo.json`.
//!
//! ```no_run
//! # async fn example(locks: redfence::DistributedLock) -> Result<(), redfence::files::FileError> {
//! locks.update_file("MEMORY.md", |text: Option<String>| {
//!     format!("{}\nPrefers tea.\n", text.as_deref().unwrap_or("# Memory").trim_end())
//! }).await?;
//! # Ok(()) }
//! ```
//!
//! A writer that pauses beyond its lease cannot overwrite a later one, and a reader never sees half a file.
//! `docs/guides/files.md` gives the rule and its conditions.

mod acl;
mod content;
mod error;
mod json_integers;
mod json_layout;
mod read_lease;
mod request;
mod snapshot;
mod target;
mod temporary;
#[cfg(test)]
mod tests;
mod text;
mod writer;

pub use content::{Content, Json};
pub use error::FileError;
pub use request::FileRequest;
pub use target::{lock_name, read_file};
#[doc(hidden)]
pub use text::TextFormat;
