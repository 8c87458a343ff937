use std::path::Path;
use std::time::Duration;

use redfence::memory::{StoreError, StoreOptions, StoreUrl, conformance};
use tokio::io::{AsyncBufReadExt, BufReader};

use super::RemoteStore;
use super::pool::{ConnectionPool, OpenArgs};
use super::wire::Request;
use crate::global::StoreServer;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(600);

fn server(folder: &Path) -> StoreServer {
    StoreServer {
        socket: folder.join("socket"),
        announcement: folder.join("announcement"),
        timeout: REQUEST_TIMEOUT,
    }
}

fn open_args() -> OpenArgs {
    (StoreUrl::InProcess, String::new(), StoreOptions::default())
}

/// The announcement of 0.4.0 makes the client serve its own requests, which exercises the encoding and the
/// service without a server.
#[tokio::test(flavor = "multi_thread")]
async fn the_store_conforms() {
    let folder = tempfile::tempdir().unwrap();
    let server = server(folder.path());
    std::fs::write(&server.announcement, r#"{"version": "0.4.0", "prefix": "", "namespace": ""}"#).unwrap();
    let store = RemoteStore::connect(server, open_args()).await.unwrap();
    assert!(conformance::run(&store).await.unwrap().skipped.is_empty());
}

#[tokio::test]
async fn only_a_commit_that_was_sent_is_unknown() {
    let folder = tempfile::tempdir().unwrap();
    let commit = async |timeout| {
        let pool = ConnectionPool::new(server(folder.path()), open_args(), timeout);
        pool.call::<()>(Request::Commit { puts: Vec::new(), operation: 1 }).await
    };
    assert!(matches!(commit(Duration::from_millis(50)).await, Err(StoreError::Unavailable { .. })));
    let listener = tokio::net::UnixListener::bind(server(folder.path()).socket).unwrap();
    let crash = async { BufReader::new(listener.accept().await.unwrap().0).lines().next_line().await };
    assert!(matches!(tokio::join!(commit(REQUEST_TIMEOUT), crash).0, Err(StoreError::Unknown { .. })));
}
