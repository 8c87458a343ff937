//! A TCP proxy in front of one server, whose faults a test can change while connections are open.
//!
//! `noxious`, the Rust port of Toxiproxy, does not suffice. It cannot hold bytes back and deliver them later,
//! and it does not count requests. It also keeps a connection open after dropping some of its bytes, so a
//! client would match replies to the wrong requests.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use redis_protocol::resp2::decode::decode_bytes_mut;
use redis_protocol::resp2::types::{BytesFrame, Resp2Frame};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{mpsc as async_mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::{Cluster, Port, RedisServer, reconnecting_proxy};

/// How the proxy treats the bytes in one direction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Flow {
    Pass,
    /// Each chunk arrives this much later. Order and throughput are unchanged.
    Delay(Duration),
    /// Bytes are buffered until the flow changes, and then delivered in order.
    Hold,
    /// Bytes are dropped. TCP cannot continue after a gap, so the connection is closed when the flow changes.
    Lose,
    /// The next chunk closes the connection.
    Refuse,
    /// A chunk that opens a TLS handshake arrives this much later.
    DelayHandshake(Duration),
    /// A chunk that contains this word arrives this much later.
    DelayWord(&'static str, Duration),
}

impl Flow {
    fn delay(self, bytes: &[u8]) -> Option<Duration> {
        match self {
            Self::Delay(delay) => Some(delay),
            Self::DelayHandshake(delay) if matches!(bytes, [0x16, 3, 1, _, _, 1, ..]) => Some(delay),
            Self::DelayWord(word, delay) if String::from_utf8_lossy(bytes).contains(word) => Some(delay),
            _ => None,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Flows {
    requests: Flow,
    replies: Flow,
}

/// A command that the proxy received from a client, whether or not it was forwarded.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Seen {
    /// The command's name, in upper case.
    pub name: String,
    pub arguments: Vec<String>,
}

const PASS: Flows = Flows { requests: Flow::Pass, replies: Flow::Pass };

/// A TCP proxy that injects faults. It runs on its own thread until it is dropped.
#[derive(Debug)]
pub struct Proxy {
    port: Arc<Port>,
    addr: SocketAddr,
    controls: async_mpsc::UnboundedSender<(Control, mpsc::Sender<()>)>,
    log: CommandLog,
    chunk_count: Arc<AtomicUsize>,
    thread: Option<std::thread::JoinHandle<()>>,
}

#[derive(Clone, Copy, Debug)]
enum Control {
    Flow(Flows),
    /// Close all connections and refuse new ones.
    Cut,
    /// Close all connections, accept new ones.
    Reset,
    /// Close all connections, and forward new ones to another server.
    Redirect(SocketAddr),
    /// Apply this flow to the requests of open connections, and drop their replies. New connections work.
    Abandon(Flow),
    /// Forward new connections to another server, and keep the open ones.
    Retarget(SocketAddr),
}

/// How much of the Redis protocol a proxy interprets.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Mode {
    /// Forwards bytes.
    Plain,
    /// Forwards bytes, and records the commands in them.
    Recording,
    /// Keeps client connections open while the server restarts. Ignores flows.
    Reconnecting,
}

type CommandLog = Arc<Mutex<Vec<Seen>>>;

impl Proxy {
    /// Starts a proxy in front of `server`.
    pub fn before(server: &RedisServer) -> Self {
        Self::to(server.addr())
    }

    /// Starts a proxy in front of each node.
    pub fn before_each(nodes: &Cluster) -> Vec<Self> {
        nodes.iter().map(Self::before).collect()
    }

    /// Starts a proxy that records no commands, which is cheaper for tests that send thousands.
    /// [`Proxy::carried`] still counts.
    pub fn unwatched(server: &RedisServer) -> Self {
        Self::start(server.addr(), Mode::Plain)
    }

    /// Starts a Redis-aware proxy that keeps client connections open while the server restarts. Setting a
    /// [`Flow`] has no effect on it.
    pub fn keeper(server: &RedisServer) -> Self {
        Self::start(server.addr(), Mode::Reconnecting)
    }

    /// Starts a proxy to any loopback address, initially without a fault.
    pub fn to(target: SocketAddr) -> Self {
        Self::start(target, Mode::Recording)
    }

    /// Another proxy with the same port number, at 127.0.0.2.
    pub fn twin(&self, target: SocketAddr) -> Self {
        Self::start_at(Arc::clone(&self.port), [127, 0, 0, 2], target, Mode::Plain)
    }

    fn start(target: SocketAddr, mode: Mode) -> Self {
        Self::start_at(Arc::new(Port::reserve()), [127, 0, 0, 1], target, mode)
    }

    fn start_at(port: Arc<Port>, ip: [u8; 4], target: SocketAddr, mode: Mode) -> Self {
        let addr = (ip, port.number()).into();
        let log = CommandLog::default();
        let (controls, inbox) = async_mpsc::unbounded_channel();
        let chunk_count = Arc::default();
        let traffic = TrafficRecord {
            log: (mode == Mode::Recording).then(|| Arc::clone(&log)),
            chunk_count: Arc::clone(&chunk_count),
        };
        let worker = Worker::new(addr, target, mode, traffic);
        let thread = std::thread::Builder::new()
            .name(format!("proxy to {target}"))
            .spawn(move || {
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
                runtime.expect("a runtime").block_on(worker.run(inbox));
            })
            .expect("a thread");
        let proxy = Self { port, addr, controls, log, chunk_count, thread: Some(thread) };
        proxy.pass();
        proxy
    }

    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    pub fn url(&self) -> String {
        format!("redis://{}", self.addr())
    }

    /// Sets the flow of each direction. It also applies to chunks that are already held or delayed.
    pub fn set(&self, requests: Flow, replies: Flow) {
        self.send_control(Control::Flow(Flows { requests, replies }));
    }

    /// Removes any fault, and delivers the held bytes.
    pub fn pass(&self) {
        self.set(Flow::Pass, Flow::Pass);
    }

    pub fn delay(&self, requests: Duration, replies: Duration) {
        self.set(Flow::Delay(requests), Flow::Delay(replies));
    }

    /// Accepts connections, and drops all bytes in both directions.
    pub fn black_hole(&self) {
        self.set(Flow::Lose, Flow::Lose);
    }

    /// Forwards requests, and drops the replies.
    pub fn drop_replies(&self) {
        self.set(Flow::Pass, Flow::Lose);
    }

    /// Drops requests, and forwards whatever the server still sends.
    pub fn drop_requests(&self) {
        self.set(Flow::Lose, Flow::Pass);
    }

    pub fn hold_requests(&self) {
        self.set(Flow::Hold, Flow::Pass);
    }

    pub fn hold_replies(&self) {
        self.set(Flow::Pass, Flow::Hold);
    }

    /// Closes every connection and refuses new ones, until the next call that sets a flow.
    pub fn cut(&self) {
        self.send_control(Control::Cut);
    }

    /// Closes every open connection and discards its held bytes. New connections are accepted.
    pub fn reset(&self) {
        self.send_control(Control::Reset);
    }

    /// Closes every connection and forwards new ones to another server, as a virtual address does in a
    /// failover.
    pub fn redirect(&self, server: &RedisServer) {
        self.redirect_to(server.addr());
    }

    /// Like [`redirect`](Self::redirect), for any kind of server.
    pub fn redirect_to(&self, target: SocketAddr) {
        self.send_control(Control::Redirect(target));
    }

    /// Forwards new connections to another server and keeps the open ones, as a DNS change does.
    pub fn retarget(&self, target: SocketAddr) {
        self.send_control(Control::Retarget(target));
    }

    /// Silently drops the traffic of all open connections, as a firewall does after they were idle for long.
    /// New connections work.
    pub fn abandon(&self) {
        self.send_control(Control::Abandon(Flow::Lose));
    }

    /// Like [`abandon`](Self::abandon), but the next request on an old connection closes it.
    pub fn abandon_and_refuse(&self) {
        self.send_control(Control::Abandon(Flow::Refuse));
    }

    /// The commands received since the start or the last [`Proxy::forget`], including those of connection
    /// setup (HELLO, CLIENT SETINFO).
    pub fn seen(&self) -> Vec<Seen> {
        lock(&self.log).clone()
    }

    /// Clears the recorded commands.
    pub fn forget(&self) {
        lock(&self.log).clear();
    }

    /// The number of recorded commands.
    pub fn requests(&self) -> usize {
        lock(&self.log).len()
    }

    /// The number of recorded commands with this name.
    pub fn requests_of(&self, name: &str) -> usize {
        lock(&self.log).iter().filter(|seen| seen.name.eq_ignore_ascii_case(name)).count()
    }

    /// The number of chunks read from clients since the start. A chunk can hold several pipelined requests.
    pub fn carried(&self) -> usize {
        self.chunk_count.load(Ordering::Relaxed)
    }

    /// Sends a control message to the worker, and blocks until it has taken effect.
    fn send_control(&self, control: Control) {
        let (done, wait) = mpsc::channel();
        self.controls.send((control, done)).expect("the proxy runs");
        wait.recv().expect("the proxy carries out its orders");
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        let (closed, _) = async_mpsc::unbounded_channel();
        drop(std::mem::replace(&mut self.controls, closed));
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

fn lock(log: &CommandLog) -> MutexGuard<'_, Vec<Seen>> {
    log.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The record of client traffic, which the connections share with the [`Proxy`].
#[derive(Clone)]
struct TrafficRecord {
    log: Option<CommandLog>,
    chunk_count: Arc<AtomicUsize>,
}

/// The state of the proxy's thread.
struct Worker {
    addr: SocketAddr,
    target: SocketAddr,
    mode: Mode,
    traffic: TrafficRecord,
    flows: watch::Sender<Flows>,
    /// The flows of abandoned connections. Dropping a sender would close its connections.
    abandoned: Vec<watch::Sender<Flows>>,
    /// `None` after [`Proxy::cut`].
    listener: Option<TcpListener>,
    connections: JoinSet<()>,
}

impl Worker {
    fn new(addr: SocketAddr, target: SocketAddr, mode: Mode, traffic: TrafficRecord) -> Self {
        let (flows, _) = watch::channel(PASS);
        let (abandoned, connections) = (Vec::new(), JoinSet::new());
        Self { addr, target, mode, traffic, flows, abandoned, listener: None, connections }
    }

    /// Ends when the [`Proxy`] is dropped.
    async fn run(mut self, mut controls: async_mpsc::UnboundedReceiver<(Control, mpsc::Sender<()>)>) {
        loop {
            tokio::select! {
                biased;
                control = controls.recv() => {
                    let Some((control, done)) = control else { return };
                    self.apply(control).await;
                    let _ = done.send(());
                }
                client = accept(self.listener.as_ref()) => self.serve(client),
                Some(_) = self.connections.join_next() => {}
            }
        }
    }

    async fn apply(&mut self, control: Control) {
        match control {
            Control::Flow(flows) => {
                self.flows.send_replace(flows);
                self.listen().await;
            }
            Control::Cut => {
                self.listener = None;
                self.connections.shutdown().await;
            }
            Control::Reset => self.connections.shutdown().await,
            Control::Abandon(requests) => {
                self.flows.send_replace(Flows { requests, replies: Flow::Lose });
                self.abandoned.push(std::mem::replace(&mut self.flows, watch::channel(PASS).0));
            }
            Control::Retarget(target) => self.target = target,
            Control::Redirect(target) => {
                self.target = target;
                self.connections.shutdown().await;
            }
        }
    }

    async fn listen(&mut self) {
        while self.listener.is_none() {
            match bind(self.addr) {
                Ok(listener) => self.listener = Some(listener),
                Err(_) => tokio::time::sleep(Duration::from_millis(5)).await,
            }
        }
    }

    fn serve(&mut self, client: TcpStream) {
        if self.mode == Mode::Reconnecting {
            let target = self.target;
            self.connections.spawn(async move {
                let _ = client.set_nodelay(true);
                let _ = reconnecting_proxy::serve(client, target).await;
            });
            return;
        }
        let (target, traffic, flows) = (self.target, self.traffic.clone(), self.flows.subscribe());
        self.connections.spawn(async move {
            let _ = client.set_nodelay(true);
            let Ok(node) = TcpStream::connect(target).await else { return };
            let _ = node.set_nodelay(true);
            let (from_client, to_client) = client.into_split();
            let (from_node, to_node) = node.into_split();
            let recorder = CommandRecorder { unparsed: traffic.log.is_some().then(BytesMut::new), traffic };
            let requests =
                forward(from_client, to_node, flows.clone(), |flows| flows.requests, Some(recorder));
            let replies = forward(from_node, to_client, flows, |flows| flows.replies, None);
            // After a clean EOF in one direction, the other continues. An error ends both.
            let _ = tokio::try_join!(requests, replies);
        });
    }
}

fn bind(addr: SocketAddr) -> std::io::Result<TcpListener> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind(addr)?;
    socket.listen(1024)
}

/// Accepts the next connection. Stays pending if there is no listener.
async fn accept(listener: Option<&TcpListener>) -> TcpStream {
    let Some(listener) = listener else { return std::future::pending().await };
    loop {
        if let Ok((client, _)) = listener.accept().await {
            return client;
        }
    }
}

/// An I/O error or an injected fault has ended the connection.
struct ConnectionBroken;

/// Forwards one direction of a connection. The reader never waits for the writer, so held and delayed bytes
/// queue up here and not in the sender's socket.
async fn forward(
    mut from: OwnedReadHalf,
    to: OwnedWriteHalf,
    flows: watch::Receiver<Flows>,
    select_flow: fn(&Flows) -> Flow,
    mut recorder: Option<CommandRecorder>,
) -> Result<(), ConnectionBroken> {
    let (send, chunks) = async_mpsc::unbounded_channel();
    let read = async move {
        let mut buffer = BytesMut::with_capacity(64 * 1024);
        while from.read_buf(&mut buffer).await.map_err(|_| ConnectionBroken)? > 0 {
            let bytes = buffer.split().freeze();
            if let Some(recorder) = &mut recorder {
                recorder.record(&bytes);
            }
            if send.send(Chunk { arrived: Instant::now(), bytes }).is_err() {
                return Err(ConnectionBroken);
            }
        }
        Ok(())
    };
    let writer = ChunkWriter {
        to,
        flows,
        select_flow,
        has_gap: false,
        chunks,
        pending: VecDeque::new(),
        at_eof: false,
    };
    tokio::try_join!(read, writer.run()).map(|_| ())
}

struct Chunk {
    arrived: Instant,
    bytes: Bytes,
}

/// The writing end of one direction.
struct ChunkWriter {
    to: OwnedWriteHalf,
    flows: watch::Receiver<Flows>,
    select_flow: fn(&Flows) -> Flow,
    /// Whether bytes were dropped. If so, no later bytes may be delivered.
    has_gap: bool,
    chunks: async_mpsc::UnboundedReceiver<Chunk>,
    pending: VecDeque<Chunk>,
    /// The sender has closed its side.
    at_eof: bool,
}

impl ChunkWriter {
    async fn run(mut self) -> Result<(), ConnectionBroken> {
        loop {
            let flow = (self.select_flow)(&self.flows.borrow_and_update());
            if self.has_gap && flow != Flow::Lose {
                return Err(ConnectionBroken);
            }
            self.deliver_due(flow).await?;
            if self.at_eof && self.pending.is_empty() {
                return self.to.shutdown().await.map_err(|_| ConnectionBroken);
            }
            let due = self.due(flow);
            tokio::select! {
                changed = self.flows.changed() => changed.map_err(|_| ConnectionBroken)?,
                chunk = self.chunks.recv(), if !self.at_eof => match chunk {
                    Some(chunk) => self.pending.push_back(chunk),
                    None => self.at_eof = true,
                },
                () = sleep_until(due) => {}
            }
        }
    }

    async fn deliver_due(&mut self, flow: Flow) -> Result<(), ConnectionBroken> {
        while let Some(chunk) = self.pending.front() {
            match flow {
                Flow::Hold => return Ok(()),
                _ if self.due(flow).is_some_and(|due| due > Instant::now()) => return Ok(()),
                Flow::Refuse => return Err(ConnectionBroken),
                Flow::Lose => self.has_gap = true,
                Flow::Pass | Flow::Delay(_) | Flow::DelayHandshake(_) | Flow::DelayWord(..) => {
                    self.to.write_all(&chunk.bytes).await.map_err(|_| ConnectionBroken)?
                }
            }
            self.pending.pop_front();
        }
        Ok(())
    }

    fn due(&self, flow: Flow) -> Option<Instant> {
        let chunk = self.pending.front()?;
        Some(chunk.arrived + flow.delay(&chunk.bytes)?)
    }
}

async fn sleep_until(due: Option<Instant>) {
    match due {
        Some(due) => tokio::time::sleep_until(due).await,
        None => std::future::pending().await,
    }
}

/// Parses and records the commands on one connection. Stops parsing at input that is not RESP, such as TLS.
struct CommandRecorder {
    traffic: TrafficRecord,
    unparsed: Option<BytesMut>,
}

impl CommandRecorder {
    fn record(&mut self, bytes: &[u8]) {
        self.traffic.chunk_count.fetch_add(1, Ordering::Relaxed);
        let (Some(unparsed), Some(log)) = (&mut self.unparsed, &self.traffic.log) else { return };
        unparsed.extend_from_slice(bytes);
        loop {
            match decode_bytes_mut(unparsed) {
                Ok(Some((BytesFrame::Array(arguments), ..))) => lock(log).extend(parse_command(arguments)),
                Ok(None) => return,
                Ok(Some(_)) | Err(_) => {
                    self.unparsed = None;
                    return;
                }
            }
        }
    }
}

fn parse_command(arguments: Vec<BytesFrame>) -> Option<Seen> {
    let text = |frame: BytesFrame| frame.as_bytes().map(|bytes| String::from_utf8_lossy(bytes).into_owned());
    let mut arguments = arguments.into_iter().map_while(text);
    Some(Seen { name: arguments.next()?.to_uppercase(), arguments: arguments.collect() })
}
