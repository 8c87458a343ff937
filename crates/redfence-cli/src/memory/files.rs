//! Export, import and values from files. The path `-` is stdin or stdout.

use std::fs::File;
use std::io::{self, BufReader, Read, Seek, Write};
use std::path::Path;
use std::sync::Arc;

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use redfence::memory::dump::{self, DumpError, Import};
use redfence::memory::{MAX_VALUE_BYTES, RESERVED, Store};
use serde_json::json;
use tempfile::{NamedTempFile, SpooledTempFile};

use super::{print, queues};
use crate::exit::Exit;
use crate::failure::Failure;
use crate::global::GlobalArgs;
use crate::output::note;
use crate::remedy::FINISH_IMPORT;

/// Without a terminal, a progress line is printed each time this many records are done.
const PROGRESS_STEP: u64 = 10_000;

/// A dump from a pipe stays in memory up to this size, and needs no temporary file.
const SPOOLED_BYTES: usize = 16 << 20;

/// An import reads its input more than once.
trait Dump: Read + Seek + Send {}

impl<T: Read + Seek + Send> Dump for T {}

pub(super) async fn export(global: &GlobalArgs, export: Export<'_>, path: &Path) -> Result<(), Failure> {
    let to_stdout = path == Path::new("-");
    let exported = match to_stdout {
        true => export.write_to(&mut io::stdout()).await,
        false => export_file(export, path).await,
    };
    let records = match exported {
        Ok(records) => records,
        Err(DumpError::Store(error)) => return Err(error.into()),
        Err(DumpError::Io(error)) => {
            return Err(Failure::new(Exit::Output, format!("cannot write {}: {error}", path.display())));
        }
        Err(error @ DumpError::Unfinished(_)) => {
            return Err(Failure::new(Exit::Configuration, error).next(FINISH_IMPORT));
        }
        Err(error @ DumpError::Changed { .. }) => {
            let next = "stop the writers and repeat it, or accept their changes with --allow-changes";
            return Err(Failure::new(Exit::Mismatch, error).next(next));
        }
        Err(error) => return Err(Failure::new(Exit::Internal, error)),
    };
    let message = format!("records exported: {records}");
    if to_stdout {
        note!("{message}");
        return Ok(());
    }
    print::result(global, "export", json!({ "records": records }), &message)
}

/// Refuses to export over an SQLite database or its journal.
pub(super) fn check_distinct(database: &Path, target: &Path) -> Result<(), Failure> {
    let (Ok(database), Ok(target)) = (database.canonicalize(), target.canonicalize()) else { return Ok(()) };
    match target.to_string_lossy().strip_prefix(&*database.to_string_lossy()) {
        Some("" | "-wal" | "-shm") => {
            Err(Failure::new(Exit::Usage, "this file is part of the store").next("export to another file"))
        }
        _ => Ok(()),
    }
}

/// Replaces a regular file only once the export is complete.
async fn export_file(export: Export<'_>, path: &Path) -> Result<u64, DumpError> {
    if path.symlink_metadata().is_ok_and(|existing| !existing.is_file()) {
        return export.write_to(&mut File::create(path)?).await;
    }
    let path = std::path::absolute(path)?;
    let directory = path.parent().unwrap_or(&path);
    let mut file = NamedTempFile::new_in(directory)?;
    let records = export.write_to(&mut file).await?;
    file.as_file().sync_all()?;
    file.persist(&path).map_err(io::Error::from)?;
    // Windows cannot open a directory in this way, and a user may be allowed to write one but not to read it.
    let _ = File::open(directory).and_then(|directory| directory.sync_all());
    Ok(records)
}

/// What to export.
#[derive(Clone, Copy)]
pub(super) struct Export<'a> {
    pub(super) store: &'a dyn Store,
    pub(super) prefix: &'a str,
    pub(super) allow_changes: bool,
}

impl Export<'_> {
    async fn write_to(self, out: &mut (dyn Write + Send)) -> Result<u64, DumpError> {
        if self.allow_changes {
            return dump::export_allowing_changes(self.store, self.prefix, out, progress("written")).await;
        }
        dump::export(self.store, self.prefix, out, progress("written")).await
    }
}

/// Imports a small dump in one transaction, and a large one in batches.
pub(super) async fn import(global: &GlobalArgs, store: &Arc<dyn Store>, path: &Path) -> Result<(), Failure> {
    write(global, store, path, check(path, open_seekable(path)?)?).await
}

/// Without `--atomic`, a dump of any size is imported.
const MAX_ATOMIC_BYTES: u64 = 1 << 30;

/// Imports a dump in one transaction, even if it is larger than a default one.
pub(super) async fn import_atomically(
    global: &GlobalArgs,
    store: &Arc<dyn Store>,
    path: &Path,
) -> Result<(), Failure> {
    let mut input = open_seekable(path)?;
    let bytes = input.seek(io::SeekFrom::End(0)).map_err(|error| unreadable(path, &error))?;
    if bytes > MAX_ATOMIC_BYTES {
        let what = format!("--atomic takes at most {} GiB; nothing was imported", MAX_ATOMIC_BYTES >> 30);
        return Err(Failure::new(Exit::Usage, what).next("omit --atomic, to import any size in batches"));
    }
    input.rewind().map_err(|error| unreadable(path, &error))?;
    write(global, store, path, check(path, input)?.atomically()).await
}

/// Opens a regular file. Anything else can be read only once, and is copied first.
fn open_seekable(path: &Path) -> Result<Box<dyn Dump>, Failure> {
    if path != Path::new("-") && path.is_file() {
        return Ok(Box::new(File::open(path).map_err(|error| unreadable(path, &error))?));
    }
    let mut copy = SpooledTempFile::new(SPOOLED_BYTES);
    io::copy(&mut open(path)?, &mut copy).and_then(|_| copy.rewind()).map_err(|error| {
        if path.is_dir() {
            return unreadable(path, &error);
        }
        Failure::new(Exit::Usage, format!("cannot copy {} to a temporary file: {error}", path.display()))
            .next("import a regular file, or set TMPDIR to a folder with room for the dump")
    })?;
    Ok(Box::new(copy))
}

fn check(path: &Path, input: Box<dyn Dump>) -> Result<Import<BufReader<Box<dyn Dump>>>, Failure> {
    Import::check(BufReader::new(input), progress("read")).map_err(|error| import_failure(path, error))
}

fn import_failure(path: &Path, error: DumpError) -> Failure {
    match error {
        DumpError::Store(error) => error.into(),
        DumpError::Io(error) => unreadable(path, &error),
        DumpError::Interrupted { .. } => Failure::new(Exit::OutcomeUnknown, error)
            .next("the store may hold a part of the dump; remove the cause and repeat the command"),
        error => Failure::new(Exit::Usage, format!("{}: {error}", path.display()))
            .next("correct the file and repeat the command"),
    }
}

async fn write(
    global: &GlobalArgs,
    store: &Arc<dyn Store>,
    path: &Path,
    import: Import<BufReader<Box<dyn Dump>>>,
) -> Result<(), Failure> {
    let tasks = format!("{RESERVED}tasks/");
    let merges_tasks =
        import.has_tasks() && store.keys(&tasks, None, 1).await.is_ok_and(|keys| !keys.is_empty());
    if !import.is_atomic() {
        note!("the dump is valid; writing it in batches, so repeat the command if it is interrupted");
    }
    let records =
        import.write(&**store, progress("written")).await.map_err(|error| import_failure(path, error))?;
    print::result(global, "import", json!({ "records": records }), &format!("records imported: {records}"))?;
    crate::store::warn_of_imports(&**store).await;
    if merges_tasks {
        note!(
            "warning: imported tasks returned to their exported state and can run again with the same \
             claim numbers; stop workers that claimed a task after the export"
        );
        queues::repair(store).await?;
    }
    Ok(())
}

pub(super) async fn abandon_import(global: &GlobalArgs, store: &dyn Store) -> Result<(), Failure> {
    let imports = dump::unfinished_imports(store).await?;
    for import in &imports {
        import.abandon(store).await?;
    }
    let message = format!("imports abandoned: {}", imports.len());
    print::result(global, "abandon-import", json!({ "imports": imports.len() }), &message)
}

pub(super) fn value(path: &Path) -> Result<Vec<u8>, Failure> {
    let mut value = Vec::new();
    let read = open(path)?.take(MAX_VALUE_BYTES as u64 + 1).read_to_end(&mut value);
    if read.map_err(|error| unreadable(path, &error))? > MAX_VALUE_BYTES {
        return Err(Failure::new(Exit::Usage, format!("a value may have at most {MAX_VALUE_BYTES} bytes")));
    }
    Ok(value)
}

fn open(path: &Path) -> Result<Box<dyn Read + Send>, Failure> {
    Ok(match path == Path::new("-") {
        true => Box::new(io::stdin()),
        false => Box::new(File::open(path).map_err(|error| unreadable(path, &error))?),
    })
}

fn unreadable(path: &Path, error: &io::Error) -> Failure {
    Failure::new(Exit::Usage, format!("cannot read {}: {error}", path.display()))
}

fn progress(action: &'static str) -> impl FnMut(u64) + Send {
    let style =
        ProgressStyle::with_template("{spinner} {human_pos} records {msg}").expect("a valid template");
    let bar =
        ProgressBar::no_length().with_style(style).with_message(action).with_finish(ProgressFinish::AndClear);
    move |records| {
        if bar.is_hidden() && records / PROGRESS_STEP > bar.position() / PROGRESS_STEP {
            note!("{records} records {action}");
        }
        bar.set_position(records);
    }
}
