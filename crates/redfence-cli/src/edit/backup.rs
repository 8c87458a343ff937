//! Copies of a file's earlier contents, outside its work tree.

use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;

use crate::private_directory::{FALLBACK_ROOTS, make_directory, private_directory};

/// How many different contents are kept for each file.
const MAX_BACKUPS: usize = 10;

/// Returns the path of the copy.
pub(super) fn save(file: &Path, content: &[u8]) -> io::Result<PathBuf> {
    let [first, second] = FALLBACK_ROOTS;
    save_below(first, file, content).or_else(|_| save_below(second, file, content))
}

fn save_below(root: &str, file: &Path, content: &[u8]) -> io::Result<PathBuf> {
    let directory = private_directory(root, true)?.join("backups").join(hex_hash(file));
    make_directory(&directory)?;
    let mut backup = directory.join(hex_hash(content));
    backup.set_extension(file.extension().unwrap_or_default());
    let mut copy = NamedTempFile::new_in(&directory)?;
    copy.write_all(content)?;
    copy.persist(&backup)?;
    remove_oldest(&directory, &backup)?;
    Ok(backup)
}

fn remove_oldest(directory: &Path, newest: &Path) -> io::Result<()> {
    let mut others: Vec<_> =
        fs::read_dir(directory)?.flatten().filter(|entry| entry.path() != newest).collect();
    others.sort_by_cached_key(|entry| entry.metadata().and_then(|metadata| metadata.modified()).ok());
    for entry in others.iter().rev().skip(MAX_BACKUPS - 1) {
        // Another edit may have removed it.
        let _ = fs::remove_file(entry.path());
    }
    Ok(())
}

fn hex_hash(value: impl Hash) -> String {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    format!("{:016x}", hasher.finish())
}
