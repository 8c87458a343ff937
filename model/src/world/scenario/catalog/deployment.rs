//! Scenarios of five nodes and three clients, the size at which the tests count to 3000.

use super::builders::{
    QUESTION, drift, faults, guard, holds, long, reached, scenario, violated_eventually, with_counters,
};
use crate::world::Property::{FenceRefuses, MutualExclusion, NoLostUpdate, SecondWin, TokenOrder};
use crate::world::scenario::Scenario;
use crate::world::{Faults, Guard, Settings};

const FAULTS: Faults = Faults { pause: 1, partition: 1, ..Faults::NONE };

/// The question `--nodes 5 --clients 3 --drift 1 --fault pause --fault partition`.
const DEPLOYMENT: Settings = Settings { nodes: 5, clients: 3, faults: FAULTS, ..drift(QUESTION, 1, 1, 0) };

pub(super) fn scenarios() -> Vec<Scenario> {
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
