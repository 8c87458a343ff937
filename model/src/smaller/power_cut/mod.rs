//! A shared server that defers syncs, while it is killed, its log fails, or its machine loses power.
//!
//! The production rule decides what is omitted, written and synced, and the store's key is the production `Guarded`.
//! The node, with its one lock, is described by hand. A request includes its sync: a power cut before that leaves it
//! unacknowledged, and matters only if it leaves a gap in the log.

pub(crate) mod scenarios;
mod state;
mod steps;

use redfence_proto::node::durability::{PAGE_BYTES, Placement};
use stateright::{Model, Property};

use state::{State, Tenure};

/// The bounds of a search.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PowerCutModel {
    placement: Placement,
    grants: u8,
    restarts: u8,
    /// Whether the holders read and write, beside one writer without a lock.
    uses_store: bool,
    mutant: Option<Mutant>,
}

/// Wrong rules.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Mutant {
    /// The log has the counter, and only a node that defers syncs skips to the bound when it starts.
    SkipsAtStart,
    /// A counter that another server has logged stays in the log.
    KeepsOldCounter,
    UnsyncedBound,
    UnsyncedLongGrant,
    /// The server takes a client that states nothing for one without a minimum hold.
    UnsyncedDelivery,
    UnsyncedExtension,
    UnsyncedRelease,
    UnsyncedBreak,
    /// The store does not sync the token that a read records.
    UnsyncedRead,
    /// The unsynced bytes can span pages.
    AnyPages,
    /// A record that crosses into another page is written whole, between two syncs.
    WholeRecords,
    /// After a failed write, the log is cut back to its latest sync.
    DropsUnsynced,
    /// Syncs are deferred for a command too.
    AnyRequester,
    /// Syncs are deferred wherever the clients and the store are.
    AnyPlacement,
}

/// What a client acquires.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Terms {
    Short,
    Long,
    /// A short lease with a minimum hold, through the server.
    Hold,
    /// The same, through a connection to the node.
    CommandHold,
}

/// Why the server starts again.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Fault {
    Kill,
    FailedWrite,
    /// The log keeps this many whole records, and the rest is missing, torn or zeroed. The store loses all that is
    /// unsynced.
    PowerCut(usize),
    /// A power cut after this many pieces of a further record. The unsynced bytes of the page are zeros, and a later
    /// page is on the disk. If the page was synced, it is damaged instead.
    Gap {
        page: usize,
        pieces: usize,
    },
}

/// A transition of the model. A number is the index of a holder.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Action {
    Grant(Terms),
    Extend,
    Release,
    Break,
    Expire,
    Resume(usize),
    Read(usize),
    Write(usize),
    UnlockedWrite,
    /// Unless `is_shared`, the next server is `serve --data-dir` or of 0.9.0, and syncs everything.
    Restart {
        fault: Fault,
        is_shared: bool,
    },
}

impl Model for PowerCutModel {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::new(self.defers(true))]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if state.is_refused {
            return;
        }
        if state.node.lease.is_some() {
            actions.extend([Action::Release, Action::Break, Action::Expire]);
            if state.lasting.is_none() {
                actions.push(Action::Extend);
            }
        } else if state.grants < self.grants {
            actions.extend([Terms::Short, Terms::Long, Terms::Hold, Terms::CommandHold].map(Action::Grant));
        }
        for (who, holder) in state.holders.iter().enumerate() {
            if holder.tenure == Tenure::Suspended {
                actions.push(Action::Resume(who));
            } else if self.uses_store {
                actions.push(if holder.read.is_some() { Action::Write(who) } else { Action::Read(who) });
            }
        }
        if self.uses_store && !state.has_unlocked_write {
            actions.push(Action::UnlockedWrite);
        }
        if state.restarts < self.restarts {
            let cuts = (state.synced_records()..=state.log.len()).map(Fault::PowerCut);
            let pages = 0..=state.log_bytes() / PAGE_BYTES;
            let gaps = pages.flat_map(|page| (0..=2).map(move |pieces| Fault::Gap { page, pieces }));
            for fault in [Fault::Kill, Fault::FailedWrite].into_iter().chain(cuts).chain(gaps) {
                actions.extend([true, false].map(|is_shared| Action::Restart { fault, is_shared }));
            }
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        self.apply(&mut next, action)?;
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = vec![
            Property::always("token-order", |_, state: &State| !state.has_repeated_token),
            Property::always("mutual-exclusion", |_, state: &State| {
                state.holders.iter().filter(|holder| holder.tenure == Tenure::Valid).count() <= 1
            }),
            Property::always("durable-leases", |_, state: &State| {
                state.lasting.is_none_or(|token| state.node.lease.is_some_and(|lease| lease.token == token))
            }),
            Property::always("durable-endings", |_, state: &State| {
                state.node.lease.is_none_or(|lease| lease.token > state.ended)
            }),
            Property::always("log-opens", |_, state: &State| !state.is_refused || state.has_synced_damage),
            Property::sometimes("damage-refused", |_, state: &State| state.has_synced_damage),
        ];
        if self.uses_store {
            properties.push(Property::always("no-lost-update", |_, state: &State| !state.has_lost_update));
            properties.push(Property::always("durable-values", |_, state: &State| {
                state.store.version() == u64::from(state.writes)
            }));
        }
        if self.placement.ends_every_holder() {
            properties.push(Property::sometimes("token-unlogged", |_, state: &State| state.has_lost_grant));
            properties.push(Property::sometimes("lease-resumed", |_, state: &State| state.has_resumed));
        }
        properties
    }
}

/// Describes a step for a trace.
fn describe(before: &State, action: Action, after: &State) -> String {
    match action {
        Action::Grant(terms) => {
            let lease = match terms {
                Terms::Short => "a short lease",
                Terms::Long => "a long lease",
                Terms::Hold => "a short lease with a minimum hold",
                Terms::CommandHold => "a command's short lease with a minimum hold",
            };
            format!("{lease} is granted with token {}", after.last_token)
        }
        Action::Extend => "the lease is extended".to_owned(),
        Action::Release => "the lease is released".to_owned(),
        Action::Break => "the lock is broken".to_owned(),
        Action::Expire => "the lease expires".to_owned(),
        Action::Resume(who) => format!("the holder of token {} resumes its lease", before.holders[who].token),
        Action::Read(who) => format!("token {} reads", before.holders[who].token),
        Action::Write(who) if before.writes == after.writes => {
            format!("the write of token {} is refused", before.holders[who].token)
        }
        Action::Write(who) => format!("token {} writes", before.holders[who].token),
        Action::UnlockedWrite => "a client without the lock updates the key".to_owned(),
        Action::Restart { fault, is_shared } => {
            let cause = match fault {
                Fault::Kill => "the server is killed".to_owned(),
                Fault::FailedWrite => "a write to the log fails".to_owned(),
                Fault::PowerCut(kept) => {
                    format!("the power fails, and {kept} of {} records remain", before.log.len())
                }
                Fault::Gap { page, .. } if after.has_synced_damage => {
                    format!("page {} is damaged after its sync", page + 1)
                }
                Fault::Gap { page, pieces } => {
                    let moment = if pieces > 0 { " during a write" } else { "" };
                    format!(
                        "the power fails{moment}, and page {} is on the disk before page {}",
                        page + 2,
                        page + 1
                    )
                }
            };
            let server = if is_shared { "a shared server" } else { "a server that syncs everything" };
            let outcome = if after.is_refused { "refuses" } else { "opens" };
            format!("{cause}; {server} {outcome} the log")
        }
    }
}
