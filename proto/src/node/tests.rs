use super::*;
use crate::mutant::Mutants;
use crate::redlock::{Operation, Reply};
use crate::rejoin::node::Node;
use crate::values::validity::Ttl;
use crate::values::{MAX_COUNTER, MAX_HINT_LEAD, Owner, Record, Request, Terms, Vote};

const A: Owner = Owner::from_bits(0xA);
const B: Owner = Owner::from_bits(0xB);

fn ttl(millis: u64) -> Ttl {
    Ttl::from_millis(millis).unwrap()
}

/// Applies an operation at a node without tombstones or a quarantine.
fn execute(state: &mut NodeState, operation: Operation) -> Result<Reply, Obstacle> {
    let mut node = Node::new(*state);
    let reply = apply(&mut node, operation, Mutants::NONE);
    *state = node.state;
    reply
}

fn vote(counter: u64) -> Result<Reply, Obstacle> {
    Ok(Reply::Vote(Vote { counter, epoch: 1 }))
}

#[test]
fn a_grant_raises_the_counter_which_outlives_the_key() {
    let mut node = NodeState::member(1, 0);
    assert_eq!(execute(&mut node, Operation::Acquire { owner: A, ttl: ttl(9), hint: 0 }), vote(1));
    let taken = execute(&mut node, Operation::Acquire { owner: B, ttl: ttl(9), hint: 0 });
    assert_eq!(taken, Ok(Reply::Taken { counter: 1 }));
    assert_eq!(execute(&mut node, Operation::Release { owner: B }), Ok(Reply::NotMine));
    assert_eq!(execute(&mut node, Operation::Release { owner: A }), Ok(Reply::Released));
    assert_eq!(execute(&mut node, Operation::Acquire { owner: B, ttl: ttl(9), hint: 7 }), vote(7));
    node.advance(9);
    assert_eq!(execute(&mut node, Operation::Acquire { owner: A, ttl: ttl(9), hint: 3 }), vote(8));
    assert_eq!(node.record.high, Some(8));
}

#[test]
fn a_confirm_never_lowers_and_needs_the_key() {
    let mut node = NodeState::member(1, 4);
    assert_eq!(execute(&mut node, Operation::Confirm { owner: A, counter: 9 }), Ok(Reply::NotMine));
    execute(&mut node, Operation::Acquire { owner: A, ttl: ttl(9), hint: 0 }).unwrap();
    assert_eq!(execute(&mut node, Operation::Confirm { owner: A, counter: 3 }), vote(5));
    assert_eq!(execute(&mut node, Operation::Confirm { owner: A, counter: 9 }), vote(9));
    assert_eq!(execute(&mut node, Operation::Confirm { owner: B, counter: 99 }), Ok(Reply::NotMine));
    assert_eq!(node.counter, 9);
}

const TERMS: Terms = Terms { cluster: 9, nodes: 3, longest: 50, trusts_restarts: false };

fn record_after(node: &mut NodeState, request: Request) -> Record {
    join(node, request, Mutants::NONE).unwrap()
}

#[test]
fn a_new_node_does_not_vote_until_it_is_admitted() {
    let mut node = NodeState::default();
    let acquire = Operation::Acquire { owner: A, ttl: ttl(9), hint: 0 };
    assert_eq!(execute(&mut node, acquire), Ok(Reply::NoVote));
    assert_eq!(execute(&mut node, Operation::Confirm { owner: A, counter: 1 }), Ok(Reply::NoVote));
    assert_eq!(record_after(&mut node, Request::Handshake { longest: ttl(9) }), Record::default());
    let admit = |epoch| Request::Admit { epoch, floor: 5, terms: TERMS };
    assert_eq!(record_after(&mut node, admit(1)), Record::default(), "nobody has claimed it");
    assert_eq!(node, NodeState::default(), "nothing was changed");
    assert_eq!(record_after(&mut node, Request::Claim { epoch: 7 }).joining, Some(7));
    assert_eq!(
        record_after(&mut node, Request::Claim { epoch: 1 }).joining,
        Some(1),
        "the last claim stands"
    );
    assert_eq!(record_after(&mut node, Request::Begin { epoch: 7 }).high, None, "claimed by another run");
    assert_eq!(record_after(&mut node, Request::Begin { epoch: 1 }).high, Some(0));
    assert_eq!(record_after(&mut node, admit(7)).epoch, None, "claimed by another run");
    let taken = Record { epoch: Some(1), joining: None, high: Some(5), terms: Some(TERMS) };
    assert_eq!(record_after(&mut node, admit(1)), taken);
    assert_eq!(execute(&mut node, acquire), vote(6));
    assert_eq!(record_after(&mut node, admit(1)).high, Some(6), "a second time it changes nothing");
}

#[test]
fn a_node_leaves_only_the_epoch_that_is_named() {
    let mut node = NodeState::member(1, 6);
    assert_eq!(record_after(&mut node, Request::Claim { epoch: 4 }), node.record, "it is not empty");
    assert_eq!(record_after(&mut node, Request::Raise { from: 2, epoch: 4 }).epoch, Some(1));
    assert_eq!(record_after(&mut node, Request::Raise { from: 1, epoch: 4 }).epoch, Some(4));
    assert_eq!(record_after(&mut node, Request::Forget { from: 1 }).epoch, Some(4));
    assert_eq!(record_after(&mut node, Request::Begin { epoch: 4 }).high, Some(6));
    let left = record_after(&mut node, Request::Forget { from: 4 });
    assert_eq!((left.epoch, left.high), (None, Some(6)), "its numbers stay known");
    record_after(&mut node, Request::Claim { epoch: 5 });
    assert_eq!(
        record_after(&mut node, Request::Begin { epoch: 5 }).high,
        Some(6),
        "they stay known here, too"
    );
}

#[test]
fn a_server_in_a_new_incarnation_has_no_vote() {
    let restarted = NodeState { restarted: true, ..NodeState::member(1, 6) };
    for request in [Request::Handshake { longest: ttl(9) }, Request::Raise { from: 1, epoch: 4 }] {
        let mut node = restarted;
        assert_eq!(record_after(&mut node, request).epoch, None, "{request:?}");
        assert_eq!(execute(&mut node, Operation::Confirm { owner: A, counter: 1 }), Ok(Reply::NoVote));
    }
    let mut trusted = restarted;
    trusted.record.terms = Some(Terms { trusts_restarts: true, ..TERMS });
    let record = record_after(&mut trusted, Request::Handshake { longest: ttl(99) });
    assert_eq!((record.epoch, record.terms.map(|terms| terms.longest)), (Some(1), Some(99)));
    let mut claimed = NodeState { restarted: true, ..NodeState::default() };
    claimed.record.joining = Some(4);
    let admit = Request::Admit { epoch: 4, floor: 5, terms: TERMS };
    assert_eq!(record_after(&mut claimed, admit), Record::default(), "the claim was of another life");
}

#[test]
fn neither_a_hint_nor_a_confirm_exhausts_the_counter() {
    let mut node = NodeState::member(1, 4);
    let far = MAX_COUNTER - 1;
    assert_eq!(execute(&mut node, Operation::Acquire { owner: A, ttl: ttl(9), hint: far }), vote(5));
    let confirmed = execute(&mut node, Operation::Confirm { owner: A, counter: far });
    assert_eq!(confirmed, vote(5 + MAX_HINT_LEAD));
}

#[test]
fn an_extension_lengthens_and_never_creates() {
    let mut node = NodeState::member(1, 0);
    let extend = |millis| Operation::Extend { owner: A, ttl: ttl(millis) };
    assert_eq!(execute(&mut node, extend(50)), Ok(Reply::NotMine));
    assert_eq!(node.lock, None);
    execute(&mut node, Operation::AcquireClassic { owner: A, ttl: ttl(10) }).unwrap();
    assert_eq!(execute(&mut node, extend(50)), Ok(Reply::Extended));
    assert_eq!(execute(&mut node, extend(20)), Ok(Reply::Extended));
    assert_eq!(node.lock, Some((A, 50)), "an extension that comes late must not shorten a key's life");
}

#[test]
fn a_classic_check_reads_only_the_owners_key() {
    let mut node = NodeState::default();
    execute(&mut node, Operation::AcquireClassic { owner: A, ttl: ttl(10) }).unwrap();
    node.advance(3);
    let before = node;
    let held = Reply::Held { remaining_ttl: 7, epoch: None };
    assert_eq!(execute(&mut node, Operation::CheckClassic { owner: A }), Ok(held));
    assert_eq!(execute(&mut node, Operation::CheckClassic { owner: B }), Ok(Reply::NotMine));
    assert_eq!(node, before);
}

#[test]
fn an_exhausted_counter_gives_an_error_and_never_repeats() {
    // The hint is too far ahead, so it is ignored.
    let mut node = NodeState::member(1, MAX_COUNTER - 1);
    let acquire = Operation::Acquire { owner: A, ttl: ttl(9), hint: u64::MAX };
    assert_eq!(execute(&mut node, acquire), vote(MAX_COUNTER));
    node.expire();
    let before = node;
    assert_eq!(execute(&mut node, acquire), Err(Obstacle::Exhausted));
    assert_eq!(node, before, "an error changes nothing");
    let mut absurd = NodeState::member(1, u64::MAX);
    assert_eq!(execute(&mut absurd, acquire), Err(Obstacle::Exhausted));
}
