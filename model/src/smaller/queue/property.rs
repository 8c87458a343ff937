//! The properties of the queue model.

use redfence_proto::Owner;
use redfence_proto::queue::{AcquireFailure, Fault, Liveness};
use redfence_proto::redlock::{LostReason, ReleaseOutcome, invariants};

use super::client::{Client, Renewal, Told, Turn};
use super::{Contenders, State};
use crate::world::Kind;

macro_rules! properties {
    ($($(#[doc = $doc:literal])+ $kind:ident $name:ident $text:literal;)+) => {
        /// An invariant or a reachability goal.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
        pub enum Property {
            $($(#[doc = $doc])+ $name,)+
        }

        impl Property {
            /// All properties.
            pub const ALL: &[Self] = &[$(Self::$name,)+];

            /// The property's name in scenarios and JSON.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$name => $text,)+
                }
            }

            /// Whether a property is an invariant or a reachability goal.
            pub const fn kind(self) -> Kind {
                match self {
                    $(Self::$name => Kind::$kind,)+
                }
            }
        }
    };
}

properties! {
    /// No two clients have leases that are valid at once, each by its own clock.
    Always MutualExclusion "mutual-exclusion";
    /// Tokens are unique, and an acquisition that begins after another was won gets a larger one.
    Always TokenOrder "token-order";
    /// A client that knows that its queue entry is gone does not consider itself the holder.
    Always LossTold "loss-told";
    /// A lock that was lost is never held again.
    Always LossFinal "loss-final";
    /// A finished acquisition leaves no entry in a live session, where it would never expire.
    Always NothingLeft "nothing-left";
    /// A waiter at the head of the queue has a pending read, watch or timer that will reveal this.
    Always TurnSeen "turn-seen";
    /// A client holds the lock.
    Sometimes Win "win";
    /// Every client has acquired.
    Sometimes AllWin "all-win";
    /// A client holds the lock after another has lost it without a release.
    Sometimes TakenOver "taken-over";
    /// A holder's lease expired by its own clock.
    Sometimes Expired "expired";
    /// A holder learned from the service that it has lost the lock.
    Sometimes ProvenLoss "proven-loss";
    /// A holder's keep-alive was confirmed.
    Sometimes Extended "extended";
    /// The reply to a holder's keep-alive arrives after its lease has expired.
    Sometimes LateRenewal "late-renewal";
    /// A waiter at the head of the queue confirms its entry with a keep-alive.
    Sometimes Confirms "confirms";
    /// A waiter fails because its queue entry is gone.
    Sometimes PlaceLost "place-lost";
    /// An acquisition fails because the service did not answer.
    Sometimes Unavailable "unavailable";
    /// An acquisition fails because the answers came too late.
    Sometimes ValidityExhausted "validity-exhausted";
    /// An acquisition that does not wait finds the lock taken.
    Sometimes Contended "contended";
    /// A caller gives up.
    Sometimes GivenUp "given-up";
    /// A release is not confirmed.
    Sometimes UnknownRelease "unknown-release";
    /// A client holds the lock after an earlier holder has crashed.
    Sometimes ServedAfterDeath "served-after-death";
    /// A waiter whose watch failed is first in the queue.
    Sometimes WatchFailed "watch-failed";
}

impl Property {
    /// The safety invariants.
    pub const SAFETY: [Self; 6] = [
        Self::MutualExclusion,
        Self::TokenOrder,
        Self::LossTold,
        Self::LossFinal,
        Self::NothingLeft,
        Self::TurnSeen,
    ];

    /// Evaluates the property in `state`.
    pub fn is_true<const C: usize>(self, world: &Contenders<C>, state: &State<C>) -> bool {
        let any = |expected: &dyn Fn(&Client) -> bool| state.clients.iter().any(expected);
        let failed = |expected: AcquireFailure| any(&|client| client.told == Told::Failed(expected));
        match self {
            Self::MutualExclusion => {
                let holders = (0u128..).zip(&state.clients).filter(|(_, client)| client.is_holder());
                invariants::exclusion(holders.map(|(client_id, _)| Owner::from_bits(client_id))).is_ok()
            }
            Self::TokenOrder => tokens_are_in_order(state),
            Self::LossTold => !any(&|client| client.heard_gone && client.is_holder()),
            Self::LossFinal => !any(&|client| client.is_over && client.is_valid()),
            Self::NothingLeft => {
                let is_left_behind = |(client_id, client): (u8, &Client)| {
                    state.place(client_id).is_some() && client.is_done() && !client.is_dead
                };
                world.settings().liveness == Liveness::Lease
                    || !(0u8..).zip(&state.clients).any(is_left_behind)
            }
            Self::TurnSeen => !(0u8..).take(C).any(|client_id| is_stranded(world, state, client_id)),
            Self::Win => any(&Client::is_holder),
            Self::AllWin => state.clients.iter().all(|client| client.token.is_some()),
            Self::TakenOver => {
                any(&Client::is_holder)
                    && any(&|client| matches!(client.told, Told::Lost(_)) && !client.has_released)
            }
            Self::Expired => any(&|client| client.told == Told::Lost(LostReason::Expired)),
            Self::ProvenLoss => any(&|client| client.told == Told::Lost(LostReason::QuorumGone)),
            Self::Extended => {
                any(&|client| client.is_holder() && matches!(client.renewal, Renewal::Done(_, Ok(()))))
            }
            Self::LateRenewal => {
                any(&|client| client.is_over && matches!(client.renewal, Renewal::Done(_, Ok(()))))
            }
            Self::Confirms => any(&|client| {
                client.told == Told::Nothing && client.turn == Turn::None && client.renewal != Renewal::None
            }),
            Self::PlaceLost => failed(AcquireFailure::PlaceLost),
            Self::Unavailable => failed(AcquireFailure::Unavailable),
            Self::ValidityExhausted => {
                any(&|client| matches!(client.told, Told::Failed(AcquireFailure::ValidityExhausted { .. })))
            }
            Self::Contended => failed(AcquireFailure::Contended),
            Self::GivenUp => failed(AcquireFailure::GivenUp),
            Self::UnknownRelease => any(&|client| client.told == Told::Released(ReleaseOutcome::Unknown)),
            Self::ServedAfterDeath => {
                any(&Client::is_holder) && any(&|client| client.is_dead && client.told == Told::Acquired)
            }
            Self::WatchFailed => (0u8..).zip(&state.clients).any(|(client_id, client)| {
                client.turn == Turn::Missed && state.read_queue(client_id) == Turn::Looked(Ok(()))
            }),
        }
    }
}

fn tokens_are_in_order<const C: usize>(state: &State<C>) -> bool {
    state.clients.iter().enumerate().all(|(index, client)| {
        let Some(token) = client.token else { return true };
        let issued = state.clients[..index].iter().any(|other| other.token == Some(token));
        invariants::token_order(token, issued, client.before).is_ok()
    })
}

/// Whether a waiter's entry is first or gone, and no pending request, watch or timer will reveal that.
fn is_stranded<const C: usize>(world: &Contenders<C>, state: &State<C>, client_id: u8) -> bool {
    let client = &state.clients[usize::from(client_id)];
    let is_decided = matches!(state.read_queue(client_id), Turn::Looked(Ok(()) | Err(Fault::Gone)));
    if !client.is_running() || client.told != Told::Nothing || !is_decided {
        return false;
    }
    let waits = client.request == super::Request::None && client.renewal == Renewal::None;
    match client.turn {
        Turn::Missed => waits && !world.settings().polls,
        Turn::None => {
            let wakes =
                client.acquisition.as_ref().and_then(|acquisition| acquisition.poll_timeout(world.config()));
            waits && wakes.is_none()
        }
        Turn::Looking | Turn::Looked(_) | Turn::Watching(_) => false,
    }
}

impl<const C: usize> crate::checker::Specification for Contenders<C> {
    type Property = Property;

    fn name(property: Property) -> &'static str {
        property.name()
    }

    fn kind(property: Property) -> Kind {
        property.kind()
    }

    fn satisfies(&self, property: Property, state: &Self::State) -> bool {
        property.is_true(self, state)
    }
}
