//! [`Acquisition`] on three nodes. The model abstracts from time, so timers and limits are tested here.

use super::*;
use crate::wait::waitlist::{Obstacle, Standing};

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

const CONFIG: Config = Config {
    quorum: Quorum::of(3),
    backoff: Backoff { initial: ms(10), max: ms(80) },
    node_timeout: ms(400),
    deadline: None,
    max_attempts: None,
};
const ALL: NodeSet = CONFIG.quorum.all();
const CONTENDED: Input = Input::Failed(Failure::Contended { free_in: None, split: false });
const FIRST_IN_LIST: Reply =
    Reply::Listed(Standing { ticket: 1, position: 0, obstacle: Some(Obstacle::Held(ms(60_000))) });

struct Host {
    config: Config,
    machine: Acquisition<3>,
    now: Timestamp,
}

impl Host {
    fn start(config: Config, start: Start) -> (Self, Output) {
        let now = Timestamp::from_millis(0);
        let (machine, output) = Acquisition::new(&config, start, now);
        (Self { config, machine, now }, output)
    }

    fn attempting(config: Config, wakeup: Wakeup) -> Self {
        let (host, output) = Self::start(config, Start { wakeup, busy: false, follows: false });
        assert_eq!(output, attempt(Rank::Newcomer));
        host
    }

    /// An acquisition that is pausing, with a confirmed subscription.
    fn subscribed() -> Self {
        let mut host = Self::attempting(CONFIG, Wakeup::Release);
        assert_eq!(host.handle(CONTENDED).subscribe, ALL);
        assert_eq!(
            host.handle_for_all_nodes(Input::Subscribed),
            [attempt(Rank::Unordered)],
            "a release may have been missed"
        );
        assert_eq!(host.handle(CONTENDED), Output::default());
        host
    }

    fn handle(&mut self, input: Input) -> Output {
        self.machine.handle(&self.config, self.now, input, 1.0)
    }

    /// Passes an input from every node, and returns the outputs that are not empty.
    fn handle_for_all_nodes(&mut self, input: impl Fn(NodeId) -> Input) -> Vec<Output> {
        ALL.iter()
            .map(|node| self.handle(input(node)))
            .filter(|output| *output != Output::default())
            .collect()
    }

    fn wake(&mut self) -> (Duration, Output) {
        let pause = self.machine.poll_timeout(&self.config).expect("a timer").since(self.now);
        self.now = self.now + pause;
        (pause, self.handle(Input::Wake))
    }
}

fn attempt(rank: Rank) -> Output {
    Output { step: Some(Step::Attempt(rank)), ..Output::default() }
}

#[test]
fn pauses_grow_but_end_when_the_holders_keys_expire() {
    let mut host = Host::attempting(CONFIG, Wakeup::None);
    let expiring = Input::Failed(Failure::Contended { free_in: Some(ms(4)), split: false });
    for (failure, pause) in
        [(CONTENDED, 10), (Input::Failed(Failure::Transient), 20), (expiring, 5), (CONTENDED, 80)]
    {
        assert_eq!(host.handle(failure), Output::default());
        assert_eq!(host.handle(Input::Wake), Output::default(), "the timer is not due");
        assert_eq!(host.wake(), (ms(pause), attempt(Rank::Newcomer)));
    }
}

#[test]
fn a_quorum_of_releases_wakes_also_during_an_attempt_and_a_lost_one_costs_a_pause() {
    let mut host = Host::subscribed();
    for _ in 0..3 {
        assert_eq!(host.handle(Input::Released(NodeId::new(1))), Output::default());
    }
    assert_eq!(host.handle(Input::Released(NodeId::new(0))), attempt(Rank::Unordered));
    assert_eq!(host.handle_for_all_nodes(Input::Released), []);
    assert_eq!(host.handle(CONTENDED), attempt(Rank::Unordered));
    assert_eq!(host.handle(CONTENDED), Output::default());
    assert_eq!(host.wake(), (ms(80), attempt(Rank::Unordered)));
}

#[test]
fn split_votes_spread_the_attempts_after_a_release() {
    let mut host = Host::subscribed();
    let mut pauses = Vec::new();
    assert_eq!(host.wake().1, attempt(Rank::Unordered));
    for _ in 0..5 {
        let _ = host.handle(Input::Failed(Failure::Contended { free_in: None, split: true }));
        assert_eq!(host.handle_for_all_nodes(Input::Released), []);
        pauses.push(host.wake().0);
    }
    assert_eq!(pauses, [1, 2, 2, 4, 4].map(ms));
}

#[test]
fn a_lost_subscription_is_renewed_within_a_turn() {
    let mut host = Host::subscribed();
    host.config.backoff.max = ms(60_000);
    assert_eq!(host.wake().1, attempt(Rank::Unordered));
    assert_eq!(host.handle(CONTENDED), Output::default());
    assert_eq!(host.handle_for_all_nodes(Input::Disconnected), []);
    assert_eq!(host.wake(), (ms(400), attempt(Rank::Unordered)));
    assert_eq!(host.handle(CONTENDED).subscribe, ALL);
}

#[test]
fn the_first_in_the_list_subscribes_after_its_second_poll() {
    let mut host = Host::attempting(CONFIG, Wakeup::Turn);
    assert_eq!(host.handle(CONTENDED).enter, ALL);
    assert_eq!(host.handle_for_all_nodes(|node| Input::Reply(node, FIRST_IN_LIST)), []);
    assert_eq!(host.wake().1.enter, ALL);
    assert_eq!(
        host.handle_for_all_nodes(|node| Input::Reply(node, FIRST_IN_LIST)),
        [Output { subscribe: ALL, ..Output::default() }]
    );
    assert_eq!(host.handle_for_all_nodes(Input::Subscribed), []);
    assert_eq!(host.handle_for_all_nodes(Input::Released), [attempt(Rank::Listed)]);
}

#[test]
fn a_denied_list_is_left_and_then_ignored() {
    let (mut host, output) = Host::start(CONFIG, Start { wakeup: Wakeup::Turn, busy: true, follows: false });
    assert_eq!(output.enter, ALL);
    let denied = host.handle_for_all_nodes(|node| Input::Reply(node, Reply::Denied));
    assert_eq!(denied, [Output { denied: true, ..attempt(Rank::Newcomer) }]);
    assert_eq!(host.handle(CONTENDED).subscribe, ALL);
    assert_eq!(host.wake(), (ms(10), attempt(Rank::Unordered)));
}

#[test]
fn the_next_waiter_of_a_process_contacts_the_nodes_after_the_release_or_a_timeout() {
    let start = |busy| Host::start(CONFIG, Start { wakeup: Wakeup::Turn, busy, follows: true });
    let enter = Output { enter: ALL, ..Output::default() };
    assert_eq!(start(false).1, Output::default());
    assert_eq!(start(false).0.handle(Input::Vacated), attempt(Rank::Newcomer));
    assert_eq!(start(true).0.handle(Input::Vacated), enter);
    assert_eq!(start(false).0.wake(), (ms(50), enter));
}

#[test]
fn a_local_release_starts_an_attempt_of_the_first_waiter_unless_attempts_are_limited() {
    for (position, max_attempts, attempts) in [(0, None, true), (1, None, false), (0, Some(2), false)] {
        let mut host = Host::attempting(Config { max_attempts, ..CONFIG }, Wakeup::Turn);
        assert_eq!(host.handle(CONTENDED).enter, ALL);
        let obstacle = Some(Obstacle::Held(Duration::from_secs(9)));
        host.handle_for_all_nodes(|node| {
            Input::Reply(node, Reply::Listed(Standing { ticket: 1, position, obstacle }))
        });
        assert_eq!(host.handle(Input::Vacated).step, attempts.then_some(Step::Attempt(Rank::Listed)));
    }
}

#[test]
fn limited_attempts_follow_the_backoff_and_leave_the_lists_that_they_overtake() {
    let mut host = Host::attempting(Config { max_attempts: Some(3), ..CONFIG }, Wakeup::Turn);
    assert_eq!(host.handle(CONTENDED).enter, ALL);
    assert_eq!(host.wake(), (ms(10), attempt(Rank::Listed)));
    assert_eq!(host.machine.to_leave(&host.config, true), ALL);
    assert_eq!(host.handle(CONTENDED).step, None);
    assert_eq!(host.wake(), (ms(20), attempt(Rank::Listed)));
    assert_eq!(host.handle(CONTENDED).step, Some(Step::GiveUp));
}

#[test]
fn the_deadline_and_a_final_error_end_every_wait() {
    let give_up = Output { step: Some(Step::GiveUp), ..Output::default() };
    let config = Config { deadline: Some(Timestamp::from_millis(7)), ..CONFIG };
    for wakeup in [Wakeup::Turn, Wakeup::Release, Wakeup::None] {
        let mut host = Host::attempting(config, wakeup);
        assert_eq!(host.handle(CONTENDED).step, None);
        assert_eq!(host.wake(), (ms(7), give_up));
        assert_eq!(host.machine.poll_timeout(&config), None);
        assert_eq!(Host::attempting(config, wakeup).handle(Input::Failed(Failure::Final)), give_up);
    }
}
