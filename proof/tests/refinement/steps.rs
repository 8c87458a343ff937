//! Single requests at nodes in any state, also in states that no run gets to.

use fastrand::Rng;
use redfence_proof::rules::Rules;
use redfence_proto::message::{MAX_NUMBER, Record, Terms};
use redfence_proto::mutant::Mutants;
use redfence_proto::node::NodeState;
use redfence_proto::operation::{Ending, Operation, Tombstone};
use redfence_proto::rejoin::node::NAME;
use redfence_proto::rejoin::{Command, Entry, Kind, Server};
use redfence_proto::{Owner, Quorum, Request, Ttl};

use crate::mirror::{Mirror, index, number, owner};
use crate::system::Content;
use crate::trace::{Asker, Deed, Work};

const OWNERS: usize = 3;
/// Epochs that nodes are in, and one more that runs draw.
const EPOCHS: u64 = 5;

/// Executes so many random requests.
pub(crate) fn check(rules: &Rules, mutants: Mutants, seed: u64, steps: usize) -> Result<(), String> {
    let mut dice = Rng::with_seed(seed);
    for step in 0..steps {
        let (mut before, request) = (Server::new(node(&mut dice)), request(&mut dice));
        before.quarantine = u64::from(dice.u8(..8) == 0);
        before.tombstones.extend((dice.u8(..8) == 0).then(|| (owner(0), (Ending::Broken, 9))));
        // Nothing is asked of a server before it is greeted.
        before.state.restarted &= matches!(request, Content::Command(_));
        let mut after = before.clone();
        let mut mirror = stand_beside(rules, &before.state, &request);
        let work = match request {
            Content::Operation(operation) => Work::Operation(operation, after.perform(operation, mutants)),
            Content::Command(command) => Work::Command(command.clone(), after.execute(&command, 1, mutants)),
            Content::Reply(_) | Content::Response(_) => continue,
        };
        let deed = Deed { node: 0, from: Asker::Nobody, work, after };
        mirror.follow(&deed).map_err(|rule| format!("step {step}: {rule}\n  {before:?}\n  {deed:?}"))?;
    }
    Ok(())
}

/// The state of the description: the run that asks has done what entitles it to.
fn stand_beside<'r>(rules: &'r Rules, node: &NodeState, request: &Content) -> Mirror<'r> {
    let mut mirror = Mirror::new(rules, Quorum::of(1), OWNERS, EPOCHS as usize + 2);
    mirror.runs = (1..=EPOCHS + 1).map(|epoch| (epoch, number(epoch))).collect();
    let world = &mut mirror.world;
    (0..OWNERS).for_each(|owner| world.set("begun", &[index(owner)], 1));
    match *request {
        Content::Command(Command::Join { request: Request::Raise { from, epoch }, .. }) => {
            world.set("closed", &[number(epoch)], 1);
            world.set("lineage", &[number(epoch), number(from)], 1);
        }
        Content::Command(Command::Join { request: Request::Admit { epoch, floor, .. }, .. }) => {
            world.set("closed", &[number(epoch)], 1);
            world.set("counted", &[number(epoch), 0], 1);
            world.set("raised", &[number(epoch), 0], 1);
            world.set("told", &[number(epoch), 0], number(floor) - 1);
        }
        _ => {}
    }
    mirror.stand_beside(0, node);
    mirror
}

fn node(dice: &mut Rng) -> NodeState {
    let lock = dice.bool().then(|| (owner(dice.usize(..OWNERS)), dice.u64(1..9)));
    let restarted = dice.u8(..4) == 0;
    let epoch = (dice.u8(..4) > 0).then(|| dice.u64(1..=EPOCHS));
    let joining = (epoch.is_none() && dice.bool()).then(|| dice.u64(1..=EPOCHS));
    if epoch.is_none() && dice.bool() {
        return NodeState { record: Record { joining, ..Record::default() }, number: 0, lock, restarted };
    }
    let own = any_number(dice).min(MAX_NUMBER);
    let high = Some((own + dice.u64(..3)).min(MAX_NUMBER));
    let trusts_restarts = dice.u8(..4) == 0;
    let terms = Some(Terms { cluster: 1, nodes: 3, longest: dice.u64(..99), trusts_restarts });
    NodeState { record: Record { epoch, joining, high, terms }, number: own, lock, restarted }
}

fn request(dice: &mut Rng) -> Content {
    let owner = owner(dice.usize(..OWNERS));
    let ttl = Ttl::from_millis(dice.u64(1..9)).expect("a TTL");
    let (from, epoch) = (dice.u64(1..=EPOCHS), dice.u64(1..=EPOCHS + 1));
    let number = any_number(dice);
    let tombstone = Tombstone { ending: Ending::Released, ttl, unless: dice.bool().then_some(from) };
    let value = if dice.u8(..4) == 0 { Owner::CONFLICT } else { owner };
    let entry = Entry { kind: Kind::Lease(NAME.into()), owner: value, life: dice.u64(..3) };
    let plain = |request| Content::Operation(Operation::Request(request));
    let join = |request| Content::Command(Command::Join { request, seating: None });
    match dice.u8(..17) {
        0..=2 => plain(Request::Acquire { owner, ttl, hint: number }),
        3 | 4 => plain(Request::Confirm { owner, number }),
        5 => plain(Request::Release { owner }),
        6 => Content::Operation(Operation::Renew { owner, ttl }),
        7 => Content::Operation(Operation::Restore { owner, ttl }),
        8 => Content::Operation(Operation::End { owner, tombstone }),
        9 => Content::Command(Command::Probe),
        10 => Content::Command(Command::Read { epoch, claimed: dice.bool(), after: None }),
        11 => Content::Command(Command::Write { epoch, quarantine: 0, entries: vec![entry] }),
        12 => join(Request::Claim { epoch }),
        13 => join(Request::Raise { from, epoch }),
        14 => join(Request::Forget { from }),
        15 => join(Request::Begin { epoch }),
        _ => join(Request::Admit { epoch, floor: number, terms: Terms::default() }),
    }
}

/// Mostly small, sometimes at the end of the numbers or as far ahead as a hint may be.
fn any_number(dice: &mut Rng) -> u64 {
    match dice.u8(..12) {
        0 => MAX_NUMBER - dice.u64(..2),
        1 => MAX_NUMBER + 1,
        2 => (1 << 32) + dice.u64(..4),
        _ => dice.u64(..8),
    }
}
