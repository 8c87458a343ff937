//! The requests and the restarts.

use redfence_proto::FencingToken;
use redfence_proto::memory::{Operation, Read, Written};
use redfence_proto::node::durability::{
    Change, PAGE_BYTES, Persistence, Piece, Requester, SHORT_LEASE_MS, persistence, pieces,
};
use redfence_proto::values::Ending;

use super::state::{Holder, Lease, Node, RECORD_BYTES, State, Tenure};
use super::{Action, Fault, Mutant, PowerCutModel, Terms};

/// How far the bound is set ahead of the counter: every second grant raises it.
const HIGH_LEAD: u8 = 1;

impl PowerCutModel {
    pub(super) fn defers(&self, is_shared: bool) -> bool {
        is_shared && (self.placement.ends_every_holder() || self.mutant == Some(Mutant::AnyPlacement))
    }

    fn persistence(&self, state: &State, change: Change, requester: Requester) -> Persistence {
        match (self.mutant, change) {
            _ if !state.defers => Persistence::Synced,
            (Some(Mutant::SkipsAtStart), Change::Counter)
            | (Some(Mutant::UnsyncedBound), Change::Bound)
            | (Some(Mutant::UnsyncedLongGrant), Change::Grant { ttl_ms: SHORT_LEASE_MS })
            | (Some(Mutant::UnsyncedDelivery), Change::Delivery { .. })
            | (Some(Mutant::UnsyncedExtension), Change::Extension)
            | (Some(Mutant::UnsyncedRelease), Change::Removal { .. })
            | (Some(Mutant::UnsyncedBreak), Change::Tombstone(_)) => Persistence::Written,
            (Some(Mutant::AnyRequester), _) => persistence(change, Requester::Server),
            _ => persistence(change, requester),
        }
    }

    fn is_synced(&self, state: &State, change: Change, requester: Requester) -> bool {
        self.persistence(state, change, requester) == Persistence::Synced
    }

    pub(super) fn apply(&self, state: &mut State, action: Action) -> Option<()> {
        match action {
            Action::Grant(terms) => self.grant(state, terms),
            Action::Extend => self.extend(state)?,
            Action::Release => {
                state.ended = state.lasting.unwrap_or(state.ended);
                self.end(state, Some(Ending::Released))?;
            }
            Action::Break => {
                state.ended = state.node.lease?.token;
                self.end(state, Some(Ending::Broken))?;
            }
            Action::Expire => self.end(state, None)?,
            Action::Resume(who) => {
                state.node.lease.filter(|lease| lease.token == state.holders[who].token)?;
                state.holders[who].tenure = Tenure::Valid;
                state.has_resumed = true;
            }
            Action::Read(who) => self.read(state, who),
            Action::Write(who) => {
                let holder = state.holders.remove(who);
                Self::write(state, Some(holder.token), holder.read?);
            }
            Action::UnlockedWrite => {
                state.has_unlocked_write = true;
                Self::write(state, None, state.store.version());
            }
            Action::Restart { fault, is_shared } => self.restart(state, fault, is_shared)?,
        }
        Some(())
    }

    /// How the next record is written.
    fn pieces(&self, state: &State) -> Vec<Piece> {
        let split: Vec<Piece> = pieces(state.log_bytes() as u64, RECORD_BYTES).collect();
        if !state.defers || self.mutant == Some(Mutant::AnyPages) {
            return vec![Piece { follows_sync: false, len: RECORD_BYTES }];
        }
        if self.mutant == Some(Mutant::WholeRecords) {
            let follows_sync = split.iter().any(|piece| piece.follows_sync);
            return vec![Piece { follows_sync, len: RECORD_BYTES }];
        }
        split
    }

    /// Writes pieces of the next record, and returns the length of the file.
    fn write_pieces(state: &mut State, pieces: &[Piece]) -> usize {
        let mut len = state.log_bytes();
        for piece in pieces {
            if piece.follows_sync {
                state.synced_bytes = len;
            }
            len += piece.len;
        }
        len
    }

    /// Appends the record of one request.
    fn log(&self, state: &mut State, changes: &[Change], requester: Requester) {
        let mut node = state.logged();
        node.lease = state.node.lease.map(|lease| Lease { was_synced: true, ..lease });
        node.high = state.node.high;
        if self.persistence(state, Change::Counter, requester) != Persistence::Omitted {
            node.counter = state.node.counter;
        } else if changes.contains(&Change::Bound) {
            node.floor = node.high;
        }
        let pieces = self.pieces(state);
        let len = Self::write_pieces(state, &pieces);
        state.log.push(node);
        let has_crossed = self.mutant == Some(Mutant::WholeRecords) && pieces[0].follows_sync;
        if has_crossed || changes.iter().any(|change| self.is_synced(state, *change, requester)) {
            state.synced_bytes = len;
        }
    }

    fn grant(&self, state: &mut State, terms: Terms) {
        let token = state.node.counter.unwrap_or(state.node.floor) + 1;
        let ttl_ms = if terms == Terms::Long { SHORT_LEASE_MS } else { SHORT_LEASE_MS - 1 };
        let requester = if terms == Terms::CommandHold { Requester::Other } else { Requester::Server };
        let grant = Change::Grant { ttl_ms };
        let mut changes = vec![grant, Change::Upkeep, Change::Counter];
        if token > state.node.high {
            state.node.high = token + HIGH_LEAD;
            changes.push(Change::Bound);
        }
        state.node.counter = Some(token);
        state.node.lease = Some(Lease { token, was_synced: self.is_synced(state, grant, requester) });
        self.log(state, &changes, requester);
        let delivery = Change::Delivery { denies_hold: terms != Terms::Hold };
        if requester == Requester::Server && self.is_synced(state, delivery, requester) {
            state.synced_bytes = state.log_bytes();
            state.node.lease = Some(Lease { token, was_synced: true });
        }
        state.holders.push(Holder { token, tenure: Tenure::Valid, read: None });
        state.grants += 1;
        state.has_repeated_token |= token <= state.last_token;
        state.last_token = token;
        state.lasting = (terms != Terms::Short).then_some(token);
    }

    fn extend(&self, state: &mut State) -> Option<()> {
        let token = state.node.lease?.token;
        let was_synced = self.is_synced(state, Change::Extension, Requester::Server);
        state.node.lease = Some(Lease { token, was_synced });
        self.log(state, &[Change::Extension], Requester::Server);
        state.lasting = Some(token);
        Some(())
    }

    fn end(&self, state: &mut State, ending: Option<Ending>) -> Option<()> {
        let Lease { token, was_synced } = state.node.lease.take()?;
        let mut changes = vec![Change::Removal { was_synced }];
        changes.extend(ending.map(Change::Tombstone));
        self.log(state, &changes, Requester::Server);
        for holder in &mut state.holders {
            if holder.token == token && holder.tenure == Tenure::Valid {
                holder.tenure = Tenure::Ended;
            }
        }
        state.lasting = None;
        Some(())
    }

    fn read(&self, state: &mut State, who: usize) {
        match state.store.read(Some(FencingToken::from_wire(state.holders[who].token.into()))) {
            Read::Value { version, .. } | Read::Missing { version } => {
                state.holders[who].read = Some(version)
            }
            Read::Fenced { .. } => drop(state.holders.remove(who)),
        }
        if !state.defers || self.mutant != Some(Mutant::UnsyncedRead) {
            state.synced_store = state.store.clone();
        }
    }

    /// Writes a value that was computed from the version `read`.
    fn write(state: &mut State, token: Option<u8>, read: u64) {
        let token = token.map(|token| FencingToken::from_wire(token.into()));
        let operation = Operation(u128::from(state.writes) + 1);
        if let Written::Applied { version } = state.store.write((), token, None, operation) {
            state.writes += 1;
            state.has_lost_update |= version != read + 1;
        }
        state.synced_store = state.store.clone();
    }

    fn restart(&self, state: &mut State, fault: Fault, is_shared: bool) -> Option<()> {
        let kept = match fault {
            Fault::FailedWrite if self.mutant == Some(Mutant::DropsUnsynced) => state.synced_records(),
            Fault::Kill | Fault::FailedWrite => state.log.len(),
            Fault::PowerCut(kept) => {
                self.cut_power(state);
                kept
            }
            Fault::Gap { page, pieces } => return self.leave_gap(state, page, pieces),
        };
        state.restarts += 1;
        state.defers = self.defers(is_shared);
        let is_granted = |node: &Node| node.lease.is_some_and(|lease| lease.token == state.last_token);
        state.has_lost_grant |= state.log.iter().position(is_granted).is_some_and(|index| index >= kept);
        self.open(state, state.log[kept - 1]);
        Some(())
    }

    /// Every release refuses a log with a gap.
    fn leave_gap(&self, state: &mut State, page: usize, pieces: usize) -> Option<()> {
        // The rule does not govern the writes of a server that syncs everything.
        if pieces > 0 && !state.defers {
            return None;
        }
        let len = Self::write_pieces(state, self.pieces(state).get(..pieces)?);
        let page_end = (page + 1) * PAGE_BYTES;
        if len <= page_end {
            return None;
        }
        let has_synced_damage = page_end <= state.synced_bytes;
        *state = State { is_refused: true, has_synced_damage, ..State::new(false) };
        Some(())
    }

    fn cut_power(&self, state: &mut State) {
        if self.placement.has_own_store {
            state.store = state.synced_store.clone();
        }
        // Otherwise a holder goes on at another machine, or its write is on its way to another store.
        if self.placement.ends_every_holder() {
            state.holders.retain(|holder| holder.tenure != Tenure::Ended);
            for holder in &mut state.holders {
                holder.tenure = Tenure::Suspended;
            }
        }
    }

    /// Opening syncs the log, so the model keeps one record in place of all.
    fn open(&self, state: &mut State, mut node: Node) {
        if state.defers {
            node.floor = node.high;
            if self.mutant != Some(Mutant::KeepsOldCounter) {
                node.counter = None;
            }
        }
        state.node = node;
        state.log = vec![node];
        state.synced_bytes = RECORD_BYTES;
    }
}
