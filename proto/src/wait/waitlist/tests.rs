//! [`Waiter`] on three nodes. The model abstracts from time and from failing nodes, so they are tested here.

use core::time::Duration;

use super::{Config, Input, Notice, Obstacle, Output, Reply, Standing, Waiter};
use crate::wait::retry::Backoff;
use crate::{NodeId, NodeSet, Quorum, Timestamp};

const CONFIG: Config = Config {
    quorum: Quorum::of(3),
    backoff: Backoff { initial: Duration::from_millis(4), max: Duration::from_millis(250) },
    node_timeout: Duration::from_millis(100),
};
const ALL: NodeSet = CONFIG.quorum.all();

struct Host {
    waiter: Waiter<3>,
    now: Timestamp,
}

impl Host {
    fn new() -> Self {
        let (now, mut out) = (Timestamp::from_millis(0), Vec::new());
        let waiter = Waiter::new(&CONFIG, now, &mut out);
        assert_eq!(out, [Output::Enter { to: ALL, ticket: None }]);
        Self { waiter, now }
    }

    fn handle(&mut self, input: Input) -> Vec<Output> {
        let mut out = Vec::new();
        self.waiter.handle(&CONFIG, self.now, input, 1.0, &mut out);
        out
    }

    fn reply(&mut self, node: usize, reply: Reply) -> Vec<Output> {
        self.handle(Input::Reply(NodeId::new(node), reply))
    }

    fn all_reply(&mut self, reply: Reply) -> Vec<Output> {
        (0..3).flat_map(|node| self.reply(node, reply)).collect()
    }

    fn pause(&self) -> Duration {
        self.waiter.poll_timeout().expect("a timer").since(self.now)
    }

    fn wake(&mut self) -> Vec<Output> {
        self.now = self.now + self.pause();
        self.handle(Input::Wake)
    }
}

fn behind_holder(ticket: u64, position: u32) -> Reply {
    Reply::Listed(Standing { ticket, position, obstacle: Some(Obstacle::Held(Duration::from_secs(60))) })
}

fn has_turn(ticket: u64) -> Reply {
    Reply::Listed(Standing { ticket, position: 0, obstacle: None })
}

fn correction(node: usize, ticket: u64) -> Output {
    Output::Enter { to: NodeSet::only(NodeId::new(node)), ticket: Some(ticket) }
}

#[test]
fn the_ticket_is_the_largest_of_a_quorum_and_other_nodes_are_corrected() {
    let mut host = Host::new();
    assert_eq!(host.reply(0, behind_holder(3, 1)), []);
    assert_eq!(host.waiter.ticket(), None);
    assert_eq!(host.reply(1, behind_holder(5, 1)), [correction(0, 5)]);
    assert_eq!(host.reply(2, behind_holder(9, 1)), [correction(2, 5)]);
    assert_eq!(host.all_reply(behind_holder(5, 1)), []);
    assert_eq!(host.waiter.ticket(), Some(5));
}

#[test]
fn a_waiter_abandons_the_list_only_if_a_quorum_denies_it() {
    let mut host = Host::new();
    assert_eq!(host.all_reply(Reply::Denied), [Output::Unordered]);

    let mut host = Host::new();
    assert_eq!(host.reply(0, Reply::Denied), []);
    assert_eq!(host.all_reply(has_turn(1)), [Output::Attempt]);
}

#[test]
fn failing_polls_back_off() {
    let mut host = Host::new();
    let mut pauses = Vec::new();
    for _ in 0..8 {
        assert_eq!(host.all_reply(Reply::Failed), [Output::Attempt]);
        assert_eq!(host.handle(Input::Failed { contended: false }), []);
        assert_eq!(host.handle(Input::Wake), [], "the timer is not due");
        pauses.push(host.pause().as_millis());
        assert_eq!(host.wake(), [Output::Enter { to: ALL, ticket: None }]);
    }
    assert_eq!(pauses, [4, 8, 16, 32, 64, 128, 250, 250]);
}

#[test]
fn failing_polls_do_not_spin_while_attempts_meet_a_holder() {
    let mut host = Host::new();
    assert_eq!(host.all_reply(Reply::Failed), [Output::Attempt]);
    let mut pauses = Vec::new();
    for _ in 0..10 {
        assert_eq!(host.handle(Input::Failed { contended: true }), [Output::Enter { to: ALL, ticket: None }]);
        let (before, mut outputs) = (host.now, host.all_reply(Reply::Failed));
        if outputs.is_empty() {
            outputs = host.wake();
        }
        assert_eq!(outputs, [Output::Attempt]);
        pauses.push(host.now.since(before).as_millis());
    }
    assert_eq!(pauses, [0, 4, 8, 16, 32, 50, 50, 50, 50, 50]);
}

#[test]
fn a_waiter_keeps_its_ticket_through_an_outage() {
    let mut host = Host::new();
    for ticket in [Some(7); 10] {
        assert_eq!(host.all_reply(has_turn(7)), [Output::Attempt]);
        assert_eq!(host.handle(Input::Failed { contended: false }), []);
        assert_eq!(host.wake(), [Output::Enter { to: ALL, ticket }]);
    }
}

#[test]
fn polls_get_rarer_with_the_position() {
    let pause = |position| {
        let mut host = Host::new();
        host.all_reply(behind_holder(1, position));
        host.pause()
    };
    let pauses = [0, 1, 10, 100, 1000].map(pause);
    assert_eq!(pauses.map(|pause| pause.as_millis()), [250, 275, 500, 2750, 5000]);
    assert!(pauses.iter().all(|pause| *pause < CONFIG.list_life()));
}

#[test]
fn a_waiter_polls_at_the_end_of_a_turn_only_while_the_list_is_stalled() {
    let mut host = Host::new();
    let mut pause = |position, obstacle| {
        host.all_reply(Reply::Listed(Standing { ticket: 1, position, obstacle: Some(obstacle) }));
        let pause = host.pause();
        assert_eq!(host.wake(), [Output::Enter { to: ALL, ticket: Some(1) }]);
        pause.as_millis()
    };
    let (turn, held) = (Obstacle::Turn(CONFIG.turn_timeout()), Obstacle::Held(Duration::from_secs(60)));
    assert_eq!([pause(40, turn), pause(20, turn), pause(20, held)], [1250, 750, 750]);
    assert_eq!([pause(18, turn), pause(17, turn), pause(16, turn)], [281, 271, 261]);
    assert_eq!(pause(10, turn), 500);
}

#[test]
fn a_waiter_with_the_turn_at_a_minority_polls_before_it_expires() {
    let mut host = Host::new();
    host.all_reply(behind_holder(1, 10));
    assert_eq!(host.handle(Input::Notice(NodeId::new(0), Notice::Go)), []);
    assert!(host.pause() < CONFIG.turn_timeout());
    assert_eq!(host.wake(), [Output::Enter { to: ALL, ticket: Some(1) }]);
}
