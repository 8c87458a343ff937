//! Four ways in which an earlier protocol handed out one token twice. It had a counter for each
//! resource beside the node's record, and raises that named no epoch.
//!
//! Each trace goes there step by step. Where one step of the shipped code stands in the way, a mutant
//! without it takes a step that is not proved.

use redfence_proof::rules::Rules;
use redfence_proto::join::JoinOutcome;
use redfence_proto::mutant::{Mutant, Mutants};
use redfence_proto::node::NodeState;
use redfence_proto::rejoin::{Command, Response, Server};
use redfence_proto::{Request, Round, Ttl};

use crate::rules;
use crate::system::{Content, Fate, Message, System};
use crate::trace::Asker;

pub(crate) const TTL: Ttl = Ttl::from_millis(1_000).expect("a TTL");

impl<'r> System<'r> {
    /// Nodes that have just been started.
    pub(crate) fn started(tokens: Option<&'r Rules>, mutants: Mutants, nodes: usize) -> Result<Self, String> {
        let mut system = Self::new(tokens, mutants, nodes, 1);
        system.trusted = false;
        let outcome = system.join_at_once()?;
        assert!(matches!(outcome, JoinOutcome::Started { .. }), "{outcome}");
        Ok(system)
    }

    /// An attempt whose requests get to these nodes and to no other; the token, if it wins.
    pub(crate) fn acquire(&mut self, nodes: &[usize]) -> Result<Option<u64>, String> {
        let attempt = self.begin(TTL, 0)?;
        self.hears(attempt, nodes)
    }

    pub(crate) fn hears(&mut self, attempt: usize, nodes: &[usize]) -> Result<Option<u64>, String> {
        self.deliver_all(|message| {
            let asks =
                matches!(message.from, Asker::Client(a, Round::Grant | Round::Confirm) if a == attempt);
            asks && nodes.contains(&message.node)
        })?;
        Ok(self.clients[attempt].token)
    }

    fn all_keys_end(&mut self) -> Result<(), String> {
        (0..self.nodes.len()).try_for_each(|node| self.key_ends(node))
    }
}

/// Without what stands in the way, the trace takes a step that the rules refuse: this one.
fn refused(trace: Result<(), String>, rule: &str) {
    let error = trace.expect_err("no step was refused");
    assert!(error.contains(rule), "{error}");
}

/// Node 0 takes part in A's win, and comes back with its state from before, as from a snapshot, with
/// `appendfsync everysec`, or as a replica that was behind. It used to vote at once: its next grant
/// told A's number again, and with node 2 B had won A's token.
fn back_from_an_old_snapshot(mutants: Mutants) -> Result<(), String> {
    let rules = rules();
    let mut system = System::started(Some(&rules), mutants, 3)?;
    let snapshot = system.nodes[0].clone();
    let a = system.acquire(&[0, 1])?.expect("two nodes agree");
    system.all_keys_end()?;
    assert!(system.returns_with(0, snapshot)?);
    assert_eq!(system.acquire(&[0, 2])?, None, "node 0 does not vote");
    system.all_keys_end()?;
    assert!(matches!(system.join_at_once()?, JoinOutcome::Joined { .. }));
    let c = system.acquire(&[0, 2])?.expect("it votes again");
    assert!(c > a, "{c} after {a}");
    Ok(())
}

#[test]
fn a_node_that_is_back_from_an_old_snapshot_repeats_no_token() {
    back_from_an_old_snapshot(Mutants::NONE).unwrap();
    refused(back_from_an_old_snapshot(Mutants::only(Mutant::LifeIgnored)), "`empty` of node 0 is 0");
    refused(back_from_an_old_snapshot(Mutants::only(Mutant::UngreetedVotes)), "an epoch that it is not in");
}

/// A server that is short of memory evicts what is not a lock. It used to evict the counter of one
/// resource and keep the record, and the counter began again from the floor. Now both are one key.
fn evicted_numbers(mutants: Mutants) -> Result<(), String> {
    let rules = rules();
    let mut system = System::started(Some(&rules), mutants, 3)?;
    let a = system.acquire(&[0, 1])?.expect("two nodes agree");
    let evicted = Server::new(NodeState { lock: system.nodes[0].state.lock, ..NodeState::default() });
    assert!(system.returns_with(0, evicted)?);
    system.nodes[0].state.restarted = false;
    system.all_keys_end()?;
    assert_eq!(system.acquire(&[0, 2])?, None, "node 0 does not vote");
    system.all_keys_end()?;
    assert!(matches!(system.join_at_once()?, JoinOutcome::Joined { .. }));
    let c = system.acquire(&[0, 2])?.expect("it votes again");
    assert!(c > a, "{c} after {a}");
    Ok(())
}

#[test]
fn a_number_that_is_evicted_takes_the_vote_with_it() {
    evicted_numbers(Mutants::NONE).unwrap();
    refused(evicted_numbers(Mutants::only(Mutant::EmptyVotes)), "an epoch that it is not in");
}

/// A node that lost its record was admitted with a floor. A counter that had survived from before, or
/// came back with an old copy, went on below that floor. Now an admission leaves no number behind.
#[test]
fn a_lower_number_that_survives_does_not_outlive_the_admission() {
    let rules = rules();
    let mut system = System::started(Some(&rules), Mutants::NONE, 3).unwrap();
    let low = system.nodes[0].clone();
    let mut last = 0;
    for _ in 0..3 {
        last = system.acquire(&[0, 1]).unwrap().expect("two nodes agree");
        system.all_keys_end().unwrap();
    }
    assert!(system.returns_with(0, low).unwrap());
    assert!(system.nodes[0].state.number < last);
    assert!(matches!(system.join_at_once().unwrap(), JoinOutcome::Joined { .. }));
    assert!(system.nodes[0].state.number > last, "{:?} after {last}", system.nodes[0]);
    let next = system.acquire(&[0, 2]).unwrap().expect("it votes again");
    assert!(next > last, "{next} after {last}");
}

/// A join ends half-way, and one of its raises is still under way. Node 0 has followed it, grants A,
/// and loses its data. A second join brings everybody together, and B wins. Then the late raise
/// arrives. It used to take a node back into the epoch in which A was granted, where A went on to win
/// B's token.
fn late_raise(mutants: Mutants) -> Result<(), String> {
    let rules = rules();
    let mut system = System::started(Some(&rules), mutants, 5)?;
    system.restart(4)?;
    let run = system.join()?;
    let raises = |message: &Message| {
        message.from == Asker::Join(run)
            && matches!(
                message.content,
                Content::Command(Command::Join { request: Request::Raise { .. }, .. })
            )
    };
    while !system.wire.iter().any(raises) {
        system.deliver_all(|message| message.from == Asker::Join(run) && !raises(message))?;
        system.wake_joiner(run)?;
    }
    system.deliver_all(|message| raises(message) && message.node == 0)?;
    let late: Vec<Message> = system.wire.extract_if(.., |message| raises(message)).collect();
    let unknown = |raise: &Message| Message::new(raise.from, raise.node, Content::Response(Response::Failed));
    system.wire.extend(late.iter().map(unknown));
    system.deliver_all(|message| message.from == Asker::Join(run))?;
    assert!(!system.joiners[run].is_under_way(), "one node of five is no quorum");

    let a = system.begin(TTL, 0)?;
    assert_eq!(system.hears(a, &[0])?, None);
    system.wipe(0)?;
    assert!(matches!(system.join_at_once()?, JoinOutcome::Joined { .. }));
    let b = system.acquire(&[0, 3, 4])?.expect("three nodes agree");

    let epoch = system.nodes[1].state.record.epoch;
    late.into_iter().try_for_each(|raise| system.deliver(raise, Fate::Answered))?;
    assert!(
        system.nodes.iter().all(|node| node.state.record.epoch == epoch),
        "nobody follows the late raise"
    );
    let token = system.hears(a, &[1, 2])?;
    assert!(token != Some(b), "{b} twice");
    Ok(())
}

#[test]
fn a_late_raise_of_a_join_that_has_ended_takes_no_node_back() {
    late_raise(Mutants::NONE).unwrap();
    refused(late_raise(Mutants::only(Mutant::RaiseAnyEpoch)), "by (lineage R (epoch N))");
}

/// Why a host passes one answer for each request to a join, and no second or late one: it would count
/// for the next question. Here a first start takes an old answer for that of its second look, which
/// never reaches node 2.
#[test]
fn a_join_that_hears_an_answer_twice_may_skip_its_second_look() {
    let rules = rules();
    let mut system = System::started(Some(&rules), Mutants::NONE, 3).unwrap();
    let is_request = |message: &Message| matches!(message.content, Content::Command(_));
    // New nodes would be asked once more, whether they are still claimed.
    (0..3).try_for_each(|node| system.restart(node)).unwrap();
    system.join().unwrap();
    let greeting = system.wire[2].clone();
    system.deliver_all(is_request).unwrap();
    system.deliver_all(|message| !is_request(message)).unwrap();
    system.deliver_all(is_request).unwrap();
    let place = system.wire.iter().position(|message| message.node == 2).unwrap();
    let claimed = system.wire.remove(place);
    system.deliver(greeting, Fate::Answered).unwrap();
    system.deliver_all(|message| !is_request(message)).unwrap();
    system.wire.retain(|message| message.node != 2);
    system.deliver(claimed, Fate::Answered).unwrap();
    refused(system.deliver_all(|_| true), "(seen-again R n)");
}
