//! Four schedules that would repeat a token in a simpler protocol: one that keeps each lock's counter outside
//! the node record, and moves a node to a new epoch without checking its current one.
//!
//! Where a single safeguard of the production code prevents the repetition, a mutant without that safeguard
//! must take a step that the rules forbid.

use std::assert_matches;

use redfence_proof::rules::Rules;
use redfence_proto::mutant::{Mutant, Mutants};
use redfence_proto::node::NodeState;
use redfence_proto::rejoin::{Command, JoinOutcome, Response, Server};
use redfence_proto::{Request, Round, Ttl};

use crate::rules;
use crate::system::{Delivery, Message, Payload, System};
use crate::trace::Sender;

pub(crate) const TTL: Ttl = Ttl::from_millis(1_000).expect("a TTL");

impl<'r> System<'r> {
    pub(crate) fn bootstrapped(
        token_rules: Option<&'r Rules>,
        mutants: Mutants,
        nodes: usize,
    ) -> Result<Self, String> {
        let mut system = Self::new(token_rules, mutants, nodes, 1);
        system.trusts_restarts = false;
        let outcome = system.run_whole_join()?;
        assert_matches!(outcome, JoinOutcome::Started { .. });
        Ok(system)
    }

    /// Runs an attempt whose requests reach only these nodes. Returns the token if it wins.
    pub(crate) fn acquire(&mut self, nodes: &[usize]) -> Result<Option<u64>, String> {
        let attempt = self.begin(TTL, 0)?;
        self.deliver_attempt(attempt, nodes)
    }

    pub(crate) fn deliver_attempt(&mut self, attempt: usize, nodes: &[usize]) -> Result<Option<u64>, String> {
        self.deliver_all(|message| {
            let is_of_attempt =
                matches!(message.from, Sender::Client(a, Round::Grant | Round::Confirm) if a == attempt);
            is_of_attempt && nodes.contains(&message.node)
        })?;
        Ok(self.clients[attempt].token)
    }

    fn evict_all_keys(&mut self) -> Result<(), String> {
        (0..self.nodes.len()).try_for_each(|node| self.evict_key(node))
    }
}

/// Asserts that the execution took a forbidden step, and that the error names `rule`.
fn assert_forbidden(trace: Result<(), String>, rule: &str) {
    let error = trace.expect_err("no step was refused");
    assert!(error.contains(rule), "{error}");
}

/// Node 0 votes for A, and restarts with its earlier state, as from a snapshot, with `appendfsync everysec`,
/// or as a lagging replica. If it voted at once, it would repeat A's counter, and B would win A's token with
/// node 2.
fn back_from_an_old_snapshot(mutants: Mutants) -> Result<(), String> {
    let rules = rules();
    let mut system = System::bootstrapped(Some(&rules), mutants, 3)?;
    let snapshot = system.nodes[0].clone();
    let a = system.acquire(&[0, 1])?.expect("two nodes agree");
    system.evict_all_keys()?;
    assert!(system.restart_from(0, snapshot)?);
    assert_eq!(system.acquire(&[0, 2])?, None, "node 0 does not vote");
    system.evict_all_keys()?;
    assert_matches!(system.run_whole_join()?, JoinOutcome::Joined { .. });
    let c = system.acquire(&[0, 2])?.expect("it votes again");
    assert!(c > a, "{c} after {a}");
    Ok(())
}

#[test]
fn a_node_that_is_back_from_an_old_snapshot_repeats_no_token() {
    back_from_an_old_snapshot(Mutants::NONE).unwrap();
    assert_forbidden(back_from_an_old_snapshot(Mutants::only(Mutant::LifeIgnored)), "`empty` of node 0 is 0");
    assert_forbidden(
        back_from_an_old_snapshot(Mutants::only(Mutant::UngreetedVotes)),
        "an epoch that it is not in",
    );
}

/// A server that is short of memory evicts its counters. If it kept its vote, they would restart from the
/// floor, so the counters and the vote share one key.
fn evicted_counters(mutants: Mutants) -> Result<(), String> {
    let rules = rules();
    let mut system = System::bootstrapped(Some(&rules), mutants, 3)?;
    let a = system.acquire(&[0, 1])?.expect("two nodes agree");
    let evicted = Server::new(NodeState { lock: system.nodes[0].state.lock, ..NodeState::default() });
    assert!(system.restart_from(0, evicted)?);
    system.nodes[0].state.restarted = false;
    system.evict_all_keys()?;
    assert_eq!(system.acquire(&[0, 2])?, None, "node 0 does not vote");
    system.evict_all_keys()?;
    assert_matches!(system.run_whole_join()?, JoinOutcome::Joined { .. });
    let c = system.acquire(&[0, 2])?.expect("it votes again");
    assert!(c > a, "{c} after {a}");
    Ok(())
}

#[test]
fn a_node_whose_counters_are_evicted_loses_its_vote() {
    evicted_counters(Mutants::NONE).unwrap();
    assert_forbidden(evicted_counters(Mutants::only(Mutant::EmptyVotes)), "an epoch that it is not in");
}

/// A node is admitted with a floor for its counters. A counter from an old dump could continue below that
/// floor, so the admission must replace all counters.
#[test]
fn an_admission_replaces_a_lower_counter_from_an_old_dump() {
    let rules = rules();
    let mut system = System::bootstrapped(Some(&rules), Mutants::NONE, 3).unwrap();
    let low = system.nodes[0].clone();
    let mut last = 0;
    for _ in 0..3 {
        last = system.acquire(&[0, 1]).unwrap().expect("two nodes agree");
        system.evict_all_keys().unwrap();
    }
    assert!(system.restart_from(0, low).unwrap());
    assert!(system.nodes[0].state.counter < last);
    assert_matches!(system.run_whole_join().unwrap(), JoinOutcome::Joined { .. });
    assert!(system.nodes[0].state.counter > last, "{:?} after {last}", system.nodes[0]);
    let next = system.acquire(&[0, 2]).unwrap().expect("it votes again");
    assert!(next > last, "{next} after {last}");
}

/// A join fails with raises still in flight. Node 0 was raised, grants A, and loses its data. A second join
/// unites all nodes, and B wins. If the late raises then moved nodes back to the epoch of A's grant, A could
/// win B's token.
fn late_raise(mutants: Mutants) -> Result<(), String> {
    let rules = rules();
    let mut system = System::bootstrapped(Some(&rules), mutants, 5)?;
    system.restart(4)?;
    let run = system.join()?;
    let raises = |message: &Message| {
        message.from == Sender::Join(run)
            && matches!(
                message.payload,
                Payload::Command(Command::Join { request: Request::Raise { .. }, .. })
            )
    };
    while !system.in_flight.iter().any(raises) {
        system.deliver_all(|message| message.from == Sender::Join(run) && !raises(message))?;
        system.wake_joiner(run)?;
    }
    system.deliver_all(|message| raises(message) && message.node == 0)?;
    let late: Vec<Message> = system.in_flight.extract_if(.., |message| raises(message)).collect();
    let unknown = |raise: &Message| Message::new(raise.from, raise.node, Payload::Response(Response::Failed));
    system.in_flight.extend(late.iter().map(unknown));
    system.deliver_all(|message| message.from == Sender::Join(run))?;
    assert!(!system.joiners[run].is_under_way(), "one node of five is no quorum");

    let a = system.begin(TTL, 0)?;
    assert_eq!(system.deliver_attempt(a, &[0])?, None);
    system.wipe(0)?;
    assert_matches!(system.run_whole_join()?, JoinOutcome::Joined { .. });
    let b = system.acquire(&[0, 3, 4])?.expect("three nodes agree");

    let epoch = system.nodes[1].state.record.epoch;
    late.into_iter().try_for_each(|raise| system.deliver(raise, Delivery::Normal))?;
    assert!(
        system.nodes.iter().all(|node| node.state.record.epoch == epoch),
        "nobody follows the late raise"
    );
    let token = system.deliver_attempt(a, &[1, 2])?;
    assert!(token != Some(b), "{b} twice");
    Ok(())
}

#[test]
fn a_late_raise_of_a_join_that_has_ended_takes_no_node_back() {
    late_raise(Mutants::NONE).unwrap();
    assert_forbidden(late_raise(Mutants::only(Mutant::RaiseAnyEpoch)), "by (lineage R (epoch N))");
}

/// Shows why a driver must give a join exactly one reply per request: a duplicate would count for the next
/// request. Here a bootstrap mistakes an old reply for that of its second probe, which never reaches node 2.
#[test]
fn a_join_that_receives_a_reply_twice_may_skip_its_second_probe() {
    let rules = rules();
    let mut system = System::bootstrapped(Some(&rules), Mutants::NONE, 3).unwrap();
    let is_request = |message: &Message| matches!(message.payload, Payload::Command(_));
    // Restarted nodes are used, because new ones would get another request that checks their claims.
    (0..3).try_for_each(|node| system.restart(node)).unwrap();
    system.join().unwrap();
    let probe = system.in_flight[2].clone();
    system.deliver_all(is_request).unwrap();
    system.deliver_all(|message| !is_request(message)).unwrap();
    system.deliver_all(is_request).unwrap();
    let position = system.in_flight.iter().position(|message| message.node == 2).unwrap();
    let claimed = system.in_flight.remove(position);
    system.deliver(probe, Delivery::Normal).unwrap();
    system.deliver_all(|message| !is_request(message)).unwrap();
    system.in_flight.retain(|message| message.node != 2);
    system.deliver(claimed, Delivery::Normal).unwrap();
    assert_forbidden(system.deliver_all(|_| true), "(seen-again R n)");
}
