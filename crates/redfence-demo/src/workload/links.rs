//! Connections between workers and nodes that can be cut, stopped and delayed, for faults that need
//! no access to the nodes.

use std::collections::HashMap;
use std::io;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;

use redfence::lock::{ByteStream, ConnectFuture, Connector};

/// How a link treats the traffic between a worker and a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum LinkMode {
    Pass,
    /// Each chunk is delayed by this time.
    Delay(Duration),
    /// Data is held back until the mode changes.
    Hang,
    /// Connections end, and new ones are refused.
    Cut,
}

/// The links of one worker, by the address of the node.
#[derive(Debug)]
pub(super) struct Links {
    modes: HashMap<String, watch::Sender<LinkMode>>,
}

/// As large as a pipe of the kernel.
const BUFFER_BYTES: usize = 64 * 1024;

impl Links {
    pub(super) fn to(addresses: &[String]) -> Self {
        let mode = |address: &String| (address.clone(), watch::channel(LinkMode::Pass).0);
        Self { modes: addresses.iter().map(mode).collect() }
    }

    pub(super) fn set(&self, address: &str, mode: LinkMode) {
        if let Some(link) = self.modes.get(address) {
            link.send_replace(mode);
        }
    }

    pub(super) fn set_all(&self, mode: LinkMode) {
        for link in self.modes.values() {
            link.send_replace(mode);
        }
    }

    async fn open(&self, address: &str) -> io::Result<Box<dyn ByteStream>> {
        let Some(link) = self.modes.get(address) else {
            return Ok(Box::new(TcpStream::connect(address).await?));
        };
        if *link.borrow() == LinkMode::Cut {
            return Err(io::Error::new(io::ErrorKind::ConnectionRefused, "cut off by the experiment"));
        }
        let node = TcpStream::connect(address).await?;
        node.set_nodelay(true)?;
        let (worker, end) = tokio::io::duplex(BUFFER_BYTES);
        tokio::spawn(relay(end, node, link.subscribe()));
        Ok(Box::new(worker))
    }
}

impl Connector for Links {
    fn connect<'a>(&'a self, address: &'a str) -> ConnectFuture<'a> {
        Box::pin(self.open(address))
    }
}

/// Carries bytes in both directions until one side ends or the link is cut.
async fn relay(worker: impl AsyncRead + AsyncWrite, node: TcpStream, mut mode: watch::Receiver<LinkMode>) {
    let (from_worker, to_worker) = tokio::io::split(worker);
    let (from_node, to_node) = node.into_split();
    let request_mode = mode.clone();
    let reply_mode = mode.clone();
    tokio::select! {
        _ = forward(from_worker, to_node, request_mode) => {}
        _ = forward(from_node, to_worker, reply_mode) => {}
        _ = mode.wait_for(|mode| *mode == LinkMode::Cut) => {}
    }
}

async fn forward(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    mut mode: watch::Receiver<LinkMode>,
) -> io::Result<()> {
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        let read = from.read(&mut buffer).await?;
        if read == 0 {
            return Ok(());
        }
        // This fails only if the links were dropped, at the end of the run.
        let current = mode.wait_for(|mode| *mode != LinkMode::Hang).await.map(|mode| *mode);
        if let Ok(LinkMode::Delay(by)) = current {
            tokio::time::sleep(by).await;
        }
        to.write_all(&buffer[..read]).await?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::TcpListener;

    /// An echo server, and a link to it.
    async fn echo() -> (String, Links) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                tokio::spawn(async move {
                    let (mut read, mut write) = stream.split();
                    let _ = tokio::io::copy(&mut read, &mut write).await;
                });
            }
        });
        let links = Links::to(std::slice::from_ref(&address));
        (address, links)
    }

    async fn echoed(stream: &mut Box<dyn ByteStream>) -> io::Result<u8> {
        stream.write_all(b"x").await?;
        stream.read_u8().await
    }

    #[tokio::test]
    async fn a_cut_link_closes_and_refuses_connections_until_healed() {
        let (address, links) = echo().await;
        let mut stream = links.open(&address).await.unwrap();
        assert_eq!(echoed(&mut stream).await.unwrap(), b'x');
        links.set(&address, LinkMode::Cut);
        assert!(echoed(&mut stream).await.is_err());
        assert!(links.open(&address).await.is_err());
        links.set_all(LinkMode::Pass);
        assert_eq!(echoed(&mut links.open(&address).await.unwrap()).await.unwrap(), b'x');
    }

    #[tokio::test]
    async fn a_hanging_link_delivers_its_data_late() {
        let (address, links) = echo().await;
        let mut stream = links.open(&address).await.unwrap();
        links.set(&address, LinkMode::Hang);
        let silence = tokio::time::timeout(Duration::from_millis(50), echoed(&mut stream)).await;
        assert!(silence.is_err(), "{silence:?}");
        links.set_all(LinkMode::Pass);
        assert_eq!(stream.read_u8().await.unwrap(), b'x');
    }
}
