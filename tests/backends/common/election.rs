//! Leader election on the back ends with a queue.

use redfence::primitives::{Candidate, Leader, LeaderWatch, Term};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::backends::service::ServiceKind::{self, Etcd, Postgres, ZooKeeper};
use crate::backends::service::{NAME, SHORT_TTL, Service, ms};
use crate::backends::support::{SHORT_DEADLINE, live};

fn spawn_candidate(service: &Service, value: &str) -> JoinHandle<(Candidate, Term)> {
    // Every term here outlasts this maximum hold.
    let locks = service.builder().max_hold(ms(1)).build().expect("a lock");
    let mut candidate = locks.election(NAME).ttl(SHORT_TTL).candidate(value).expect("a valid value");
    tokio::spawn(async move {
        let term = candidate.campaign().await.expect("a term");
        (candidate, term)
    })
}

async fn next_change(watch: &mut LeaderWatch) -> Option<Leader> {
    timeout(SHORT_DEADLINE, watch.changed()).await.expect("a change").expect("no error")
}

/// There may be no leader for a moment between two terms.
async fn expect_leader(watch: &mut LeaderWatch, term: &Term, value: &str) {
    let leader = match next_change(watch).await {
        None => next_change(watch).await,
        leader => leader,
    };
    assert_eq!(leader.map(|leader| (leader.token, leader.value)), Some((term.token(), value.to_owned())));
}

#[live(multi_thread, on = [Etcd, Postgres], long_on = [ZooKeeper])]
async fn only_the_first_live_candidate_leads_and_observers_follow(kind: ServiceKind) {
    let service = Service::start(kind, 1);
    let mut watch = service.locks().election(NAME).watch();
    assert_eq!(next_change(&mut watch).await, None);
    let (mut leader, first) = spawn_candidate(&service, "").await.expect("no panic");
    expect_leader(&mut watch, &first, "").await;

    let mut waiting = Vec::new();
    for (value, entries) in [("removed", 2), ("leaves", 3), ("next", 4)] {
        waiting.push(spawn_candidate(&service, value));
        service.wait_for_entries(NAME, entries).await;
    }
    let [removed, cancelled, next] = <[_; 3]>::try_from(waiting).expect("three candidates");
    let entries = service.entries(NAME).await;
    cancelled.abort();
    service.wait_for_entries(NAME, 3).await;
    // A candidate whose entry is gone queues again, at the end.
    service.remove(&entries[1]).await;
    service.wait_for_entries(NAME, 3).await;
    assert!(first.is_leading() && !removed.is_finished() && !next.is_finished());

    leader.resign().await;
    let (_candidate, second) = timeout(SHORT_DEADLINE, next).await.expect("its turn").expect("no panic");
    assert!(second.token() > first.token() && !first.is_leading() && !removed.is_finished());
    expect_leader(&mut watch, &second, "next").await;

    service.remove(&service.entries(NAME).await[0]).await;
    timeout(SHORT_DEADLINE, second.ended()).await.expect("the loss is noticed");
    let (mut last, third) = timeout(SHORT_DEADLINE, removed).await.expect("its turn").expect("no panic");
    assert!(third.token() > second.token());
    expect_leader(&mut watch, &third, "removed").await;
    last.resign().await;
    assert_eq!(next_change(&mut watch).await, None);
}

#[live(multi_thread, on = [Postgres])]
async fn a_value_that_the_server_has_lost_is_published_again(kind: ServiceKind) {
    let service = Service::start(kind, 1);
    let Service::Postgres(server, _) = &service else { panic!("only PostgreSQL commits labels lazily") };
    let (_candidate, term) = spawn_candidate(&service, "a").await.expect("no panic");
    expect_leader(&mut service.locks().election(NAME).watch(), &term, "a").await;
    server.sql("UPDATE redfence_lock.entry SET label = NULL");
    expect_leader(&mut service.locks().election(NAME).watch(), &term, "a").await;
}
