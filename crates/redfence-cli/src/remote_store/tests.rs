use std::assert_matches;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use redfence::lock::Connector;
use redfence::memory::{StoreError, StoreUrl, conformance};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::UnixListener;

use super::pool::ConnectionPool;
use super::wire::Request;
use super::{RemoteStore, StoreService};
use crate::announcement::OLDEST_SERVER;
use crate::global::StoreServer;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(600);

fn server(folder: &Path) -> StoreServer {
    StoreServer {
        socket: folder.join("socket"),
        announcement: folder.join("announcement"),
        timeout: REQUEST_TIMEOUT,
    }
}

fn listen(folder: &Path, version: &str) -> UnixListener {
    let server = server(folder);
    let announcement = serde_json::json!({"version": version, "prefix": "", "namespace": ""});
    std::fs::write(server.announcement, announcement.to_string()).unwrap();
    UnixListener::bind(server.socket).unwrap()
}

async fn commit(folder: &Path, timeout: Duration) -> Result<(), StoreError> {
    let pool = ConnectionPool::new(server(folder), timeout);
    pool.call(Request::Commit { puts: Vec::new(), operation: 1 }).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_store_conforms() {
    let folder = tempfile::tempdir().unwrap();
    let listener = listen(folder.path(), OLDEST_SERVER);
    let served = StoreUrl::InProcess.open_with("", &Default::default()).await.unwrap();
    let service = StoreService::new(Arc::downgrade(&served));
    tokio::spawn(async move {
        loop {
            let (mut client, _) = listener.accept().await.unwrap();
            let mut session = service.connect("").await.unwrap();
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut client, &mut session).await });
        }
    });
    let store = RemoteStore::connect(server(folder.path())).await.unwrap();
    assert!(conformance::run(&store).await.unwrap().skipped.is_empty());
}

#[tokio::test]
async fn only_a_commit_that_was_sent_is_unknown() {
    let folder = tempfile::tempdir().unwrap();
    let unsent = commit(folder.path(), Duration::from_millis(50)).await;
    assert_matches!(unsent, Err(StoreError::Unavailable { .. }));
    let listener = listen(folder.path(), OLDEST_SERVER);
    let crash = async { BufReader::new(listener.accept().await.unwrap().0).lines().next_line().await };
    let (sent, _) = tokio::join!(commit(folder.path(), REQUEST_TIMEOUT), crash);
    assert_matches!(sent, Err(StoreError::Unknown { .. }));
}

#[tokio::test]
async fn nothing_is_sent_to_a_server_that_is_too_old() {
    let folder = tempfile::tempdir().unwrap();
    let listener = listen(folder.path(), "0.7.0");
    let first_line = async { BufReader::new(listener.accept().await.unwrap().0).lines().next_line().await };
    tokio::select! {
        result = commit(folder.path(), REQUEST_TIMEOUT) => panic!("{result:?}"),
        line = first_line => assert_eq!(line.unwrap(), None),
    }
}
