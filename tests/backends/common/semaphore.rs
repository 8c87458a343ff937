//! The semaphore on the back ends with a queue.

use std::assert_matches;

use redfence::lock::error::AcquireError;
use redfence_proto::primitives::semaphore::{permit_name, queue_name};

use crate::backends::service::ServiceKind::{self, Etcd, PgBouncer, Postgres, ZooKeeper};
use crate::backends::service::{NAME, Service, release, token};
use crate::backends::support::{SHORT_DEADLINE, live};

#[live(multi_thread, on = [Etcd, ZooKeeper, Postgres, PgBouncer])]
async fn a_semaphore_admits_its_size_and_serves_waiters_in_order(kind: ServiceKind) {
    let service = Service::start(kind, 1);
    let request = |permits| service.locks().semaphore(NAME, permits).timeout(SHORT_DEADLINE * 2);
    let kept = request(2).acquire().await.expect("a permit");
    let guard = request(2).acquire().await.expect("a permit");
    assert_eq!([kept.permit(), guard.permit()], [Some(0), Some(1)]);
    assert_matches!(request(2).try_acquire().await, Err(AcquireError::Contended { .. }));
    assert_matches!(request(3).acquire().await, Err(AcquireError::PermitsMismatch { theirs: 2, .. }));
    let encoded = |name: String| name.replace('/', "%2F");
    let mut waiters = Vec::new();
    for entries in 1..=3 {
        waiters.push(tokio::spawn(request(2).acquire()));
        service.wait_for_entries(&encoded(queue_name(NAME)), entries).await;
    }
    let mut last = token(&guard);
    release(guard).await;
    for waiter in waiters {
        let guard = waiter.await.expect("no panic").expect("its turn");
        assert!(guard.permit() == Some(1) && token(&guard) > last);
        last = token(&guard);
        release(guard).await;
    }
    service.wait_for_entries(&encoded(permit_name(NAME, 0)), 1).await;
    service.wait_for_entries(&encoded(queue_name(NAME)), 0).await;
}
