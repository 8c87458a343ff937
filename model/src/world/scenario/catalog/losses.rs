//! The outcome of a release (`R31`): it reports a loss only if the lease had ended before.

use super::builders::{faults, holds, reached, scenario, violated};
use super::joins::ONE_JOINER;
use super::leases::{A, ALL_NODES, HELD, NONE, PORTABLE, WIPE, agent, begin, caught_mutant, hand_over};
use crate::world::Move::{Do, Serve};
use crate::world::Property::{Ended, Finality, MissedKeyEnds, TrueLoss};
use crate::world::scenario::Scenario;
use crate::world::{Action, Faults, Reduction, Settings, Stateless};

pub(super) fn scenarios() -> Vec<Scenario> {
    let lossy = Faults { loss: 2, repeat: 1, ..NONE };
    let judged = Settings {
        judges_releases: true,
        release_rounds: 2,
        reduction: Reduction::None,
        joiners: &[],
        ticks: 1,
        ..HELD
    };
    let by_holder = Settings { release: true, ..faults(judged, lossy) };
    let by_owner = Settings {
        clients: 2,
        agents: 1,
        portable: true,
        prefix: const { &[begin(A), Serve(A, &[0, 1]), Do(Action::GiveUp { client: A, node: 2 }), hand_over()] },
        ..faults(judged, Faults { end: 1, loss: 3, ..lossy })
    };
    let rejoined = Settings {
        joiners: ONE_JOINER,
        atomic_reads: true,
        ticks: 0,
        ..faults(by_owner, Faults { end: 1, loss: 1, ..WIPE })
    };
    let beside_heartbeat = Settings {
        clients: 3,
        agents: 2,
        prefix: PORTABLE.prefix,
        ticks: 0,
        ..faults(by_owner, Faults { end: 1, renew: 1, ..NONE })
    };
    // B's heartbeat is answered, and its request to node 2 is still on its way.
    let after_heartbeat = Settings {
        prefix: const {
            &[begin(A), Serve(A, ALL_NODES), hand_over(), agent(1, Stateless::Renew(2)), Serve(1, &[0, 1])]
        },
        ..beside_heartbeat
    };
    let on_one_host = Settings {
        one_host: true,
        ..faults(beside_heartbeat, Faults { end: 1, renew: 1, verify: 1, loss: 1, ..NONE })
    };
    // The TTL is two ticks, so the keys can expire while the release is under way.
    let expiring = Settings { ticks: 3, ..faults(by_holder, Faults { loss: 1, ..NONE }) };
    let expiring_by_owner = Settings { ticks: 3, ..faults(by_owner, Faults { end: 1, loss: 1, ..NONE }) };
    // B's release has finished without reaching node 2. The ticks are one TTL, so only an extension keeps that key.
    let missed = Settings {
        release_rounds: 1,
        ticks: 2,
        prefix: const {
            &[
                begin(A),
                Serve(A, ALL_NODES),
                hand_over(),
                agent(1, Stateless::Release),
                Serve(1, &[0, 1]),
                Do(Action::GiveUp { client: 1, node: 2 }),
            ]
        },
        ..faults(beside_heartbeat, Faults { end: 1, renew: 1, loss: 1, ..NONE })
    };
    vec![
        scenario(
            "r14-holder-release",
            "replies to a holder's release are lost, and requests repeated: it reports no false loss",
            by_holder,
            39_406,
            &[holds(TrueLoss)],
        ),
        scenario(
            "r14-portable-release",
            "the same for a release by owner value, which does not know where the keys are",
            by_owner,
            16_990,
            &[holds(TrueLoss), reached(Ended)],
        ),
        caught_mutant(
            "m-repetition-refutes",
            "a repeated release finds no key, and reports a loss",
            by_owner,
            (TrueLoss, 15),
        ),
        scenario(
            "r14-expiry-during-release",
            "a valid lease expires while its holder's release is under way: the outcome is unknown, and no loss",
            expiring,
            5_669,
            &[holds(TrueLoss)],
        ),
        caught_mutant(
            "m-expiry-refutes",
            "a release finds that the keys have expired on its way, and reports a loss",
            expiring,
            (TrueLoss, 12),
        ),
        scenario(
            "r14-expiry-by-owner",
            "a release by owner value alone knows no deadline, so it takes such an expiry for an earlier loss",
            expiring_by_owner,
            0,
            &[violated(TrueLoss, 14)],
        )
        .excluded_by("known-deadline"),
        scenario(
            "r14-missed-key",
            "a finished release has missed a node: a heartbeat that meets its tombstone removes the key there",
            missed,
            6_332,
            &[holds(MissedKeyEnds), reached(Ended)],
        ),
        caught_mutant(
            "m-missed-key-stays",
            "the heartbeat leaves that key to the finished release: it fails, but the key outlives its TTL",
            missed,
            (MissedKeyEnds, 20),
        ),
        scenario(
            "r14-rejoin-during-release",
            "a rejoin drops a lease whose release has reached only one node: the others report a loss",
            rejoined,
            0,
            &[violated(TrueLoss, 23)],
        )
        .excluded_by("undisturbed-releases"),
        scenario(
            "r14-own-heartbeat",
            "a heartbeat meets the tombstone of its own host's release, and removes no key before that release has its outcome",
            on_one_host,
            319_375,
            &[holds(TrueLoss), holds(Finality), reached(Ended)],
        ),
        scenario(
            "r14-answered-heartbeat",
            "a heartbeat that has been answered meets the tombstone of another host's release, and removes no key",
            after_heartbeat,
            90,
            &[holds(TrueLoss), holds(Finality), reached(Ended)],
        ),
        scenario(
            "r14-heartbeat-during-release",
            "another host's heartbeat meets the release's tombstone and removes the other keys, so the release reports a loss",
            beside_heartbeat,
            0,
            &[violated(TrueLoss, 23)],
        )
        .excluded_by("undisturbed-releases"),
    ]
}
