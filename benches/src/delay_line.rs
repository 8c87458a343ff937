//! A TCP proxy that lengthens the round trip. It uses threads, because Tokio's timers, and with them the
//! tests' proxy, round each direction up to a whole millisecond.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc::channel;
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};

/// Returns an address that reaches `server` with `added` more for each round trip, until the process ends.
pub(crate) fn start(server: SocketAddr, added: Duration) -> SocketAddr {
    if added.is_zero() {
        return server;
    }
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("it is bound");
    spawn(move || {
        for client in listener.incoming().flatten() {
            if let Ok(server) = TcpStream::connect(server) {
                forward(&client, &server, added / 2);
                forward(&server, &client, added / 2);
            }
        }
    });
    address
}

#[expect(clippy::disallowed_methods, reason = "a benchmark measures real time")]
fn forward(from: &TcpStream, to: &TcpStream, delay: Duration) {
    let [mut from, mut to] = [from, to].map(|stream| stream.try_clone().expect("a file descriptor"));
    to.set_nodelay(true).expect("a TCP socket");
    let (sender, chunks) = channel();
    spawn(move || {
        let mut buffer = [0; 16_384];
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            let _ = sender.send((Instant::now(), buffer[..length].to_vec()));
        }
    });
    spawn(move || {
        let _ = chunks.iter().try_for_each(|(arrived, bytes)| {
            sleep(delay.saturating_sub(arrived.elapsed()));
            to.write_all(&bytes)
        });
        let _ = to.shutdown(Shutdown::Both);
    });
}
