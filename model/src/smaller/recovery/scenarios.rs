//! Scenarios of copied servers, of catching up, and of progress (R12, R22, R26).

use redfence_proto::mutant::{Mutant, Mutants};

use crate::checker::described::adapt;
use crate::checker::entry::{Entry, Model};
use crate::checker::finding::Finding;
use crate::smaller::recovery::{
    Budget, CheckedProperties, InitialState, Network, RecoveryModel, UNLIMITED, describe,
};
use crate::world::scenario::Size;

const RECOVERY: Model = Model {
    name: "recovery",
    title: "Copied servers and progress",
    about: "Two clients acquire, release and run joins on servers that they need not share.",
};

const EMPTY_BUDGET: Budget = Budget {
    attempts: [false; 2],
    rival: None,
    joins: [0; 2],
    overlaps: 0,
    restarts: 0,
    lost_votes: 0,
    resends: 0,
    timeouts: 0,
};

const BASE: RecoveryModel = RecoveryModel {
    nodes: 3,
    network: Network::Complete,
    checks: CheckedProperties::Safety,
    initial_state: InitialState::Free,
    restarting: &[0, 1, 2],
    wipes: false,
    only_catches_up: false,
    budget: EMPTY_BUDGET,
    mutants: Mutants::NONE,
};

pub(crate) fn entries() -> Vec<Entry> {
    [copies(), moves(), catching_up(), releases(), copied_attempts(), epochs()].concat()
}

fn copies() -> Vec<Entry> {
    let budget = Budget { attempts: [true, false], rival: Some(1), joins: [1, 1], ..EMPTY_BUDGET };
    let moved = RecoveryModel { network: Network::Copied { same_address: false }, budget, ..BASE };
    let copy_first =
        RecoveryModel { budget: Budget { attempts: [false, true], rival: Some(0), ..budget }, ..moved };
    let same_address = RecoveryModel { network: Network::Copied { same_address: true }, ..moved };
    vec![
        entry(("copied-server", "a copy of a node joins while the original still answers one client"), moved)
            .with_states(6_034),
        entry(
            ("copied-server-first", "the client of the copy acquires before that of the original"),
            copy_first,
        )
        .with_states(2_284),
        entry(
            ("copied-server-same-address", "both servers have one address, so the original can rejoin"),
            same_address,
        )
        .with_states(15_653),
        long(
            ("copied-server-restart", "another node restarts, so that a bootstrap can include the copy"),
            RecoveryModel { restarting: &[0], budget: Budget { restarts: 1, ..budget }, ..same_address },
        )
        .with_states(93_354),
        long(
            (
                "copied-server-lost-vote",
                "the original loses its vote without a restart, as when a replica attaches",
            ),
            RecoveryModel { budget: Budget { lost_votes: 1, ..budget }, ..same_address },
        )
        .with_states(96_643),
        mutant(
            ("m-same-generation", "a copy keeps the generation of its seat, and votes beside the original"),
            (copy_first, Mutant::SameGeneration),
            &[("mutual-exclusion", 17), ("token-order", 17)],
        ),
    ]
}

/// Scenarios of a client that reaches only the originals of a cluster that has moved.
fn moves() -> Vec<Entry> {
    let budget = Budget { attempts: [false, true], rival: Some(0), joins: [2, 0], ..EMPTY_BUDGET };
    let lost_votes =
        RecoveryModel { network: Network::Moved, budget: Budget { lost_votes: 3, ..budget }, ..BASE };
    let restarted =
        RecoveryModel { restarting: &[3, 4], budget: Budget { restarts: 2, ..budget }, ..lost_votes };
    vec![
        entry(
            ("moved-nodes", "originals that lose their votes without a restart form no second cluster"),
            lost_votes,
        )
        .with_states(11_928),
        Entry {
            expect: violations(&[("mutual-exclusion", 22), ("token-order", 22)]),
            ..entry(
                (
                    "moved-nodes-restart",
                    "originals that restart look like old dumps, and form a second cluster",
                ),
                restarted,
            )
        }
        .excluded_by("stopped-originals"),
        mutant(
            ("m-lost-vote-is-restart", "originals without a vote are bootstrapped beside their copies"),
            (lost_votes, Mutant::LostVoteIsRestart),
            &[("mutual-exclusion", 21), ("token-order", 21)],
        ),
    ]
}

fn catching_up() -> Vec<Entry> {
    let budget = Budget { rival: Some(1), joins: [1, 0], overlaps: 1, ..EMPTY_BUDGET };
    let model = RecoveryModel {
        initial_state: InitialState::Raising,
        wipes: true,
        only_catches_up: true,
        budget,
        ..BASE
    };
    vec![
        entry(("catch-up", "a voter catches up during a join, and a vote that was lost never counts"), model)
            .with_states(4_212),
        mutant(
            (
                "m-catch-up-any-epoch",
                "a voter returns to an earlier epoch, in which a lost vote counts again",
            ),
            (model, Mutant::CatchUpAnyEpoch),
            &[("mutual-exclusion", 9)],
        ),
    ]
}

fn releases() -> Vec<Entry> {
    let free = |budget| RecoveryModel { checks: CheckedProperties::Release, budget, ..BASE };
    let held = |budget| RecoveryModel { initial_state: InitialState::Held, ..free(budget) };
    let restarts = Budget { joins: [0, UNLIMITED], restarts: 2, ..EMPTY_BUDGET };
    let attempt = Budget { attempts: [true, false], ..EMPTY_BUDGET };
    let resent = free(Budget { resends: 3, ..attempt });
    let copied = free(Budget { joins: restarts.joins, restarts: 1, ..attempt });
    let copied = RecoveryModel { initial_state: InitialState::Raised, restarting: &[0], ..copied };
    vec![
        long(("progress-grant-meets-copy", "a slow grant is refused by a copy of its own key"), copied)
            .with_states(345_814),
        entry(
            (
                "progress-slow-release",
                "a release is slow during a join, and the lock stays free after a further restart",
            ),
            held(restarts),
        )
        .with_states(71_601),
        long(
            ("progress-rolling-restart", "a release is slow during three restarts"),
            held(Budget { restarts: 3, ..restarts }),
        )
        .with_states(548_217),
        long(
            ("progress-grant-during-join", "an attempt and its release both overlap a join"),
            RecoveryModel {
                initial_state: InitialState::Raising,
                ..free(Budget { restarts: 1, ..restarts })
            },
        )
        .with_states(235_439),
        entry(
            ("progress-resent-grant", "the first copy of a grant that was sent twice blocks nobody"),
            resent,
        )
        .with_states(862),
        entry(
            ("progress-late-request", "a request that arrives after its timeout blocks nobody"),
            free(Budget { timeouts: 2, ..attempt }),
        )
        .with_states(9_399),
        mutant(
            ("m-release-ignores-epoch", "a release misses a copied key, which the next join spreads"),
            (held(restarts), Mutant::ReleaseIgnoresEpoch),
            &[("released-lock-granted", 22)],
        ),
        mutant(
            ("m-resend-ignored", "the first copies of a grant arrive after the release, and block the lock"),
            (resent, Mutant::ResendIgnored),
            &[("released-lock-granted", 10)],
        ),
    ]
}

/// Scenarios that begin after a join has copied the keys of undecided attempts.
fn copied_attempts() -> Vec<Entry> {
    let [one, two] = [1, 2].map(|clients| RecoveryModel {
        checks: CheckedProperties::Release,
        initial_state: InitialState::KeysCopied(clients),
        budget: Budget { attempts: [false, clients == 1], restarts: 1, ..EMPTY_BUDGET },
        ..BASE
    });
    vec![
        long(("progress-failed-attempt", "a failed attempt removes the copy of its key"), one)
            .with_states(324_536),
        entry(("progress-conflict", "a conflict value ends with its last owner"), two).with_states(29_815),
        mutant(
            ("m-refusal-settles", "a failed attempt leaves the copy of its key, which the next join spreads"),
            (one, Mutant::RefusalSettles),
            &[("released-lock-granted", 9)],
        ),
        mutant(
            (
                "m-conflict-without-owners",
                "a conflict value outlasts both owners, and the next join spreads it",
            ),
            (two, Mutant::ConflictWithoutOwners),
            &[("released-lock-granted", 11)],
        ),
    ]
}

fn epochs() -> Vec<Entry> {
    let budget = Budget { joins: [UNLIMITED; 2], restarts: 2, ..EMPTY_BUDGET };
    // Allow three joins to change an epoch: one admits a node, one unites voters whose epochs are unrelated,
    // and one lets the last voter catch up.
    let checks = CheckedProperties::Epochs(3);
    let model = RecoveryModel {
        nodes: 5,
        network: Network::Partial,
        checks,
        restarting: &[0, 1, 2, 3, 4],
        budget,
        ..BASE
    };
    let once = RecoveryModel { restarting: &[0], budget: Budget { restarts: 1, ..budget }, ..model };
    vec![
        entry(("progress-epochs", "epochs settle although each client cannot reach a different node"), model)
            .with_states(6_155),
        entry(
            ("progress-epochs-two-joins", "epochs also settle after two joins have interrupted each other"),
            RecoveryModel { budget: Budget { overlaps: 1, ..once.budget }, ..once },
        )
        .with_states(5_550),
        mutant(
            ("m-no-catch-up", "each client draws an epoch that leaves out a node of the other"),
            (once, Mutant::NoCatchUp),
            &[("epochs-settle", 24)],
        ),
    ]
}

type Title = (&'static str, &'static str);

fn entry(title: Title, model: RecoveryModel) -> Entry {
    let system = adapt(model, |before, action, after| describe(before, *action, after));
    let expect = system.expect_satisfied();
    Entry::new(RECOVERY, title, assumptions(&model), system, expect)
}

fn long(title: Title, model: RecoveryModel) -> Entry {
    Entry { size: Size::Full, ..entry(title, model) }
}

/// Expects each of these properties to be violated, by a shortest counterexample of this length.
fn violations(violated: &[(&'static str, usize)]) -> Vec<Finding> {
    violated.iter().map(|&(property, steps)| Finding::violated(property, Some(steps))).collect()
}

/// A mutant's scenario, with its [`violations`].
fn mutant(
    title: Title,
    (model, mutant): (RecoveryModel, Mutant),
    violated: &[(&'static str, usize)],
) -> Entry {
    Entry {
        mutant: Some(mutant.name()),
        expect: violations(violated),
        ..entry(title, RecoveryModel { mutants: Mutants::only(mutant), ..model })
    }
}

fn assumptions(model: &RecoveryModel) -> String {
    let Budget { attempts, rival, joins, overlaps, restarts, lost_votes, resends, timeouts } = model.budget;
    let facts = [
        (model.network == Network::Partial, "each client cannot reach a different node"),
        (model.network == Network::Copied { same_address: false }, "B uses a copy at another address"),
        (model.network == Network::Copied { same_address: true }, "B uses a copy at the same address"),
        (model.network == Network::Moved, "every node has moved to a copy, and A uses the originals"),
        (model.checks != CheckedProperties::Safety, "keys never expire"),
        (model.initial_state == InitialState::Held, "A begins as the holder"),
        (
            model.initial_state == InitialState::Raising,
            "begins while B rejoins the only node that has granted to A",
        ),
        (model.initial_state == InitialState::Raised, "begins after the raises of a join by B"),
        (model.initial_state == InitialState::KeysCopied(1), "begins after a join has copied A's only key"),
        (
            model.initial_state == InitialState::KeysCopied(2),
            "begins after a join has read one key of each client",
        ),
        (model.wipes, "a restart loses the data"),
        (model.only_catches_up, "A's join ends after catching up"),
        (attempts[0], "A makes an attempt"),
        (attempts[1], "B makes an attempt"),
        (rival.is_some(), "the second acquisition is one step"),
    ];
    let counts = [
        (joins[0], "joins by A"),
        (joins[1], "joins by B"),
        (overlaps, "overlaps of joins"),
        (restarts, if model.restarting == [0] { "restarts of node 0" } else { "restarts" }),
        (lost_votes, "votes lost without a restart"),
        (resends, "grants sent twice"),
        (timeouts, "timeouts"),
    ];
    let mut parts = vec![format!("nodes: {}", model.nodes)];
    parts.extend(facts.into_iter().filter(|(applies, _)| *applies).map(|(_, fact)| fact.to_owned()));
    parts.extend(counts.into_iter().filter_map(|(count, what)| match count {
        0 => None,
        UNLIMITED => Some(format!("{what}: any number")),
        _ => Some(format!("{what}: {count}")),
    }));
    parts.join("; ")
}
