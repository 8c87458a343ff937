//! All members of a cluster, by number: frozen, killed, and started again until they serve.

use std::net::SocketAddr;
use std::time::Duration;

use super::member::Member;
use super::{Port, Stopwatch};

/// The members of a running cluster, each with the port at which it serves its clients.
#[derive(Debug)]
pub struct Members {
    /// What each is called in messages.
    kind: &'static str,
    members: Vec<(Member, Port)>,
    /// Whether a member that listens here serves its clients.
    serves: fn(SocketAddr) -> bool,
    start_limit: Duration,
}

impl Members {
    /// Starts all of them. Panics with the log of one that does not come up.
    pub(super) fn start(
        kind: &'static str,
        members: Vec<(Member, Port)>,
        serves: fn(SocketAddr) -> bool,
        start_limit: Duration,
    ) -> Self {
        members.iter().for_each(|(member, _)| member.launch());
        let members = Self { kind, members, serves, start_limit };
        (0..members.len()).for_each(|member| members.wait_until_serving(member));
        members
    }

    #[expect(clippy::len_without_is_empty, reason = "it is never empty")]
    pub fn len(&self) -> usize {
        self.members.len()
    }

    /// Where each serves its clients.
    pub fn addresses(&self) -> impl Iterator<Item = SocketAddr> {
        self.members.iter().map(|(_, port)| port.addr())
    }

    /// The address of a member, unless the test has killed it.
    pub(super) fn running(&self, member: usize) -> Option<SocketAddr> {
        let (member, port) = &self.members[member];
        member.runs().then(|| port.addr())
    }

    /// Freezes a member (SIGSTOP).
    pub fn stop(&self, member: usize) {
        self.members[member].0.stop();
    }

    /// Lets it run on (SIGCONT).
    pub fn cont(&self, member: usize) {
        self.members[member].0.cont();
    }

    /// Ends a member at once (SIGKILL).
    pub fn kill(&self, member: usize) {
        self.members[member].0.kill();
    }

    /// Starts a member again, with the data it left; one that runs is killed first.
    pub fn restart(&self, member: usize) {
        self.members[member].0.kill();
        self.members[member].0.launch();
        self.wait_until_serving(member);
    }

    fn wait_until_serving(&self, index: usize) {
        let Self { kind, members, serves, start_limit } = self;
        let (member, port) = &members[index];
        let watch = Stopwatch::start();
        while !serves(port.addr()) {
            if let Some(log) = member.complaint() {
                panic!("{kind} {index} has ended:\n{log}");
            }
            assert!(watch.elapsed() < *start_limit, "{kind} {index} does not serve after {start_limit:?}");
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}
