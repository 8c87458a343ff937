//! Leases across restarts (`R11`, `R15`, `R21`, `R22`): copying, stateless rounds, breaks, the quarantine
//! and replaced nodes.
//!
//! Most scenarios begin with a held lease. Instead of running a rival client, they check `no-free-quorum`.
//! Each mutant uses the settings of the scenario that shows the shipped rule to be safe.

use super::builders::{FENCED, faults, holds, long, reached, scenario, violated, with_mutant};
use super::joins::{ONE_JOINER, THREE_JOINERS, TWO_JOINERS};
use crate::world::Move::{Do, Join, Serve};
use crate::world::Property::{
    self, Conflict, Ended, Extended, Finality, Joined, MutualExclusion, NoFreeQuorum, Promised, Quarantined,
    QuorumLocked, Recoverable, Restored, StaysReleased, Survives,
};
use crate::world::scenario::Scenario;
use crate::world::{
    Action, Faults, JoinTask, Move, Reduction, Settings, Stateless, Time, Topology, Workload,
};

pub(super) const NONE: Faults = Faults::NONE;
pub(super) const WIPE: Faults = Faults { wipe: 1, ..NONE };

pub(super) const A: u8 = 0;
pub(super) const B: u8 = 1;
pub(super) const ALL_NODES: &[u8] = &[0, 1, 2];

pub(super) const fn begin(client: u8) -> Move {
    Do(Action::Begin { client, hint: 0, slow: 0 })
}

pub(super) const fn agent(client: u8, round: Stateless) -> Move {
    Do(Action::Stateless { client, round, slow: 0 })
}

pub(super) const fn hand_over() -> Move {
    Do(Action::HandOver(A))
}

pub(super) const fn wipe(node: u8) -> Move {
    Do(Action::Wipe(node))
}

/// Client A holds the lock on nodes 0 and 1, and its request to node 2 is on its way. One node may lose its
/// data. No time passes, as within a long TTL.
pub(super) const HELD: Settings = Settings {
    clients: 1,
    time: Time::Timed { ttl: 2, margin: 0, fast: 0, slow: 0 },
    ticks: 0,
    workload: Workload::Nothing,
    release: false,
    prefix: &[begin(A), Serve(A, &[0, 1])],
    joiners: ONE_JOINER,
    snapshots: true,
    ..faults(FENCED, WIPE)
};

/// Like `HELD`, but A's lease is portable and on all nodes. B is an agent, which acts on it by owner value.
pub(super) const PORTABLE: Settings = Settings {
    clients: 2,
    agents: 1,
    portable: true,
    prefix: &[begin(A), Serve(A, ALL_NODES), hand_over()],
    atomic_reads: true,
    ..HELD
};

/// Joiners that do not overlap.
const SEQUENTIAL_JOINS: Settings = Settings { atomic_reads: true, in_turn: true, ..HELD };

pub(super) fn scenarios() -> Vec<Scenario> {
    [copies(), rounds(), breaks_and_releases(), bootstraps(), replacements()].concat()
}

/// A scenario named `m-MUTANT`, in which that mutant must violate the given property in the given number of
/// steps.
pub(super) fn caught_mutant(
    name: &'static str,
    shows: &'static str,
    settings: Settings,
    violation: (Property, usize),
) -> Scenario {
    let mutant = name.strip_prefix("m-").expect("the name of a mutant's scenario");
    with_mutant(mutant, scenario(name, shows, settings, 0, &[violated(violation.0, violation.1)]))
}

fn copies() -> Vec<Scenario> {
    let copied = Settings {
        prefix: const { &[begin(A)] },
        snapshots: false,
        ticks: 2,
        ..faults(HELD, Faults { joiner_loss: 1, ..WIPE })
    };
    // A's tombstone precedes B's key in the index.
    let paged = Settings {
        clients: 3,
        page: 1,
        atomic_reads: false,
        prefix: const {
            &[
                begin(A),
                Serve(A, ALL_NODES),
                hand_over(),
                agent(2, Stateless::Break),
                Serve(2, &[1]),
                Serve(2, &[0]),
                begin(B),
                Serve(B, &[0, 1]),
            ]
        },
        ..faults(PORTABLE, Faults { breaks: 1, ..WIPE })
    };
    let conflict = Settings {
        clients: 2,
        abandon: true,
        joiners: TWO_JOINERS,
        prefix: const { &[begin(B), Serve(B, &[0, 1]), begin(A), Serve(A, &[2])] },
        ..faults(SEQUENTIAL_JOINS, Faults { wipe: 2, ..NONE })
    };
    let rolling = Settings {
        joiners: THREE_JOINERS,
        roster: true,
        ticks: 2,
        prefix: const { &[begin(A), Serve(A, ALL_NODES), wipe(0), Join(0), wipe(1), Join(1), wipe(2)] },
        ..faults(SEQUENTIAL_JOINS, Faults { wipe: 3, extend: 1, ..NONE }).plain()
    };
    vec![
        scenario(
            "r6-copy",
            "a node loses its data during or after an acquisition; every request of the rejoin is a step, and one may be late",
            copied,
            326_520,
            &[holds(NoFreeQuorum), reached(Survives)],
        ),
        caught_mutant("m-no-copy", "a rejoin copies no lease", HELD, (NoFreeQuorum, 22)),
        caught_mutant(
            "m-one-absence-refutes",
            "a rejoin drops a lease that one node lacks",
            HELD,
            (NoFreeQuorum, 22),
        ),
        scenario(
            "r6-two-rejoins",
            "two rejoins overlap while a lease is held",
            Settings { joiners: TWO_JOINERS, atomic_reads: true, ..HELD },
            2_031,
            &[holds(NoFreeQuorum), reached(Survives)],
        ),
        scenario(
            "r6-five-nodes",
            "a lease on three of five nodes, of which two lose their data",
            Settings {
                nodes: 5,
                prefix: const { &[begin(A), Serve(A, ALL_NODES)] },
                ..faults(SEQUENTIAL_JOINS, Faults { wipe: 2, ..NONE })
            },
            1_270,
            &[holds(NoFreeQuorum), reached(Survives)],
        ),
        scenario(
            "r7-pages",
            "pages of one entry, while a tombstone and a key are still being written",
            paged,
            1_829,
            &[holds(NoFreeQuorum), reached(Survives)],
        ),
        caught_mutant("m-first-page-only", "a rejoin reads only the first page", paged, (NoFreeQuorum, 30)),
        scenario(
            "r8-conflict",
            "the sources have keys of two owners: the conflict value protects the holder, also through a second rejoin",
            conflict,
            23_878,
            &[holds(NoFreeQuorum), holds(MutualExclusion), reached(Conflict)],
        ),
        caught_mutant(
            "m-conflict-picks-one",
            "a rejoin copies one of two owners, who then releases its key",
            conflict,
            (NoFreeQuorum, 24),
        ),
        scenario(
            "r9-rolling-restart",
            "all nodes lose their data in turn: the lease keeps a quorum, and is extended",
            rolling,
            7_388,
            &[holds(QuorumLocked), holds(NoFreeQuorum), reached(Survives), reached(Extended)],
        ),
        scenario(
            "r9-recoverable",
            "after any two restarts and a rejoin that dies at any step, one more rejoin makes all nodes vote",
            Settings { atomic_reads: true, ..faults(HELD, Faults { restart: 1, joiner_crash: 1, ..WIPE }) },
            957,
            &[holds(Recoverable), reached(Survives)],
        ),
    ]
}

fn rounds() -> Vec<Scenario> {
    let longer = Settings { extended_ttl: 4, ticks: 2, ..SEQUENTIAL_JOINS };
    let extended = faults(longer, Faults { extend: 1, ..WIPE });
    let portable = Settings { extended_ttl: 4, ticks: 2, ..PORTABLE };
    let overlapping = Settings {
        clients: 3,
        agents: 2,
        joiners: &[],
        prefix: const {
            &[
                begin(A),
                Serve(A, &[0, 1]),
                Do(Action::GiveUp { client: A, node: 2 }),
                hand_over(),
                agent(1, Stateless::Renew(4)),
            ]
        },
        ..faults(portable, Faults { renew: 2, loss: 1, ..NONE })
    };
    let drifting =
        Settings { time: Time::Timed { ttl: 3, margin: 1, fast: 1, slow: 0 }, ticks: 3, ..portable };
    vec![
        scenario(
            "r10-extension",
            "the holder extends to a longer TTL while a node loses its data and rejoins",
            extended,
            63_964,
            &[holds(NoFreeQuorum), reached(Extended), reached(Restored), reached(Survives)],
        ),
        caught_mutant(
            "m-extension-ignores-epoch",
            "replies to a holder's extension count together whatever their epochs",
            extended,
            (NoFreeQuorum, 24),
        ),
        scenario(
            "r10-heartbeat",
            "the same for a heartbeat with either TTL by another process",
            faults(portable, Faults { renew: 1, ..WIPE }),
            42_450,
            &[holds(NoFreeQuorum), reached(Promised), reached(Survives)],
        ),
        scenario(
            "r10-check",
            "a check reports the validity of a lease while a node loses its data and rejoins",
            faults(portable, Faults { verify: 1, ..WIPE }),
            14_679,
            &[holds(NoFreeQuorum), reached(Promised), reached(Survives)],
        ),
        scenario(
            "r10-heartbeat-drift",
            "a heartbeat and a rejoin on nodes whose clocks run fast",
            faults(drifting, Faults { renew: 1, ..WIPE }),
            224_463,
            &[holds(NoFreeQuorum), reached(Promised), reached(Survives)],
        ),
        scenario(
            "r10-old-dump",
            "a heartbeat with either TTL, while a node loads a dump of any age and rejoins",
            faults(portable, Faults { renew: 1, rollback: 1, ..NONE }),
            204_960,
            &[holds(NoFreeQuorum), reached(Promised), reached(Survives)],
        ),
        long(scenario(
            "r10-two-rejoins",
            "a node extends the key to a longer TTL and loses its data, and two rejoins overlap the rest of that round",
            Settings {
                joiners: TWO_JOINERS,
                in_turn: false,
                prefix: const { &[begin(A), Serve(A, ALL_NODES), Do(Action::Extend(A)), Serve(A, &[0]), wipe(0)] },
                ..extended
            },
            868_959,
            &[holds(NoFreeQuorum), reached(Extended), reached(Survives)],
        )),
        long(scenario(
            "r10-bootstrap",
            "the holder extends to a longer TTL while two nodes restart, one with its data, and all bootstrap",
            faults(longer, Faults { extend: 1, restart: 1, ..WIPE }),
            1_173_597,
            &[holds(NoFreeQuorum), reached(Extended), reached(Quarantined), reached(Survives)],
        )),
        scenario(
            "r10-two-heartbeats",
            "two processes extend one lease at once, with different TTLs, and restore a missing key",
            overlapping,
            203_349,
            &[holds(QuorumLocked), reached(Promised), reached(Restored)],
        ),
    ]
}

fn breaks_and_releases() -> Vec<Scenario> {
    let broken = faults(PORTABLE, Faults { breaks: 1, renew: 1, loss: 1, ..WIPE });
    let with_holder = Settings {
        portable: false,
        joiners: &[],
        prefix: const {
            &[
                begin(A),
                Do(Action::Execute { client: A, node: 0, early: 0 }),
                Do(Action::Repeat { client: A, node: 0 }),
                Serve(A, ALL_NODES),
            ]
        },
        ..faults(PORTABLE, Faults { breaks: 1, extend: 2, repeat: 1, ..NONE })
    };
    let released = Settings {
        clients: 3,
        agents: 2,
        joiners: &[],
        prefix: const {
            &[begin(A), Serve(A, ALL_NODES), hand_over(), Do(Action::Evict(0)), agent(1, Stateless::Renew(2))]
        },
        ..faults(PORTABLE, Faults { end: 1, renew: 1, verify: 1, evict: 1, ..NONE })
    };
    let missed = Settings {
        release: true,
        reduction: Reduction::None,
        joiners: TWO_JOINERS,
        prefix: const {
            &[
                begin(A),
                Serve(A, ALL_NODES),
                Do(Action::Release(A)),
                Do(Action::GiveUp { client: A, node: 2 }),
                Serve(A, &[0, 1]),
            ]
        },
        ..faults(SEQUENTIAL_JOINS, Faults { wipe: 2, loss: 1, ..NONE })
    };
    vec![
        scenario(
            "r11-break",
            "a break may miss a node and span a rejoin: once it has succeeded, no heartbeat wins",
            broken,
            85_740,
            &[holds(Finality), reached(Ended), reached(Joined)],
        ),
        caught_mutant(
            "m-break-ignores-epoch",
            "a break succeeds with tombstones of two epochs",
            broken,
            (Finality, 30),
        ),
        caught_mutant(
            "m-tombstone-not-copied",
            "a rejoin copies a broken lease, and no tombstone",
            broken,
            (Finality, 30),
        ),
        scenario(
            "r11-break-of-a-holder",
            "a holder cannot undo a break by extending, by restoring keys, or by a grant that arrives twice",
            with_holder,
            6_709,
            &[holds(Finality), reached(Ended)],
        ),
        caught_mutant(
            "m-tombstone-ignored",
            "a late grant and an extension ignore the tombstone",
            with_holder,
            (Finality, 19),
        ),
        scenario(
            "r11-portable-release",
            "one process releases a portable lease while another extends it and restores a key: no later check wins",
            released,
            29_681,
            &[holds(Finality), reached(Ended), reached(Restored)],
        ),
        scenario(
            "r11-missed-release",
            "a holder's release misses a node, and two nodes then lose their data: the lease does not return",
            missed,
            322,
            &[holds(StaysReleased), reached(Joined)],
        ),
        with_mutant(
            "tombstone-not-copied",
            scenario(
                "r11-missed-release-returns",
                "the same where rejoins ignore tombstones: the key returns to a quorum",
                missed,
                0,
                &[violated(StaysReleased, 27)],
            ),
        ),
    ]
}

fn bootstraps() -> Vec<Scenario> {
    let data_kept = Settings { cap: 1, ticks: 1, ..faults(SEQUENTIAL_JOINS, Faults { restart: 1, ..WIPE }) };
    let lost =
        Settings { total_loss: true, ticks: 2, ..faults(SEQUENTIAL_JOINS, Faults { wipe: 2, ..NONE }) };
    // A joiner that waits ends, so the second stands for the first after its pause.
    let flushed = Settings {
        roll_call: true,
        joiners: TWO_JOINERS,
        prefix: const { &[begin(A), Serve(A, ALL_NODES), wipe(0), wipe(1), wipe(2)] },
        ..faults(lost, Faults { wipe: 3, ..NONE })
    };
    let repeated_loss = Settings {
        joiners: THREE_JOINERS,
        prefix: const {
            &[begin(A), Serve(A, &[0, 1]), wipe(0), wipe(1), Join(0), Serve(A, &[2]), wipe(0), Join(1)]
        },
        ..faults(lost, Faults { wipe: 4, ..NONE })
    };
    // A is granted in two epochs, and has not received the second grant when B wins.
    let late = Settings {
        clients: 2,
        joiners: TWO_JOINERS,
        ticks: 0,
        prefix: const {
            &[
                begin(A),
                Serve(A, &[0]),
                wipe(0),
                Join(0),
                Do(Action::Execute { client: A, node: 1, early: 0 }),
                begin(B),
                Serve(B, &[0, 2]),
                wipe(0),
                wipe(2),
            ]
        },
        ..faults(lost, Faults { wipe: 3, ..NONE })
    };
    vec![
        scenario(
            "r12-bootstrap",
            "two nodes restart, one with its data: a bootstrap copies a lease that is longer than the quarantine",
            data_kept,
            2_034,
            &[holds(NoFreeQuorum), reached(Quarantined), reached(Survives)],
        ),
        caught_mutant(
            "m-bootstrap-prunes-by-count",
            "a bootstrap drops a lease that two nodes lack",
            data_kept,
            (NoFreeQuorum, 24),
        ),
        scenario(
            "r12-quarantine",
            "every node of a lease loses its data: the quarantine refuses new locks until the lease has ended",
            lost,
            18_642,
            &[holds(NoFreeQuorum), reached(Quarantined)],
        ),
        caught_mutant("m-no-quarantine", "a bootstrap sets no quarantine", lost, (NoFreeQuorum, 20)),
        scenario(
            "r12-roll-call",
            "every node is flushed under a holder: a client that never saw them waits until the lease has ended",
            flushed,
            209,
            &[holds(NoFreeQuorum)],
        ),
        scenario(
            "r12-late-roll-call",
            "the flushed nodes answer a probe in time, but not its roll call: the client waits as for a holder",
            Settings { late_roll_call: true, ..flushed },
            209,
            &[holds(NoFreeQuorum)],
        ),
        caught_mutant(
            "m-no-roll-call",
            "a bootstrap ignores a connected holder",
            flushed,
            (NoFreeQuorum, 21),
        ),
        caught_mutant(
            "m-page-without-vote",
            "a node that has lost its data since the raise counts as a source",
            lost,
            (NoFreeQuorum, 15),
        ),
        scenario(
            "r12-quarantine-copied",
            "two nodes lose their data again during the quarantine, and their rejoins copy it",
            repeated_loss,
            478,
            &[holds(NoFreeQuorum), reached(Quarantined), reached(Joined)],
        ),
        caught_mutant(
            "m-quarantine-not-copied",
            "a rejoin does not copy the quarantine",
            repeated_loss,
            (NoFreeQuorum, 43),
        ),
        scenario(
            "r12-confirm-at-a-copy",
            "a bootstrap spreads the key of an unfinished attempt, whose confirms do not count in the quarantine",
            late,
            7_566,
            &[holds(MutualExclusion), reached(Quarantined), reached(Joined)],
        ),
        caught_mutant(
            "m-confirm-counts-copy",
            "a confirm counts at a node that has only a copy of the key",
            late,
            (MutualExclusion, 45),
        ),
    ]
}

/// A joiner with the list of client A.
const fn old_list(epoch: u8) -> JoinTask {
    JoinTask { list: 0b0111, ..JoinTask::new(epoch) }
}

/// A joiner with the list of client B.
const fn new_list(epoch: u8) -> JoinTask {
    JoinTask { list: 0b1011, ..JoinTask::new(epoch) }
}

fn replacements() -> Vec<Scenario> {
    let replaced = Settings {
        nodes: 4,
        clients: 2,
        topology: Topology::Replaced,
        roster: true,
        fresh: true,
        joiners: const { &[old_list(2), new_list(3), old_list(4), new_list(5)] },
        prefix: const { &[Join(0), Join(1)] },
        ..faults(SEQUENTIAL_JOINS, NONE).plain()
    };
    // The nodes have no seats yet, as after an upgrade. A's lease needs node 2, and B is its agent.
    let racing = Settings {
        agents: 1,
        fresh: false,
        in_turn: false,
        joiners: const { &[new_list(2), old_list(3)] },
        prefix: const { &[begin(A), Serve(A, &[0, 2])] },
        ..faults(replaced, Faults { renew: 1, ..NONE })
    };
    vec![
        scenario(
            "r13-replaced-node",
            "node 3 has replaced node 2, which still runs; clients and joiners use both lists: never two holders",
            replaced,
            109_923,
            &[holds(MutualExclusion), holds(NoFreeQuorum), reached(Joined)],
        ),
        caught_mutant(
            "m-replaced-node-raised",
            "a replaced node is raised like any other voter",
            replaced,
            (NoFreeQuorum, 30),
        ),
        scenario(
            "r13-replacement",
            "on nodes without seats, the replacement overlaps a rejoin with the old list and a heartbeat with the new one",
            racing,
            27_284,
            &[holds(NoFreeQuorum), reached(Joined), reached(Promised)],
        ),
        scenario(
            "r13-replacement-and-loss",
            "the same with a node that loses its data in place of the heartbeat",
            faults(racing, WIPE),
            26_232,
            &[holds(NoFreeQuorum), reached(Joined)],
        ),
    ]
}
