//! One queued acquisition, given arbitrary inputs.

use std::collections::BTreeSet;
use std::time::Duration;

use proptest::prelude::*;
use redfence_proto::mutant::Mutants;
use redfence_proto::queue::{
    AcquireFailure, Config, Enqueued, Event, ExtendFailure, Fault, Input, Liveness, Output,
    QueuedAcquisition, WaitMode,
};
use redfence_proto::redlock::{AutoExtend, LostReason};
use redfence_proto::wait::retry::Backoff;
use redfence_proto::{Drift, FencingToken, Timestamp};

const START: Timestamp = Timestamp::from_millis(5);

/// The next input. A reply to a keep-alive names its request by index, with 0 for the latest.
#[derive(Clone, Copy, Debug)]
enum Action {
    Input(Input),
    Renewed(usize, Result<(), Fault>),
}

/// A queued acquisition, with the history of its inputs and outputs.
struct Monitor {
    config: Config,
    machine: QueuedAcquisition,
    granted: Option<Duration>,
    /// When each keep-alive was sent, and which of them the service has confirmed.
    sent_times: Vec<Timestamp>,
    confirmed: BTreeSet<Timestamp>,
    inputs: Vec<Input>,
    outputs: Vec<Output>,
}

impl Monitor {
    fn start(config: Config) -> Self {
        let mut outputs = Vec::new();
        let machine = QueuedAcquisition::new(&config, START, &mut outputs);
        assert_eq!(outputs, [Output::Enter(config.wait)]);
        let (sent_times, confirmed, inputs) = (vec![START], BTreeSet::new(), Vec::new());
        Self { config, machine, granted: None, sent_times, confirmed, inputs, outputs }
    }

    fn apply(&mut self, now: Timestamp, action: Action) -> Vec<Output> {
        let input = match action {
            Action::Input(input) => input,
            Action::Renewed(back, answer) => {
                let index = self.sent_times.len().saturating_sub(1 + back);
                Input::Renewed { asked: self.sent_times[index], answer }
            }
        };
        self.handle(now, input)
    }

    /// Passes one input, and checks and returns the outputs.
    fn handle(&mut self, now: Timestamp, input: Input) -> Vec<Output> {
        match input {
            Input::Entered(Ok(Some(entry))) if self.granted.is_none() && self.awaits_entry() => {
                self.granted = Some(entry.granted);
                self.confirmed.insert(START);
            }
            Input::Renewed { asked, answer: Ok(()) } => {
                self.confirmed.insert(asked);
            }
            _ => {}
        }
        self.inputs.push(input);
        let mut outputs = Vec::new();
        self.machine.handle(&self.config, now, input, &mut outputs);
        for &output in &outputs {
            self.check(now, output);
            self.outputs.push(output);
        }
        if let Some((token, until)) = self.machine.held() {
            assert!(now < until && until <= self.latest_end(), "at {now} token {token} until {until}");
        }
        if self.machine.is_done() && !outputs.is_empty() {
            self.check_end();
        }
        outputs
    }

    fn awaits_entry(&self) -> bool {
        !self.inputs.iter().any(|input| matches!(input, Input::Entered(_)))
    }

    /// The latest allowed end of validity: the send time of the last confirmed keep-alive + TTL - margin.
    fn latest_end(&self) -> Timestamp {
        let (Some(granted), Some(last)) = (self.granted, self.confirmed.last()) else { return START };
        *last + granted.saturating_sub(self.config.liveness.margin(granted, self.config.drift))
    }

    fn events(&self) -> Vec<Event> {
        let event = |output: &Output| if let Output::Event(event) = output { Some(*event) } else { None };
        self.outputs.iter().filter_map(event).collect()
    }

    fn count(&self, wanted: impl Fn(&Output) -> bool) -> usize {
        self.outputs.iter().filter(|output| wanted(output)).count()
    }

    /// Checks a new output against the earlier ones in `self.outputs`.
    fn check(&mut self, now: Timestamp, output: Output) {
        let events = self.events();
        let held = events.iter().any(|event| matches!(event, Event::Acquired { .. }));
        let lost = events.iter().any(|event| matches!(event, Event::Lost(_)));
        let left = self.count(|output| *output == Output::Leave) > 0;
        match output {
            Output::Enter(_) => panic!("it lines up once"),
            Output::AwaitTurn => assert!(!held && !left && self.config.wait == WaitMode::Queue),
            Output::Renew { asked } => {
                assert!(asked == now && !lost && !left, "a sign of life after the end");
                self.sent_times.push(asked);
            }
            Output::Watch => assert!(held && !lost && !left),
            Output::Leave => {}
            Output::Tidy => assert!(left),
            Output::Event(Event::Acquired { token, valid_until, cap }) => {
                assert!(events.is_empty() && !left, "the first thing that happens");
                assert!(now < valid_until && valid_until <= self.latest_end());
                assert!(cap.is_none_or(|cap| valid_until <= cap));
                let entered =
                    |input: &Input| matches!(input, Input::Entered(Ok(Some(entry))) if entry.token == token);
                assert!(self.inputs.iter().any(entered));
            }
            Output::Event(Event::Failed(failure)) => {
                assert!(events.is_empty(), "the first thing that happens");
                let never_entered =
                    self.config.wait == WaitMode::OnlyIfFree && failure == AcquireFailure::Contended;
                assert!(left || never_entered, "a failure that leaves nothing");
            }
            Output::Event(Event::Extended { valid_until, .. }) => {
                assert!(held && !lost && now < valid_until && valid_until <= self.latest_end());
            }
            Output::Event(Event::NotExtended { reason, .. }) => {
                assert!(held && matches!(reason, ExtendFailure::Lost(_)) == lost);
            }
            Output::Event(Event::TooLong { granted }) => {
                assert!(held && !lost && self.granted == Some(granted));
            }
            Output::Event(Event::Lost(reason)) => {
                assert!(held && !lost && !left && reason != LostReason::Released);
            }
            Output::Event(Event::Released(_)) => {
                let before = events.iter().any(|event| matches!(event, Event::Released(_)));
                assert!(held && left && !before && self.inputs.contains(&Input::Release));
            }
        }
    }

    /// Checks that the queue entry was removed, was never created, or expires by itself.
    fn check_end(&self) {
        let gone = |input: &Input| matches!(input, Input::Left(Ok(_) | Err(Fault::Gone)));
        let failed = |input: &&Input| matches!(input, Input::Left(Err(Fault::Failed)));
        let tries = self.count(|output| *output == Output::Leave);
        let never_entered = self.config.wait == WaitMode::OnlyIfFree
            && self.inputs.iter().any(|input| matches!(input, Input::Entered(Ok(None))));
        let lease = self.config.liveness == Liveness::Lease;
        let kept = lease && self.inputs.contains(&Input::Keep);
        let retries_exhausted = lease && self.inputs.iter().filter(failed).count() >= tries && tries > 0;
        let left = tries > 0 && self.inputs.iter().any(gone);
        assert!(left || never_entered || kept || retries_exhausted, "{:?}: {:?}", self.inputs, self.outputs);
        if !kept && !never_entered && !left {
            assert!(tries > self.config.leave_rounds as usize, "given up after {tries}");
        }
    }

    /// Fires the timer, if one is set, and returns its time.
    fn wake(&mut self, no_earlier: Timestamp) -> Option<Timestamp> {
        let at = self.machine.poll_timeout(&self.config)?.max(no_earlier);
        self.handle(at, Input::Wake);
        if let Some(next) = self.machine.poll_timeout(&self.config) {
            assert!(next > at, "woken at {at}, it asks to be woken at {next}: {:?}", self.machine);
        }
        Some(at)
    }

    /// The reply to the latest request, from a service that is down or up.
    fn pending_reply(&self, is_down: bool) -> Option<Input> {
        let answer = if is_down { Err(Fault::Failed) } else { Ok(()) };
        match self.outputs.iter().rev().find(|output| !matches!(output, Output::Event(_)))? {
            Output::Enter(_) => Some(Input::Entered(Err(Fault::Failed))),
            Output::Renew { asked } => Some(Input::Renewed { asked: *asked, answer }),
            Output::Leave => Some(Input::Left(answer.map(|()| true))),
            _ => None,
        }
    }
}

fn millis(range: std::ops::Range<u64>) -> impl Strategy<Value = Duration> {
    range.prop_map(Duration::from_millis)
}

prop_compose! {
    fn configs()(
        only_if_free in prop::bool::weighted(0.2),
        until in prop::option::weighted(0.5, 5u64..120),
        extend in prop::option::weighted(0.5, (millis(1..30), millis(1..200))),
        session in any::<bool>(),
        drift in prop_oneof![Just(Drift::default()), Just(Drift::NONE)],
        (initial, max) in (millis(1..10), millis(10..50)),
        leave_rounds in 0u32..4,
        watch_after in millis(0..20),
    ) -> Config {
        Config {
            wait: if only_if_free { WaitMode::OnlyIfFree } else { WaitMode::Queue },
            until: until.filter(|_| !only_if_free).map(Timestamp::from_millis),
            extend: extend.map(|(interval, max_hold)| AutoExtend { interval, max_hold }),
            liveness: if session { Liveness::Session } else { Liveness::Lease },
            drift,
            retry: Backoff { initial, max },
            leave_rounds,
            watch_after,
            mutants: Mutants::NONE,
        }
    }
}

fn replies() -> impl Strategy<Value = Result<(), Fault>> {
    prop_oneof![6 => Just(Ok(())), 2 => Just(Err(Fault::Failed)), 1 => Just(Err(Fault::Gone))]
}

fn entries() -> impl Strategy<Value = Input> {
    let entry = (1u64..9, millis(1..80), any::<bool>()).prop_map(|(token, granted, first)| {
        Ok(Some(Enqueued { token: FencingToken::from_wire(token), granted, first }))
    });
    let failure = prop_oneof![Just(Ok(None)), Just(Err(Fault::Failed)), Just(Err(Fault::Gone))];
    prop_oneof![9 => entry, 1 => failure].prop_map(Input::Entered)
}

fn actions() -> impl Strategy<Value = Action> {
    let input = prop_oneof![
        1 => entries(),
        4 => replies().prop_map(Input::Turn),
        1 => Just(Input::Gone),
        3 => (replies(), any::<bool>()).prop_map(|(answer, there)| Input::Left(answer.map(|()| there))),
        8 => Just(Input::Wake),
        2 => millis(1..90).prop_map(|ttl| Input::Extend { ttl }),
        1 => Just(Input::Release),
        1 => prop::bool::weighted(0.3).prop_map(|keep| if keep { Input::Keep } else { Input::Wake }),
    ];
    // Most replies are to the latest keep-alive.
    let back = prop_oneof![6 => Just(0usize), 1 => 1usize..4];
    prop_oneof![
        3 => input.prop_map(Action::Input),
        1 => (back, replies()).prop_map(|(back, answer)| Action::Renewed(back, answer)),
    ]
}

/// Inputs, each with its delay in microseconds. The first is usually the reply to `Output::Enter`.
fn sequences() -> impl Strategy<Value = Vec<(u64, Action)>> {
    let whole = (1u64..9).prop_map(|millis| millis * 1_000);
    let pause = prop_oneof![6 => Just(0u64), 4 => whole, 3 => 1u64..3_000, 1 => 3_000u64..40_000].boxed();
    let first = prop_oneof![9 => entries().prop_map(Action::Input), 1 => actions()];
    let rest = prop::collection::vec((pause.clone(), actions()), 0..40);
    ((pause, first), rest).prop_map(|(first, rest)| std::iter::once(first).chain(rest).collect())
}

fn later(now: Timestamp, micros: u64) -> Timestamp {
    Timestamp::from_micros(now.as_micros() + micros)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 4_000, ..ProptestConfig::default() })]

    /// `Monitor` checks the rules at each step. Afterwards the service may go down, and any holder releases.
    #[test]
    fn a_queued_acquisition_follows_the_rules_and_terminates(
        config in configs(), sequence in sequences(), is_down in any::<bool>(),
    ) {
        let mut monitor = Monitor::start(config);
        let mut now = START;
        for (pause, action) in sequence {
            now = later(now, pause);
            monitor.apply(now, action);
        }
        // An entry that belongs to a session would be removed again for ever during an outage.
        let is_down = is_down && config.liveness == Liveness::Lease;
        let mut steps = 0;
        while !monitor.machine.is_done() {
            steps += 1;
            prop_assert!(steps < 500, "no end: {:?}", monitor.machine);
            let before = monitor.outputs.len();
            if let Some(answer) = monitor.pending_reply(is_down && steps < 400) {
                monitor.handle(now, answer);
            }
            let woken = if steps < 100 { monitor.wake(now) } else { None };
            now = woken.unwrap_or(now);
            if woken.is_none() && monitor.outputs.len() == before {
                // The acquisition is waiting in the queue, or for its holder's release.
                monitor.handle(now, Input::Release);
                now = monitor.wake(now).unwrap_or(now);
            }
        }
        let events = monitor.events();
        let acquired = events.iter().any(|event| matches!(event, Event::Acquired { .. }));
        let failed = events.iter().any(|event| matches!(event, Event::Failed(_)));
        prop_assert!(acquired != failed, "{:?}", events);
        let released = events.iter().any(|event| matches!(event, Event::Released(_)));
        let kept = monitor.inputs.contains(&Input::Keep);
        prop_assert!(released == acquired || kept, "{:?}", events);
    }

    #[test]
    fn waking_early_changes_nothing(config in configs(), sequence in sequences()) {
        let mut monitor = Monitor::start(config);
        let mut now = START;
        for (pause, action) in sequence {
            now = later(now, pause);
            if monitor.machine.poll_timeout(&config).is_none_or(|at| now < at) {
                let before = monitor.machine.clone();
                prop_assert_eq!(monitor.handle(now, Input::Wake), []);
                prop_assert!(monitor.machine == before);
            }
            monitor.apply(now, action);
        }
    }
}
