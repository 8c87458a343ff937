//! The members of an etcd or ZooKeeper cluster, which a test freezes, kills and restarts by index.

use std::net::SocketAddr;
use std::time::Duration;

use super::Port;
use super::member::Member;
use crate::waiting::Deadline;

/// The members of a running cluster, each with the port at which it serves its clients.
#[derive(Debug)]
pub struct Members {
    /// The name for a member in panic messages, such as "etcd member".
    kind: &'static str,
    members: Vec<(Member, Port)>,
    /// Checks whether the member at an address is ready for clients.
    is_serving: fn(SocketAddr) -> bool,
    start_timeout: Duration,
}

impl Members {
    /// Starts all members. Panics with a member's log if it fails to start.
    pub(super) fn start(
        kind: &'static str,
        members: Vec<(Member, Port)>,
        is_serving: fn(SocketAddr) -> bool,
        start_timeout: Duration,
    ) -> Self {
        members.iter().for_each(|(member, _)| member.launch());
        let members = Self { kind, members, is_serving, start_timeout };
        (0..members.len()).for_each(|member| members.wait_until_serving(member));
        members
    }

    #[expect(clippy::len_without_is_empty, reason = "it is never empty")]
    pub fn len(&self) -> usize {
        self.members.len()
    }

    /// The client address of each member.
    pub fn addresses(&self) -> impl Iterator<Item = SocketAddr> {
        self.members.iter().map(|(_, port)| port.addr())
    }

    /// The address of a member, unless the test has killed it.
    pub(super) fn running(&self, member: usize) -> Option<SocketAddr> {
        let (member, port) = &self.members[member];
        member.is_started().then(|| port.addr())
    }

    /// Freezes a member (SIGSTOP).
    pub fn stop(&self, member: usize) {
        self.members[member].0.freeze();
    }

    /// Resumes a frozen member (SIGCONT).
    pub fn cont(&self, member: usize) {
        self.members[member].0.thaw();
    }

    /// Kills a member (SIGKILL).
    pub fn kill(&self, member: usize) {
        self.members[member].0.kill();
    }

    /// Kills a member if it is running, and starts it again with its data.
    pub fn restart(&self, member: usize) {
        self.members[member].0.kill();
        self.members[member].0.launch();
        self.wait_until_serving(member);
    }

    fn wait_until_serving(&self, index: usize) {
        let Self { kind, members, is_serving, start_timeout } = self;
        let (member, port) = &members[index];
        let deadline = Deadline::after(*start_timeout);
        while !is_serving(port.addr()) {
            if let Some(log) = member.log_if_exited() {
                panic!("{kind} {index} has ended:\n{log}");
            }
            deadline.check(format_args!("{kind} {index} is not serving"));
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}
