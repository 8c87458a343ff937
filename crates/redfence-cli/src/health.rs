//! The health check of a command, which also covers the disks of a local lock node and of an SQLite store.

use std::io::{ErrorKind, Write};
use std::path::Path;
use std::sync::{Arc, Mutex};

use redfence::DistributedLock;
use redfence::health::{Condition, HealthCheck};
use redfence::memory::{Store, StoreUrl};

/// `data_dir` holds the log of the lock node, if that node is on this machine.
pub(crate) fn check(
    locks: &DistributedLock,
    data_dir: Option<&Path>,
    store: Option<(&Arc<dyn Store>, &StoreUrl)>,
) -> HealthCheck {
    let store_dir = if let Some((_, StoreUrl::Sqlite(file))) = store { file.parent() } else { None };
    let check = HealthCheck::new(locks.clone())
        .with_conditions(data_dir.map(disk_condition), store_dir.map(disk_condition));
    match store {
        Some((store, _)) => check.with_store(store),
        None => check,
    }
}

fn disk_condition(directory: &Path) -> Condition {
    let directory = Mutex::new(Path::new(".").join(directory));
    Arc::new(move || {
        require_space(&directory.try_lock().map_err(|_| "an earlier write to the disk has not returned")?)
    })
}

/// Local files can still be read when their disk is full, so only a write shows that outage.
pub(crate) fn require_space(directory: &Path) -> Result<(), String> {
    use ErrorKind::{FileTooLarge, QuotaExceeded, ReadOnlyFilesystem, StorageFull};
    match tempfile::tempfile_in(directory).and_then(|mut file| file.write_all(&[1; 4096])) {
        Err(error)
            if matches!(error.kind(), StorageFull | QuotaExceeded | FileTooLarge | ReadOnlyFilesystem) =>
        {
            Err(format!("{}: {error}", directory.display()))
        }
        _ => Ok(()),
    }
}
