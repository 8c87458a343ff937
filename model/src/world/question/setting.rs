//! The settings that a question can change, with their names, values and explanations.

use redfence_proto::redlock::Mode;

use crate::world::{Fault, Guard, Hint, MAX_NODES, Rejoin, Settings, Time, UNLIMITED, Workload};

/// One field of the form, and one part of a question's name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Setting {
    /// The number of nodes.
    Nodes,
    /// The number of clients.
    Clients,
    /// The TTL of a key.
    Ttl,
    /// How far a node's clock may run ahead.
    FastNodes,
    /// The clients' allowance for drift.
    Margin,
    /// Classic or fenced.
    Protocol,
    /// What the store checks.
    Fence,
    /// How far a client's clock may fall behind.
    SlowClients,
    /// The attempts of each client.
    Attempts,
    /// The first counter of each node.
    Counters,
    /// How often this fault may happen.
    Fault(Fault),
}

/// The values that a setting accepts.
#[derive(Clone, Copy, Debug)]
pub enum Values {
    /// The numbers from the first to the second.
    Numbers(u8, u8),
    /// One of these words.
    Words(&'static [&'static str]),
    /// For each node a number up to this, separated by commas.
    OfEachNode(u8),
}

/// A model has few tokens, and only the differences between counters matter.
const MAX_COUNTER: u8 = 3;

const PROTOCOLS: [(&str, Mode); 2] = [("fenced", Mode::Fenced), ("classic", Mode::Classic)];
const FENCES: [(&str, Guard); 3] =
    [("reads-and-writes", Guard::ReadsAndWrites), ("writes", Guard::Writes), ("none", Guard::Open)];

impl Setting {
    /// The settings that most questions need, in the order of the form.
    pub const COMMON: [Self; 13] = [
        Self::Nodes,
        Self::Clients,
        Self::Protocol,
        Self::Fence,
        Self::Ttl,
        Self::FastNodes,
        Self::Margin,
        Self::Fault(Fault::Pause),
        Self::Fault(Fault::Partition),
        Self::Fault(Fault::Jump),
        Self::Fault(Fault::Wipe),
        Self::Fault(Fault::Evict),
        Self::Fault(Fault::Crash),
    ];

    /// Every setting, in the order in which a question's name lists them.
    pub fn all() -> impl Iterator<Item = Self> {
        let size = [Self::Nodes, Self::Clients, Self::Protocol, Self::Fence, Self::Ttl];
        let bounds = [Self::Attempts, Self::Margin, Self::FastNodes, Self::SlowClients, Self::Counters];
        size.into_iter().chain(bounds).chain(Fault::ALL.iter().copied().map(Self::Fault))
    }

    /// The setting with this name.
    pub fn named(name: &str) -> Option<Self> {
        let name = if name == "drift" { Self::FastNodes.name() } else { name };
        Self::all().find(|setting| setting.name() == name)
    }

    /// The name in addresses and forms.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Nodes => "nodes",
            Self::Clients => "clients",
            Self::Ttl => "ttl",
            Self::FastNodes => "fast-nodes",
            Self::Margin => "margin",
            Self::Protocol => "protocol",
            Self::Fence => "fence",
            Self::SlowClients => "slow-clients",
            Self::Attempts => "attempts",
            Self::Counters => "counters",
            Self::Fault(fault) => fault.name(),
        }
    }

    /// The name in the form's label and on the command line.
    pub const fn label(self) -> &'static str {
        if matches!(self, Self::FastNodes) { "drift" } else { self.name() }
    }

    /// What the setting means.
    pub const fn description(self) -> &'static str {
        match self {
            Self::Nodes => "Independent Redis nodes. A client needs a majority of them.",
            Self::Clients => {
                "Each takes the lock, reads the stored value, and writes it back increased by 1."
            }
            Self::Ttl => "A key expires after this many ticks.",
            Self::FastNodes => {
                "A node's clock may run fast, so that a key expires up to this many ticks early."
            }
            Self::Margin => "A client ends its lease this many ticks before the TTL, to allow for drift.",
            Self::Protocol => {
                "Classic Redlock only locks. The fenced protocol also gives each holder a token."
            }
            Self::Fence => {
                "The accesses on which the store checks tokens. Classic Redlock has none to check."
            }
            Self::SlowClients => "A client's clock may run slow, and miss up to this many ticks.",
            Self::Attempts => "How often each client asks for the lock.",
            Self::Counters => {
                "The nodes' first token counters, such as 1,0,0. From equal ones, some wrong rules pass."
            }
            Self::Fault(fault) => fault.description(),
        }
    }

    /// The values that the setting accepts.
    pub const fn values(self) -> Values {
        match self {
            Self::Nodes => Values::Numbers(1, 5),
            Self::Clients => Values::Numbers(1, 3),
            Self::Ttl => Values::Numbers(1, 5),
            Self::Margin => Values::Numbers(0, 4),
            Self::Attempts => Values::Numbers(1, 2),
            Self::Counters => Values::OfEachNode(MAX_COUNTER),
            Self::FastNodes | Self::SlowClients | Self::Fault(_) => Values::Numbers(0, 2),
            Self::Protocol => Values::Words(&[PROTOCOLS[0].0, PROTOCOLS[1].0]),
            Self::Fence => Values::Words(&[FENCES[0].0, FENCES[1].0, FENCES[2].0]),
        }
    }

    /// The setting's value; `None` if it does not apply to these settings, or has no name.
    pub fn get(self, settings: &Settings) -> Option<String> {
        let number = match (self, settings.time) {
            (Self::Nodes, _) => return Some(settings.nodes.to_string()),
            (Self::Clients, _) => return Some(settings.clients.to_string()),
            (Self::Protocol, _) => return word_for(&PROTOCOLS, settings.mode),
            (Self::Fence, _) => {
                let Workload::Update(guard) = settings.workload else { return None };
                return word_for(&FENCES, guard);
            }
            (Self::Counters, _) => {
                let counters = settings.counters.iter().take(settings.nodes).map(u8::to_string);
                return Some(counters.collect::<Vec<_>>().join(","));
            }
            (Self::Fault(fault), _) => settings.faults.counts()[fault as usize],
            (Self::Attempts, _) => settings.attempts,
            (_, Time::Untimed) => return None,
            (Self::Ttl, Time::Timed { ttl, .. }) => ttl,
            (Self::Margin, Time::Timed { margin, .. }) => margin,
            (Self::FastNodes, Time::Timed { fast, .. }) => fast,
            (Self::SlowClients, Time::Timed { slow, .. }) => slow,
        };
        (number != UNLIMITED).then(|| number.to_string())
    }

    /// Changes the setting. The error says why `text` is refused.
    pub(super) fn set(self, settings: &mut Settings, text: &str) -> Result<(), String> {
        if self == Self::Counters {
            settings.counters = parse_counters(text)?;
            return Ok(());
        }
        let value = self.parse(text)?;
        match (self, &mut settings.time) {
            (Self::Counters, _) => unreachable!("they are set above"),
            (Self::Nodes, _) => settings.nodes = value.into(),
            (Self::Clients, _) => settings.clients = value.into(),
            (Self::Attempts, _) => settings.attempts = value,
            (Self::Fault(fault), _) => settings.faults = settings.faults.with(fault, value),
            (Self::Fence, _) if settings.workload == Workload::Nothing => {
                return Err("in this scenario there is no store whose check could change".into());
            }
            (Self::Fence, _) => settings.workload = Workload::Update(FENCES[usize::from(value)].1),
            (_, Time::Untimed) if self == Self::Protocol => {
                return Err(
                    "in this scenario there are no clocks, so it checks only the fenced protocol".into()
                );
            }
            (_, Time::Untimed) => return Err("in this scenario there are no clocks to change".into()),
            (Self::Protocol, _) => set_protocol(settings, PROTOCOLS[usize::from(value)].1),
            (Self::Ttl, Time::Timed { ttl, .. }) => *ttl = value,
            (Self::Margin, Time::Timed { margin, .. }) => *margin = value,
            (Self::FastNodes, Time::Timed { fast, .. }) => *fast = value,
            (Self::SlowClients, Time::Timed { slow, .. }) => *slow = value,
        }
        Ok(())
    }

    /// The number, or the index of the word.
    fn parse(self, text: &str) -> Result<u8, String> {
        let name = self.label();
        match self.values() {
            Values::OfEachNode(_) => unreachable!("they are no single number"),
            Values::Words(words) => {
                let index = (0..).zip(words).find(|(_, word)| **word == text).map(|(index, _)| index);
                index.ok_or_else(|| format!("{name}: `{text}` is not one of {}", words.join(", ")))
            }
            // These are checked together with the other settings, so that the error can say what would fit.
            Values::Numbers(..) if matches!(self, Self::Nodes | Self::Clients | Self::Margin) => {
                text.parse().map_err(|_| format!("{name}: `{text}` is not a small number"))
            }
            Values::Numbers(min, max) => match text.parse() {
                Ok(value) if value < min => Err(format!("{name}: at least {min}")),
                Ok(value) if value > max => Err(format!("{name}: {text} is too large, at most {max}")),
                Ok(value) => Ok(value),
                Err(_) => Err(format!("{name}: `{text}` is not a number from {min} to {max}")),
            },
        }
    }
}

/// Omitted counters are 0.
fn parse_counters(text: &str) -> Result<[u8; MAX_NODES], String> {
    let invalid =
        || format!("counters: `{text}` is not a number from 0 to {MAX_COUNTER} for each node, as in 1,0,0");
    let mut counters = [0; MAX_NODES];
    for (node, part) in text.split(',').enumerate() {
        let counter = part.trim().parse().ok().filter(|counter| *counter <= MAX_COUNTER);
        *counters.get_mut(node).ok_or_else(invalid)? = counter.ok_or_else(invalid)?;
    }
    Ok(counters)
}

fn word_for<T: PartialEq>(words: &[(&str, T)], value: T) -> Option<String> {
    words.iter().find(|(_, other)| *other == value).map(|(word, _)| (*word).to_owned())
}

/// Also resets what belongs to the other protocol.
fn set_protocol(settings: &mut Settings, mode: Mode) {
    if settings.mode == mode {
        return;
    }
    settings.mode = mode;
    settings.rejoin = Rejoin::AsItIs;
    settings.hint = if mode == Mode::Classic { Hint::None } else { Hint::Best };
    if settings.workload != Workload::Nothing {
        let guard = if mode == Mode::Classic { Guard::Open } else { Guard::ReadsAndWrites };
        settings.workload = Workload::Update(guard);
    }
}
