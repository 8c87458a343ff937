//! Single attempts that hear anything from anybody: what they believe to have won must be a win all
//! the same.

use std::time::Duration;

use fastrand::Rng;
use redfence_proof::rules::Rules;
use redfence_proof::world::World;
use redfence_proto::mutant::Mutants;
use redfence_proto::retry::Backoff;
use redfence_proto::session::{Config, Event, Mode};
use redfence_proto::{
    Drift, Input, NodeId, Output, Quorum, Reply, Request, Round, Session, Stand, Timestamp, Ttl,
};

use crate::mirror::{ensure, index, number, owner};

/// The epochs that nodes tell.
const EPOCHS: [u64; 2] = [1, 2];

/// What every attempt of these tests goes by.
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

/// Whether a quorum has told the attempt this number with one epoch, as the description says it.
pub(crate) fn has_won(
    world: &World<'_>,
    quorum: Quorum,
    attempt: usize,
    token: u64,
    epochs: impl IntoIterator<Item = i64>,
) -> Result<bool, String> {
    let (a, v) = (index(attempt), number(token));
    for epoch in epochs {
        let told = (0..quorum.nodes()).map(index).filter(|&n| world.value("said", &[a, n, v, epoch]) != 0);
        let nodes = told.fold(0_i64, |nodes, node| nodes | 1 << node);
        if nodes.count_ones() as usize >= quorum.needed() && world.is("won", &[a, v, epoch, nodes])? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Runs so many attempts; says how many have won.
pub(crate) fn check(rules: &Rules, mutants: Mutants, seed: u64, attempts: usize) -> Result<usize, String> {
    let mut dice = Rng::with_seed(seed);
    let mut wins = 0;
    for attempt in 0..attempts {
        let won =
            check_one(rules, mutants, &mut dice).map_err(|error| format!("attempt {attempt}: {error}"))?;
        wins += usize::from(won);
    }
    Ok(wins)
}

fn check_one(rules: &Rules, mutants: Mutants, dice: &mut Rng) -> Result<bool, String> {
    let quorum = Quorum::of([3, 4, 5, 7][dice.usize(..4)]);
    let config = config(quorum, mutants);
    let mut world = World::new(rules, &[("Node", quorum.nodes()), ("Attempt", 1), ("Epoch", 3)]);
    let (mut out, mut won, mut now) = (Vec::new(), false, 0);
    let mut rounds = vec![Round::Grant, Round::Grant, Round::Confirm];
    let mut session: Session = Session::new(&config, owner(0), 0, Timestamp::ORIGIN, &mut out);
    for _ in 0..30 {
        for output in out.drain(..) {
            match output {
                Output::Event(Event::Acquired { token, .. }) => {
                    let token = token.ok_or("won without a token")?.get();
                    let is_win = has_won(&world, quorum, 0, token, EPOCHS.map(number))?;
                    ensure(is_win, || {
                        format!("{token} is not won: {:?}", world.points("said").collect::<Vec<_>>())
                    })?;
                    won = true;
                }
                Output::Send { round, request, .. } => {
                    asks_what_it_may(round, request)?;
                    rounds.push(round);
                }
                Output::Event(_) => {}
            }
        }
        now += dice.u64(..2);
        let now = Timestamp::from_millis(now);
        if won && dice.u8(..6) == 0 {
            session.handle(&config, now, Input::Extend { ttl: config.ttl }, &mut out);
            continue;
        }
        let node = dice.usize(..quorum.nodes());
        let reply = match dice.u8(..16) {
            0 => Reply::Taken { number: dice.u64(..4) },
            1 => Reply::NotMine,
            2 => Reply::Unknown,
            3 => Reply::Empty,
            4 => Reply::Extended,
            _ => Reply::Mine(Stand { number: 1 + dice.u64(..6) / 4, epoch: EPOCHS[dice.usize(..6) / 5] }),
        };
        if let Reply::Mine(stand) = reply {
            world.set("said", &[0, index(node), number(stand.number), number(stand.epoch)], 1);
        }
        let round = rounds[dice.usize(..rounds.len())];
        session.handle(&config, now, Input::Reply { node: NodeId::new(node), round, reply }, &mut out);
    }
    Ok(won)
}

/// Its own owner, and the request that the round is named after.
fn asks_what_it_may(round: Round, request: Request) -> Result<(), String> {
    let fits = matches!(
        (round, request),
        (Round::Grant | Round::Restore(_), Request::Acquire { .. })
            | (Round::Confirm, Request::Confirm { .. })
            | (Round::Extend(_), Request::Extend { .. })
            | (Round::Release, Request::Release { .. })
    );
    ensure(fits && request.owner() == Some(owner(0)), || format!("{round:?} asks {request:?}"))
}
