//! Leader election on the back ends with a queue.

use redfence::primitives::{Candidate, Leader, LeaderWatch, Term};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::backends::service::{Kind, NAME, SHORT_TTL, SOON, Service, ms, on, on_each};
use crate::backends::support::Live;

pub(crate) fn tests() -> Vec<Live> {
    [
        on_each![only_the_first_live_candidate_leads_and_observers_follow],
        on![Postgres => a_value_that_the_server_has_lost_is_published_again],
    ]
    .into_iter()
    .flatten()
    .collect()
}

fn enter(service: &Service, value: &str) -> JoinHandle<(Candidate, Term)> {
    // Every term here outlasts this maximum hold.
    let locks = service.builder().max_hold(ms(1)).build().expect("a lock");
    let mut candidate = locks.election(NAME).ttl(SHORT_TTL).candidate(value).expect("a valid value");
    tokio::spawn(async move {
        let term = candidate.campaign().await.expect("a term");
        (candidate, term)
    })
}

async fn changed(watch: &mut LeaderWatch) -> Option<Leader> {
    timeout(SOON, watch.changed()).await.expect("a change").expect("no error")
}

/// There may be no leader for a moment between two terms.
async fn expect_leader(watch: &mut LeaderWatch, term: &Term, value: &str) {
    let leader = match changed(watch).await {
        None => changed(watch).await,
        leader => leader,
    };
    assert_eq!(leader.map(|leader| (leader.token, leader.value)), Some((term.token(), value.to_owned())));
}

async fn only_the_first_live_candidate_leads_and_observers_follow(kind: Kind) {
    let service = Service::start(kind, 1);
    let mut watch = service.locks().election(NAME).watch();
    assert_eq!(changed(&mut watch).await, None);
    let (mut leader, first) = enter(&service, "").await.expect("no panic");
    expect_leader(&mut watch, &first, "").await;

    let mut waiting = Vec::new();
    for (value, places) in [("removed", 2), ("leaves", 3), ("next", 4)] {
        waiting.push(enter(&service, value));
        service.until_places(NAME, places).await;
    }
    let [removed, leaves, next] = <[_; 3]>::try_from(waiting).expect("three candidates");
    let places = service.places(NAME).await;
    leaves.abort();
    service.until_places(NAME, 3).await;
    // A candidate whose entry is gone queues again, at the end.
    service.remove(&places[1]).await;
    service.until_places(NAME, 3).await;
    assert!(first.is_leading() && !removed.is_finished() && !next.is_finished());

    leader.resign().await;
    let (_candidate, second) = timeout(SOON, next).await.expect("its turn").expect("no panic");
    assert!(second.token() > first.token() && !first.is_leading() && !removed.is_finished());
    expect_leader(&mut watch, &second, "next").await;

    service.remove(&service.places(NAME).await[0]).await;
    timeout(SOON, second.ended()).await.expect("the loss is noticed");
    let (mut last, third) = timeout(SOON, removed).await.expect("its turn").expect("no panic");
    assert!(third.token() > second.token());
    expect_leader(&mut watch, &third, "removed").await;
    last.resign().await;
    assert_eq!(changed(&mut watch).await, None);
}

async fn a_value_that_the_server_has_lost_is_published_again(kind: Kind) {
    let service = Service::start(kind, 1);
    let Service::Postgres(server, _) = &service else { panic!("only PostgreSQL commits labels lazily") };
    let (_candidate, term) = enter(&service, "a").await.expect("no panic");
    expect_leader(&mut service.locks().election(NAME).watch(), &term, "a").await;
    server.sql("UPDATE redfence_lock.entry SET label = NULL");
    expect_leader(&mut service.locks().election(NAME).watch(), &term, "a").await;
}
