//! Questions about a deployment: the size at which the tests count to 3000, a restart, and a second attempt.

use super::builders::{
    QUESTION, drift, faults, guard, holds, long, reached, scenario, violated_eventually, with_counters,
    with_mutant,
};
use crate::world::Property::{
    Confirm, FenceRefuses, Joined, MutualExclusion, NoLostUpdate, SecondWin, TokenOrder,
};
use crate::world::scenario::Scenario;
use crate::world::{Faults, Guard, JoinTask, Settings};

const FAULTS: Faults = Faults { pause: 1, partition: 1, ..Faults::NONE };

/// The question `--nodes 5 --clients 3 --drift 1 --fault pause --fault partition`.
const DEPLOYMENT: Settings = Settings { nodes: 5, clients: 3, faults: FAULTS, ..drift(QUESTION, 1, 1, 0) };

/// The question `--fault empty-restart --fault pause`.
const EMPTY_RESTART: Settings = Settings {
    joiners: &[JoinTask::new(2)],
    snapshots: true,
    atomic_reads: true,
    in_turn: true,
    ..faults(QUESTION, Faults { pause: 1, wipe: 1, ..Faults::NONE })
};

/// The question `--attempts 2 --fault pause`.
const TWO_ATTEMPTS: Settings =
    Settings { attempts: 2, ..faults(QUESTION, Faults { pause: 1, ..Faults::NONE }) };

pub(super) fn scenarios() -> Vec<Scenario> {
    [five_nodes(), restart_and_retry()].concat()
}

fn restart_and_retry() -> Vec<Scenario> {
    let safe = |goal| {
        [holds(MutualExclusion), holds(TokenOrder), holds(NoLostUpdate), reached(SecondWin), reached(goal)]
    };
    let control = |mutant, name, shows, settings, invariant| {
        with_mutant(mutant, scenario(name, shows, settings, 0, &[violated_eventually(invariant)]))
    };
    vec![
        scenario(
            "fact10-empty-restart",
            "a node restarts empty and rejoins, beside a pause: all three properties hold",
            EMPTY_RESTART,
            1_375_378,
            &safe(Joined),
        ),
        control(
            "no-copy",
            "fact10-no-copy",
            "the same if the rejoin copies no lease: two clients hold the lock",
            EMPTY_RESTART,
            MutualExclusion,
        ),
        scenario(
            "fact11-two-attempts",
            "two attempts of each client, and a pause: all three properties hold",
            TWO_ATTEMPTS,
            682_230,
            &safe(Confirm),
        ),
        control(
            "no-write-back",
            "fact11-no-write-back",
            "the same without the confirm round: tokens are out of order",
            TWO_ATTEMPTS,
            TokenOrder,
        ),
    ]
}

fn five_nodes() -> Vec<Scenario> {
    let safe = [
        holds(MutualExclusion),
        holds(TokenOrder),
        holds(NoLostUpdate),
        reached(SecondWin),
        reached(FenceRefuses),
    ];
    vec![
        scenario(
            "fact9-five-nodes",
            "five nodes and three clients under clock drift, a pause and a partition: all three properties hold",
            DEPLOYMENT,
            230_483,
            &safe,
        ),
        scenario(
            "fact9-no-fence",
            "the same if the store checks no token: an update is lost",
            guard(DEPLOYMENT, Guard::Open),
            0,
            &[violated_eventually(NoLostUpdate)],
        )
        .excluded_by("protected-writes"),
        scenario(
            "fact9-small-margin",
            "the same with a margin below the drift: two holders",
            drift(DEPLOYMENT, 0, 1, 0),
            0,
            &[violated_eventually(MutualExclusion)],
        )
        .excluded_by("steady-clocks"),
        long(scenario(
            "fact9-unequal-counters",
            "five nodes and three clients from counters 2,0,0,0,0: all three properties hold",
            with_counters(DEPLOYMENT, [2, 0, 0, 0, 0]),
            2_928_885,
            &safe,
        )),
        long(
            scenario(
                "fact9-clock-jump",
                "five nodes and three clients with a clock jump instead of drift: two holders, but no lost update",
                faults(drift(DEPLOYMENT, 1, 0, 0), Faults { jump: 1, ..FAULTS }),
                6_952_293,
                &[violated_eventually(MutualExclusion), holds(TokenOrder), holds(NoLostUpdate), reached(FenceRefuses)],
            )
            .excluded_by("steady-clocks"),
        ),
    ]
}
