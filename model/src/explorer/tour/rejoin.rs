//! Lessons about the rejoin: five schedules that have two holders if one rule is removed.

use super::lesson::Claim::{Epochs, Holders, Keys, Lives, Step};
use super::lesson::{A, A_BEGINS, ALL_NODES, B, B_BEGINS, Lesson, Scene, Side, TICK};
use crate::world::Action::{self, Die, Extend, GiveUp, HandOver, Joiner, Restart, Rollback, Save, Wipe};
use crate::world::JoinerAction::{Ask, Begin, Look};
use crate::world::Move::{self, Do, Join, JoinUntilWrite, Serve};
use crate::world::Property::MutualExclusion;
use crate::world::Stateless;

pub(super) const LESSONS: &[Lesson] = &[EARLY_COPY, LONGER_TTL, OLD_DUMP, LATE_DELETION, SLOW_HEARTBEAT];

/// A process that knows only the owner value of A's lease.
const C: u8 = 2;

const fn c_sends(round: Stateless) -> Move {
    Do(Action::Stateless { client: C, round, slow: 0 })
}

/// The first joiner's request reaches this node.
const fn joiner_request(node: u8) -> Move {
    Do(Joiner(0, Ask(node)))
}

const JOINER_BEGINS: Move = Do(Joiner(0, Begin));
const PROBE: Move = Do(Joiner(0, Look));

const TWO_HOLDERS: Scene = Scene(
    "B acquires the lock on nodes 0 and 2. There are two holders.",
    &[B_BEGINS, Serve(B, &[0, 2])],
    &[Keys("BAB"), Holders("AB")],
);

const ONLY_B: Scene = Scene(
    "B acquires the lock on nodes 0 and 2, and is the only holder.",
    &[B_BEGINS, Serve(B, &[0, 2])],
    &[Keys("BAB"), Holders("B")],
);

const EXTENSION_BEGINS: Scene = Scene(
    "C extends A's lease to 4 ticks. Node 0 accepts in epoch 1; the other requests are delayed.",
    &[c_sends(Stateless::Renew(4)), Serve(C, &[0])],
    &[Step("from node 0: extended, epoch 1"), Lives([4, 2, 2])],
);

const EXTENSION_WINS: Scene = Scene(
    "Node 1 accepts the extension in epoch 2. With node 0, that is a majority, so C relies on A's lease for 4 ticks.",
    &[Serve(C, &[1])],
    &[Step("from node 1: extended, epoch 2; C reports A's lease valid for 4")],
);

const EARLY_COPY: Lesson = Lesson {
    name: "early-copy",
    title: "A rejoin copies too early",
    setting: "In a rejoin, a client called the joiner copies the held leases to a restarted node. It also \
              moves the other nodes to a new epoch, a number that each node includes in its replies. A \
              majority counts only if its replies have the same epoch. The order of the copy and the move \
              matters.",
    property: MutualExclusion,
    opening: &[
        Scene(
            "Node 0 grants A in epoch 1. A's other requests are delayed.",
            &[A_BEGINS, Serve(A, &[0])],
            &[Keys("A--"), Epochs([1, 1, 1]), Holders("")],
        ),
        Scene(
            "Node 0 restarts empty, and loses its vote.",
            &[Do(Wipe(0))],
            &[Keys("---"), Epochs([0, 1, 1])],
        ),
    ],
    sides: [
        Side {
            title: "Copy, then change the epoch",
            scenario: "r1-early-copy",
            ending: &[
                Scene(
                    "The joiner reads the nodes, and finds nothing to copy.",
                    &[
                        JOINER_BEGINS,
                        PROBE,
                        joiner_request(0),
                        PROBE,
                        joiner_request(0),
                        joiner_request(1),
                        joiner_request(2),
                    ],
                    &[Step("reads node 2"), Keys("---"), Epochs([0, 1, 1])],
                ),
                Scene(
                    "Node 1 grants A in epoch 1. With node 0's old grant, A holds the lock.",
                    &[Serve(A, &[1])],
                    &[Keys("-A-"), Epochs([0, 1, 1]), Holders("A")],
                ),
                Scene(
                    "The joiner changes the epoch. Node 0 votes again, without A's key.",
                    &[Join(0)],
                    &[Keys("-A-"), Epochs([2, 2, 2])],
                ),
                TWO_HOLDERS,
            ],
        },
        Side {
            title: "Change the epoch, then copy",
            scenario: "r1-early-copy-repaired",
            ending: &[
                Scene(
                    "The joiner moves nodes 1 and 2 to epoch 2. It then reads, and finds nothing to copy.",
                    &[
                        JOINER_BEGINS,
                        PROBE,
                        joiner_request(0),
                        PROBE,
                        joiner_request(1),
                        joiner_request(2),
                        joiner_request(0),
                        joiner_request(1),
                        joiner_request(2),
                    ],
                    &[Step("reads node 2"), Keys("---"), Epochs([0, 2, 2])],
                ),
                Scene(
                    "Node 1 grants A in epoch 2. This does not count together with node 0's old grant.",
                    &[Serve(A, &[1])],
                    &[Keys("-A-"), Epochs([0, 2, 2]), Holders("")],
                ),
                Scene("Node 0 votes again, without A's key.", &[Join(0)], &[Keys("-A-"), Epochs([2, 2, 2])]),
                ONLY_B,
            ],
        },
    ],
    conclusion: "A rejoin changes the epoch before it reads. A key set before the change on a surviving node is \
                 copied, and a grant made after it cannot complete an old majority. Neither case depends on a \
                 clock.",
};

const LONGER_TTL: Lesson = Lesson {
    name: "longer-ttl",
    title: "An extension spans a rejoin",
    setting: "Any process that knows a lease's owner value, the random content of its keys, can extend it. A \
              client can thus pass its lease to another process. Here process C extends A's lease to a \
              longer TTL, while a node restarts and rejoins. While C uses the lease, it is still shown \
              as A's.",
    property: MutualExclusion,
    opening: &[
        Scene(
            "A acquires the lock for 2 ticks.",
            &[A_BEGINS, Serve(A, ALL_NODES)],
            &[Holders("A"), Lives([2, 2, 2])],
        ),
        EXTENSION_BEGINS,
        Scene(
            "Node 0 restarts empty and rejoins in epoch 2. Its copy of A's key has the old 2 ticks.",
            &[Do(Wipe(0)), Join(0)],
            &[Keys("AAA"), Lives([2, 2, 2]), Epochs([2, 2, 2])],
        ),
        Scene(
            "A crashes. Its keys remain, and only C can still use the lease.",
            &[Do(Die(A))],
            &[Step("A CRASHES"), Keys("AAA")],
        ),
    ],
    sides: [
        Side {
            title: "Extensions ignore epochs",
            scenario: "r2-longer-ttl",
            ending: &[
                EXTENSION_WINS,
                Scene(
                    "After 2 ticks, the keys on nodes 0 and 2 expire. C still relies on A's lease.",
                    &[TICK, TICK],
                    &[Keys("-A-"), Holders("A")],
                ),
                TWO_HOLDERS,
            ],
        },
        Side {
            title: "Extensions need one epoch",
            scenario: "r2-longer-ttl-repaired",
            ending: &[
                Scene(
                    "Node 1 accepts the extension in epoch 2. The epochs differ, so the extension does not count.",
                    &[Serve(C, &[1])],
                    &[Step("from node 1: extended, epoch 2"), Holders("")],
                ),
                Scene(
                    "After 2 ticks, the keys on nodes 0 and 2 expire. Nobody relies on them.",
                    &[TICK, TICK],
                    &[Keys("-A-"), Holders("")],
                ),
                ONLY_B,
            ],
        },
    ],
    conclusion: "Node 0's reply described data that the node then lost. An extension, like an acquisition, \
                 therefore needs a majority of one epoch.",
};

const OLD_DUMP: Lesson = Lesson {
    name: "old-dump",
    title: "An old dump revives a broken lease",
    setting: "A lease is called portable if it belongs to no running process, as when one command acquires \
              it and later commands use it. Any process that knows its owner value keeps it alive with \
              extensions, which are called heartbeats. A break ends a lease by force, and leaves a record \
              called a tombstone on each node that it reaches. A dump is a snapshot of a node's data, which \
              Redis loads when it restarts. In the failing design, a node without a vote still extends keys, \
              and its reply counts although it has no epoch, which the diagram shows as 0. Here C stands for \
              both the operator who breaks the lease and the process that sends a heartbeat.",
    property: MutualExclusion,
    opening: &[
        Scene(
            "A acquires a portable lease. Node 1 saves a dump with A's key.",
            &[A_BEGINS, Serve(A, ALL_NODES), Do(HandOver(A)), Do(Save(1))],
            &[Keys("AAA"), Holders("A"), Step("node 1's data is saved")],
        ),
        Scene(
            "C breaks the lease on nodes 1 and 2. The break misses node 0.",
            &[c_sends(Stateless::Break), Serve(C, &[1, 2]), Do(GiveUp { client: C, node: 0 })],
            &[Step("A's lease has ended"), Keys("A--"), Holders("")],
        ),
        Scene(
            "B acquires the lock on nodes 1 and 2.",
            &[B_BEGINS, Serve(B, &[1, 2])],
            &[Keys("ABB"), Holders("B")],
        ),
        Scene(
            "Node 1 restarts from its dump. It has A's key again, and no vote.",
            &[Do(Rollback(1))],
            &[Keys("AAB"), Epochs([1, 0, 1])],
        ),
    ],
    sides: [
        Side {
            title: "Any node extends",
            scenario: "r3-old-dump",
            ending: &[Scene(
                "Nodes 0 and 1 accept a heartbeat for A's lease. There are two holders.",
                &[c_sends(Stateless::Renew(2)), Serve(C, &[0, 1])],
                &[Step("from node 0: extended"), Step("from node 1: extended"), Holders("AB")],
            )],
        },
        Side {
            title: "Only voters extend",
            scenario: "r3-old-dump-repaired",
            ending: &[Scene(
                "Node 0 accepts a heartbeat for A's lease, but node 1 refuses it. B is the only holder.",
                &[c_sends(Stateless::Renew(2)), Serve(C, &[0, 1])],
                &[Step("from node 0: extended"), Step("from node 1: non-voting"), Holders("B")],
            )],
        },
    ],
    conclusion: "A restarted node's keys may be out of date, so it extends nothing until it has rejoined. \
                 The rejoin copies tombstones too, which removes the broken lease from it.",
};

const LATE_DELETION: Lesson = Lesson {
    name: "late-deletion",
    title: "A slow rejoin deletes a valid key",
    setting: "A node loses its vote even if it restarts with its data, which may be out of date. Its \
              rejoin deletes those of its keys that no other node has, because they belong to no held \
              lease. Any client can be a joiner, so two may rejoin a node at once. \
              Each begins by recording a claim on the node, which \
              replaces any earlier claim.",
    property: MutualExclusion,
    opening: &[
        Scene(
            "Node 0 grants A, and restarts with its data. A's other requests are delayed.",
            &[A_BEGINS, Serve(A, &[0]), Do(Restart(0))],
            &[Keys("A--"), Epochs([0, 1, 1])],
        ),
        Scene(
            "Joiner 0 finds A's key on node 0 only, and sends a deletion, which is delayed.",
            &[JoinUntilWrite(0)],
            &[Step("asks node 0: delete the key"), Keys("A--")],
        ),
        Scene("A acquires the lock on nodes 1 and 2.", &[Serve(A, &[1, 2])], &[Keys("AAA"), Holders("A")]),
        Scene(
            "Joiner 1 claims node 0 and copies A's key to it. Node 0 votes again.",
            &[Join(1)],
            &[Step("joiner 1 claims node 0"), Step("hold the key for A"), Epochs([3, 3, 3])],
        ),
        Scene(
            "A extends its lease to 4 ticks on nodes 0 and 1.",
            &[Do(Extend(A)), Serve(A, &[0, 1])],
            &[Step("A's lease is extended"), Lives([4, 4, 2])],
        ),
    ],
    sides: [
        Side {
            title: "Writes ignore the claim",
            scenario: "r4-late-deletion",
            ending: &[
                Scene(
                    "Joiner 0's deletion arrives, and removes A's key.",
                    &[joiner_request(0)],
                    &[Keys("-AA")],
                ),
                Scene(
                    "After 2 ticks, the key on node 2 expires.",
                    &[TICK, TICK],
                    &[Keys("-A-"), Holders("A")],
                ),
                TWO_HOLDERS,
            ],
        },
        Side {
            title: "Writes check the claim",
            scenario: "r4-late-deletion-repaired",
            ending: &[
                Scene(
                    "Joiner 0's deletion arrives. Its claim is gone, so node 0 ignores it.",
                    &[joiner_request(0)],
                    &[Step("its claim is gone, and nothing changes"), Keys("AAA")],
                ),
                Scene(
                    "After 2 ticks, the key on node 2 expires.",
                    &[TICK, TICK],
                    &[Keys("AA-"), Holders("A")],
                ),
                Scene(
                    "Only node 2 grants B, so B fails.",
                    &[B_BEGINS, Serve(B, &[0, 2, 1])],
                    &[Step("node 2 grants B"), Step("B fails"), Holders("A")],
                ),
            ],
        },
    ],
    conclusion: "A joiner can pause like any client, so its writes need a fence too. A node accepts copies \
                 and deletions only from the joiner that claimed it last, and only until it votes again.",
};

const SLOW_HEARTBEAT: Lesson = Lesson {
    name: "slow-heartbeat",
    title: "A heartbeat overtakes the copy",
    setting: "No process watches a portable lease between its heartbeats. Its user relies on it for as long \
              as the last successful heartbeat promised. Here process C sends a heartbeat with a longer TTL, \
              which reaches one node just after a joiner has read it. This is the failure of lesson 9, but \
              no holder has to crash.",
    property: MutualExclusion,
    opening: &[
        Scene(
            "A acquires a portable lease for 2 ticks.",
            &[A_BEGINS, Serve(A, ALL_NODES), Do(HandOver(A))],
            &[Step("portable lease"), Holders("A"), Lives([2, 2, 2])],
        ),
        EXTENSION_BEGINS,
        Scene(
            "Node 0 restarts empty. A joiner moves the others to epoch 2, and sends a copy with 2 ticks.",
            &[Do(Wipe(0)), JoinUntilWrite(0)],
            &[Step("hold the key for A with life 2"), Keys("-AA"), Epochs([0, 2, 2])],
        ),
    ],
    sides: [
        Side {
            title: "Heartbeats ignore epochs",
            scenario: "r5-slow-heartbeat",
            ending: &[
                EXTENSION_WINS,
                COPY_ARRIVES,
                Scene(
                    "After 2 ticks, the keys on nodes 0 and 2 expire. C still relies on A's lease.",
                    &[TICK, TICK],
                    &[Keys("-A-"), Holders("A")],
                ),
                TWO_HOLDERS,
            ],
        },
        Side {
            title: "Heartbeats need one epoch",
            scenario: "r5-slow-heartbeat-repaired",
            ending: &[
                Scene(
                    "Node 1 accepts the extension in epoch 2. The epochs differ, so the lease is not extended.",
                    &[Serve(C, &[1])],
                    &[Step("from node 1: extended, epoch 2"), Holders("A")],
                ),
                COPY_ARRIVES,
                Scene(
                    "After 2 ticks, the keys on nodes 0 and 2 expire, and the lease ends with them.",
                    &[TICK, TICK],
                    &[Keys("-A-"), Holders("")],
                ),
                ONLY_B,
            ],
        },
    ],
    conclusion: "A heartbeat is an extension, and needs a majority of one epoch too. One that spans a \
                 rejoin promises nothing new, and the lease lasts as long as was promised before.",
};

const COPY_ARRIVES: Scene = Scene(
    "Node 0 receives the copy and votes again. Only node 1 has the longer TTL.",
    &[Join(0)],
    &[Lives([2, 4, 2]), Epochs([2, 2, 2])],
);
