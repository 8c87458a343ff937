//! Explains the verdicts, and the properties of the main model.

use std::collections::BTreeSet;

use maud::{Html, html};
use redfence_model::world::Property;
use redfence_model::world::scenario::Scenario;

/// What the verdict "holds" says, and what it does not.
pub(super) const HOLDS: &str = "No order of steps and faults violates the property within the bounds, that is, with these \
    numbers of nodes, clients, attempts and faults. This is evidence about a real system, but no proof: that can be \
    larger and have other faults, and it runs drivers and Lua scripts that the model omits.";

/// What the model checker counts.
pub(super) const STATE: &str = "The clients, the nodes, the store and the messages in flight, at one moment. A step, such as the \
    arrival of a message or a fault, leads from one state to the next.";

/// The legend of the table of these scenarios.
pub(super) fn of_scenarios(scenarios: &[Scenario]) -> Html {
    let expectations = scenarios.iter().flat_map(|scenario| &scenario.expect);
    let properties: BTreeSet<Property> = expectations.map(|expect| expect.property).collect();
    let named = properties.into_iter().filter(|property| !matches!(property, Property::Happens(_)));
    let others = named.filter(|property| !Property::SAFETY.contains(property));
    html! {
        section id="legend" {
            dl class="terms" {
                dt { span class="verdict violated" { "violated" } }
                dd { "Some run breaks the property. The number of steps is that of the shortest." }
                dt { span class="verdict holds" { "holds" } } dd { (HOLDS) }
                dt { span class="verdict reached" { "reached" } }
                dd {
                    "Some run has this situation, and with " span class="verdict unreached" { "unreached" } " none does. "
                    "For example, all-win shows that every client can get the lock, so that the search is not vacuous."
                }
                dt { "\u{b7}" } dd { "The scenario does not check this property." }
                @for property in Property::SAFETY { dt { (property.as_str()) } dd { (meaning(property)) } }
            }
            details {
                summary { "The other properties and marks" }
                dl class="terms" {
                    dt { "states" } dd { "The number of states in the complete search. The link lets you repeat the search." }
                    dt { "long" } dd { "The search takes more than a few seconds." }
                    dt { "\u{2713} and !" } dd { "A search by this server has confirmed, or contradicted, the recorded verdict." }
                    dt { "fault-NAME" } dd { "The fault of this name happens." }
                    @for property in others { dt { (property.as_str()) } dd { (meaning(property)) } }
                }
            }
        }
    }
}

/// What an invariant requires, or the situation that a goal describes.
pub(super) fn meaning(property: Property) -> &'static str {
    match property {
        Property::MutualExclusion => "No two clients have valid leases at once, each by its own clock.",
        Property::NoLostUpdate => "No accepted write overwrites an update that its client has not read.",
        Property::TokenOrder => "Tokens are unique, and a later holder's is larger.",
        Property::ReleaseSafety => "No request deletes or overwrites another owner's key.",
        Property::Orphan => "No key outlives its TTL.",
        Property::TakeoverOrder => {
            "Of two attempts, the one that their common nodes granted later has the larger token."
        }
        Property::LockOrder => "No older holder writes after a newer one has claimed the resource.",
        Property::NoExpiredGrant => "No acquisition returns a lease that has already expired.",
        Property::NoRevival => "No lease becomes valid again after it has ended.",
        Property::NoWakeUpLoop => "No timer keeps firing while no time passes.",
        Property::QuorumLocked => "A client with a valid lease has its key on a quorum of nodes.",
        Property::HoldBounded => "No lease stays valid beyond the maximum hold.",
        Property::NoFreeQuorum => "While a lease is valid, no quorum would grant the lock to another owner.",
        Property::Finality => {
            "After a break or a release by owner value has succeeded, every later extension or check fails."
        }
        Property::StaysReleased => "After a holder has completed its release, no quorum has its key.",
        Property::TrueLoss => "A release reports that the lock was not held only if the lease had ended.",
        Property::MissedKeyEnds => "In the end, no key of an ended lease is left.",
        Property::Recoverable => "One undisturbed rejoin would make all nodes vote in one epoch.",
        Property::Win => "A client holds the lock.",
        Property::AllWin => "Every client has acquired the lock.",
        Property::LastClientWins => "The last client holds the lock.",
        Property::SecondWin => "At least two acquisitions have succeeded.",
        Property::Confirm => "A client asks the nodes to confirm a counter.",
        Property::FenceRefuses => "The resource rejects a holder.",
        Property::Failure => "An attempt fails.",
        Property::NobodyWins => "Every client's last attempt has failed, and no node has a key.",
        Property::KeyLeftBehind => "A key remains although its client has finished with the attempt.",
        Property::DeadHolder => "A client that has crashed still has keys on a quorum.",
        Property::MajoritySilent => "A majority of the nodes is in its restart delay.",
        Property::SplitVote => "Every node has a key, and no waiting client has a quorum.",
        Property::HeldPastTtl => {
            "A lease is valid one TTL after its attempt began, and another client has failed."
        }
        Property::Extended => "A lease is valid although the TTL of its acquisition has passed.",
        Property::HeldToTheEnd => "A client holds the lock in the last tick of the maximum hold.",
        Property::Restored => "A holder's key is restored on a node that had lost it.",
        Property::Joined => "A join has ended, and all nodes vote in its epoch.",
        Property::Promised => "An extension or a check by owner value has succeeded, and the lease is valid.",
        Property::Ended => "A break, or a release by owner value, has succeeded.",
        Property::Survives => "After all restarts and rejoins, every node has the key of a valid lease.",
        Property::Conflict => {
            "A rejoin has found keys of different owners, and has locked the node for all of them."
        }
        Property::Quarantined => "A voting node is in quarantine.",
        Property::PastPrefix => "Every scripted step with which the scenario begins was possible.",
        Property::Happens(fault) => fault.description(),
    }
}
