//! Draws settings at random from those that [`is_reducible`] admits.

use fastrand::Rng;
use redfence_proto::redlock::Mode;

use super::super::is_reducible;
use crate::world::{Faults, Guard, Hint, JoinTask, Property, Settings, Time, Workload};

const JOINERS: [&[JoinTask]; 3] = [&[], &[JoinTask::new(2)], &[JoinTask::new(2), JoinTask::new(3)]];
const GUARDS: [Guard; 4] = [Guard::Open, Guard::Writes, Guard::Claim, Guard::ReadsAndWrites];

/// Reducible settings of this size, without symmetry.
pub(super) fn reducible(nodes: usize, clients: usize, random: &mut Rng) -> Settings {
    loop {
        let settings = Settings { nodes, clients, ..any(random) };
        if is_reducible(&settings, Property::TokenOrder) {
            return settings;
        }
    }
}

/// Each setting that `is_reducible` names varies here. Most draws have few faults, because one fault can turn off the
/// reduction that another one tests.
fn any(random: &mut Rng) -> Settings {
    let ttl = random.u8(2..=5);
    let time = Time::Timed {
        ttl,
        margin: random.u8(..ttl.min(3)),
        fast: random.u8(..ttl.min(3)),
        slow: random.u8(..2),
    };
    let rarity = random.u8(3..=10);
    let mut budget = || if random.u8(..rarity) == 0 { random.u8(1..=2) } else { 0 };
    let faults = Faults {
        pause: budget(),
        partition: budget(),
        delay: budget(),
        crash: budget(),
        jump: budget(),
        evict: budget(),
        stop: budget(),
        clock_back: budget(),
        wipe: budget(),
        restart: budget(),
        extend: budget(),
        ..Faults::NONE
    };
    let has_restart = faults.wipe > 0 || faults.restart > 0;
    let has_joiner = random.u8(..8) < if has_restart { 7 } else { 1 };
    let guard = GUARDS[random.usize(..GUARDS.len())];
    Settings {
        mode: if random.u8(..5) == 0 { Mode::Classic } else { Mode::Fenced },
        time,
        hint: if random.u8(..4) == 0 { Hint::None } else { Hint::Best },
        workload: if random.u8(..8) == 0 { Workload::Nothing } else { Workload::Update(guard) },
        counters: std::array::from_fn(|_| if random.bool() { 0 } else { random.u8(..=3) }),
        abandon: random.bool(),
        release: random.u8(..4) > 0,
        attempts: if random.u8(..3) == 0 { random.u8(2..=3) } else { 1 },
        joiners: JOINERS[if has_joiner { random.usize(1..JOINERS.len()) } else { 0 }],
        snapshots: random.u8(..4) > 0,
        atomic_reads: random.u8(..4) > 0,
        in_turn: random.bool(),
        faults,
        ..Settings::BASIC.plain()
    }
}
