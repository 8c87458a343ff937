//! The properties of the main model.
//!
//! An invariant holds vacuously in a scenario where nobody wins, or where its fault never occurs. Each scenario therefore also
//! pins some reachability goals, which show that the interesting states are among those searched.

use redfence_proto::Owner;
use redfence_proto::redlock::invariants;

use super::faults::Fault;
use super::joiner::Joiner;
use super::link::{Answer, Ask, Link, Slot};
use super::node::Node;
use super::owner::Signer;
use super::settings::{JoinTask, Settings, Topology};
use super::state::{App, Client, REPLACED, State, to_ticks};
use super::stateless::{LEASE_HOLDER, Stage};

/// Whether a property is an invariant or a reachability goal.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Kind {
    /// True in every reachable state.
    Always,
    /// True in some reachable state.
    Sometimes,
}

/// An invariant or a reachability goal.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Property {
    /// No two clients have leases that are valid at once, each by its own clock.
    MutualExclusion,
    /// No accepted update is lost.
    NoLostUpdate,
    /// Tokens are unique, and a later holder's is larger.
    TokenOrder,
    /// An attempt that was granted after another at all their common nodes has the larger token.
    TakeoverOrder,
    /// No request deletes or overwrites another owner's key.
    ReleaseSafety,
    /// No key outlives its TTL.
    Orphan,
    /// No older holder writes after a newer one has claimed the resource.
    LockOrder,
    /// No acquisition returns a lease that has already expired.
    NoExpiredGrant,
    /// No lock is held again after its validity has ended.
    NoRevival,
    /// No session's timer keeps firing without time passing.
    NoWakeUpLoop,
    /// A client with a valid lease has its key at a quorum of nodes.
    QuorumLocked,
    /// No lease stays valid beyond the maximum hold.
    HoldBounded,
    /// While a lease is valid, no quorum of one epoch would grant the lock to another owner. This stands
    /// for a rival that reaches all nodes at one moment.
    NoFreeQuorum,
    /// Once a break or a release by owner value has succeeded, every extension or check that begins later
    /// fails.
    Finality,
    /// Once a holder has completed its release, no quorum has its key.
    StaysReleased,
    /// A release reports that the lock was not held only if the lease had ended before it.
    TrueLoss,
    /// Once all ticks have passed and every round by owner value has ended, no key of an ended lease is left.
    MissedKeyEnds,
    /// One undisturbed rejoin would make all nodes vote in one epoch, without waiting.
    Recoverable,
    /// A client holds the lock.
    Win,
    /// Every client has won at least once.
    AllWin,
    /// The last client holds the lock.
    LastClientWins,
    /// At least two acquisitions have won.
    SecondWin,
    /// A client sends a confirm request.
    Confirm,
    /// The resource refuses a holder.
    FenceRefuses,
    /// An attempt fails.
    Failure,
    /// Every client's last attempt has failed, and no node has a key.
    NobodyWins,
    /// A key is left though its attempt is over and its session has nothing more to do.
    KeyLeftBehind,
    /// A client that is dead still locks a quorum.
    DeadHolder,
    /// A majority of the nodes is in its restart delay.
    MajoritySilent,
    /// Every client waits, every node is locked, and nobody has a quorum.
    SplitVote,
    /// A client's lease is still valid one TTL after its attempt began, and another client has failed.
    HeldPastTtl,
    /// A holder's lease is valid although the TTL of its acquisition has passed.
    Extended,
    /// A client holds the lock in the last tick of the maximum hold.
    HeldToTheEnd,
    /// A holder's key was restored at a node that had lost it.
    Restored,
    /// All nodes vote in one epoch that a joiner has given them, and no joiner is at work.
    Joined,
    /// An agent's round has won, and the lease is valid.
    Promised,
    /// A break, or a release by owner value, has succeeded.
    Ended,
    /// After all restarts and rejoins, every node has the key of a valid lease.
    Survives,
    /// A voter has the conflict value.
    Conflict,
    /// A voter is in quarantine.
    Quarantined,
    /// Every step of the scenario's prefix was possible.
    PastPrefix,
    /// The fault happened.
    Happens(Fault),
}

impl Property {
    /// The safety invariants.
    pub const SAFETY: [Self; 5] =
        [Self::MutualExclusion, Self::NoLostUpdate, Self::TokenOrder, Self::ReleaseSafety, Self::Orphan];

    /// The property's name in scenarios and JSON.
    pub fn name(self) -> String {
        self.as_str().into()
    }

    /// [`Self::name`] as a static string, which stateright requires.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::MutualExclusion => "mutual-exclusion",
            Self::NoLostUpdate => "no-lost-update",
            Self::TokenOrder => "token-order",
            Self::TakeoverOrder => "takeover-order",
            Self::ReleaseSafety => "release-safety",
            Self::Orphan => "orphan",
            Self::LockOrder => "lock-order",
            Self::NoExpiredGrant => "no-expired-grant",
            Self::NoRevival => "no-revival",
            Self::NoWakeUpLoop => "no-wake-up-loop",
            Self::QuorumLocked => "quorum-locked",
            Self::HoldBounded => "hold-bounded",
            Self::NoFreeQuorum => "no-free-quorum",
            Self::Finality => "finality",
            Self::StaysReleased => "stays-released",
            Self::TrueLoss => "true-loss",
            Self::MissedKeyEnds => "missed-key-ends",
            Self::Recoverable => "recoverable",
            Self::Promised => "promised",
            Self::Ended => "ended",
            Self::Survives => "survives",
            Self::Conflict => "conflict",
            Self::Quarantined => "quarantined",
            Self::PastPrefix => "past-prefix",
            Self::Extended => "extended",
            Self::HeldToTheEnd => "held-to-the-end",
            Self::Win => "win",
            Self::AllWin => "all-win",
            Self::LastClientWins => "last-client-wins",
            Self::SecondWin => "second-win",
            Self::Confirm => "confirm",
            Self::FenceRefuses => "fence-refuses",
            Self::Failure => "failure",
            Self::NobodyWins => "nobody-wins",
            Self::KeyLeftBehind => "key-left-behind",
            Self::DeadHolder => "dead-holder",
            Self::MajoritySilent => "majority-silent",
            Self::SplitVote => "split-vote",
            Self::HeldPastTtl => "held-past-ttl",
            Self::Restored => "restored",
            Self::Joined => "joined",
            Self::Happens(fault) => fault.property_name(),
        }
    }

    /// Whether a property is an invariant or a reachability goal.
    pub const fn kind(self) -> Kind {
        match self {
            Self::MutualExclusion
            | Self::NoLostUpdate
            | Self::TokenOrder
            | Self::TakeoverOrder
            | Self::ReleaseSafety
            | Self::Orphan
            | Self::LockOrder
            | Self::NoExpiredGrant
            | Self::NoRevival
            | Self::NoWakeUpLoop
            | Self::QuorumLocked
            | Self::NoFreeQuorum
            | Self::Finality
            | Self::StaysReleased
            | Self::TrueLoss
            | Self::MissedKeyEnds
            | Self::Recoverable
            | Self::HoldBounded => Kind::Always,
            _ => Kind::Sometimes,
        }
    }

    /// Evaluates the property in `state`.
    #[inline(never)]
    pub fn is_true<const N: usize, const C: usize>(self, settings: &Settings, state: &State<N, C>) -> bool {
        let (clients, agents) = state.clients.split_at(C - settings.agents);
        let breaches = state.breaches;
        let any_client = |app: App| clients.iter().any(|client| client.app == app);
        let any_voter =
            |is_wanted: fn(&Node) -> bool| state.nodes.iter().any(|node| node.epoch > 0 && is_wanted(node));
        let is_majority = |nodes: usize| nodes > N / 2;
        let is_past_ttl =
            |client: &Client<N>| u64::from(to_ticks(client.now())) >= settings.config().ttl.as_millis();
        match self {
            // Invariants of transitions, whose violations a step has recorded.
            Self::NoLostUpdate => !breaches.lost_update,
            Self::TokenOrder => !breaches.token,
            Self::TakeoverOrder => !breaches.takeover,
            Self::ReleaseSafety => !breaches.release,
            Self::LockOrder => !breaches.order,
            Self::NoExpiredGrant => !breaches.expired_grant,
            Self::NoRevival => !breaches.revival,
            Self::NoWakeUpLoop => !breaches.wake_up_loop,
            Self::Finality => !breaches.finality,
            Self::TrueLoss => !breaches.false_loss,

            // Invariants of states.
            Self::MutualExclusion => {
                let owners = state.valid_holders().map(|index| Owner::from_bits(index as u128));
                invariants::exclusion(owners).is_ok()
            }
            Self::Orphan => {
                // Only its owner can still give such a key its TTL.
                let never_expires = |node: &Node| {
                    !node.has_ttl() && owner_of(state, node).is_some_and(|owner| owner.app == App::Dead)
                };
                !breaches.orphan && !state.nodes.iter().any(never_expires)
            }
            Self::QuorumLocked => state
                .valid_holders()
                .all(|index| settings.config().quorum.is_reached_by(state.keys_of(index))),
            Self::HoldBounded => {
                let bound = settings.automatic.map_or(i8::MAX, |automatic| automatic.max_hold.cast_signed());
                state.valid_holders().all(|index| clients[index].clock < bound)
            }
            Self::NoFreeQuorum => state.valid_holders().next().is_none() || !has_free_quorum(settings, state),
            Self::StaysReleased => {
                let has_returned =
                    |index: usize| clients[index].has_ended_session() && is_majority(state.keys_of(index));
                !(0..clients.len()).any(has_returned)
            }
            Self::MissedKeyEnds => {
                let is_acting = agents.iter().any(|agent| agent.session.is_some());
                let is_settled = !is_acting && state.ticks == 0 && state.lease.stage == Stage::Ended;
                !is_settled || state.keys_of(LEASE_HOLDER) == 0
            }
            Self::Recoverable => is_recoverable(settings, state.nodes),

            // Goals of acquisitions.
            Self::Win => any_client(App::Holding),
            Self::AllWin => clients.iter().all(|client| (App::Holding..=App::Over).contains(&client.app)),
            Self::LastClientWins => state.clients[C - 1].app == App::Holding,
            Self::SecondWin => state.issued.count_ones() > 1,
            Self::Confirm => state
                .links
                .iter()
                .flatten()
                .filter_map(Link::request)
                .any(|packet| packet.ask == Ask::Confirm),
            Self::FenceRefuses => any_client(App::Fenced),
            Self::Failure => any_client(App::Failed),
            Self::NobodyWins => {
                let has_failed =
                    |client: &Client<N>| client.app == App::Failed && client.attempt == settings.attempts;
                clients.iter().all(has_failed) && state.nodes.iter().all(|node| !node.signer.is_somebody())
            }
            Self::KeyLeftBehind => {
                state.nodes.iter().any(|node| owner_of(state, node).is_some_and(Client::has_ended_session))
            }
            Self::DeadHolder => (0..clients.len())
                .any(|index| clients[index].app == App::Dead && is_majority(state.keys_of(index))),
            Self::MajoritySilent => is_majority(state.nodes.iter().filter(|node| node.silent > 0).count()),
            Self::SplitVote => {
                let is_stuck =
                    |index: usize| clients[index].app == App::Waiting && !is_majority(state.keys_of(index));
                (0..clients.len()).all(is_stuck) && state.nodes.iter().all(|node| node.signer.is_somebody())
            }

            // Goals of extensions and agents.
            Self::HeldPastTtl => {
                clients.iter().any(|client| client.in_validity() && is_past_ttl(client))
                    && any_client(App::Failed)
            }
            Self::Extended => state.valid_holders().any(|index| is_past_ttl(&clients[index])),
            Self::HeldToTheEnd => settings.automatic.is_some_and(|automatic| {
                let last_tick = automatic.max_hold.cast_signed() - 1;
                state.valid_holders().any(|index| clients[index].clock == last_tick)
            }),
            Self::Restored => (0..C).any(|index| has_restored(settings, state, index)),
            Self::Promised => state.lease.promised > 0 && agents.iter().any(|agent| agent.app == App::Over),
            Self::Ended => state.lease.stage == Stage::Ended,

            // Goals of rejoins.
            Self::Joined => is_joined(state),
            Self::Survives => {
                let restarts = [Fault::Wipe, Fault::Restart, Fault::Rollback];
                !restarts.into_iter().any(|fault| state.has_budget(fault))
                    && is_joined(state)
                    && state.valid_holders().any(|index| state.keys_of(index) == N)
            }
            Self::Conflict => any_voter(|node| node.signer == Signer::CONFLICT),
            Self::Quarantined => any_voter(|node| node.entries.quarantine > 0),

            // Goals of the scenario itself.
            Self::PastPrefix => usize::from(state.cue) == settings.prefix.len(),
            Self::Happens(fault) => state.has_happened(settings, fault),
        }
    }
}

/// The client whose key the node has.
fn owner_of<'a, const N: usize, const C: usize>(
    state: &'a State<N, C>,
    node: &Node,
) -> Option<&'a Client<N>> {
    node.signer.client().map(|id| state.client(id))
}

/// Whether a node has set a missing key again for this client.
fn has_restored<const N: usize, const C: usize>(
    settings: &Settings,
    state: &State<N, C>,
    client: usize,
) -> bool {
    state.links[client].iter().zip(&state.nodes).any(|(link, node)| match link.slot {
        Slot::Answered(packet, Answer::Vote(..)) => packet.ask == Ask::Restore,
        // Count a restoration that would succeed, because an agent's session does not wait for the reply.
        Slot::Asked(packet) if packet.ask == Ask::Restore && state.is_agent(client) => {
            node.would_grant(settings.mutants).is_some()
        }
        _ => false,
    })
}

/// Nodes begin in epoch 1, so a later one comes from a joiner. A replaced node must have been left behind.
fn is_joined<const N: usize, const C: usize>(state: &State<N, C>) -> bool {
    let epoch = state.nodes[0].epoch;
    let is_replaced = |at: usize| state.topology == Topology::Replaced && at == REPLACED;
    epoch > 1
        && (0..N).all(|at| (state.nodes[at].epoch == epoch) != is_replaced(at))
        && state.joiners.iter().all(|joiner| !joiner.has_begun() || joiner.has_ended())
}

/// Whether a quorum of some client's list would grant in one epoch.
fn has_free_quorum<const N: usize, const C: usize>(settings: &Settings, state: &State<N, C>) -> bool {
    let quorum = settings.config().quorum;
    let grants = state.nodes.map(|node| node.would_grant(settings.mutants));
    (0..C).any(|client| {
        let epochs = || (0..quorum.nodes()).filter_map(|at| grants[state.meant(client, at)]);
        epochs().any(|epoch| quorum.is_reached_by(epochs().filter(|other| *other == epoch).count()))
    })
}

/// Whether all nodes vote in one epoch after one more joiner has run alone, while no time passes.
fn is_recoverable<const N: usize>(settings: &Settings, mut nodes: [Node; N]) -> bool {
    // The largest epoch that a node's fingerprint has room for. No scenario's joiner draws it.
    const UNUSED_EPOCH: u8 = 15;
    let all_vote_in_one_epoch =
        |nodes: &[Node; N]| nodes.iter().all(|node| node.epoch > 0 && node.epoch == nodes[0].epoch);
    if all_vote_in_one_epoch(&nodes) {
        return true;
    }
    let mut joiner = Joiner::<N>::new(JoinTask::new(UNUSED_EPOCH));
    joiner.begin(settings);
    while let Some((at, command)) = (0..N).find_map(|at| Some((at, joiner.call(at)?))) {
        let response = nodes[at].obey(settings, command);
        joiner.receive(settings, at, response);
    }
    all_vote_in_one_epoch(&nodes)
}
