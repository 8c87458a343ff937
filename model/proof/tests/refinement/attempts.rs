//! Feeds arbitrary replies to single attempts. Every win that they report must be a win of the rules.

use std::time::Duration;

use fastrand::Rng;
use redfence_proof::rules::Rules;
use redfence_proof::world::World;
use redfence_proto::mutant::Mutants;
use redfence_proto::redlock::{Config, Event, Input, Mode, Operation, Output, Reply, Session};
use redfence_proto::wait::retry::Backoff;
use redfence_proto::{Drift, NodeId, Quorum, Round, Timestamp, Ttl, Vote};

use crate::token_rules::{ensure, index, owner, to_i64};

/// The epochs that occur in votes.
const EPOCHS: [u64; 2] = [1, 2];

/// The session configuration of these tests.
pub(crate) fn config(quorum: Quorum, mutants: Mutants) -> Config {
    let millis = Duration::from_millis;
    Config {
        quorum,
        mode: Mode::Fenced,
        ttl: Ttl::from_millis(50).expect("a TTL"),
        drift: Drift::default(),
        node_timeout: millis(40),
        extend: None,
        extend_slack: Duration::ZERO,
        release_backoff: Backoff { initial: millis(1), max: millis(9) },
        release_rounds: 2,
        mutants,
    }
}

/// Whether, by the rules, a quorum has voted for this attempt and token in one epoch.
pub(crate) fn has_won(
    world: &World<'_>,
    quorum: Quorum,
    attempt: usize,
    token: u64,
    epochs: impl IntoIterator<Item = i64>,
) -> Result<bool, String> {
    let a = index(attempt);
    let v = to_i64(token);
    for epoch in epochs {
        let voters = (0..quorum.nodes()).map(index).filter(|&n| world.value("said", &[a, n, v, epoch]) != 0);
        let nodes = voters.fold(0_i64, |nodes, node| nodes | 1 << node);
        if nodes.count_ones() as usize >= quorum.needed() && world.is("won", &[a, v, epoch, nodes])? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Runs this many attempts, and returns how many won.
pub(crate) fn check(rules: &Rules, mutants: Mutants, seed: u64, attempts: usize) -> Result<usize, String> {
    let mut rng = Rng::with_seed(seed);
    let mut wins = 0;
    for attempt in 0..attempts {
        let won =
            check_one(rules, mutants, &mut rng).map_err(|error| format!("attempt {attempt}: {error}"))?;
        wins += usize::from(won);
    }
    Ok(wins)
}

fn check_one(rules: &Rules, mutants: Mutants, rng: &mut Rng) -> Result<bool, String> {
    let quorum = Quorum::of([3, 4, 5, 7][rng.usize(..4)]);
    let config = config(quorum, mutants);
    let mut world = World::new(rules, &[("Node", quorum.nodes()), ("Attempt", 1), ("Epoch", 3)]);
    let mut out = Vec::new();
    let mut won = false;
    let mut now = 0;
    let mut rounds = vec![Round::Grant, Round::Grant, Round::Confirm];
    let mut session: Session = Session::new(&config, owner(0), 0, Timestamp::ORIGIN, &mut out);
    for _ in 0..30 {
        for output in out.drain(..) {
            match output {
                Output::Event(Event::Acquired { token, .. }) => {
                    let token = token.ok_or("won without a token")?.get();
                    let is_win = has_won(&world, quorum, 0, token, EPOCHS.map(to_i64))?;
                    ensure(is_win, || {
                        format!("{token} is not won: {:?}", world.points("said").collect::<Vec<_>>())
                    })?;
                    won = true;
                }
                Output::Send { round, operation, .. } => {
                    check_operation(round, operation)?;
                    rounds.push(round);
                }
                _ => {}
            }
        }
        now += rng.u64(..2);
        let now = Timestamp::from_millis(now);
        if won && rng.u8(..6) == 0 {
            session.handle(&config, now, Input::Extend { ttl: config.ttl }, &mut out);
            continue;
        }
        let node = rng.usize(..quorum.nodes());
        let round = rounds[rng.usize(..rounds.len())];
        let epoch = EPOCHS[rng.usize(..6) / 5];
        let reply = match rng.u8(..16) {
            0 => Reply::Taken { counter: rng.u64(..4) },
            1 if round.sets_key() => Reply::Tombstone,
            1 => Reply::NotMine,
            2 => Reply::Unknown,
            3 => Reply::NoVote,
            4 => Reply::Extended,
            _ if matches!(round, Round::Extend(_)) => Reply::Held { remaining_ttl: 50, epoch: Some(epoch) },
            _ if round == Round::Release => Reply::Ended { remaining_ttl: Some(50), epoch: Some(epoch) },
            _ => Reply::Vote(Vote { counter: 1 + rng.u64(..6) / 4, epoch }),
        };
        if let Reply::Vote(vote) = reply {
            world.set("said", &[0, index(node), to_i64(vote.counter), to_i64(vote.epoch)], 1);
        }
        session.handle(&config, now, Input::Reply { node: NodeId::new(node), round, reply }, &mut out);
    }
    Ok(won)
}

/// Checks that an operation has the attempt's owner, and is of the kind that belongs to its round.
fn check_operation(round: Round, operation: Operation) -> Result<(), String> {
    let matches_round = matches!(
        (round, operation),
        (Round::Grant, Operation::Acquire { .. })
            | (Round::Restore(_), Operation::Restore { .. })
            | (Round::Confirm, Operation::Confirm { .. })
            | (Round::Extend(_), Operation::Renew { .. })
            | (Round::Release, Operation::Release { .. } | Operation::End { .. })
    );
    ensure(matches_round && operation.owner() == owner(0), || format!("{round:?} asks {operation:?}"))
}
