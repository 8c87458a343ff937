//! The health check of `serve`, `mcp` and `overview`.

use std::io::{ErrorKind, Write};
use std::path::Path;
use std::sync::{Arc, Mutex};

use redfence::DistributedLock;
use redfence::health::{Condition, HealthCheck};
use redfence::memory::{Store, StoreUrl};

pub(crate) fn of_server(
    locks: &DistributedLock,
    data_dir: Option<&Path>,
    store: &Arc<dyn Store>,
    url: &StoreUrl,
) -> HealthCheck {
    let store_dir = if let StoreUrl::Sqlite(file) = url { file.parent() } else { None };
    HealthCheck::new(locks.clone())
        .with_store(store)
        .with_conditions(data_dir.map(has_space), store_dir.map(has_space))
}

/// Local files can still be read when their disk is full, so only a write shows that outage.
fn has_space(directory: &Path) -> Condition {
    use ErrorKind::{FileTooLarge, QuotaExceeded, ReadOnlyFilesystem, StorageFull};
    let directory = Mutex::new(Path::new(".").join(directory));
    Arc::new(move || {
        let directory = directory.try_lock().map_err(|_| "an earlier write to the disk has not returned")?;
        match tempfile::tempfile_in(&*directory).and_then(|mut file| file.write_all(&[1; 4096])) {
            Err(error)
                if matches!(
                    error.kind(),
                    StorageFull | QuotaExceeded | FileTooLarge | ReadOnlyFilesystem
                ) =>
            {
                Err(format!("{}: {error}", directory.display()))
            }
            _ => Ok(()),
        }
    })
}
