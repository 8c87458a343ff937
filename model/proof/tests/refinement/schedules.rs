//! Two executions that the exclusion rules forbid and that random schedules rarely complete. Each ends
//! with two holders if a mutant removes the safeguard.

use redfence_proto::mutant::{Mutant, Mutants};
use redfence_proto::rejoin::{Command, JoinOutcome, Response};
use redfence_proto::{Request, Round};

use crate::exclusion::replay;
use crate::exclusion_rules;
use crate::repeated_tokens::TTL;
use crate::system::{Delivery, Message, Payload, System};
use crate::trace::Sender;

type Schedule = fn(Mutants) -> Result<System<'static>, String>;

/// The production code ends with one holder. The mutant ends with two, and the replay's error names `rule`.
fn assert_needs_safeguard(schedule: Schedule, mutant: Mutant, rule: &str) {
    let outcome = |mutants| {
        let system = schedule(mutants).expect("the schedule can be followed");
        (system.holders(), replay(&exclusion_rules(), system.quorum, &system.trace).err())
    };
    assert_eq!(outcome(Mutants::NONE), (1, None));
    let (holders, error) = outcome(Mutants::only(mutant));
    assert!(holders == 2 && error.as_ref().is_some_and(|error| error.contains(rule)), "{holders}: {error:?}");
}

/// A is granted in two epochs, and its confirmations are slow. B wins, and all its nodes lose their data. The
/// bootstrap copies A's remaining key to every node, where the confirmations find it during the quarantine.
fn confirmation_of_a_copy(mutants: Mutants) -> Result<System<'static>, String> {
    let mut system = System::bootstrapped(None, mutants, 3)?;
    let a = system.begin(TTL, 0)?;
    let grant = |node| {
        move |message: &Message| message.from == Sender::Client(a, Round::Grant) && message.node == node
    };
    system.deliver_all(grant(0))?;
    system.wipe(0)?;
    system.run_whole_join()?;
    system.deliver_all(grant(1))?;
    assert!(system.acquire(&[0, 2])?.is_some(), "two nodes are free");
    system.wipe(0)?;
    system.restart(1)?;
    system.wipe(2)?;
    while matches!(system.run_whole_join()?, JoinOutcome::CountersLost { .. }) {}
    system.deliver_attempt(a, &[0, 1])?;
    Ok(system)
}

#[test]
fn a_confirmation_does_not_count_a_copied_key() {
    assert_needs_safeguard(confirmation_of_a_copy, Mutant::ConfirmCountsCopy, "no quorum of one epoch");
}

/// A rejoin's claim of node 1 times out, and a second rejoin admits that node. The first rejoin raises it to
/// copy from it, but the node then loses its data and receives the delayed claim. Its empty index must not
/// count as evidence that the lease has ended.
fn late_claim_at_a_source(mutants: Mutants) -> Result<System<'static>, String> {
    let mut system = System::bootstrapped(None, mutants, 5)?;
    assert!(system.acquire(&[0, 1, 2])?.is_some(), "all nodes are free");
    system.restart(0)?;
    system.restart(1)?;
    let run = Sender::Join(system.join()?);
    let claims = |message: &Message| {
        matches!(message.payload, Payload::Command(Command::Join { request: Request::Claim { .. }, .. }))
    };
    system.deliver_all(|message| message.from == run && !claims(message))?;
    system.run_whole_join()?;
    system.wipe(0)?;
    // Report wall clocks. Without them, the first rejoin would stop on seeing the second one's generation.
    system.has_clocks = true;
    let late =
        system.in_flight.iter_mut().find(|message| claims(message) && message.node == 1).ok_or("no claim")?;
    let payload = std::mem::replace(&mut late.payload, Payload::Response(Response::Failed));
    let reads = |message: &Message| matches!(message.payload, Payload::Command(Command::Read { .. }));
    system.deliver_all(|message| message.from == run && !reads(message))?;
    system.wipe(1)?;
    system.deliver(Message::new(Sender::Nobody, 1, payload), Delivery::Normal)?;
    system.deliver_all(|message| message.from == run)?;
    assert!(system.nodes[0].state.record.epoch.is_some(), "node 0 is admitted");
    system.acquire(&[0, 3, 4])?;
    Ok(system)
}

#[test]
fn a_late_claim_does_not_let_a_restarted_node_refute_a_lease() {
    assert_needs_safeguard(late_claim_at_a_source, Mutant::PageWithoutVote, "`read`");
}
