//! Describes a scenario's assumptions and bounds.

use redfence_proto::redlock::Mode;
use redfence_trace::trace::{self, Fence, Protocol};

use crate::world::{
    Automatic, Fault, Guard, Hint, JoinTask, Owners, Reduction, Rejoin, Settings, Time, Topology, UNLIMITED,
    Workload,
};

/// The name and description of each assumption.
pub fn assumptions(settings: &Settings) -> Vec<(&'static str, String)> {
    let mut list = vec![
        (
            "protocol",
            match settings.mode {
                Mode::Fenced => "fenced",
                Mode::Classic => "classic",
            }
            .into(),
        ),
        (
            "time",
            match settings.time {
                Time::Untimed => "untimed: keys may expire at any time".into(),
                Time::Timed { ttl, margin, fast, slow } => {
                    let drift = match (fast, slow) {
                        (0, 0) => "exact clocks".into(),
                        _ => {
                            format!("node clocks up to {fast} fast, client clocks up to {slow} slow, per TTL")
                        }
                    };
                    format!("TTL {ttl}, margin {margin}, {drift}")
                }
            },
        ),
        (
            "resource",
            match settings.workload {
                Workload::Nothing => "not modeled",
                Workload::Update(Guard::Open) => "unfenced",
                Workload::Update(Guard::Claim) => {
                    "accepts writes only from the client that last claimed it with a random value"
                }
                Workload::Update(Guard::Writes) => "fenced on writes only",
                Workload::Update(Guard::ReadsAndWrites) => "fenced on reads and writes",
            }
            .into(),
        ),
    ];
    if let Some(mutant) = settings.mutants.name() {
        list.push(("mutant", format!("{mutant}, a deliberately wrong variant of the protocol")));
    }
    let faults: Vec<String> = Fault::ALL
        .iter()
        .zip(settings.faults.counts())
        .filter(|(_, count)| *count > 0)
        .map(|(fault, count)| match count {
            UNLIMITED => format!("{}: unlimited", fault.name()),
            _ => format!("{}: {count}", fault.name()),
        })
        .collect();
    list.push(("faults", if faults.is_empty() { "none".into() } else { faults.join(", ") }));
    match settings.hint {
        Hint::Best => {}
        Hint::None => list.push(("hint", "none".into())),
        Hint::Any(max) => list.push(("hint", format!("any up to {max}"))),
    }
    match settings.rejoin {
        Rejoin::AsItIs => {}
        Rejoin::AsIfNew => list.push(("rejoin", "a wiped node votes at once, as if new".into())),
        Rejoin::AboveCounters => {
            list.push(("rejoin", "a wiped node votes at once, above every counter".into()))
        }
        Rejoin::AboveTokens => list.push(("rejoin", "a wiped node votes at once, above every token".into())),
        Rejoin::AfterSilence(ticks) => {
            list.push(("rejoin", format!("a wiped node has a restart delay of {ticks} ticks")))
        }
    }
    if let Some(Automatic { interval, max_hold }) = settings.automatic {
        list.push((
            "extension",
            format!("automatic extension: interval {interval}, maximum hold {max_hold}"),
        ));
    }
    if settings.extended_ttl > 0 {
        list.push(("extended", format!("extensions ask for a TTL of {}", settings.extended_ttl)));
    }
    if settings.node_timeout > 0 {
        list.push(("waits", format!("node timeout {}", settings.node_timeout)));
    }
    if settings.owners == Owners::PerClient {
        list.push(("owner", "one for each client, for all its attempts".into()));
    }
    if settings.fresh {
        list.push(("start", "all nodes are new".into()));
    }
    if settings.unsaid {
        list.push(("records", "node records omit the number of nodes".into()));
    }
    if settings.late_wake {
        list.push(("resumed", "resumed clients may receive a reply before they check their clock".into()));
    }
    if settings.trusted {
        list.push(("restarts", "trusted to lose nothing".into()));
    }
    if !settings.joiners.is_empty() {
        let task = |task @ &JoinTask { epoch, floor, list }: &JoinTask| {
            let floor = if floor > 0 { format!(", bootstrap above {floor}") } else { String::new() };
            let list = if list > 0 {
                let nodes = task.nodes(settings.nodes).map(|node| node.to_string());
                format!(", with the list {}", nodes.collect::<Vec<_>>().join(","))
            } else {
                String::new()
            };
            format!("epoch {epoch}{floor}{list}")
        };
        let tasks = settings.joiners.iter().map(task).collect::<Vec<_>>().join("; ");
        let probes = if settings.snapshots { "; each probes all nodes atomically" } else { "" };
        let reads = if settings.atomic_reads { "; each reads all nodes atomically" } else { "" };
        let when = if settings.in_turn { "one after the other" } else { "at any time" };
        list.push(("joiners", format!("joiners {when}: {tasks}{probes}{reads}")));
    }
    list.extend(recovery(settings));
    match settings.topology {
        Topology::OneNodeEach => {}
        Topology::OneNodeTwice => list.push(("nodes", "two addresses refer to the same node".into())),
        Topology::OwnLists => {
            list.push(("nodes", "each client has its own list of three; they share one".into()))
        }
        Topology::Replaced => list.push(("nodes", "A lists nodes 0,1,2, and B lists 0,1,3".into())),
    }
    if settings.two_steps {
        list.push(("set", "key first, TTL in a second step".into()));
    }
    list
}

/// The assumptions about agents, scripted prefixes and the copying of leases.
fn recovery(settings: &Settings) -> impl Iterator<Item = (&'static str, String)> {
    let Settings { agents, prefix, ticks, page, cap, .. } = *settings;
    let lease = if settings.portable { "portable lease" } else { "lease" };
    let all = [
        ("agents", agents > 0, format!("clients that act on A's {lease} by its owner value: {agents}")),
        ("host", settings.one_host, "those clients share one host".into()),
        ("prefix", !prefix.is_empty(), "a scripted prefix".into()),
        ("ticks", ticks == 0, "no time passes".into()),
        ("ticks", (1..UNLIMITED).contains(&ticks), format!("at most {ticks} ticks pass")),
        ("page", page > 0, format!("page size {page}")),
        ("cap", cap > 0, format!("longest quarantine {cap}")),
        ("loss", settings.total_loss, "any number of nodes may lack their data at once".into()),
        ("joiners", settings.roll_call, "joiners know no TTL, and reach each holder with a roll call".into()),
        ("roll call", settings.late_roll_call, "no node reports a holder in time".into()),
        ("roster", settings.roster, "membership is tracked".into()),
    ];
    all.into_iter().filter(|(_, applies, _)| *applies).map(|(name, _, value)| (name, value))
}

/// The settings that a replay outside the model needs.
pub fn replayed(settings: &Settings) -> trace::Settings {
    trace::Settings {
        protocol: match settings.mode {
            Mode::Fenced => Protocol::Fenced,
            Mode::Classic => Protocol::Classic,
        },
        fence: match settings.workload {
            Workload::Nothing | Workload::Update(Guard::Open) => Fence::None,
            Workload::Update(Guard::Claim) => Fence::LastClaim,
            Workload::Update(Guard::Writes) => Fence::Writes,
            Workload::Update(Guard::ReadsAndWrites) => Fence::ReadsAndWrites,
        },
    }
}

/// The name and value of each search bound.
pub fn bounds(settings: &Settings) -> Vec<(&'static str, String)> {
    let counters =
        settings.counters[..settings.nodes].iter().map(u8::to_string).collect::<Vec<_>>().join(",");
    vec![
        ("nodes", settings.nodes.to_string()),
        ("clients", settings.clients.to_string()),
        ("attempts_per_client", settings.attempts.to_string()),
        ("numbers", counters),
        (
            "left_out",
            match settings.reduction {
                Reduction::None => "nothing",
                Reduction::Leave => "what a client does after its last attempt",
                Reduction::LoseReleases => {
                    "what a client does after its last attempt; releases (a key may expire anyway)"
                }
                Reduction::PartialOrder => {
                    "what a client does after its last attempt; releases; refused grants; key expiry that no request observes; a rejoin's copy (an admitted node may have any key)"
                }
            }
            .into(),
        ),
    ]
}
