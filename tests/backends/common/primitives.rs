//! Several locks at once and the read-write lock, on the back ends with a queue.

use std::assert_matches;

use redfence::lock::error::AcquireError;

use crate::backends::service::ServiceKind::{self, Etcd, Postgres, ZooKeeper};
use crate::backends::service::{NAME, Service};
use crate::backends::support::{SHORT_DEADLINE, live};

#[live(multi_thread, on = [Etcd, Postgres], long_on = [ZooKeeper])]
async fn a_writer_waits_for_readers_and_holds_back_later_ones(kind: ServiceKind) {
    let service = Service::start(kind, 1);
    let (readers, writers) = (service.locks(), service.locks());
    let read = || readers.read(NAME).timeout(SHORT_DEADLINE);
    let early = [read().await.expect("free"), read().await.expect("shared")];
    assert_matches!(writers.write(NAME).try_acquire().await, Err(AcquireError::Contended { .. }));
    let writing = tokio::spawn(writers.write(NAME).timeout(SHORT_DEADLINE).acquire());
    service.wait_for_entries(&early[0].resource().replace('/', "%2F"), 2).await;
    let reading = tokio::spawn(read().acquire());
    service.wait_for_entries(NAME, 2).await;
    assert!(!writing.is_finished());
    drop(early);
    let writer = writing.await.expect("no panic").expect("its turn");
    assert!(!reading.is_finished());
    let token = writer.token();
    let downgraded = writer.downgrade().await.expect("held");
    let late = reading.await.expect("no panic").expect("its turn");
    assert!(downgraded.is_held() && late.barrier().map(|fence| fence.token) > token);
}

#[live(multi_thread, on = [Etcd, Postgres], long_on = [ZooKeeper])]
async fn several_locks_are_all_or_none(kind: ServiceKind) {
    let service = Service::start(kind, 1);
    let locks = service.locks();
    let last = locks.acquire_timeout("b", SHORT_DEADLINE).await.expect("free");
    let error = locks.lock_all(["b", "a"]).try_acquire().await.expect_err("held");
    assert_matches!(&error, AcquireError::Contended { resource, .. } if resource == "b");
    service.wait_for_entries("a", 0).await;
    let waiting = tokio::spawn(service.locks().lock_all(["b", "a", "b"]).timeout(SHORT_DEADLINE).acquire());
    service.wait_for_entries("b", 2).await;
    let token = last.token();
    drop(last);
    let guard = waiting.await.expect("no panic").expect("its turn");
    assert!(guard.leases().len() == 2 && guard.is_held() && guard.token("b") > token);
}
