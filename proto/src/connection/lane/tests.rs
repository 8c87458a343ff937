use std::cell::Cell;
use std::rc::Rc;

use super::*;

/// A request's round, and the connection on which it was sent.
#[derive(Clone)]
struct Request(Round, Rc<Cell<Option<u64>>>);

impl Ordered for Request {
    fn round(&self) -> Round {
        self.0
    }

    fn connection(&self) -> Option<u64> {
        self.1.get()
    }
}

impl Outcome for Effect {
    fn effect(&self) -> Self {
        *self
    }
}

/// Adds a request. Returns whether it is sent at once, on this connection.
fn push(lane: &mut Lane<Request, Effect>, round: Round, connection: Option<u64>) -> bool {
    lane.push(Request(round, Rc::default()), true).map(|started| started.1.set(connection)).is_some()
}

fn answer(lane: &mut Lane<Request, Effect>, round: Round, mut answer: Effect) -> Vec<(Round, Effect)> {
    let counted = lane.answer(|request| request.0 == round, &mut answer).map(|request| (request.0, answer));
    counted.into_iter().chain(lane.early_release().map(|early| (early.0.0, early.1))).collect()
}

fn next(lane: &mut Lane<Request, Effect>) -> Option<Round> {
    lane.next(true).map(|request| request.0)
}

const GRANTED: Effect = Effect::Other;

#[test]
fn a_request_waits_for_the_one_before_it_and_replaces_a_waiting_extension() {
    let mut lane = Lane::default();
    assert!(push(&mut lane, Round::Grant, Some(1)));
    for round in [Round::Confirm, Round::Extend(1), Round::Extend(2), Round::Restore(2)] {
        assert!(!push(&mut lane, round, Some(1)));
    }
    let (mut sent, mut open) = (Vec::new(), Some(Round::Grant));
    while let Some(round) = open {
        assert_eq!(answer(&mut lane, round, GRANTED), [(round, GRANTED)]);
        sent.push(round);
        open = next(&mut lane);
    }
    assert_eq!(sent, [Round::Grant, Round::Confirm, Round::Extend(2), Round::Restore(2)]);
    assert!(lane.is_idle());
}

#[test]
fn a_release_is_pipelined_only_behind_a_request_that_was_sent_once() {
    for (connection, pipelines, starts) in
        [(Some(1), true, true), (None, true, false), (Some(1), false, false)]
    {
        let mut lane = Lane::default();
        push(&mut lane, Round::Grant, connection);
        assert_eq!(lane.push(Request(Round::Release, Rc::default()), pipelines).is_some(), starts);
    }
}

#[test]
fn an_early_release_counts_only_if_the_node_executed_it_after_the_grant() {
    let failed = Effect::Failed;
    let answers = [Effect::Removed, Effect::Absent, failed];
    let cases = [Some(1), Some(2), None].map(|on| [(on, false), (on, true)]).concat();
    for ((on, grant_repeated), early) in
        cases.iter().flat_map(|case| answers.iter().map(|early| (*case, early)))
    {
        for release_first in [false, true] {
            let mut lane = Lane::default();
            push(&mut lane, Round::Grant, Some(1));
            assert!(push(&mut lane, Round::Release, on));
            if grant_repeated {
                lane.first().unwrap().1.set(None);
            }
            let mut arriving = [(Round::Grant, GRANTED), (Round::Release, *early)];
            arriving.rotate_left(usize::from(release_first));
            let counted = arriving.map(|(round, effect)| answer(&mut lane, round, effect)).concat();
            if on == Some(1) && !grant_repeated && *early != failed {
                assert_eq!(counted, [(Round::Grant, GRANTED), (Round::Release, *early)]);
                assert_eq!(next(&mut lane), None);
                continue;
            }
            assert_eq!((counted, next(&mut lane)), (vec![(Round::Grant, GRANTED)], Some(Round::Release)));
            assert_eq!(answer(&mut lane, Round::Release, Effect::Absent), [(Round::Release, *early)]);
        }
    }
}

#[test]
fn a_missing_key_proves_nothing_after_a_lost_reply_and_a_failed_repetition() {
    for early in [Effect::Removed, Effect::Failed] {
        let mut lane = Lane::default();
        push(&mut lane, Round::Grant, Some(1));
        assert!(push(&mut lane, Round::Release, Some(2)));
        answer(&mut lane, Round::Grant, GRANTED);
        answer(&mut lane, Round::Release, early);
        assert_eq!(next(&mut lane), Some(Round::Release));
        assert_eq!(answer(&mut lane, Round::Release, Effect::Failed), [(Round::Release, Effect::Failed)]);
        assert!(push(&mut lane, Round::Release, Some(3)));
        assert_eq!(answer(&mut lane, Round::Release, Effect::Absent), [(Round::Release, early)]);
    }
}

#[test]
fn a_reply_to_an_abandoned_request_is_dropped() {
    let mut lane = Lane::default();
    push(&mut lane, Round::Release, Some(1));
    assert_eq!(answer(&mut lane, Round::Extend(1), Effect::Other), []);
    assert!(!lane.is_idle());
}
