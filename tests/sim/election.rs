//! Leader election (`R25`) on Redis nodes, in virtual time. A round trip takes 10 ms.

use std::assert_matches;
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use redfence::lock::clock::Clock;
use redfence::lock::report::NodeError;
use redfence::lock::{Mode, Overview};
use redfence::primitives::{Leader, Term};
use redfence::{AcquireError, ConfigError, FencingToken};
use tokio_util::sync::CancellationToken;

use crate::harness::{Client, Harness, SECOND};
use crate::world::Host;
use crate::world::clock::micros;

const LOCK_NAME: &str = "scheduler";
const TTL: Duration = Duration::from_secs(2);
const ROUND_TRIP: Duration = Duration::from_millis(10);

type SharedVec<T> = Rc<RefCell<Vec<T>>>;

struct Fixture {
    harness: Harness,
    clients: Vec<Client>,
    /// Every term so far, with its candidate and a token that makes it resign.
    terms: SharedVec<(usize, Term, CancellationToken)>,
}

impl Fixture {
    fn new(clients: usize) -> Self {
        let mut harness = Harness::new(3, clients);
        let client = |_| {
            let client = harness.client(|builder| builder.ttl(TTL).max_hold(TTL));
            harness.warm_up(&client, TTL);
            client
        };
        let clients = (0..clients).map(client).collect();
        Self { harness, clients, terms: SharedVec::default() }
    }

    /// Queues a candidate whose value is its index. Cancelling the result withdraws it.
    fn add_candidate(&mut self, index: usize) -> CancellationToken {
        let (terms, leave) = (Rc::clone(&self.terms), CancellationToken::new());
        let left = leave.clone();
        self.clients[index].start(async move |caller| {
            let work = |term: Term| {
                let (mut terms, resign) = (terms.borrow_mut(), CancellationToken::new());
                assert!(term.is_leading(), "a term starts with an expired lease");
                assert!(terms.iter().all(|(_, old, _)| old.token() < term.token() && !old.is_leading()));
                terms.push((index, term, resign.clone()));
                resign.cancelled_owned()
            };
            let (election, value) = (caller.locks.election(LOCK_NAME), index.to_string());
            left.run_until_cancelled(election.lead(&value, work)).await.transpose().expect("no error");
        });
        self.harness.run_for(ROUND_TRIP * 10);
        leave
    }

    fn watch(&self, index: usize, floor: Option<FencingToken>) -> SharedVec<Option<Leader>> {
        let seen = SharedVec::default();
        let log = Rc::clone(&seen);
        self.clients[index].start(async move |caller| {
            let watch = caller.locks.election(LOCK_NAME).watch();
            let mut watch = floor.into_iter().fold(watch, |watch, token| watch.not_before(token));
            while let Ok(leader) = watch.changed().await {
                log.borrow_mut().push(leader);
            }
        });
        seen
    }

    fn leaders(&self) -> Vec<usize> {
        self.terms
            .borrow()
            .iter()
            .filter(|(_, term, _)| term.is_leading())
            .map(|(index, ..)| *index)
            .collect()
    }

    fn last(&self) -> (usize, Term, CancellationToken) {
        self.terms.borrow().last().cloned().expect("a term")
    }

    /// Returns the time until the next term.
    #[track_caller]
    fn next_term(&mut self) -> Duration {
        let (start, before) = (self.harness.world.time.now(), self.terms.borrow().len());
        self.harness.until("a new term starts", |_| self.terms.borrow().len() > before);
        Duration::from_micros(self.harness.world.time.now() - start)
    }

    fn outage(&mut self, length: Duration) {
        (0..3).for_each(|node| self.harness.world.disconnect(Host::Node(node)));
        self.harness.run_for(length);
        (0..3).for_each(|node| self.harness.world.reconnect(Host::Node(node)));
    }
}

fn values(seen: &SharedVec<Option<Leader>>) -> Vec<String> {
    seen.borrow()
        .iter()
        .map(|leader| leader.as_ref().map_or("-", |leader| &leader.value).to_owned())
        .collect()
}

#[test]
fn there_is_one_leader_after_outages_shorter_and_longer_than_the_ttl() {
    let mut fixture = Fixture::new(3);
    (0..3).for_each(|index| _ = fixture.add_candidate(index));
    fixture.outage(TTL / 4);
    fixture.harness.run_for(TTL);
    assert_eq!((fixture.leaders(), fixture.terms.borrow().len()), (vec![0], 1));
    // There are more outages than candidates, so one must have campaigned again.
    for _ in 0..3 {
        fixture.outage(TTL * 2);
        assert!(fixture.leaders().is_empty());
        fixture.next_term();
        fixture.harness.run_for(TTL);
        assert_eq!(fixture.leaders().len(), 1);
    }
}

#[test]
fn a_candidate_that_is_paused_beyond_its_grant_starts_no_term() {
    for ticks in 0..8 {
        let mut fixture = Fixture::new(3);
        (0..3).for_each(|index| _ = fixture.add_candidate(index));
        fixture.last().2.cancel();
        fixture.harness.run_for(ROUND_TRIP / 2 * ticks);
        fixture.harness.world.pause_switch(Host::Worker(1)).pause(micros(TTL * 2));
        fixture.harness.run_for(TTL * 2 + SECOND);
        assert_eq!(fixture.leaders(), [2], "paused after {ticks} ticks");
        fixture.last().2.cancel();
        fixture.next_term();
        assert_eq!(fixture.leaders(), [1], "paused after {ticks} ticks");
    }
}

#[test]
fn a_grant_that_is_lost_before_the_caller_sees_it_starts_no_term() {
    let mut fixture = Fixture::new(1);
    fixture.harness.call(&fixture.clients[0], async |caller| {
        let mut candidate = caller.locks.election(LOCK_NAME).candidate("a").expect("valid");
        let mut campaign = std::pin::pin!(candidate.campaign());
        assert!(futures_util::FutureExt::now_or_never(&mut campaign).is_none());
        caller.clock.sleep(ROUND_TRIP * 10).await;
        let broken = caller.locks.admin().break_lock(LOCK_NAME, "test").await.expect("valid");
        assert!(broken.former.holder.is_some() && broken.token.is_some());
        caller.clock.sleep(TTL).await;
        let term = campaign.await.expect("a term");
        assert!(term.is_leading() && Some(term.token()) > broken.token);
    });
}

#[test]
fn the_successor_of_a_candidate_that_leaves_the_queue_does_not_lead() {
    let mut fixture = Fixture::new(3);
    let [_, middle, _] = [0, 1, 2].map(|index| fixture.add_candidate(index));
    middle.cancel();
    fixture.harness.run_for(TTL * 2);
    assert_eq!((fixture.leaders(), fixture.terms.borrow().len()), (vec![0], 1));
    fixture.last().2.cancel();
    fixture.next_term();
    assert_eq!(fixture.leaders(), [2]);
}

#[test]
fn a_terms_tasks_end_before_the_next_term_and_before_the_release() {
    let mut fixture = Fixture::new(2);
    fixture.add_candidate(0);
    let (_, first, _) = fixture.last();
    let task = first.tasks().token();
    fixture.outage(TTL * 2);
    fixture.harness.run_for(TTL * 2);
    assert!(first.cancellation_token().is_cancelled() && fixture.leaders().is_empty());
    drop(task);
    fixture.next_term();

    fixture.add_candidate(1);
    let (_, second, resign) = fixture.last();
    let task = second.tasks().token();
    resign.cancel();
    fixture.harness.run_for(TTL * 2);
    assert!(second.cancellation_token().is_cancelled() && second.lease().is_held());
    assert!(fixture.leaders().is_empty());
    drop(task);
    fixture.next_term();
    assert_eq!(fixture.leaders(), [1]);
}

#[test]
fn an_observer_reports_each_leader_and_each_vacancy() {
    let mut fixture = Fixture::new(3);
    let seen = fixture.watch(2, None);
    fixture.harness.run_for(SECOND);
    fixture.add_candidate(0);
    fixture.harness.run_for(TTL * 2);
    let first = fixture.last();
    assert_eq!(seen.borrow()[1].as_ref().map(|leader| leader.token), Some(first.1.token()));
    first.2.cancel();
    fixture.harness.run_for(SECOND);
    fixture.add_candidate(1);
    fixture.harness.run_for(SECOND);
    fixture.outage(TTL / 4);
    fixture.harness.run_for(TTL);
    assert_eq!(values(&seen), ["-", "0", "-", "1"]);
    fixture.outage(TTL * 2);
    assert_eq!(values(&seen)[4..], ["-"]);
    fixture.next_term();
    fixture.harness.run_for(SECOND);
    assert_eq!(values(&seen)[4..], ["-", "1"]);
}

#[test]
fn an_observer_that_knows_a_newer_term_ignores_the_leader() {
    let mut fixture = Fixture::new(1);
    fixture.add_candidate(0);
    let token = fixture.last().1.token();
    let seen = [token, FencingToken::from_wire(token.get() + 1)].map(|floor| fixture.watch(0, Some(floor)));
    fixture.harness.run_for(SECOND);
    assert_eq!(seen.each_ref().map(values), [["0"], ["-"]]);
}

#[test]
fn a_leader_outlasts_max_hold_and_hands_over_at_once_or_within_the_ttl_of_a_crash() {
    let mut fixture = Fixture::new(3);
    (0..3).for_each(|index| _ = fixture.add_candidate(index));
    fixture.harness.run_for(TTL * 5);
    assert_eq!((fixture.leaders(), fixture.terms.borrow().len()), (vec![0], 1));
    fixture.last().2.cancel();
    let handover = fixture.next_term();
    assert!(handover <= ROUND_TRIP * 4 && fixture.leaders() == [1], "{handover:?}");
    fixture.harness.world.crash(Host::Worker(1));
    let takeover = fixture.next_term();
    assert!(takeover <= TTL + SECOND && fixture.leaders() == [2], "{takeover:?}");
    fixture.harness.assert_safe();
}

#[test]
fn a_portable_term_keeps_its_value_when_another_process_extends_it() {
    let mut fixture = Fixture::new(2);
    let (owner, token) = fixture.harness.call(&fixture.clients[0], async |caller| {
        let request = caller.locks.election(LOCK_NAME).request("").expect("valid");
        let lease = request.acquire_portable().await.expect("free");
        lease.extend(TTL).await.expect("held");
        (lease.owner(), lease.token())
    });
    let leader = fixture.harness.call(&fixture.clients[1], async move |caller| {
        let lease = caller.locks.resume(LOCK_NAME, TTL, token, |seen| seen == owner).await.expect("held");
        for _ in 0..4 {
            lease.extend(TTL).await.expect("held");
            caller.clock.sleep(TTL / 2).await;
        }
        caller.locks.election(LOCK_NAME).leader().await.expect("a quorum").expect("a leader")
    });
    assert_eq!((Some(leader.token), leader.value.as_str()), (token, ""));
}

/// The label of any other holder is stored as in release 0.3.0, without a token.
#[test]
fn only_a_term_publishes_its_token() {
    let mut fixture = Fixture::new(1);
    fixture.harness.call(&fixture.clients[0], async |caller| {
        let (locks, election) = (&caller.locks, caller.locks.election(LOCK_NAME));
        for (request, leads) in [(locks.lock(LOCK_NAME), false), (election.request("").expect("valid"), true)]
        {
            let lease = request.label("a").acquire_portable().await.expect("free");
            // The grant writes the label, and so does an extension.
            for _ in 0..2 {
                caller.clock.sleep(ROUND_TRIP * 2).await;
                let seen = Overview::of(&locks.inspect(LOCK_NAME).await.expect("valid"), locks.quorum());
                assert_eq!(seen.label.expect("a label").text, "a");
                let leader = election.leader().await.expect("a quorum");
                assert_eq!(leader.map(|leader| leader.token), lease.token().filter(|_| leads));
                lease.extend(TTL).await.expect("held");
            }
            lease.release().await;
        }
    });
}

#[test]
fn errors_are_returned_instead_of_waited_out() {
    let mut harness = Harness::new(3, 2);
    let classic = harness.client(|builder| builder.mode(Mode::Classic));
    let error =
        harness.call(&classic, async |caller| caller.locks.election(LOCK_NAME).watch().changed().await);
    assert_matches!(error, Err(AcquireError::Config(ConfigError::Unsupported { .. })));
    let client = harness.client(|builder| builder);
    harness.call(&client, async |caller| {
        let election = caller.locks.election(LOCK_NAME);
        for value in [" a", "a\nb", &"a".repeat(201)] {
            assert_matches!(election.candidate(value), Err(ConfigError::LeaderValue { .. }), "{value:?}");
        }
        assert_matches!(caller.locks.election("").candidate("a"), Err(ConfigError::EmptyResource));
        let mut first = election.candidate("a".repeat(200)).expect("valid");
        let token = first.campaign().await.expect("free").token();
        assert_eq!(first.campaign().await.expect("the same term").token(), token);
        let second = election.timeout(SECOND).lead("b", async |_| ()).await;
        assert_matches!(second, Err(AcquireError::Contended { .. }));
        assert!(first.resign().await.is_some() && first.resign().await.is_none());
    });
    (0..2).for_each(|node| harness.world.crash(Host::Node(node)));
    let unknown = harness.call(&client, async |caller| caller.locks.election(LOCK_NAME).leader().await);
    assert_matches!(unknown, Err(AcquireError::NoQuorum { .. }));
}

/// Node 2 answers only after the others have answered, restarted and rejoined, so their answers look like those of
/// replaced servers.
#[test]
fn a_read_that_spans_a_rolling_restart_is_repeated() {
    let mut harness = Harness::new(3, 2);
    let observer = harness.client(|builder| builder.node_timeout(SECOND * 20).auto_join(false));
    let operator = harness.client(|builder| builder);
    harness.warm_up(&operator, TTL);
    harness.warm_up(&observer, TTL);
    harness.world.hold(observer.host, Host::Node(2));
    let reading = observer.start(async |caller| caller.locks.election(LOCK_NAME).leader().await);
    let inspecting = observer.start(async |caller| caller.locks.inspect(LOCK_NAME).await);
    let listing = observer.start(async |caller| caller.locks.list().await);
    harness.run_for(ROUND_TRIP * 10);
    for node in 0..2 {
        harness.restart_empty(node);
        harness.finish(&Harness::join(&operator, |_| {}));
    }
    harness.world.repair(observer.host, Host::Node(2));
    assert_matches!(harness.finish(&reading), Ok(None));
    let inspection = harness.finish(&inspecting).expect("the name is valid");
    let replaced_in_inspection = inspection.count(|answer| *answer == Err(NodeError::Replaced));
    let replaced_in_listing = harness.finish(&listing).failed.count(|error| *error == NodeError::Replaced);
    assert_eq!((replaced_in_inspection, replaced_in_listing), (0, 0));
}
