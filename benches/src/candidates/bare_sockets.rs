//! A loop without a Redis client: prepared bytes on bare sockets. Nothing can be faster with the same
//! commands.

use std::future::poll_fn;
use std::io::Write;
use std::pin::Pin;
use std::task::{Context, Poll};

use redfence::lock::clock::{Entropy, SystemEntropy};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, ReadBuf};
use tokio::net::TcpStream;

use super::minimal::{RELEASE, quorum};

pub(crate) struct BareSockets {
    nodes: Vec<Node>,
    /// The digest of the script that releases.
    release: String,
    entropy: SystemEntropy,
}

struct Node {
    stream: TcpStream,
    /// The numbers of commands sent and replies received. Each reply is one line.
    sent: u64,
    replied: u64,
}

impl BareSockets {
    pub(crate) async fn connect(urls: &[String]) -> Self {
        let release = redis::Script::new(RELEASE).get_hash().to_owned();
        let mut nodes = Vec::new();
        for url in urls {
            let address = url.trim_start_matches("redis://");
            let mut stream = TcpStream::connect(address).await.expect("a connection");
            stream.set_nodelay(true).expect("a TCP socket");
            stream.write_all(&command(&["SCRIPT", "LOAD", RELEASE])).await.expect("a node");
            // The digest comes back as two lines.
            let mut reply = [0; 47];
            stream.read_exact(&mut reply).await.expect("an answer");
            nodes.push(Node { stream, sent: 0, replied: 0 });
        }
        Self { nodes, release, entropy: SystemEntropy::default() }
    }

    pub(crate) async fn pair(&mut self, key: &str) {
        let owner = self.entropy.owner().to_string();
        self.broadcast(&command(&["SET", key, &owner, "NX", "PX", "60000"])).await;
        let release = command(&["EVALSHA", &self.release, "1", key, &owner]);
        self.broadcast(&release).await;
    }

    /// Sends one command to all nodes, and waits for a quorum.
    async fn broadcast(&mut self, command: &[u8]) {
        for node in &mut self.nodes {
            node.stream.write_all(command).await.expect("a node");
            node.sent += 1;
        }
        let needed = quorum(self.nodes.len());
        poll_fn(|context| {
            self.nodes.iter_mut().for_each(|node| node.read(context));
            let replied = self.nodes.iter().filter(|node| node.replied == node.sent).count();
            if replied >= needed { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }
}

impl Node {
    fn read(&mut self, context: &mut Context<'_>) {
        while self.replied < self.sent {
            let mut space = [0; 256];
            let mut buffer = ReadBuf::new(&mut space);
            if Pin::new(&mut self.stream).poll_read(context, &mut buffer).is_pending() {
                return;
            }
            let read = buffer.filled();
            assert!(!read.is_empty(), "the node has hung up");
            // A node that still has another candidate's key replies `$-1`, which is not an error.
            let mut lines = read.split_inclusive(|byte| *byte == b'\n');
            assert!(lines.all(|line| line[0] != b'-'), "the node refuses");
            self.replied += read.iter().filter(|byte| **byte == b'\n').count() as u64;
        }
    }
}

fn command(words: &[&str]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(256);
    write!(bytes, "*{}\r\n", words.len()).expect("memory");
    for word in words {
        write!(bytes, "${}\r\n{word}\r\n", word.len()).expect("memory");
    }
    bytes
}
