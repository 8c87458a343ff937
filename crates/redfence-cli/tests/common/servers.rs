//! `redfence node` processes, as many as a test needs.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use crate::support::{KillOnDrop, Port};
use crate::{CommandOutput, command, finish};

/// A `redfence node` process, which is killed on drop.
pub(crate) struct Server {
    pub(crate) process: KillOnDrop,
    pub(crate) url: String,
    /// Keeps other tests off the address after the node was killed.
    _port: Option<Port>,
}

impl Server {
    pub(crate) fn start(args: &[&str]) -> Self {
        Self::start_at(Some(Port::reserve()), args)
    }

    /// Without a port, the node chooses one.
    pub(crate) fn start_at(port: Option<Port>, args: &[&str]) -> Self {
        let mut node = command(&["node", "--port", &port.as_ref().map_or(0, Port::number).to_string()]);
        node.args(args).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut process = KillOnDrop::spawn(&mut node).expect("the binary starts");
        let stdout = process.child().stdout.take().expect("stdout is piped");
        let mut url = String::new();
        BufReader::new(stdout).read_line(&mut url).expect("the node tells its URL");
        assert!(url.starts_with("redis://127.0.0.1:"), "{url:?}");
        Self { process, url: url.trim().to_owned(), _port: port }
    }
}

/// A cluster of `redfence node` processes.
pub(crate) struct Servers(pub(crate) Vec<Server>);

impl Servers {
    pub(crate) fn start(number: usize) -> Self {
        Self((0..number).map(|_| Server::start(&[])).collect())
    }

    /// Nodes that all vote. On new nodes, an acquisition races with the bootstrap and may miss a node.
    pub(crate) fn initialized(number: usize) -> Self {
        let servers = Self::start(number);
        servers.redfence(&["init"]).expect(0);
        servers
    }

    pub(crate) fn urls(&self) -> String {
        let urls: Vec<_> = self.0.iter().map(|server| server.url.as_str()).collect();
        urls.join(",")
    }

    /// A command that finds these nodes in its environment.
    pub(crate) fn command(&self, args: &[&str]) -> std::process::Command {
        let mut command = command(args);
        command.env("REDFENCE_NODES", self.urls());
        command
    }

    pub(crate) fn redfence(&self, args: &[&str]) -> CommandOutput {
        finish(self.command(args))
    }

    /// Kills a node, so that connections to it are refused.
    pub(crate) fn kill(&mut self, index: usize) {
        let server = &mut self.0[index];
        server.process.child().kill().expect("the node can be killed");
        server.process.child().wait().expect("the node ends");
    }

    /// Sends a Redis command to one node.
    pub(crate) fn query<T: redis::FromRedisValue>(&self, index: usize, args: &[&str]) -> T {
        let client = redis::Client::open(self.0[index].url.as_str()).expect("a URL");
        let mut connection = client.get_connection().expect("the node answers");
        let mut cmd = redis::cmd(args[0]);
        cmd.arg(&args[1..]).query(&mut connection).expect("the node does it")
    }
}
