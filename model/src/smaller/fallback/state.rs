//! Where each client is in its update, and who holds the keys.

use redfence_proto::memory::fallback::Starvation;

use super::workloads::KEYS;

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum Phase {
    Idle,
    /// For the priorities. It polls once in a tick.
    Waiting {
        is_refused: bool,
        has_waited: bool,
    },
    /// For its lock at this position. Only a fallback has a time limit.
    Locking {
        position: usize,
        left: Option<u8>,
        yields: bool,
    },
    Running {
        left: u8,
    },
    /// Its function waits until the first client's call has ended.
    Blocked,
    Hung,
    Ended,
}

/// The update whose priority a client has found on a key.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum Found {
    Of(usize),
    Ended,
}

/// One call of an update.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct Call {
    pub(super) phase: Phase,
    pub(super) runs: u8,
    pub(super) is_overtaken: bool,
    pub(super) starvation: Starvation,
    pub(super) found: [Option<Found>; KEYS],
    /// Since its first refused wait: the keys with a reservation that it waits for.
    pub(super) awaited: Option<[bool; KEYS]>,
    /// The ticks since its fallback obtained all locks.
    pub(super) locked_for: Option<u8>,
}

impl Call {
    pub(super) fn new(phase: Phase) -> Self {
        let starvation = Starvation::default();
        Self {
            phase,
            runs: 0,
            is_overtaken: false,
            starvation,
            found: [None; KEYS],
            awaited: None,
            locked_for: None,
        }
    }
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Key {
    /// The holder of the lock, and then its wait list.
    pub(super) queue: Vec<usize>,
    pub(super) priority: Option<usize>,
    pub(super) reservation: Option<usize>,
}

/// The clients and the keys.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct State {
    pub(super) calls: Vec<Call>,
    pub(super) keys: [Key; KEYS],
    /// The ticks since the first client's call began.
    pub(super) age: u8,
    /// The ticks for which it has been waiting for the locks of its fallback.
    pub(super) lock_wait: u8,
    pub(super) has_missed_lock: bool,
}

impl State {
    pub(super) fn is_queued(&self, who: usize) -> bool {
        self.keys.iter().any(|key| key.queue.contains(&who))
    }

    /// Releases the client's locks, and leaves their wait lists.
    pub(super) fn unlock(&mut self, who: usize) {
        self.calls[who].locked_for = None;
        for key in &mut self.keys {
            key.queue.retain(|queued| *queued != who);
        }
    }

    pub(super) fn end_reservations(&mut self, who: usize) {
        for key in &mut self.keys {
            key.reservation.take_if(|holder| *holder == who);
        }
    }

    pub(super) fn end_priorities(&mut self, who: usize) {
        for key in &mut self.keys {
            key.priority.take_if(|holder| *holder == who);
        }
        for found in self.calls.iter_mut().flat_map(|call| &mut call.found) {
            if *found == Some(Found::Of(who)) {
                *found = Some(Found::Ended);
            }
        }
    }
}
