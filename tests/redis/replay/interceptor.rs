//! A proxy between one client and one node, which holds every lock request and reply until the test passes it
//! on.
//!
//! The proxies of `redfence_testing` hold a whole direction, but a replay must deliver single messages. The
//! client's connection stays open while the node restarts, as with a pooling proxy, so a request in flight
//! reaches the restarted node. Handshakes, probes and index sweeps are not steps of a trace and pass at once,
//! though their replies stay in order. A batch is declined, so that its members arrive singly.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

use bytes::{Bytes, BytesMut};
use redfence_proto::redlock::batch::DECLINED;
use redfence_testing::resp::Frame;

use crate::replay::decode::{decode_operation, is_batch};
use crate::replay::support::{Port, SHORT_DEADLINE};

pub(crate) struct Interceptor {
    proxy: Arc<Proxy>,
    port: Port,
}

struct Proxy {
    node: SocketAddr,
    state: Mutex<ProxyState>,
    changed: Condvar,
    closed: AtomicBool,
}

#[derive(Default)]
struct ProxyState {
    held: VecDeque<HeldRequest>,
    replies: VecDeque<(Arc<Connection>, Bytes)>,
    connections: Vec<Arc<Connection>>,
    arrived: usize,
    /// Whether messages pass without being held.
    open: bool,
}

struct HeldRequest {
    connection: Arc<Connection>,
    words: Vec<String>,
    frame: Bytes,
}

/// One connection of the client.
struct Connection {
    client: Mutex<TcpStream>,
    node: Mutex<Upstream>,
    /// The replies that the client awaits, in order. `None` stands for that of a held lock request.
    pending_replies: Mutex<VecDeque<Option<Bytes>>>,
}

/// The proxy's connection to the node.
struct Upstream {
    node: SocketAddr,
    stream: Option<TcpStream>,
    unread: BytesMut,
    /// The client's connection setup commands, which are repeated on each new connection.
    setup_commands: Vec<Bytes>,
}

/// A request and the node's reply.
pub(crate) struct Exchange {
    pub(crate) words: Vec<String>,
    pub(crate) reply: Frame,
}

impl Interceptor {
    pub(crate) fn in_front_of(node: SocketAddr) -> Self {
        let port = Port::reserve();
        let listener = TcpListener::bind(port.addr()).expect("a reserved port");
        let proxy = Arc::new(Proxy {
            node,
            state: Mutex::default(),
            changed: Condvar::new(),
            closed: AtomicBool::new(false),
        });
        let accepting = Arc::clone(&proxy);
        std::thread::spawn(move || accepting.accept(&listener));
        Self { proxy, port }
    }

    pub(crate) fn url(&self) -> String {
        format!("redis://{}", self.port.addr())
    }

    /// How many lock requests have come from the client so far.
    pub(crate) fn arrived(&self) -> usize {
        self.proxy.state().arrived
    }

    /// Waits for a held request, and returns the oldest without executing it.
    pub(crate) fn next_request(&self) -> Vec<String> {
        let state = self.proxy.wait(|state| !state.held.is_empty(), "a request");
        state.held.front().map(|held| held.words.clone()).unwrap_or_default()
    }

    /// Whether a reply to the client is held.
    pub(crate) fn has_reply(&self) -> bool {
        !self.proxy.state().replies.is_empty()
    }

    pub(crate) fn has_request(&self) -> bool {
        !self.proxy.state().held.is_empty()
    }

    /// Sends the next request, or the command `instead`, to the node, and holds the reply.
    pub(crate) fn execute(&self, instead: Option<&[&str]>) -> Exchange {
        let mut state = self.proxy.wait(|state| !state.held.is_empty(), "a request");
        let held = state.held.pop_front().expect("waited for");
        drop(state);
        let frame = instead.map_or(held.frame, encode_command);
        let (bytes, reply) = held.connection.request(&frame).expect("the node answers");
        self.proxy.state().replies.push_back((held.connection, bytes));
        Exchange { words: held.words, reply }
    }

    /// Delivers the oldest held reply.
    pub(crate) fn deliver(&self) {
        let reply = self.proxy.state().replies.pop_front();
        let (connection, bytes) = reply.expect("an answer waits");
        connection.send(bytes);
    }

    /// Drops the connections to the node. Those of the client stay open.
    pub(crate) fn node_restarted(&self) {
        let connections = self.proxy.state().connections.clone();
        connections.iter().for_each(|connection| lock(&connection.node).disconnect());
    }

    /// Delivers all held messages, and stops holding new ones.
    pub(crate) fn open(&self) {
        // The mutex stays locked, so that a new request neither overtakes the held ones nor is left behind.
        let mut state = self.proxy.state();
        state.open = true;
        for (connection, reply) in state.replies.drain(..) {
            connection.send(reply);
        }
        for HeldRequest { connection, frame, .. } in state.held.drain(..) {
            connection.send(connection.request(&frame).expect("the node answers").0);
        }
    }
}

impl Drop for Interceptor {
    fn drop(&mut self) {
        self.proxy.closed.store(true, Ordering::SeqCst);
        for connection in self.proxy.state().connections.drain(..) {
            let _ = lock(&connection.client).shutdown(Shutdown::Both);
        }
        let _ = TcpStream::connect(self.port.addr()); // wakes the listener
    }
}

impl Proxy {
    fn state(&self) -> MutexGuard<'_, ProxyState> {
        lock(&self.state)
    }

    #[track_caller]
    fn wait(&self, condition: impl Fn(&ProxyState) -> bool, what: &str) -> MutexGuard<'_, ProxyState> {
        let waited = self.changed.wait_timeout_while(self.state(), SHORT_DEADLINE, |state| !condition(state));
        let (state, timeout) = waited.unwrap_or_else(PoisonError::into_inner);
        assert!(!timeout.timed_out(), "{what} does not come");
        state
    }

    fn accept(self: Arc<Self>, listener: &TcpListener) {
        for client in listener.incoming() {
            if self.closed.load(Ordering::SeqCst) {
                return;
            }
            let Ok(client) = client else { continue };
            let proxy = Arc::clone(&self);
            std::thread::spawn(move || proxy.serve(client));
        }
    }

    /// Serves one connection until either side closes it.
    fn serve(&self, mut client: TcpStream) -> Option<()> {
        let _ = client.set_nodelay(true);
        let upstream =
            Upstream { node: self.node, stream: None, unread: BytesMut::new(), setup_commands: Vec::new() };
        let writer = client.try_clone().ok()?;
        let connection = Arc::new(Connection {
            client: Mutex::new(writer),
            node: Mutex::new(upstream),
            pending_replies: Mutex::default(),
        });
        self.state().connections.push(Arc::clone(&connection));
        let mut unread = BytesMut::new();
        let mut buffer = [0; 16 * 1024];
        loop {
            while let Some((raw, frame)) = take_frame(&mut unread) {
                self.on_request(&connection, frame.words(), raw)?;
            }
            match client.read(&mut buffer).ok()? {
                0 => return None,
                length => unread.extend_from_slice(&buffer[..length]),
            }
        }
    }

    fn on_request(&self, connection: &Arc<Connection>, words: Vec<String>, frame: Bytes) -> Option<()> {
        if decode_operation(&words).is_some() {
            let mut state = self.state();
            state.arrived += 1;
            if !state.open {
                lock(&connection.pending_replies).push_back(None);
                state.held.push_back(HeldRequest { connection: Arc::clone(connection), words, frame });
                self.changed.notify_all();
                return Some(());
            }
        }
        let reply = if is_batch(&words) {
            format!(":{DECLINED}\r\n").into()
        } else {
            connection.request(&frame).ok()?.0
        };
        if matches!(words[0].as_str(), "HELLO" | "CLIENT" | "SELECT") {
            lock(&connection.node).setup_commands.push(frame);
        }
        let mut pending_replies = lock(&connection.pending_replies);
        pending_replies.push_back(Some(reply));
        connection.flush(&mut pending_replies);
        Some(())
    }
}

impl Connection {
    fn request(&self, frame: &[u8]) -> io::Result<(Bytes, Frame)> {
        lock(&self.node).request(frame)
    }

    /// Sends the reply to the oldest lock request, and the replies that waited behind it.
    fn send(&self, reply: Bytes) {
        let mut pending_replies = lock(&self.pending_replies);
        *pending_replies.front_mut().expect("a lock request that was held") = Some(reply);
        self.flush(&mut pending_replies);
    }

    /// Sends the replies that are ready. Write errors are ignored, because the client may have disconnected.
    fn flush(&self, pending_replies: &mut VecDeque<Option<Bytes>>) {
        while let Some(reply) = pending_replies.front_mut().and_then(Option::take) {
            pending_replies.pop_front();
            let _ = lock(&self.client).write_all(&reply);
        }
    }
}

impl Upstream {
    fn request(&mut self, frame: &[u8]) -> io::Result<(Bytes, Frame)> {
        if self.stream.is_none() {
            let stream = TcpStream::connect(self.node)?;
            stream.set_nodelay(true)?;
            stream.set_read_timeout(Some(SHORT_DEADLINE))?;
            self.stream = Some(stream);
            for command in self.setup_commands.clone() {
                self.exchange(&command)?;
            }
        }
        self.exchange(frame)
    }

    fn exchange(&mut self, frame: &[u8]) -> io::Result<(Bytes, Frame)> {
        let stream = self.stream.as_mut().ok_or(io::ErrorKind::NotConnected)?;
        stream.write_all(frame)?;
        let mut buffer = [0; 16 * 1024];
        loop {
            if let Some(reply) = take_frame(&mut self.unread) {
                return Ok(reply);
            }
            match stream.read(&mut buffer)? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                length => self.unread.extend_from_slice(&buffer[..length]),
            }
        }
    }

    fn disconnect(&mut self) {
        self.stream = None;
        self.unread.clear();
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Removes the first frame, if it is complete, and returns it with its bytes.
fn take_frame(unread: &mut BytesMut) -> Option<(Bytes, Frame)> {
    let (frame, length) = Frame::parse(unread)?;
    Some((unread.split_to(length).freeze(), frame))
}

fn encode_command(words: &[&str]) -> Bytes {
    let parts: String = words.iter().map(|command| format!("${}\r\n{command}\r\n", command.len())).collect();
    format!("*{}\r\n{parts}", words.len()).into()
}
