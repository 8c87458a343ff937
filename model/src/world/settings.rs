//! What a scenario assumes: protocol, time, resource, faults.

use std::time::Duration;

use redfence_proto::mutant::Mutants;
use redfence_proto::retry::Backoff;
use redfence_proto::session::{AutoExtend, Config, Mode};
use redfence_proto::{Drift, Quorum, Ttl};

use super::joiner::{JoinTask, Joiner};
use super::prefix::Move;
use super::step::UNLIMITED;

/// The most nodes a world has.
pub const MAX_NODES: usize = 5;

/// Everything a world is built from. Two worlds with equal settings have equal states.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Settings {
    /// How many nodes.
    pub nodes: usize,
    /// How many clients.
    pub clients: usize,
    /// So many of the clients, the last ones, acquire nothing: they run rounds by owner value on the
    /// first lease of client A.
    pub agents: usize,
    /// Client A may hand that lease over to the agents, and then neither extends nor releases it.
    pub portable: bool,
    /// The steps that every run begins with.
    pub prefix: &'static [Move],
    /// How many ticks may pass.
    pub ticks: u8,
    /// How often each client tries to acquire.
    pub attempts: u8,
    /// Fenced or classic.
    pub mode: Mode,
    /// Whether there is time, and how much.
    pub time: Time,
    /// What clients send as hint.
    pub hint: Hint,
    /// What the holder does with the lock.
    pub workload: Workload,
    /// The number each node starts from.
    pub numbers: [u8; MAX_NODES],
    /// A caller may give up an attempt at any moment.
    pub abandon: bool,
    /// A holder may release.
    pub release: bool,
    /// Which steps are left out because they cannot matter.
    pub reduction: Reduction,
    /// How often a session sends a release to one node at most.
    pub release_rounds: u8,
    /// How long a session waits for nodes, ticks; 0: for a whole TTL.
    pub node_timeout: u8,
    /// The TTL that a holder asks for when it extends by hand, ticks; 0: that of the acquisition.
    /// An agent asks for either.
    pub extended_ttl: u8,
    /// After an extension by hand, automatic extensions ask for its TTL too.
    pub raises_ttl: bool,
    /// Automatic extension.
    pub automatic: Option<Automatic>,
    /// What becomes of a node that lost its data.
    pub rejoin: Rejoin,
    /// Who draws owner values.
    pub owners: Owners,
    /// The topology: which node a client reaches under an address.
    pub topology: Topology,
    /// A key is set in one step and given its TTL in another.
    pub two_steps: bool,
    /// All nodes begin new and empty.
    pub fresh: bool,
    /// An operator vouches that a restart loses nothing, whether or not that is true.
    pub trusted: bool,
    /// Those who join nodes, each once and whenever it likes.
    pub joiners: &'static [JoinTask],
    /// A joiner sees all nodes as they are at one moment.
    pub snapshots: bool,
    /// Records do not say how many nodes every list has.
    pub unsaid: bool,
    /// A joiner reads a page of all nodes at one moment.
    pub atomic_reads: bool,
    /// A joiner begins only once those before it have ended.
    pub in_turn: bool,
    /// Entries in one page of a node's index; 0: all.
    pub page: u8,
    /// The longest quarantine, ticks; 0: the default, which is above every TTL here.
    pub cap: u8,
    /// Any number of nodes may be without their data at once. Joiners then know the TTL.
    pub total_loss: bool,
    /// Joiners track the membership. Seats tell nodes apart, so this needs a [`plain`](Self::plain) world.
    pub roster: bool,
    /// A client that goes on after a pause may hear an answer before it looks at its clock.
    pub late_wake: bool,
    /// Keep in mind who took over from whom.
    pub takeovers: bool,
    /// Which faults may happen, and how often each.
    pub faults: Faults,
    /// Nodes and clients are alike: count states that differ only in their numbering once.
    pub symmetric: bool,
    /// The mutant of the protocol that its machines and nodes have in them, if any.
    pub mutants: Mutants,
}

/// Whether there is time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Time {
    /// A key may end at any moment; no client ever sees its validity end. Proves what needs no
    /// clock.
    Untimed,
    /// One tick is a millisecond. Keys count down, clients look at their clocks.
    Timed {
        /// Life of a key, ticks.
        ttl: u8,
        /// Drift that clients allow for, ticks.
        margin: u8,
        /// A node's clock may run so fast that a key ends this many ticks early. Drawn when the key
        /// is set.
        fast: u8,
        /// A client's clock may run so slowly that it misses this many ticks. Drawn when the
        /// attempt begins.
        slow: u8,
    },
}

/// Automatic extension, in ticks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Automatic {
    /// From the beginning of one extension to that of the next.
    pub interval: u8,
    /// The longest hold.
    pub max_hold: u8,
}

/// What a client sends as hint: the lower bound for the number.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Hint {
    /// Nothing.
    None,
    /// One more than the largest number it has seen: what the product does.
    Best,
    /// Anything up to this number.
    Any(u8),
}

/// What a holder does with the lock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Workload {
    /// Nothing: only the lock is looked at.
    Nothing,
    /// Reads a value, computes, writes it back, once.
    Update(Guard),
}

/// What the guarded resource checks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Guard {
    /// Nothing.
    Open,
    /// The token of every write.
    Writes,
    /// That a write comes from whoever has read last: a claim by a random value, without order.
    Claim,
    /// The token of every read and every write; a read raises the mark.
    ReadsAndWrites,
}

/// The state-space reduction: which steps are left out because they cannot matter for what is
/// asked.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Reduction {
    /// None: every step is taken.
    None,
    /// After its last attempt a client leaves. What it has sent may still arrive; nobody waits for
    /// the answers. So a session's own tidying up after its first release is not seen: it could
    /// only end keys that nobody relies on.
    Leave,
    /// The same, and releases get lost. For untimed worlds without interest in releases: there a
    /// key may end at any moment anyway, which is all that a release does.
    LoseReleases,
    /// The same, and a partial-order reduction: a step that no other party can observe is merged
    /// with the one that it precedes. For untimed worlds that ask about tokens alone:
    ///
    /// * A key ends at the moment at which a request meets it: nothing else can tell when it ended.
    /// * A grant that a node would refuse does not arrive while its attempt goes on. A refusal
    ///   changes nothing at the node, and what the client learns from it can only end the attempt.
    ///   Requests of an attempt that was given up may get lost.
    /// * Answers are heard together with the one that makes the client act.
    /// * A joiner that works alone, when nothing can be lost any more, begins, looks and claims as
    ///   soon as it can: that concerns no client, and no client's step concerns it.
    /// * A request that was on its way when its node was restarted may still arrive, as through a
    ///   proxy that keeps connections. More can happen than where connections close.
    /// * A client may begin its next attempt at any moment. So it does all that one does which
    ///   failed or released.
    /// * A joiner's copy takes no step; see [`Settings::abstracts_copies`].
    /// * When no client can win any more, nothing happens any more.
    PartialOrder,
}

/// What becomes of a node that lost its data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Rejoin {
    /// It stays as it is: empty, which in fenced mode does not vote.
    AsItIs,
    /// It votes again at once, in the old epoch, with numbers from zero.
    AsIfNew,
    /// As it is, but it is silent for this many ticks.
    AfterSilence(u8),
}

/// Who draws owner values.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Owners {
    /// A fresh one for each attempt, as the product does.
    PerAttempt,
    /// One for each client, for all its attempts.
    PerClient,
}

/// The topology: which node a client reaches under an address.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Topology {
    /// The node of that number, under its one address.
    OneNodeEach,
    /// The last two numbers are two addresses of one node.
    OneNodeTwice,
    /// Each client has a list of three nodes of its own; two lists share one node.
    OwnLists,
    /// Client A lists nodes 0, 1 and 2. The others list the new node 3 in place of node 2.
    Replaced,
}

/// Declares the faults once: field, name, what happens.
macro_rules! faults {
    ($($(#[doc = $doc:literal])+ $field:ident $variant:ident $name:literal;)+) => {
        /// A fault of the world outside the protocol.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
        #[repr(u8)]
        pub enum Fault { $($(#[doc = $doc])+ $variant,)+ }

        impl Fault {
            /// Every fault.
            pub const ALL: &[Self] = &[$(Self::$variant,)+];

            /// Its name in scenarios, properties and JSON.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)+ }
            }

            /// The name of the `sometimes` property that this fault occurs.
            pub(super) const fn property_name(self) -> &'static str {
                match self { $(Self::$variant => concat!("fault-", $name),)+ }
            }
        }

        /// How often each fault may happen; none by default.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub struct Faults { $($(#[doc = $doc])+ pub $field: u8,)+ }

        impl Faults {
            /// No fault.
            pub const NONE: Self = Self { $($field: 0,)+ };

            /// The same, but with another count for one of them.
            #[must_use]
            pub const fn with(mut self, fault: Fault, count: u8) -> Self {
                match fault { $(Fault::$variant => self.$field = count,)+ }
                self
            }

            /// As counters, in the order of [`Fault::ALL`].
            pub const fn counts(&self) -> [u8; FAULTS] {
                [$(self.$field,)+]
            }
        }

        /// How many kinds of fault there are.
        pub const FAULTS: usize = Fault::ALL.len();
    };
}

faults! {
    /// A client gives up waiting for a node; the request or the answer is lost, or arrives late.
    loss Loss "loss";
    /// A node's clock jumps forward past the end of its key.
    jump Jump "jump";
    /// A node's clock jumps back: its key lives longer.
    jump_back JumpBack "jump-back";
    /// A client stops for a while; its clock goes on.
    pause Pause "pause";
    /// A client stops for a while, and so does its clock.
    stop Stop "stopped-clock";
    /// A write is delayed in the network.
    delay Delay "delayed-write";
    /// A node restarts with all its data.
    restart Restart "durable-restart";
    /// A node restarts and has lost all its data.
    wipe Wipe "empty-restart";
    /// A node restarts, or fails over, with an old copy of its data.
    rollback Rollback "old-copy";
    /// A node's lock key is evicted, flushed or deleted by hand.
    evict Evict "eviction";
    /// A node's record is evicted, and its lock key is not.
    unrecord Unrecord "record-eviction";
    /// A client dies.
    crash Crash "client-crash";
    /// A client's clock is set back by a TTL.
    clock_back ClockBack "client-clock-back";
    /// A holder extends its lock.
    extend Extend "extension";
    /// A request is sent twice: the second arrives at any later moment.
    repeat Repeat "repeated-request";
    /// A resource of another slot gets a number above all before.
    neighbour Neighbour "other-slot";
    /// Another resource of the same slot is acquired: they share a number.
    slot Slot "same-slot";
    /// A joiner dies half-way; what it has sent may still arrive.
    joiner_crash JoinerCrash "joiner-crash";
    /// A joiner gives up waiting for a node; its request may still arrive.
    joiner_loss JoinerLoss "joiner-loss";
    /// A request of a joiner arrives twice, the second time at any later moment.
    joiner_repeat JoinerRepeat "joiner-repeat";
    /// An agent extends a lease by its owner value.
    renew Renew "stateless-extension";
    /// An agent asks how long a lease is valid.
    verify Verify "stateless-check";
    /// An agent releases a lease by its owner value.
    end End "stateless-release";
    /// An agent breaks a lease.
    breaks Break "break";
}

impl Settings {
    /// Three nodes, two clients, one attempt each, fenced, untimed, the resource fenced on reads
    /// and writes, no fault.
    pub const BASIC: Self = Self {
        nodes: 3,
        clients: 2,
        agents: 0,
        portable: false,
        prefix: &[],
        ticks: UNLIMITED,
        attempts: 1,
        mode: Mode::Fenced,
        time: Time::Untimed,
        hint: Hint::Best,
        workload: Workload::Update(Guard::ReadsAndWrites),
        numbers: [0; MAX_NODES],
        abandon: true,
        release: true,
        reduction: Reduction::Leave,
        release_rounds: 1,
        node_timeout: 0,
        extended_ttl: 0,
        raises_ttl: false,
        automatic: None,
        rejoin: Rejoin::AsItIs,
        owners: Owners::PerAttempt,
        topology: Topology::OneNodeEach,
        two_steps: false,
        fresh: false,
        trusted: false,
        joiners: &[],
        snapshots: false,
        unsaid: false,
        atomic_reads: false,
        in_turn: false,
        page: 0,
        cap: 0,
        total_loss: false,
        roster: false,
        late_wake: false,
        takeovers: false,
        faults: Faults::NONE,
        symmetric: true,
        mutants: Mutants::NONE,
    };

    /// Three nodes, two clients, one attempt each, classic, TTL 3 with a margin of 1, an open
    /// resource, no fault.
    pub const CLASSIC: Self = Self {
        mode: Mode::Classic,
        time: Time::Timed { ttl: 3, margin: 1, fast: 0, slow: 0 },
        hint: Hint::None,
        workload: Workload::Update(Guard::Open),
        abandon: false,
        ..Self::BASIC
    };

    /// The same world without symmetry, to test that it changes no verdict.
    #[must_use]
    pub const fn plain(self) -> Self {
        Self { symmetric: false, ..self }
    }

    /// What sessions go by.
    pub fn config(&self) -> Config {
        let (ttl, margin) = match self.time {
            Time::Untimed => (8, 0),
            Time::Timed { ttl, margin, .. } => (ttl, margin),
        };
        let ticks = |count: u8| Duration::from_millis(u64::from(count));
        let extend = |automatic: Automatic| AutoExtend {
            interval: ticks(automatic.interval),
            max_hold: ticks(automatic.max_hold),
        };
        Config {
            quorum: Quorum::of(match self.topology {
                Topology::OwnLists | Topology::Replaced => 3,
                Topology::OneNodeEach | Topology::OneNodeTwice => self.nodes,
            }),
            mode: self.mode,
            ttl: Ttl::from_millis(u64::from(ttl)).unwrap_or(Ttl::MAX),
            drift: Drift { rate_ppm: 0, fixed: ticks(margin) },
            node_timeout: ticks(if self.node_timeout > 0 { self.node_timeout } else { ttl }),
            extend: self.automatic.map(extend),
            extend_slack: Duration::ZERO,
            release_backoff: Backoff { initial: Duration::from_millis(1), max: Duration::from_millis(1) },
            release_rounds: self.release_rounds,
            mutants: self.mutants,
        }
    }

    /// Whether this client is an agent.
    pub const fn is_agent(&self, client: usize) -> bool {
        client + self.agents >= self.clients
    }

    /// Whether clients may be renamed. Prefixes and agents name clients, and so do the entries that a
    /// joiner copies.
    pub fn has_alike_clients(&self) -> bool {
        self.prefix.is_empty() && self.agents == 0 && (self.joiners.is_empty() || self.abstracts_copies())
    }

    /// Whether a joiner's copy is replaced by its worst case for tokens.
    ///
    /// A copy changes no counter and no epoch. It either stops the run, which may stop anywhere, or leaves
    /// entries at a node that does not vote yet. Of these only a lock key lets anybody do more: its owner
    /// can confirm there. So the copy always succeeds, and each admitted node has a key that belongs to
    /// whoever confirms first.
    pub fn abstracts_copies(&self) -> bool {
        self.reduction >= Reduction::PartialOrder
    }

    /// Whether all of the joiner's present requests arrive at one moment.
    pub(super) fn asks_at_once<const N: usize>(&self, joiner: &Joiner<N>) -> bool {
        self.snapshots && joiner.is_looking() || self.atomic_reads && joiner.is_reading()
    }

    /// The TTL of an extension by hand.
    pub fn extended_ttl(&self) -> Ttl {
        Ttl::from_millis(u64::from(self.extended_ttl)).unwrap_or(self.config().ttl)
    }
}
