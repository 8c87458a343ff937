//! The queue model's scenarios, with their expected verdicts, state counts and shortest trace lengths.
//!
//! A name begins with `q` and a number, or with `qm` if the scenario is about a mutant.

use redfence_proto::mutant::Mutants;
use redfence_proto::queue::{Liveness, WaitMode};

use crate::checker::described::DescribedSystem;
use crate::checker::entry::{Entry, QUEUE, mutant_assumption};
use crate::checker::finding::Finding;
use crate::smaller::queue::Property::{
    AllWin, Confirms, Contended, Expired, Extended, GivenUp, LateRenewal, LossFinal, LossTold,
    MutualExclusion, NothingLeft, PlaceLost, ProvenLoss, ServedAfterDeath, TakenOver, TurnSeen, Unavailable,
    UnknownRelease, ValidityExhausted, WatchFailed, Win,
};
use crate::smaller::queue::{Action, Contenders, Faults, Property, Settings, Slot};
use crate::world::name;
use crate::world::scenario::Verdict;

/// Describes the assumptions of a configuration.
fn assumptions(settings: &Settings) -> String {
    let Settings { clients, ttl, margin, early, faults, .. } = *settings;
    let liveness = match settings.liveness {
        Liveness::Lease => "leases",
        Liveness::Session => "sessions",
    };
    let mut words = vec![format!("{clients} contenders with {liveness}, TTL {ttl}, margin {margin}")];
    let mut note = |holds: bool, text: String| words.extend(holds.then_some(text));
    note(settings.wait == WaitMode::OnlyIfFree, "nobody waits".into());
    note(settings.lined_up, "all are in the queue".into());
    note(settings.extend, "holders extend".into());
    note(settings.give_up, "callers give up".into());
    note(early > 0, format!("queue entries expire up to {early} early"));
    let counts = [
        (faults.unanswered, "unanswered request"),
        (faults.removals, "queue entry removed"),
        (faults.deaths, "crash"),
        (faults.watches, "failed watch"),
        (faults.slow, "tick that a clock misses"),
        (faults.fast, "tick that a clock gains"),
    ];
    for (count, what) in counts {
        note(count > 0, format!("{what}: {count}"));
    }
    let no_polling = mutant_assumption((!settings.polls).then_some(format_args!("NoPolling")));
    let watch_believed = mutant_assumption((!settings.looks).then_some(format_args!("WatchBelieved")));
    words.join("; ") + &no_polling + &watch_believed
}

const fn holds(property: Property) -> Finding {
    Finding { property: property.name(), kind: property.kind(), verdict: Verdict::Holds, steps: None }
}

const fn violated(property: Property, steps: usize) -> Finding {
    Finding {
        property: property.name(),
        kind: property.kind(),
        verdict: Verdict::Violated,
        steps: Some(steps),
    }
}

const fn reached(property: Property, steps: usize) -> Finding {
    Finding {
        property: property.name(),
        kind: property.kind(),
        verdict: Verdict::Reached,
        steps: Some(steps),
    }
}

/// Expects all of [`Property::SAFETY`] to hold, in addition to `also`.
fn safe(also: &[Finding]) -> Vec<Finding> {
    Property::SAFETY.map(holds).into_iter().chain(also.iter().copied()).collect()
}

/// Like `safe`, but `broken` overrides the expectations of its properties.
fn safe_except(broken: &[Finding], also: &[Finding]) -> Vec<Finding> {
    let holds = |property: Property| {
        broken.iter().copied().find(|expect| expect.property == property.name()).unwrap_or(holds(property))
    };
    Property::SAFETY.map(holds).into_iter().chain(also.iter().copied()).collect()
}

fn scenario(
    name: &'static str,
    shows: &'static str,
    settings: Settings,
    states: u64,
    expect: Vec<Finding>,
) -> Entry {
    let system = match settings.clients {
        2 => system::<2>(settings),
        _ => system::<3>(settings),
    };
    Entry {
        mutant: settings.mutants.name(),
        bounds: vec![("clients", settings.clients.to_string()), ("ticks", settings.horizon.to_string())],
        states: (states > 0).then_some(states),
        ..Entry::new(QUEUE, (name, shows), assumptions(&settings), system, expect)
    }
}

fn system<const C: usize>(settings: Settings) -> DescribedSystem {
    DescribedSystem::new(Contenders::<C>::new(settings), Property::ALL.to_vec(), |_, action, _| step(*action))
}

/// A scenario with an active mutant, which must cause `violation`.
fn mutant(
    name: &'static str,
    shows: &'static str,
    mutant: &'static str,
    settings: Settings,
    violation: Finding,
) -> Entry {
    let mutants = Mutants::named(mutant).expect("a mutant that exists");
    scenario(name, shows, Settings { mutants, ..settings }, 0, vec![violation])
}

const NONE: Faults = Faults::NONE;
const BASIC: Settings = Settings::BASIC;

const SESSIONS: Settings = Settings { liveness: Liveness::Session, margin: 0, horizon: 4, ..BASIC };

/// Three contenders in the queue, for no longer than one TTL.
const THREE_QUEUED: Settings = Settings { clients: 3, ttl: 2, horizon: 2, lined_up: true, ..BASIC };

const fn faults(settings: Settings, faults: Faults) -> Settings {
    Settings { faults, ..settings }
}

/// Every scenario of the queue model, in the manual's order.
pub(crate) fn entries() -> Vec<Entry> {
    let mut all = within_assumptions();
    all.extend(beyond_assumptions());
    all.extend(mutants());
    all
}

fn within_assumptions() -> Vec<Entry> {
    vec![
        scenario(
            "q1-leases",
            "two contenders with leases, exact clocks, and arbitrary message delays",
            BASIC,
            235_743,
            safe(&[
                reached(Win, 3),
                reached(AllWin, 8),
                reached(TakenOver, 11),
                reached(Expired, 6),
                reached(PlaceLost, 9),
            ]),
        ),
        scenario(
            "q2-extension",
            "holders extend: a late reply does not revive an expired lease",
            Settings { extend: true, ..BASIC },
            373_833,
            safe(&[reached(Extended, 6), reached(LateRenewal, 7)]),
        ),
        scenario(
            "q3-drift-within",
            "a clock misses a tick, exactly the drift allowance",
            faults(BASIC, Faults { slow: 1, ..NONE }),
            654_739,
            safe(&[reached(TakenOver, 11)]),
        ),
        scenario(
            "q3-clock-fast",
            "a clock gains a tick: its client stops early",
            faults(Settings { horizon: 4, ..BASIC }, Faults { fast: 1, ..NONE }),
            407_455,
            safe(&[reached(Expired, 6)]),
        ),
        scenario(
            "q4-early-end-within",
            "queue entries expire a tick early, exactly the drift allowance",
            Settings { early: 1, ..BASIC },
            324_159,
            safe(&[reached(TakenOver, 10)]),
        ),
        scenario(
            "q5-sessions",
            "two contenders with sessions, whose last keep-alive may be a third of a TTL old",
            SESSIONS,
            82_485,
            safe(&[reached(AllWin, 8), reached(Confirms, 4), reached(ValidityExhausted, 8)]),
        ),
        scenario(
            "q6-unanswered",
            "a request is lost or late, or its reply is lost: the queue entry is still removed",
            faults(Settings { horizon: 3, ..SESSIONS }, Faults { unanswered: 2, ..NONE }),
            253_734,
            safe(&[reached(Unavailable, 2), reached(UnknownRelease, 5)]),
        ),
        scenario(
            "q7-give-up",
            "callers cancel at any time, and leave nothing behind",
            faults(Settings { give_up: true, horizon: 3, ..SESSIONS }, Faults { unanswered: 1, ..NONE }),
            199_338,
            safe(&[reached(GivenUp, 4)]),
        ),
        scenario(
            "q8-only-if-free",
            "nobody waits: a contender that finds another leaves nothing behind",
            Settings { wait: WaitMode::OnlyIfFree, ..BASIC },
            22_339,
            safe(&[reached(Contended, 5)]),
        ),
        scenario(
            "q9-death",
            "the predecessor crashes, and a watch fails: the waiter polls, and gets the lock",
            faults(BASIC, Faults { deaths: 1, watches: 1, ..NONE }),
            808_715,
            safe(&[reached(ServedAfterDeath, 11), reached(WatchFailed, 10)]),
        ),
        scenario(
            "q10-three",
            "three contenders that give up or crash: a fired watch does not grant the lock, so each rechecks the queue",
            faults(Settings { give_up: true, ..THREE_QUEUED }, Faults { deaths: 1, ..NONE }),
            237_446,
            safe(&[reached(ServedAfterDeath, 8)]),
        ),
    ]
}

fn beyond_assumptions() -> Vec<Entry> {
    vec![
        scenario(
            "q11-drift-beyond",
            "a clock misses more ticks than the drift allowance: two holders; tokens stay in order",
            faults(Settings { horizon: 4, ..BASIC }, Faults { slow: 2, ..NONE }),
            421_842,
            safe_except(&[violated(MutualExclusion, 10)], &[]),
        )
        .excluded_by("steady-clocks"),
        scenario(
            "q12-early-end-beyond",
            "queue entries expire earlier than the drift allowance covers: two holders; tokens stay in order",
            Settings { early: 2, ..BASIC },
            448_679,
            safe_except(&[violated(MutualExclusion, 8)], &[]),
        )
        .excluded_by("steady-clocks"),
        scenario(
            "q13-removed",
            "a holder's queue entry is removed: two holders until the watch reports it; tokens stay in order",
            faults(BASIC, Faults { removals: 1, ..NONE }),
            625_944,
            safe_except(&[violated(MutualExclusion, 7)], &[reached(ProvenLoss, 6)]),
        )
        .excluded_by("no-eviction"),
        scenario(
            "q14-watch-without-poll",
            "a watch fails and waiters do not poll: a waiter never gets the lock",
            faults(Settings { polls: false, ..BASIC }, Faults { watches: 1, ..NONE }),
            0,
            vec![violated(TurnSeen, 10)],
        ),
    ]
}

fn mutants() -> Vec<Entry> {
    let slow = faults(BASIC, Faults { slow: 1, ..NONE });
    let unanswered = faults(SESSIONS, Faults { unanswered: 2, ..NONE });
    vec![
        mutant(
            "qm-validity-from-answer",
            "validity counted from the reply to a keep-alive",
            "queue-validity-from-answer",
            BASIC,
            violated(MutualExclusion, 10),
        ),
        mutant(
            "qm-no-margin",
            "no margin subtracted from the TTL, and a clock misses a tick",
            "queue-no-margin",
            slow,
            violated(MutualExclusion, 10),
        ),
        mutant(
            "qm-no-margin-session",
            "no margin subtracted from the TTL of a session whose last keep-alive was earlier",
            "queue-no-margin",
            SESSIONS,
            violated(MutualExclusion, 9),
        ),
        mutant(
            "qm-late-renewal",
            "a renewal that is answered after the lease has expired revives the lock",
            "queue-late-renewal-revives",
            Settings { extend: true, ..BASIC },
            violated(LossFinal, 8),
        ),
        mutant(
            "qm-loss-untold",
            "a holder is not told that its queue entry is gone",
            "queue-loss-untold",
            faults(BASIC, Faults { removals: 1, ..NONE }),
            violated(LossTold, 6),
        ),
        mutant(
            "qm-turn-unconfirmed",
            "validity counted from reaching the head of the queue, without a keep-alive",
            "queue-turn-unconfirmed",
            BASIC,
            violated(MutualExclusion, 10),
        ),
        mutant(
            "qm-leave-forgotten",
            "a failed acquisition does not remove its queue entry",
            "queue-leave-forgotten",
            Settings { give_up: true, ..SESSIONS },
            violated(NothingLeft, 4),
        ),
        mutant(
            "qm-leave-once",
            "the removal of a queue entry is sent once, whether or not it succeeds",
            "queue-leave-once",
            unanswered,
            violated(NothingLeft, 4),
        ),
        scenario(
            "qm-watch-believed",
            "a fired watch counts as a grant: the predecessor has given up, but another contender is ahead",
            Settings { looks: false, give_up: true, ..THREE_QUEUED },
            0,
            vec![violated(MutualExclusion, 5)],
        ),
    ]
}

fn step(action: Action) -> String {
    let request = |slot| match slot {
        Slot::Enter => "request to enter the queue",
        Slot::Turn => "query of the queue",
        Slot::Renewal => "renewal",
        Slot::Leave => "request to leave",
    };
    match action {
        Action::Tick { missed_by: None } => "one tick passes".into(),
        Action::Tick { missed_by: Some(who) } => {
            format!("one tick passes, which {}'s clock misses", name(who))
        }
        Action::Gain(who) => format!("{}'s clock gains a tick", name(who)),
        Action::Begin(who) => format!("{} begins to acquire the lock", name(who)),
        Action::Serve(who, slot) => format!("the service executes {}'s {}", name(who), request(slot)),
        Action::Hear(who, slot) => format!("{} receives the reply to its {}", name(who), request(slot)),
        Action::GiveUpOn(who, slot) => format!("{} gives up on its {}", name(who), request(slot)),
        Action::LeaveUnheard(who) => format!("the service removes {}'s entry; the reply is lost", name(who)),
        Action::ArriveLate(who) => format!("{}'s abandoned request to enter the queue arrives", name(who)),
        Action::WatchFires(who) => format!("{}'s watch on the preceding entry fires", name(who)),
        Action::WatchMissed(who) => format!("{}'s watch on the preceding entry fails", name(who)),
        Action::Poll(who) => format!("{} polls the queue", name(who)),
        Action::SeeGone(who) => format!("{} learns that its entry is gone", name(who)),
        Action::Wake(who) => format!("{}'s timer fires", name(who)),
        Action::Release(who) => format!("{} releases or gives up", name(who)),
        Action::Expire(who) => format!("{}'s entry expires", name(who)),
        Action::Remove(who) => format!("another process removes {}'s entry", name(who)),
        Action::Ping(who) => format!("{}'s library keeps its session alive", name(who)),
        Action::Die(who) => format!("{} crashes", name(who)),
    }
}
