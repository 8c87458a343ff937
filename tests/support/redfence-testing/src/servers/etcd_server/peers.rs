//! Relays for the traffic between etcd members, which can cut one member off from the others.
//!
//! All members reach a peer at the same URL, so a relay recognizes the caller by the member ID in its
//! request headers.

use std::io;
use std::net::SocketAddr;

use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio::sync::watch;

use crate::servers::Port;

/// A member's index and its ID.
type Isolated = Option<(usize, u64)>;

/// One relay for each member.
#[derive(Debug)]
pub(super) struct Relays {
    pub(super) ports: Vec<Port>,
    isolated: watch::Sender<Isolated>,
    runtime: Option<Runtime>,
}

impl Relays {
    pub(super) fn start(peers: &[Port]) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_io().build();
        let (runtime, isolated) = (runtime.expect("a runtime"), watch::Sender::new(None));
        let ports: Vec<_> = peers.iter().map(|_| Port::reserve()).collect();
        for (member, (port, peer)) in ports.iter().zip(peers).enumerate() {
            let (port, peer, isolated) = (port.addr(), peer.addr(), isolated.subscribe());
            runtime.spawn(async move {
                let listener = TcpListener::bind(port).await.expect("a reserved port");
                while let Ok((caller, _)) = listener.accept().await {
                    tokio::spawn(relay(caller, member, peer, isolated.clone()));
                }
            });
        }
        Self { ports, isolated, runtime: Some(runtime) }
    }

    /// Closes and refuses all connections to and from this member.
    pub(super) fn isolate(&self, member: usize, id: u64) {
        self.isolated.send_replace(Some((member, id)));
    }
}

impl Drop for Relays {
    fn drop(&mut self) {
        // An ordinary drop blocks, which panics in an async test.
        self.runtime.take().into_iter().for_each(Runtime::shutdown_background);
    }
}

async fn relay(
    caller: TcpStream,
    member: usize,
    peer: SocketAddr,
    isolated: watch::Receiver<Isolated>,
) -> io::Result<()> {
    let mut peer = TcpStream::connect(peer).await?;
    caller.set_nodelay(true)?;
    peer.set_nodelay(true)?;
    let ((requests, mut to_caller), (mut replies, mut to_peer)) = (caller.into_split(), peer.split());
    let forward = async {
        // The first request on a connection may be a probe, which names no sender.
        let (mut requests, mut isolated, mut sender) = (BufReader::new(requests), isolated, None);
        loop {
            let is_cut =
                |cut: &Isolated| cut.is_some_and(|(index, id)| index == member || sender == Some(id));
            let chunk = tokio::select! {
                biased;
                _ = isolated.wait_for(is_cut) => return Ok(()),
                chunk = requests.fill_buf() => chunk?.to_vec(),
            };
            if chunk.is_empty() {
                return Ok(());
            }
            if sender.is_none() && sender_of(&chunk).is_some() {
                // The chunk stays in the buffer until its sender has been checked.
                sender = sender_of(&chunk);
                continue;
            }
            requests.consume(chunk.len());
            to_peer.write_all(&chunk).await?;
        }
    };
    tokio::select! {
        biased;
        ended = forward => ended,
        ended = tokio::io::copy(&mut replies, &mut to_caller) => ended.map(drop),
    }
}

fn sender_of(request: &[u8]) -> Option<u64> {
    let request = String::from_utf8_lossy(request);
    let id = request.lines().find_map(|line| line.strip_prefix("X-Server-From: "))?;
    u64::from_str_radix(id, 16).ok()
}
