//! Lessons about Redlock itself: pauses, fences, clocks, restarts and tokens.

use super::lesson::Claim::{Counters, Epochs, Holders, Keys, Lives, Mark, Paused, Step, Token, Value};
use super::lesson::{A, A_BEGINS, ALL_NODES, B, B_BEGINS, Lesson, Scene, Side, TICK};
use crate::world::Action::{
    Arrive, Begin, Check, Execute, Expire, Isolate, Jump, Pause, Read, Release, Resume, Wipe, Write,
    WriteIsolated,
};
use crate::world::Move::{Do, Serve};
use crate::world::Property::{MutualExclusion, NoLostUpdate, TokenOrder};

pub(super) const LESSONS: &[Lesson] =
    &[PAUSE, WRITES_ONLY, PARTITION, CLOCK_JUMP, CLOCK_DRIFT, EMPTY_RESTART, COUNTERS];

const A_READS_AND_PAUSES: Scene = Scene(
    "A reads 0 and checks that its lease is valid. Just before it writes 1, it pauses.",
    &[Do(Read(A)), Do(Check(A)), Do(Pause(A))],
    &[Step("A reads the guarded value: 0"), Step("still valid"), Paused(A)],
);

const KEYS_EXPIRE: Scene = Scene(
    "A's keys expire during the pause.",
    &[TICK, TICK, TICK],
    &[Step("key expires at node 0"), Keys("---"), Holders(""), Paused(A)],
);

const A_RESUMES: Scene = Scene(
    "A resumes between its check and its write. One more check would not help: the pause could follow that one too.",
    &[Do(Resume(A))],
    &[Step("its write is already past the last check"), Holders("B"), Value(1)],
);

const PAUSE: Lesson = Lesson {
    name: "pause",
    title: "A pause loses an update",
    setting: "In Martin Kleppmann's example, clients A and B each add 1 to a stored value, so it should end at 2. Nodes \
              and clocks work, but A stalls, as it might in garbage collection. In the repair, each holder receives a \
              fencing token, a number larger than that of every earlier holder, and sends it with each read and write. \
              The resource rejects a token below the largest that it has seen.",
    property: NoLostUpdate,
    // Node 2 takes no part. Only the repair would take a step for its reply, and the sides would not stay in step.
    opening: &[
        Scene(
            "A acquires the lock on two of the three nodes.",
            &[A_BEGINS, Serve(A, &[0, 1])],
            &[Holders("A"), Keys("AA-")],
        ),
        A_READS_AND_PAUSES,
        KEYS_EXPIRE,
        Scene(
            "B acquires the lock.",
            &[B_BEGINS, Serve(B, &[0, 1])],
            &[Holders("B"), Keys("BB-"), Paused(A)],
        ),
    ],
    sides: [
        Side {
            title: "Plain Redlock",
            scenario: "s10-pause-after-check",
            ending: &[
                Scene(
                    "B reads 0 and writes 1.",
                    &[Do(Read(B)), Do(Check(B)), Do(Write(B))],
                    &[Step("B reads the guarded value: 0"), Step("B's write of 1 is accepted"), Paused(A)],
                ),
                A_RESUMES,
                Scene(
                    "A overwrites B's 1 with its own. Both are told that they have succeeded, but two increments have \
                     produced 1: B's is lost, and nobody knows.",
                    &[Do(Write(A))],
                    &[Step("A's write of 1 is accepted"), Step("AN UPDATE IS LOST"), Value(1)],
                ),
            ],
        },
        Side {
            title: "With fencing tokens",
            scenario: "fact11-two-attempts",
            ending: &[
                Scene(
                    "B reads 0 and writes 1, with token 2.",
                    &[Do(Read(B)), Do(Check(B)), Do(Write(B))],
                    &[Step("B reads the guarded value: 0"), Step("B's write of 1 is accepted"), Token(B, 2)],
                ),
                A_RESUMES,
                Scene(
                    "A writes with token 1. The resource has seen token 2, and rejects the write, so A knows that it must retry.",
                    &[Do(Write(A))],
                    &[Step("rejects A's write of 1: token 1"), Mark(2), Value(1)],
                ),
                Scene(
                    "B releases the lock, and A acquires it again, with token 3.",
                    &[
                        Do(Release(B)),
                        Serve(B, &[0, 1]),
                        Do(Begin { client: A, hint: 2, slow: 0 }),
                        Serve(A, &[0, 1]),
                    ],
                    &[Holders("A"), Token(A, 3)],
                ),
                Scene(
                    "The resource has rejected A's stale write, so A has retried. It reads 1 and writes 2: two increments \
                     have produced 2.",
                    &[Do(Read(A)), Do(Check(A)), Do(Write(A))],
                    &[Step("A reads the guarded value: 1"), Step("A's write of 2 is accepted"), Value(2)],
                ),
            ],
        },
    ],
    conclusion: "The lock worked: there were never two holders. No check in the client helps, because the \
                 pause can come after the last one. Only the resource can reject a stale write, which turns a \
                 silent loss into an error that the client can handle.",
};

const WRITES_ONLY: Lesson = Lesson {
    name: "fence-on-writes",
    title: "Fencing only writes is not enough",
    setting: "The usual advice is to reject a write whose token is smaller than that of an earlier write. \
              Here A pauses as before, but resumes a little sooner: after B has read, and before B writes.",
    property: NoLostUpdate,
    opening: &[
        Scene(
            "A acquires the lock with token 1.",
            &[A_BEGINS, Serve(A, ALL_NODES)],
            &[Holders("A"), Token(A, 1)],
        ),
        A_READS_AND_PAUSES,
        KEYS_EXPIRE,
        Scene(
            "B acquires the lock with token 2.",
            &[B_BEGINS, Serve(B, ALL_NODES)],
            &[Holders("B"), Token(B, 2)],
        ),
    ],
    sides: [
        Side {
            title: "Tokens on writes only",
            scenario: "f5-fence-on-writes-paused",
            ending: &[
                Scene(
                    "B reads 0. The resource does not record its token.",
                    &[Do(Read(B))],
                    &[Step("B reads the guarded value: 0"), Mark(0)],
                ),
                Scene(
                    "A resumes and writes 1. Token 1 is the largest so far, so the write is accepted.",
                    &[Do(Resume(A)), Do(Write(A))],
                    &[Step("A's write of 1 is accepted"), Mark(1), Value(1)],
                ),
                Scene(
                    "B writes 1, computed from its old read. Two increments have produced 1: A's is lost.",
                    &[Do(Check(B)), Do(Write(B))],
                    &[Step("B's write of 1 is accepted"), Step("AN UPDATE IS LOST"), Value(1)],
                ),
            ],
        },
        Side {
            title: "Tokens on reads and writes",
            scenario: "s10-pause-after-check-repaired",
            ending: &[
                Scene(
                    "B reads 0. The resource records token 2.",
                    &[Do(Read(B))],
                    &[Step("B reads the guarded value: 0"), Mark(2)],
                ),
                Scene(
                    "A resumes and writes with token 1. The resource rejects the write.",
                    &[Do(Resume(A)), Do(Write(A))],
                    &[Step("rejects A's write of 1: token 1"), Value(0)],
                ),
                Scene(
                    "B writes 1. The value has not changed since its read.",
                    &[Do(Check(B)), Do(Write(B))],
                    &[Step("B's write of 1 is accepted"), Value(1)],
                ),
            ],
        },
    ],
    conclusion: "In the failure, both writes arrive in token order, so a fence on writes has nothing to \
                 reject. A holder depends on the value from the moment it reads it, so the read must \
                 already shut out earlier holders.",
};

const PARTITION: Lesson = Lesson {
    name: "partition",
    title: "A partition delays a write",
    setting: "No process pauses, and every clock is exact. The network cuts A off from the nodes and the resource \
              while A holds the lock. TCP keeps what A sends, and delivers it when the network is whole again.",
    property: NoLostUpdate,
    opening: &[
        Scene(
            "A acquires the lock, and reads 0.",
            &[A_BEGINS, Serve(A, ALL_NODES), Do(Read(A))],
            &[Holders("A"), Keys("AAA"), Step("A reads the guarded value: 0")],
        ),
        Scene(
            "The partition begins. A's lease is valid, so it sends its write of 1, which cannot arrive yet.",
            &[Do(Isolate(A)), Do(WriteIsolated(A))],
            &[Step("PARTITION"), Step("the partition delays"), Holders("A"), Value(0)],
        ),
        Scene("A's lease ends, and then its keys expire.", &[TICK, TICK], &[Holders(""), Keys("---")]),
        Scene(
            "B acquires the lock, reads 0 and writes 1.",
            &[B_BEGINS, Serve(B, ALL_NODES), Do(Read(B)), Do(Write(B))],
            &[Holders("B"), Step("B's write of 1 is accepted"), Value(1)],
        ),
    ],
    sides: [
        Side {
            title: "Plain Redlock",
            scenario: "s11-partition",
            ending: &[Scene(
                "The partition ends, and A's write of 1 is accepted. Two increments have produced 1: B's is lost.",
                &[Do(Arrive(A))],
                &[Step("A's delayed write of 1 is accepted"), Step("AN UPDATE IS LOST"), Value(1)],
            )],
        },
        Side {
            title: "With fencing tokens",
            scenario: "s11-partition-repaired",
            ending: &[Scene(
                "The partition ends, and A's write arrives with token 1. The resource has seen token 2, and rejects it.",
                &[Do(Arrive(A))],
                &[Step("rejects A's delayed write of 1: token 1"), Mark(2), Value(1)],
            )],
        },
    ],
    conclusion: "A partition alone creates no second holder. A client that reaches only a minority of the nodes \
                 cannot acquire or extend the lock, and its own clock ends its lease before its keys expire. But \
                 it cannot take back a write that it has sent, so the resource must check the token.",
};

const CLOCK_JUMP: Lesson = Lesson {
    name: "clock-jump",
    title: "A clock jump creates two holders",
    setting: "Redis expires keys by its wall clock, which an operator or a time service can set forward. \
              Two majorities may share only one node, so one wrong clock is enough. Fencing tokens cannot \
              prevent the second holder, but they protect the stored value.",
    property: NoLostUpdate,
    opening: &[
        Scene(
            "A acquires the lock on nodes 0 and 1, and reads 0. Its request to node 2 is delayed.",
            &[A_BEGINS, Serve(A, &[0, 1]), Do(Read(A))],
            &[Keys("AA-"), Holders("A"), Step("A reads the guarded value: 0")],
        ),
        Scene(
            "Node 0's clock jumps forward, and A's key there expires. A cannot know.",
            &[Do(Jump(0))],
            &[Step("node 0's clock jumps forward"), Keys("-A-"), Holders("A")],
        ),
        Scene(
            "B acquires the lock on nodes 0 and 2. There are two holders.",
            &[B_BEGINS, Serve(B, &[0, 2])],
            &[Keys("BAB"), Holders("AB")],
        ),
        Scene(
            "B reads 0 and writes 1.",
            &[Do(Read(B)), Do(Write(B))],
            &[Step("B reads the guarded value: 0"), Value(1)],
        ),
    ],
    sides: [
        Side {
            title: "Plain Redlock",
            scenario: "s1-clock-jump",
            ending: &[Scene(
                "A writes 1, within its lease. B's increment is lost.",
                &[Do(Write(A))],
                &[Step("AN UPDATE IS LOST"), Holders("AB"), Value(1)],
            )],
        },
        Side {
            title: "With fencing tokens",
            scenario: "s1-clock-jump-fenced",
            ending: &[Scene(
                "The resource has seen token 2, and rejects A's write with token 1. There are still two holders, but no \
                 increment is lost.",
                &[Do(Write(A))],
                &[Step("rejects A's write of 1: token 1"), Holders("AB"), Mark(2)],
            )],
        },
    ],
    conclusion: "redfence cannot prevent the two holders, but tokens do not depend on clocks, so the data \
                 stays correct. To keep leases apart as well, no clock may jump, and each must stay within \
                 8.3% of the true rate, as the next lesson explains.",
};

const CLOCK_DRIFT: Lesson = Lesson {
    name: "clock-drift",
    title: "Clock drift creates two holders",
    setting: "A client ends its lease early by a margin, in case clocks run at different rates. The model \
              exaggerates: in a TTL of 3 ticks, node 0's clock gains one tick, and A's clock loses one.",
    property: MutualExclusion,
    opening: &[Scene(
        "A acquires the lock on nodes 0 and 1. Its key on node 0 will expire a tick early.",
        &[
            Do(Begin { client: A, hint: 0, slow: 1 }),
            Do(Execute { client: A, node: 0, early: 1 }),
            Serve(A, &[0, 1]),
        ],
        &[Holders("A"), Keys("AA-"), Lives([2, 3, 0])],
    )],
    sides: [
        Side {
            title: "A margin of 1 tick, for one clock",
            scenario: "s2-both-drift",
            ending: &[
                Scene(
                    "After two ticks, the key on node 0 expires. By A's slow clock, its lease is still valid.",
                    &[TICK, TICK],
                    &[Keys("-A-"), Holders("A")],
                ),
                Scene(
                    "B acquires the lock on nodes 0 and 2. There are two holders.",
                    &[B_BEGINS, Serve(B, &[0, 2])],
                    &[Keys("BAB"), Holders("AB")],
                ),
            ],
        },
        Side {
            title: "A margin of 2 ticks, for both",
            scenario: "s2-both-drift-repaired",
            ending: &[
                Scene(
                    "After two ticks, the key on node 0 expires. A's lease has ended too.",
                    &[TICK, TICK],
                    &[Keys("-A-"), Holders("")],
                ),
                Scene(
                    "B acquires the lock on nodes 0 and 2, and is the only holder.",
                    &[B_BEGINS, Serve(B, &[0, 2])],
                    &[Keys("BAB"), Holders("B")],
                ),
            ],
        },
    ],
    conclusion: "The errors of a fast node and a slow client add up. redfence's default margin is 16% of the \
                 TTL plus 2 ms, so each clock must stay within 8.3% of the true rate. That is how much chrony, by \
                 default, changes a clock's rate to correct it.",
};

const EMPTY_RESTART: Lesson = Lesson {
    name: "empty-restart",
    title: "A restart creates two holders",
    setting: "Every clock is exact, but one node restarts without its data. Unless Redis writes every key \
              to disk before it replies, a crash can have this effect. In the repair, a node that has \
              restarted loses its vote: it grants no lock.",
    property: MutualExclusion,
    opening: &[
        Scene(
            "A acquires the lock on nodes 0 and 1. Its request to node 2 is delayed.",
            &[A_BEGINS, Serve(A, &[0, 1])],
            &[Keys("AA-"), Holders("A")],
        ),
        Scene("Node 0 restarts, and has lost A's key.", &[Do(Wipe(0))], &[Keys("-A-"), Holders("A")]),
    ],
    sides: [
        Side {
            title: "Plain Redlock",
            scenario: "s3-empty-restart",
            ending: &[Scene(
                "B acquires the lock on nodes 0 and 2. There are two holders.",
                &[B_BEGINS, Serve(B, &[0, 2])],
                &[Keys("BAB"), Holders("AB")],
            )],
        },
        Side {
            title: "A restarted node does not vote",
            scenario: "s3-empty-restart-fenced",
            ending: &[Scene(
                "Node 0 has no vote, and node 1 has A's key. Only node 2 grants B, so B fails.",
                &[B_BEGINS, Serve(B, &[0, 2, 1])],
                &[Epochs([0, 1, 1]), Step("node 2 grants B"), Step("B fails"), Keys("-A-"), Holders("A")],
            )],
        },
    ],
    conclusion: "redfence detects the restart, because Redis reports a new run ID after each start. The node \
                 votes again only after a client has copied the held leases to it, which is called a rejoin. \
                 The last five lessons show the rules that a rejoin needs.",
};

const COUNTERS: Lesson = Lesson {
    name: "counters",
    title: "The largest counter is not a token",
    setting: "Redlock has no fencing token. An obvious addition is a counter of grants on each node, with \
              the largest counter in the majority as the token. Counters differ when requests reach only \
              some nodes; here they begin at 3, 0 and 0. These runs have no clocks: a key can expire at \
              any moment, and its holder does not notice.",
    property: TokenOrder,
    opening: &[],
    sides: [
        Side {
            title: "The largest counter",
            scenario: "f3-no-write-back-behind",
            ending: &[
                Scene(
                    "Nodes 0 and 1 grant A with counters 4 and 1. A takes token 4, which only node 0 knows.",
                    &[A_BEGINS, Serve(A, &[0, 1])],
                    &[Counters([4, 1, 0]), Token(A, 4)],
                ),
                Scene("A's keys expire.", &[Do(Expire(0)), Do(Expire(1))], &[Keys("---")]),
                Scene(
                    "Nodes 1 and 2 grant B with counters 2 and 1. B takes token 2, which is smaller than A's.",
                    &[B_BEGINS, Serve(B, &[1, 2])],
                    &[Counters([4, 2, 1]), Token(A, 4), Token(B, 2)],
                ),
            ],
        },
        Side {
            title: "The largest counter, written back",
            scenario: "f3-no-write-back-behind-repaired",
            ending: &[
                Scene(
                    "Nodes 0 and 1 grant A with counters 4 and 1. A raises node 1 to 4, and then takes token 4.",
                    &[A_BEGINS, Serve(A, &[0, 1])],
                    &[Step("node 1 grants A, counter 1"), Counters([4, 4, 0]), Token(A, 4)],
                ),
                Scene("A's keys expire.", &[Do(Expire(0)), Do(Expire(1))], &[Keys("---")]),
                Scene(
                    "Nodes 1 and 2 grant B with counters 5 and 1. B raises node 2 to 5, and then takes token 5.",
                    &[B_BEGINS, Serve(B, &[1, 2])],
                    &[Step("node 2 grants B, counter 1"), Counters([4, 5, 5]), Token(B, 5)],
                ),
            ],
        },
    ],
    conclusion: "With a smaller token for B, the resource would reject the new holder and accept the old one. \
                 redfence issues a token only when a majority has returned the same counter, so every later \
                 majority includes a node that knows it. If the grants already agree, this costs no extra \
                 round trip.",
};
