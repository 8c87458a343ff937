//! What the Rust interface adds to the steps: its locks, and its errors.

use std::assert_matches;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use tempfile::TempDir;

use crate::files::{FileError, lock_name};
use crate::node::EmbeddedCluster;
use crate::{AcquireError, DistributedLock};

async fn set_up() -> (DistributedLock, PathBuf, (TempDir, EmbeddedCluster)) {
    let nodes = EmbeddedCluster::start(3).await.unwrap();
    let builder = DistributedLock::builder().nodes(nodes.urls()).node_timeout(Duration::from_secs(20));
    let folder = tempfile::tempdir().unwrap();
    (builder.ttl(Duration::from_secs(300)).build().unwrap(), folder.path().join("notes"), (folder, nodes))
}

fn append(text: Option<String>) -> String {
    text.unwrap_or_default() + "x"
}

#[tokio::test]
async fn only_the_holder_of_the_lock_updates_and_only_while_it_holds() {
    let (locks, path, _servers) = set_up().await;
    let guard = locks.acquire(&lock_name(&path).unwrap()).await.unwrap();
    let other = locks.file(&path).timeout(Duration::ZERO).update(append).await;
    assert_matches!(other, Err(FileError::Acquire(AcquireError::Contended { .. })));

    let own = locks.file(&path).under(&guard);
    let for_task = own.clone();
    let updating = tokio::spawn(async move { for_task.update(append).await });
    assert_eq!(updating.await.unwrap().unwrap(), "x");
    // The guard does not learn of this release.
    locks.release_owner(guard.resource(), guard.owner()).await.unwrap();
    assert_matches!(own.update(append).await, Err(FileError::LeaseLost { .. }));
    guard.release().await;
    assert_matches!(own.update(append).await, Err(FileError::LeaseLost { .. }));
    assert_eq!(fs::read_to_string(&path).unwrap(), "x");
}

#[tokio::test]
async fn a_lease_that_is_broken_during_the_function_writes_nothing() {
    let (locks, path, _servers) = set_up().await;
    fs::write(&path, "old").unwrap();
    for new in ["old", "new"] {
        let guard = locks.acquire(&lock_name(&path).unwrap()).await.unwrap();
        let request = locks.file(&path).under(&guard);
        let change =
            async |_| locks.release_owner(guard.resource(), guard.owner()).await.map(|_| new.to_owned());
        let updated = request.try_update(&change).await;
        assert_matches!(updated, Err(FileError::LeaseLost { .. }));
    }
    assert_eq!(fs::read_to_string(&path).unwrap(), "old");
}

#[tokio::test]
async fn a_failed_or_dropped_update_leaves_no_file_and_no_lock() {
    let (locks, path, (folder, _nodes)) = set_up().await;
    let request = locks.file(&path);
    let failed = request.try_update(async |_: Option<String>| Err("no")).await;
    assert_matches!(failed, Err(FileError::Work("no")));

    let started = tokio::sync::Notify::new();
    let stalled = request.try_update(|_: Option<String>| {
        started.notify_one();
        std::future::pending::<Result<_, ()>>()
    });
    tokio::select! {
        _ = stalled => unreachable!("its function never ends"),
        () = started.notified() => {}
    }
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
    assert_eq!(request.timeout(Duration::from_secs(100)).update(append).await.unwrap(), "x");
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_file_that_is_being_saved_is_not_read() {
    use std::io::Write;
    let (locks, path, _servers) = set_up().await;
    let mut saving = fs::File::create(&path).unwrap();
    let refused = locks.file(&path).update(|_: Option<String>| unreachable!("the file is incomplete")).await;
    assert_matches!(refused, Err(FileError::Conflicts { is_open: true, .. }));
    saving.write_all(b"saved").unwrap();
    drop(saving);
    assert_eq!(locks.file(&path).update(append).await.unwrap(), "savedx");
}
