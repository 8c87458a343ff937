//! One contender: the shipped queue machine, and its requests in flight.

use redfence_proto::queue::{
    AcquireFailure, Config, Enqueued, Event, Fault, Input, Output, QueuedAcquisition,
};
use redfence_proto::redlock::{LostReason, ReleaseOutcome};
use redfence_proto::{FencingToken, Timestamp};

use super::settings::timestamp;

/// A client that competes for the lock.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Client {
    /// The client's clock, in ticks.
    pub clock: u8,
    /// The state machine of the queued acquisition; `None` before it begins.
    pub acquisition: Option<QueuedAcquisition>,
    /// The state of a request to enter or leave the queue.
    pub request: Request,
    /// The state of the wait to reach the head of the queue.
    pub turn: Turn,
    /// The state of a keep-alive.
    pub renewal: Renewal,
    /// Whether the client watches its own queue entry.
    pub watches: bool,
    /// Whether an abandoned request to enter the queue may still arrive.
    pub enter_is_late: bool,
    /// The latest outcome that was reported to the caller.
    pub told: Told,
    /// The token that the client acquired.
    pub token: Option<FencingToken>,
    /// The largest token that had been acquired when this acquisition began.
    pub before: Option<FencingToken>,
    /// The caller has released the lock or cancelled the acquisition.
    pub has_released: bool,
    /// The lease has expired by the client's clock.
    pub is_over: bool,
    /// The service has reported that the client's queue entry is gone.
    pub heard_gone: bool,
    /// The client has crashed.
    pub is_dead: bool,
}

/// The state of a request to enter or leave the queue.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum Request {
    /// No request is in flight.
    #[default]
    None,
    /// The request to enter is in flight.
    Entering,
    /// The service has executed the request, and this reply is in flight.
    Entered(Result<Option<Enqueued>, Fault>),
    /// The request to leave is in flight.
    Leaving,
}

/// The state of the wait to reach the head of the queue.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum Turn {
    /// The client is not waiting.
    #[default]
    None,
    /// A read of the queue is in flight.
    Looking,
    /// The read found the entry at the head or missing, and this reply is in flight.
    Looked(Result<(), Fault>),
    /// The client watches the preceding entry, which has this token.
    Watching(FencingToken),
    /// The watch has missed its event, and will never fire.
    Missed,
}

/// The state of a keep-alive.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum Renewal {
    /// No keep-alive is in flight.
    #[default]
    None,
    /// The keep-alive that was sent at this time is in flight.
    Sent(Timestamp),
    /// The service has executed the request, and this reply is in flight.
    Done(Timestamp, Result<(), Fault>),
}

impl Renewal {
    /// The time at which the keep-alive was sent, which identifies it.
    pub fn asked(self) -> Option<Timestamp> {
        match self {
            Self::None => None,
            Self::Sent(asked) | Self::Done(asked, _) => Some(asked),
        }
    }
}

/// The latest outcome that was reported to the caller.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum Told {
    /// No outcome has been reported.
    #[default]
    Nothing,
    /// The lock was acquired.
    Acquired,
    /// The acquisition failed.
    Failed(AcquireFailure),
    /// The lease was lost.
    Lost(LostReason),
    /// The release ended with this outcome.
    Released(ReleaseOutcome),
}

impl Client {
    /// Starts the acquisition at time `clock`.
    pub(super) fn begin(&mut self, config: &Config, clock: u8, before: Option<FencingToken>) {
        self.clock = clock;
        self.before = before;
        let mut outputs = Vec::new();
        self.acquisition = Some(QueuedAcquisition::new(config, timestamp(clock), &mut outputs));
        self.apply_outputs(&outputs);
    }

    /// Whether the client has begun, and has neither finished nor crashed.
    pub fn is_running(&self) -> bool {
        self.acquisition.as_ref().is_some_and(|acquisition| !acquisition.is_done()) && !self.is_dead
    }

    /// Whether the acquisition has begun.
    pub fn has_begun(&self) -> bool {
        self.acquisition.is_some()
    }

    /// Whether the state machine has finished.
    pub fn is_done(&self) -> bool {
        self.acquisition.as_ref().is_some_and(|acquisition| acquisition.is_done())
    }

    /// Whether an abandoned request to enter the queue may still arrive.
    pub(super) fn has_late_enter(&self) -> bool {
        self.enter_is_late
    }

    /// Whether the state machine's timer is due.
    pub(super) fn is_due(&self, config: &Config) -> bool {
        self.acquisition
            .as_ref()
            .and_then(|acquisition| acquisition.poll_timeout(config))
            .is_some_and(|due| due <= timestamp(self.clock))
    }

    /// Whether the caller can release the lock or cancel the acquisition now.
    pub(super) fn may_release(&self, give_up: bool) -> bool {
        match self.told {
            Told::Nothing => give_up && !self.has_released,
            Told::Acquired | Told::Lost(_) => !self.has_released,
            Told::Failed(_) | Told::Released(_) => false,
        }
    }

    /// Whether the client considers itself the holder: its lease is unreleased, and valid by its own clock.
    pub fn is_holder(&self) -> bool {
        !self.is_dead && !self.has_released && self.is_valid() && !self.is_over
    }

    /// Whether the state machine reports a lease that has not expired.
    pub(super) fn is_valid(&self) -> bool {
        self.valid_until().is_some_and(|until| timestamp(self.clock) < until)
    }

    /// The lease's deadline, according to the state machine.
    pub(super) fn valid_until(&self) -> Option<Timestamp> {
        self.acquisition.as_ref().and_then(|acquisition| acquisition.held()).map(|(_, until)| until)
    }

    /// Advances the client's clock by one tick.
    pub(super) fn tick(&mut self) {
        self.clock += 1;
        self.is_over |= self.valid_until().is_some_and(|until| timestamp(self.clock) >= until);
    }

    pub(super) fn take_enter_reply(&mut self) -> Option<Result<Option<Enqueued>, Fault>> {
        match std::mem::take(&mut self.request) {
            Request::Entered(answer) => Some(answer),
            _ => None,
        }
    }

    pub(super) fn take_queue_read(&mut self) -> Option<Result<(), Fault>> {
        match std::mem::take(&mut self.turn) {
            Turn::Looked(answer) => Some(answer),
            _ => None,
        }
    }

    pub(super) fn take_renewal(&mut self) -> Option<(Timestamp, Result<(), Fault>)> {
        match std::mem::take(&mut self.renewal) {
            Renewal::Done(asked, answer) => Some((asked, answer)),
            _ => None,
        }
    }

    /// Passes an input to the state machine, and applies its outputs.
    pub(super) fn handle_input(&mut self, config: &Config, input: Input) {
        let gone = Err(Fault::Gone);
        self.heard_gone |=
            input == Input::Gone || matches!(input, Input::Renewed { answer, .. } if answer == gone);
        let Some(acquisition) = &mut self.acquisition else { return };
        let mut outputs = Vec::new();
        acquisition.handle(config, timestamp(self.clock), input, &mut outputs);
        self.apply_outputs(&outputs);
        if self.is_done() {
            self.reset();
        }
    }

    fn apply_outputs(&mut self, outputs: &[Output]) {
        for output in outputs {
            match *output {
                Output::Enter(_) => self.request = Request::Entering,
                Output::AwaitTurn => self.turn = Turn::Looking,
                Output::Renew { asked } => self.renewal = Renewal::Sent(asked),
                Output::Watch => self.watches = true,
                Output::Leave => {
                    self.turn = Turn::None;
                    self.renewal = Renewal::None;
                    self.watches = false;
                    self.request = Request::Leaving;
                }
                Output::Tidy => {}
                Output::Event(event) => self.report(event),
            }
        }
    }

    fn report(&mut self, event: Event) {
        self.told = match event {
            Event::Acquired { token, .. } => {
                self.token = Some(token);
                Told::Acquired
            }
            Event::Failed(failure) => Told::Failed(failure),
            Event::Lost(reason) => Told::Lost(reason),
            Event::Released(outcome) => Told::Released(outcome),
            Event::Extended { .. } | Event::NotExtended { .. } | Event::TooLong { .. } => self.told,
        };
    }

    /// Clears the clock and the pending requests of a finished client, so that equivalent states merge.
    fn reset(&mut self) {
        self.clock = 0;
        self.is_over = false;
        self.request = Request::None;
        self.turn = Turn::None;
        self.renewal = Renewal::None;
        self.watches = false;
    }

    /// Crashes the client. A request to enter the queue may still arrive.
    pub(super) fn die(&mut self) {
        self.is_dead = true;
        self.enter_is_late |= self.request == Request::Entering;
        self.reset();
    }
}
