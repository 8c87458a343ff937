//! An embedded node and a real Redis, side by side.

use std::net::SocketAddr;

use redfence::node::{EmbeddedNode, NodeHandle, NodeOptions};
use tokio::runtime::{Builder, Runtime};

use crate::support::{Options, RedisServer};
use crate::version::reworded;
use crate::wire::{Client, RedisReply, Resp, encode};

/// How far the two servers' TTLs for one key may differ, in milliseconds. It allows for a busy machine.
pub(crate) const TTL_TOLERANCE: i64 = 15_000;

/// An embedded node with a runtime of its own.
pub(crate) struct Embedded {
    // Declared first, so that the node stops before its runtime is dropped.
    handle: NodeHandle,
    _runtime: Runtime,
}

impl Embedded {
    pub(crate) fn start() -> Self {
        Self::with(&NodeOptions::new())
    }

    pub(crate) fn with(options: &NodeOptions) -> Self {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime");
        let node = EmbeddedNode::new(options).expect("a node");
        let handle = runtime.block_on(node.listen("127.0.0.1:0")).expect("a free port");
        Self { handle, _runtime: runtime }
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.handle.address()
    }
}

/// The server that executes the Lua scripts, where the embedded node executes their specification.
enum LuaServer {
    Redis(Box<RedisServer>),
    Interpreter(Embedded),
}

impl LuaServer {
    fn address(&self) -> SocketAddr {
        match self {
            Self::Redis(server) => server.addr(),
            Self::Interpreter(node) => node.address(),
        }
    }
}

/// An embedded node and a Redis server, with a connection to each.
pub(crate) struct ServerPair {
    pub(crate) embedded: Client,
    pub(crate) real: Client,
    /// A part of a script, and the text that replaces it in the requests to Redis.
    pub(crate) edit: Option<(&'static str, String)>,
    node: Embedded,
    server: LuaServer,
}

impl ServerPair {
    pub(crate) fn start(resp: Resp) -> Self {
        let server = RedisServer::with(Options::new().append_only(false));
        Self::beside(LuaServer::Redis(Box::new(server)), resp)
    }

    /// In place of Redis, a second embedded node interprets every script.
    pub(crate) fn with_interpreter() -> Self {
        let node = Embedded::with(&NodeOptions::new().interpret_all_scripts(true));
        Self::beside(LuaServer::Interpreter(node), Resp::V2)
    }

    fn beside(server: LuaServer, resp: Resp) -> Self {
        let node = Embedded::start();
        let embedded = Client::connect(node.address()).upgrade(resp);
        let real = Client::connect(server.address()).upgrade(resp);
        Self { embedded, real, edit: None, node, server }
    }

    /// New connections to the same nodes.
    pub(crate) fn connect(&self) -> (Client, Client) {
        (Client::connect(self.node.address()), Client::connect(self.server.address()))
    }

    /// Sends one request to both servers. Returns the embedded node's reply, then that of Redis.
    pub(crate) fn request<W: AsRef<[u8]>>(&mut self, words: &[W]) -> (RedisReply, RedisReply) {
        self.request_all(&[words]).remove(0)
    }

    /// Sends the requests to both servers as one pipeline.
    pub(crate) fn request_all<W: AsRef<[u8]>>(&mut self, requests: &[&[W]]) -> Vec<(RedisReply, RedisReply)> {
        for (wire, edit) in [(&mut self.embedded, None), (&mut self.real, self.edit.as_ref())] {
            let mut bytes = Vec::new();
            for words in requests {
                let edited = edit.zip(words.get(1)).map(|((shipped, edited), script)| {
                    String::from_utf8_lossy(script.as_ref()).replace(shipped, edited)
                });
                let words = words.iter().enumerate().map(|(at, word)| match &edited {
                    Some(edited) if at == 1 => edited.as_bytes(),
                    _ => word.as_ref(),
                });
                encode(words, &mut bytes);
            }
            wire.send_bytes(&bytes);
        }
        let both = |_| {
            let embedded = self.embedded.read();
            let real = reworded(self.real.read(), &embedded);
            (embedded, real)
        };
        requests.iter().map(both).collect()
    }

    /// Deletes all keys and scripts on both servers.
    pub(crate) fn reset(&mut self) {
        for words in [&["FLUSHALL"][..], &["SCRIPT", "FLUSH"]] {
            let (embedded, real) = self.request(words);
            assert_eq!((embedded, real), (RedisReply::Status("OK".into()), RedisReply::Status("OK".into())));
        }
    }
}

/// Whether two `PTTL` replies are equal, apart from the time between the requests.
pub(crate) fn same_ttl(one: i64, other: i64) -> bool {
    one == other || (one > 0 && other > 0 && (one - other).abs() < TTL_TOLERANCE)
}
