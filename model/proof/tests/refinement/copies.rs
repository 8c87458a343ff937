//! Executions with copied servers, checked against `rules/seats.rules`.

use std::ops::Range;

use fastrand::Rng;
use redfence_proof::rules::Rules;
use redfence_proto::Request;
use redfence_proto::mutant::{Mutant, Mutants};
use redfence_proto::rejoin::Command;

use crate::STEPS_PER_EXECUTION;
use crate::exclusion::StepCounts;
use crate::lists::Addresses;
use crate::seats::{UNCOVERED_BOOTSTRAP, replay};
use crate::system::{Delivery, Message, Payload, System};

pub(crate) fn rules() -> Rules {
    Rules::seats().expect("the rules are readable")
}

/// Replays the random executions with these seeds.
pub(crate) fn check(rules: &Rules, mutants: Mutants, seeds: Range<u64>) -> Result<StepCounts, String> {
    let mut total = StepCounts::new();
    for seed in seeds {
        for (name, times) in
            check_one(rules, mutants, seed).map_err(|error| format!("seed {seed}: {error}"))?
        {
            *total.entry(name).or_default() += times;
        }
    }
    Ok(total)
}

fn check_one(rules: &Rules, mutants: Mutants, seed: u64) -> Result<StepCounts, String> {
    let mut rng = Rng::with_seed(!seed);
    let nodes = [3, 3, 3, 4, 5, 5][rng.usize(..6)];
    let addresses = if rng.bool() { Addresses::Shared } else { Addresses::Separate };
    let mut system = System::with_spares(mutants, nodes, addresses, seed)?;
    system.lists_differ = true;
    system.has_clocks = rng.bool();
    system.run(STEPS_PER_EXECUTION)?;
    replay(rules, system.quorum, &system.trace)
}

#[test]
fn copied_servers_take_only_proved_steps() {
    let rules = rules();
    let counts = check(&rules, Mutants::NONE, 0..300).unwrap();
    println!("{counts:?}");
    let marks = [
        "won token",
        "won lease",
        "caught up",
        "superseded voter",
        "admitted by a rejoin",
        "admitted by a bootstrap",
    ];
    for name in rules.actions.iter().map(|action| action.name.as_str()).chain(marks) {
        assert!(counts.get(name).is_some_and(|times| *times >= 10), "too few of `{name}`: {counts:?}");
    }
    assert!(counts[UNCOVERED_BOOTSTRAP] < 150, "most replays should reach the end: {counts:?}");
}

#[test]
#[ignore = "long: takes about a minute"]
fn many_more_executions_with_copied_servers_take_only_proved_steps() {
    println!("{:?}", check(&rules(), Mutants::NONE, 300..20_000).unwrap());
}

/// Node 0 is copied from host 0 to host 3, and a client acquires the lock on hosts 3 and 1. A client with the
/// old list then tries to acquire it on hosts 0 and 2.
fn original_beside_its_copy(mutants: Mutants, addresses: Addresses) -> Result<System<'static>, String> {
    let mut system = System::with_spares(mutants, 3, addresses, 1)?;
    system.move_node(0)?;
    system.run_whole_join()?;
    assert!(system.acquire(&[3, 1])?.is_some(), "the copy votes");
    system.list[0] = 0;
    system.run_whole_join()?;
    system.acquire(&[0, 2])?;
    Ok(system)
}

#[test]
fn an_original_and_its_copy_have_one_vote() {
    for addresses in [Addresses::Shared, Addresses::Separate] {
        let outcome = |mutants| {
            let system = original_beside_its_copy(mutants, addresses).unwrap();
            (system.holders(), replay(&rules(), system.quorum, &system.trace).err())
        };
        assert_eq!(outcome(Mutants::NONE), (1, None));
        let (holders, error) = outcome(Mutants::only(Mutant::SameGeneration));
        assert!(
            holders == 2 && error.as_ref().is_some_and(|error| error.contains("`close`")),
            "{holders}: {error:?}"
        );
    }
}

#[test]
fn a_copy_whose_claim_reply_is_lost_does_not_keep_its_generation() {
    let mut system = System::with_spares(Mutants::NONE, 5, Addresses::Shared, 1).unwrap();
    (0..2).try_for_each(|position| system.move_node(position)).unwrap();
    system.join().unwrap();
    let claims = |message: &Message| {
        matches!(message.payload, Payload::Command(Command::Join { request: Request::Claim { .. }, .. }))
    };
    system.deliver_all(|message| !claims(message)).unwrap();
    let claim = system.in_flight.remove(0);
    system.deliver(claim, Delivery::ReplyLost).unwrap();
    system.deliver_all(|_| true).unwrap();
    assert!(replay(&rules(), system.quorum, &system.trace).unwrap().contains_key("admit"));
}

/// The code does have two holders when the rules' assumption about bootstraps is violated.
#[test]
fn a_bootstrap_of_copies_founds_a_second_cluster() {
    let mut system = System::with_spares(Mutants::NONE, 3, Addresses::Separate, 1).unwrap();
    (0..2).try_for_each(|position| system.move_node(position)).unwrap();
    system.run_whole_join().unwrap();
    system.acquire(&[3, 4]).unwrap();
    system.list = vec![0, 1, 2];
    system.acquire(&[0, 1]).unwrap();
    assert_eq!(system.holders(), 2);
    assert!(replay(&rules(), system.quorum, &system.trace).unwrap().contains_key(UNCOVERED_BOOTSTRAP));
}
