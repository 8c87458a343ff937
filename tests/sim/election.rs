//! Leader election (`R25`) on Redis nodes, in virtual time. A round trip takes 10 ms.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use redfence::lock::clock::Clock;
use redfence::lock::{Mode, Overview};
use redfence::primitives::{Leader, Term};
use redfence::{AcquireError, ConfigError, FencingToken};
use tokio_util::sync::CancellationToken;

use crate::stage::{Client, SECOND, Stage};
use crate::world::Host;
use crate::world::clock::micros;

const NAME: &str = "scheduler";
const TTL: Duration = Duration::from_secs(2);
const ROUND_TRIP: Duration = Duration::from_millis(10);

type Shared<T> = Rc<RefCell<Vec<T>>>;

struct Scene {
    stage: Stage,
    clients: Vec<Client>,
    /// Every term so far, with its candidate and a token that makes it resign.
    terms: Shared<(usize, Term, CancellationToken)>,
}

impl Scene {
    fn new(clients: usize) -> Self {
        let mut stage = Stage::new(3, clients);
        let client = |_| {
            let client = stage.client(|builder| builder.ttl(TTL).max_hold(TTL));
            stage.warm(&client, TTL);
            client
        };
        let clients = (0..clients).map(client).collect();
        Self { stage, clients, terms: Shared::default() }
    }

    /// Queues a candidate whose value is its index. Cancelling the result withdraws it.
    fn enter(&mut self, index: usize) -> CancellationToken {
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
            let (election, value) = (caller.locks.election(NAME), index.to_string());
            left.run_until_cancelled(election.lead(&value, work)).await.transpose().expect("no error");
        });
        self.stage.pass(ROUND_TRIP * 10);
        leave
    }

    fn watch(&self, index: usize, floor: Option<FencingToken>) -> Shared<Option<Leader>> {
        let seen = Shared::default();
        let log = Rc::clone(&seen);
        self.clients[index].start(async move |caller| {
            let watch = caller.locks.election(NAME).watch();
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
        let (start, before) = (self.stage.world.time.now(), self.terms.borrow().len());
        self.stage.until("a new term starts", |_| self.terms.borrow().len() > before);
        Duration::from_micros(self.stage.world.time.now() - start)
    }

    fn outage(&mut self, length: Duration) {
        (0..3).for_each(|node| self.stage.world.disconnect(Host::Node(node)));
        self.stage.pass(length);
        (0..3).for_each(|node| self.stage.world.reconnect(Host::Node(node)));
    }
}

fn values(seen: &Shared<Option<Leader>>) -> Vec<String> {
    seen.borrow()
        .iter()
        .map(|leader| leader.as_ref().map_or("-", |leader| &leader.value).to_owned())
        .collect()
}

#[test]
fn there_is_one_leader_after_outages_shorter_and_longer_than_the_ttl() {
    let mut scene = Scene::new(3);
    (0..3).for_each(|index| _ = scene.enter(index));
    scene.outage(TTL / 4);
    scene.stage.pass(TTL);
    assert_eq!((scene.leaders(), scene.terms.borrow().len()), (vec![0], 1));
    // There are more outages than candidates, so one must have campaigned again.
    for _ in 0..3 {
        scene.outage(TTL * 2);
        assert!(scene.leaders().is_empty());
        scene.next_term();
        scene.stage.pass(TTL);
        assert_eq!(scene.leaders().len(), 1);
    }
}

#[test]
fn a_candidate_that_is_paused_beyond_its_grant_is_not_told_that_it_leads() {
    for ticks in 0..8 {
        let mut scene = Scene::new(3);
        (0..3).for_each(|index| _ = scene.enter(index));
        scene.last().2.cancel();
        scene.stage.pass(ROUND_TRIP / 2 * ticks);
        scene.stage.world.pauses(Host::Worker(1)).pause(micros(TTL * 2));
        scene.stage.pass(TTL * 2 + SECOND);
        assert_eq!(scene.leaders(), [2], "paused after {ticks} ticks");
        scene.last().2.cancel();
        scene.next_term();
        assert_eq!(scene.leaders(), [1], "paused after {ticks} ticks");
    }
}

#[test]
fn a_grant_that_is_lost_before_the_caller_sees_it_starts_no_term() {
    let mut scene = Scene::new(1);
    scene.stage.call(&scene.clients[0], async |caller| {
        let mut candidate = caller.locks.election(NAME).candidate("a").expect("valid");
        let mut campaign = std::pin::pin!(candidate.campaign());
        assert!(futures_util::FutureExt::now_or_never(&mut campaign).is_none());
        caller.clock.sleep(ROUND_TRIP * 10).await;
        let broken = caller.locks.admin().break_lock(NAME, "test").await.expect("valid");
        assert!(broken.former.holder.is_some() && broken.token.is_some());
        caller.clock.sleep(TTL).await;
        let term = campaign.await.expect("a term");
        assert!(term.is_leading() && Some(term.token()) > broken.token);
    });
}

#[test]
fn the_successor_of_a_candidate_that_leaves_the_queue_does_not_lead() {
    let mut scene = Scene::new(3);
    let [_, middle, _] = [0, 1, 2].map(|index| scene.enter(index));
    middle.cancel();
    scene.stage.pass(TTL * 2);
    assert_eq!((scene.leaders(), scene.terms.borrow().len()), (vec![0], 1));
    scene.last().2.cancel();
    scene.next_term();
    assert_eq!(scene.leaders(), [2]);
}

#[test]
fn a_terms_tasks_end_before_the_next_term_and_before_the_release() {
    let mut scene = Scene::new(2);
    scene.enter(0);
    let (_, first, _) = scene.last();
    let task = first.tasks().token();
    scene.outage(TTL * 2);
    scene.stage.pass(TTL * 2);
    assert!(first.cancellation_token().is_cancelled() && scene.leaders().is_empty());
    drop(task);
    scene.next_term();

    scene.enter(1);
    let (_, second, resign) = scene.last();
    let task = second.tasks().token();
    resign.cancel();
    scene.stage.pass(TTL * 2);
    assert!(second.cancellation_token().is_cancelled() && second.lease().is_held());
    assert!(scene.leaders().is_empty());
    drop(task);
    scene.next_term();
    assert_eq!(scene.leaders(), [1]);
}

#[test]
fn an_observer_is_told_of_each_leader_and_of_none() {
    let mut scene = Scene::new(3);
    let seen = scene.watch(2, None);
    scene.stage.pass(SECOND);
    scene.enter(0);
    scene.stage.pass(TTL * 2);
    let first = scene.last();
    assert_eq!(seen.borrow()[1].as_ref().map(|leader| leader.token), Some(first.1.token()));
    first.2.cancel();
    scene.stage.pass(SECOND);
    scene.enter(1);
    scene.stage.pass(SECOND);
    scene.outage(TTL / 4);
    scene.stage.pass(TTL);
    assert_eq!(values(&seen), ["-", "0", "-", "1"]);
    scene.outage(TTL * 2);
    assert_eq!(values(&seen)[4..], ["-"]);
    scene.next_term();
    scene.stage.pass(SECOND);
    assert_eq!(values(&seen)[4..], ["-", "1"]);
}

#[test]
fn an_observer_that_knows_a_newer_term_ignores_the_leader() {
    let mut scene = Scene::new(1);
    scene.enter(0);
    let token = scene.last().1.token();
    let seen = [token, FencingToken::from_wire(token.get() + 1)].map(|floor| scene.watch(0, Some(floor)));
    scene.stage.pass(SECOND);
    assert_eq!(seen.each_ref().map(values), [["0"], ["-"]]);
}

#[test]
fn a_leader_outlasts_max_hold_and_hands_over_at_once_or_within_the_ttl_of_a_crash() {
    let mut scene = Scene::new(3);
    (0..3).for_each(|index| _ = scene.enter(index));
    scene.stage.pass(TTL * 5);
    assert_eq!((scene.leaders(), scene.terms.borrow().len()), (vec![0], 1));
    scene.last().2.cancel();
    let handover = scene.next_term();
    assert!(handover <= ROUND_TRIP * 4 && scene.leaders() == [1], "{handover:?}");
    scene.stage.world.crash(Host::Worker(1));
    let takeover = scene.next_term();
    assert!(takeover <= TTL + SECOND && scene.leaders() == [2], "{takeover:?}");
    scene.stage.assert_safe();
}

#[test]
fn a_portable_term_keeps_its_value_when_another_process_extends_it() {
    let mut scene = Scene::new(2);
    let (owner, token) = scene.stage.call(&scene.clients[0], async |caller| {
        let request = caller.locks.election(NAME).request("").expect("valid");
        let lease = request.acquire_portable().await.expect("free");
        lease.extend(TTL).await.expect("held");
        (lease.owner(), lease.token())
    });
    let leader = scene.stage.call(&scene.clients[1], async move |caller| {
        let lease = caller.locks.resume(NAME, TTL, token, |seen| seen == owner).await.expect("held");
        for _ in 0..4 {
            lease.extend(TTL).await.expect("held");
            caller.clock.sleep(TTL / 2).await;
        }
        caller.locks.election(NAME).leader().await.expect("a quorum").expect("a leader")
    });
    assert_eq!((Some(leader.token), leader.value.as_str()), (token, ""));
}

/// The label of any other holder is stored as in release 0.3.0, without a token.
#[test]
fn only_a_term_publishes_its_token() {
    let mut scene = Scene::new(1);
    scene.stage.call(&scene.clients[0], async |caller| {
        let (locks, election) = (&caller.locks, caller.locks.election(NAME));
        for (request, leads) in [(locks.lock(NAME), false), (election.request("").expect("valid"), true)] {
            let lease = request.label("a").acquire_portable().await.expect("free");
            // The grant writes the label, and so does an extension.
            for _ in 0..2 {
                caller.clock.sleep(ROUND_TRIP * 2).await;
                let seen = Overview::of(&locks.inspect(NAME).await.expect("valid"), locks.quorum());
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
    let mut stage = Stage::new(3, 2);
    let classic = stage.client(|builder| builder.mode(Mode::Classic));
    let error = stage.call(&classic, async |caller| caller.locks.election(NAME).watch().changed().await);
    assert!(matches!(error, Err(AcquireError::Config(ConfigError::Unsupported { .. }))));
    let client = stage.client(|builder| builder);
    stage.call(&client, async |caller| {
        let election = caller.locks.election(NAME);
        for value in [" a", "a\nb", &"a".repeat(201)] {
            assert!(matches!(election.candidate(value), Err(ConfigError::LeaderValue { .. })), "{value:?}");
        }
        assert!(matches!(caller.locks.election("").candidate("a"), Err(ConfigError::EmptyResource)));
        let mut first = election.candidate(&"a".repeat(200)).expect("valid");
        let token = first.campaign().await.expect("free").token();
        assert_eq!(first.campaign().await.expect("the same term").token(), token);
        let second = election.timeout(SECOND).lead("b", async |_| ()).await;
        assert!(matches!(second, Err(AcquireError::Contended { .. })));
        assert!(first.resign().await.is_some() && first.resign().await.is_none());
    });
    (0..2).for_each(|node| stage.world.crash(Host::Node(node)));
    let unknown = stage.call(&client, async |caller| caller.locks.election(NAME).leader().await);
    assert!(matches!(unknown, Err(AcquireError::NoQuorum { .. })), "{unknown:?}");
}
