//! Checks single requests at nodes in arbitrary states, including unreachable ones.

use fastrand::Rng;
use redfence_proof::rules::Rules;
use redfence_proto::mutant::Mutants;
use redfence_proto::node::NodeState;
use redfence_proto::redlock::Operation;
use redfence_proto::rejoin::node::NAME;
use redfence_proto::rejoin::{Command, Entry, Kind, Server};
use redfence_proto::values::{Ending, MAX_COUNTER, Record, Terms, Tombstone};
use redfence_proto::{Owner, Quorum, Request, Ttl};

use crate::system::Payload;
use crate::token_rules::{TokenRules, index, owner, to_i64};
use crate::trace::{Exchange, ExecutedRequest, Sender};

const OWNERS: usize = 3;
/// Nodes are in epochs up to this one. Requests also use the next.
const EPOCHS: u64 = 5;

/// Executes `steps` random requests.
pub(crate) fn check(rules: &Rules, mutants: Mutants, seed: u64, steps: usize) -> Result<(), String> {
    let mut rng = Rng::with_seed(seed);
    for step in 0..steps {
        let mut before = Server::new(random_node(&mut rng));
        let request = random_request(&mut rng);
        before.quarantine = u64::from(rng.u8(..8) == 0);
        before.tombstones.extend((rng.u8(..8) == 0).then(|| (owner(0), (Ending::Broken, 9))));
        // A restarted server gets a handshake before any lock operation.
        before.state.restarted &= matches!(request, Payload::Command(_));
        let mut after = before.clone();
        let mut token_rules = initial_rules_state(rules, &before.state, &request);
        let exchange = match request {
            Payload::Operation(operation) => Exchange::Operation(operation, after.apply(operation, mutants)),
            Payload::Command(command) => {
                Exchange::Command(command.clone(), after.execute(&command, 1, mutants))
            }
            Payload::Reply(_) | Payload::Response(_) => continue,
        };
        let executed = ExecutedRequest { node: 0, from: Sender::Nobody, exchange, after };
        token_rules
            .follow(&executed)
            .map_err(|rule| format!("step {step}: {rule}\n  {before:?}\n  {executed:?}"))?;
    }
    Ok(())
}

/// Builds a state of the rules in which the sender has met the preconditions of its request.
fn initial_rules_state<'r>(rules: &'r Rules, node: &NodeState, request: &Payload) -> TokenRules<'r> {
    let mut token_rules = TokenRules::new(rules, Quorum::of(1), OWNERS, EPOCHS as usize + 2);
    token_rules.runs = (1..=EPOCHS + 1).map(|epoch| (epoch, to_i64(epoch))).collect();
    let world = &mut token_rules.world;
    (0..OWNERS).for_each(|owner| world.set("begun", &[index(owner)], 1));
    match *request {
        Payload::Command(Command::Join { request: Request::Raise { from, epoch }, .. }) => {
            world.set("closed", &[to_i64(epoch)], 1);
            world.set("lineage", &[to_i64(epoch), to_i64(from)], 1);
        }
        Payload::Command(Command::Join { request: Request::Admit { epoch, floor, .. }, .. }) => {
            world.set("closed", &[to_i64(epoch)], 1);
            world.set("counted", &[to_i64(epoch), 0], 1);
            world.set("raised", &[to_i64(epoch), 0], 1);
            world.set("told", &[to_i64(epoch), 0], to_i64(floor) - 1);
        }
        _ => {}
    }
    token_rules.set_node_state(0, node);
    token_rules
}

fn random_node(rng: &mut Rng) -> NodeState {
    let lock = rng.bool().then(|| (owner(rng.usize(..OWNERS)), rng.u64(1..9)));
    let restarted = rng.u8(..4) == 0;
    let epoch = (rng.u8(..4) > 0).then(|| rng.u64(1..=EPOCHS));
    let joining = (epoch.is_none() && rng.bool()).then(|| rng.u64(1..=EPOCHS));
    if epoch.is_none() && rng.bool() {
        return NodeState { record: Record { joining, ..Record::default() }, counter: 0, lock, restarted };
    }
    let counter = random_counter(rng).min(MAX_COUNTER);
    let high = Some((counter + rng.u64(..3)).min(MAX_COUNTER));
    let trusts_restarts = rng.u8(..4) == 0;
    let terms = Some(Terms { cluster: 1, nodes: 3, longest: rng.u64(..99), trusts_restarts });
    NodeState { record: Record { epoch, joining, high, terms }, counter, lock, restarted }
}

fn random_request(rng: &mut Rng) -> Payload {
    let owner = owner(rng.usize(..OWNERS));
    let ttl = Ttl::from_millis(rng.u64(1..9)).expect("a TTL");
    let from = rng.u64(1..=EPOCHS);
    let epoch = rng.u64(1..=EPOCHS + 1);
    let counter = random_counter(rng);
    let tombstone = Tombstone { ending: Ending::Released, ttl, unless: rng.bool().then_some(from) };
    let value = if rng.u8(..4) == 0 { Owner::CONFLICT } else { owner };
    let entry = Entry { kind: Kind::Lease(NAME.into()), owner: value, remaining_ttl: rng.u64(..3) };
    let join = |request| Payload::Command(Command::Join { request, seating: None });
    match rng.u8(..17) {
        0..=2 => Payload::Operation(Operation::Acquire { owner, ttl, hint: counter }),
        3 | 4 => Payload::Operation(Operation::Confirm { owner, counter }),
        5 => Payload::Operation(Operation::Release { owner }),
        6 if ttl == Ttl::MIN => Payload::Operation(Operation::Check { owner }),
        6 => Payload::Operation(Operation::Renew { owner, ttl }),
        7 => Payload::Operation(Operation::Restore { owner, ttl }),
        8 => Payload::Operation(Operation::End { owner, tombstone }),
        9 => Payload::Command(Command::Probe),
        10 => Payload::Command(Command::Read { epoch, claimed: rng.bool(), after: None }),
        11 => Payload::Command(Command::Write { epoch, quarantine: 0, entries: vec![entry] }),
        12 => join(Request::Claim { epoch }),
        13 => join(Request::Raise { from, epoch }),
        14 => join(Request::Forget { from }),
        15 => join(Request::Begin { epoch }),
        _ => join(Request::Admit { epoch, floor: counter, terms: Terms::default() }),
    }
}

/// Returns a counter that is usually small, and sometimes near `MAX_COUNTER` or `MAX_HINT_LEAD`.
fn random_counter(rng: &mut Rng) -> u64 {
    match rng.u8(..12) {
        0 => MAX_COUNTER - rng.u64(..2),
        1 => MAX_COUNTER + 1,
        2 => (1 << 32) + rng.u64(..4),
        _ => rng.u64(..8),
    }
}
