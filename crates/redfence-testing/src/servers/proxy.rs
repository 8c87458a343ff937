//! A TCP proxy in front of one node, whose faults a test switches while connections are open.
//!
//! Own code, because what is needed here is small and the ready-made one lacks the part that
//! matters: `noxious` (the Rust port of Toxiproxy) has no way to keep bytes back and let them go on
//! later, does not count requests, and lets a connection go on after bytes of it were lost, so that
//! a client would take the answer of one request for another's.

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
use tokio::sync::{mpsc as queue, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::{Cluster, Port, RedisServer, keeper};

/// What becomes of the bytes in one direction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Flow {
    Pass,
    /// Each chunk arrives this much later; order and rate stay.
    Delay(Duration),
    /// Kept until the flow changes, then delivered in order.
    Hold,
    /// Swallowed. As TCP cannot go on behind a gap, the connection is closed when the flow changes.
    Lose,
    /// The next chunk closes the connection.
    Refuse,
    /// A chunk that opens a TLS handshake arrives this much later.
    DelayHandshake(Duration),
}

impl Flow {
    fn delay(self, bytes: &[u8]) -> Option<Duration> {
        match self {
            Self::Delay(by) => Some(by),
            Self::DelayHandshake(by) if matches!(bytes, [0x16, 3, 1, _, _, 1, ..]) => Some(by),
            _ => None,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Flows {
    requests: Flow,
    replies: Flow,
}

/// One command that reached the proxy from a client, whether or not it went on to the node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Seen {
    /// In upper case.
    pub name: String,
    pub arguments: Vec<String>,
}

const PASS: Flows = Flows { requests: Flow::Pass, replies: Flow::Pass };

/// The proxy. It runs on its own thread until dropped.
#[derive(Debug)]
pub struct Proxy {
    port: Arc<Port>,
    addr: SocketAddr,
    orders: queue::UnboundedSender<(Order, mpsc::Sender<()>)>,
    log: Log,
    carried: Arc<AtomicUsize>,
    thread: Option<std::thread::JoinHandle<()>>,
}

#[derive(Clone, Copy, Debug)]
enum Order {
    Flow(Flows),
    /// Close all connections and refuse new ones.
    Cut,
    /// Close all connections, accept new ones.
    Reset,
    /// The same; new ones lead to another server.
    Redirect(SocketAddr),
    /// The requests of open connections meet this flow, and their replies are swallowed; new ones pass.
    Abandon(Flow),
    /// Only new connections lead to another server.
    Retarget(SocketAddr),
}

/// What a proxy understands.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    /// Bytes.
    Plain,
    /// And it notes the requests.
    Watched,
    /// Requests and answers: it keeps connections while its server is restarted, and has no faults.
    Keeper,
}

type Log = Arc<Mutex<Vec<Seen>>>;

impl Proxy {
    pub fn before(server: &RedisServer) -> Self {
        Self::to(server.addr())
    }

    /// One before each node.
    pub fn before_each(nodes: &Cluster) -> Vec<Self> {
        nodes.iter().map(Self::before).collect()
    }

    /// One that does not note commands: cheaper, for tests that send thousands. See
    /// [`Proxy::carried`].
    pub fn unwatched(server: &RedisServer) -> Self {
        Self::start(server.addr(), Kind::Plain)
    }

    /// One that speaks the Redis protocol, and keeps the connections of its clients while the server
    /// is restarted. Its flows do nothing.
    pub fn keeper(server: &RedisServer) -> Self {
        Self::start(server.addr(), Kind::Keeper)
    }

    /// A proxy to any address on loopback; bytes pass.
    pub fn to(target: SocketAddr) -> Self {
        Self::start(target, Kind::Watched)
    }

    /// Another proxy with the same port number, at 127.0.0.2.
    pub fn twin(&self, target: SocketAddr) -> Self {
        Self::start_at(Arc::clone(&self.port), [127, 0, 0, 2], target, Kind::Plain)
    }

    fn start(target: SocketAddr, kind: Kind) -> Self {
        Self::start_at(Arc::new(Port::reserve()), [127, 0, 0, 1], target, kind)
    }

    fn start_at(port: Arc<Port>, ip: [u8; 4], target: SocketAddr, kind: Kind) -> Self {
        let addr = (ip, port.number()).into();
        let log = Log::default();
        let (orders, inbox) = queue::unbounded_channel();
        let carried = Arc::default();
        let note =
            Note { log: (kind == Kind::Watched).then(|| Arc::clone(&log)), carried: Arc::clone(&carried) };
        let worker = Worker::new(addr, target, kind, note);
        let thread = std::thread::Builder::new()
            .name(format!("proxy to {target}"))
            .spawn(move || {
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
                runtime.expect("a runtime").block_on(worker.run(inbox));
            })
            .expect("a thread");
        let proxy = Self { port, addr, orders, log, carried, thread: Some(thread) };
        proxy.pass();
        proxy
    }

    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    pub fn url(&self) -> String {
        format!("redis://{}", self.addr())
    }

    /// Sets both directions. The next chunk meets the new flow, and so does what is held or
    /// delayed.
    pub fn set(&self, requests: Flow, replies: Flow) {
        self.order(Order::Flow(Flows { requests, replies }));
    }

    /// No fault. Lets go what was held.
    pub fn pass(&self) {
        self.set(Flow::Pass, Flow::Pass);
    }

    pub fn delay(&self, requests: Duration, replies: Duration) {
        self.set(Flow::Delay(requests), Flow::Delay(replies));
    }

    /// Accepts, swallows, never answers.
    pub fn black_hole(&self) {
        self.set(Flow::Lose, Flow::Lose);
    }

    /// The node does what it is asked; nobody hears of it.
    pub fn drop_replies(&self) {
        self.set(Flow::Pass, Flow::Lose);
    }

    /// The node hears nothing any more; what it still has to say arrives.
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
        self.order(Order::Cut);
    }

    /// Closes every connection once; what was held is lost. New ones are accepted.
    pub fn reset(&self) {
        self.order(Order::Reset);
    }

    /// Leads to another server from now on, as an address does after a failover. Closes every
    /// connection.
    pub fn redirect(&self, server: &RedisServer) {
        self.redirect_to(server.addr());
    }

    /// The same, for any server.
    pub fn redirect_to(&self, target: SocketAddr) {
        self.order(Order::Redirect(target));
    }

    /// Leads new connections to another server and leaves open ones alone, as a DNS change does.
    pub fn retarget(&self, target: SocketAddr) {
        self.order(Order::Retarget(target));
    }

    /// Forgets every open connection without a word to either side, as a firewall does with those that
    /// were idle for long. New ones are accepted.
    pub fn abandon(&self) {
        self.order(Order::Abandon(Flow::Lose));
    }

    /// The same, but the next request on such a connection closes it.
    pub fn abandon_and_refuse(&self) {
        self.order(Order::Abandon(Flow::Refuse));
    }

    /// The commands that came from clients since the start or the last [`Proxy::forget`], the
    /// client's own greeting (HELLO, CLIENT SETINFO) included.
    pub fn seen(&self) -> Vec<Seen> {
        lock(&self.log).clone()
    }

    pub fn forget(&self) {
        lock(&self.log).clear();
    }

    /// How many requests were seen.
    pub fn requests(&self) -> usize {
        lock(&self.log).len()
    }

    /// How many of them were this command.
    pub fn requests_of(&self, name: &str) -> usize {
        lock(&self.log).iter().filter(|seen| seen.name.eq_ignore_ascii_case(name)).count()
    }

    /// How many pieces came from clients since the start: requests, or several sent at once.
    pub fn carried(&self) -> usize {
        self.carried.load(Ordering::Relaxed)
    }

    /// Returns when the order is carried out.
    fn order(&self, order: Order) {
        let (done, wait) = mpsc::channel();
        self.orders.send((order, done)).expect("the proxy runs");
        wait.recv().expect("the proxy carries out its orders");
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        let (closed, _) = queue::unbounded_channel();
        drop(std::mem::replace(&mut self.orders, closed));
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

fn lock(log: &Log) -> MutexGuard<'_, Vec<Seen>> {
    log.lock().unwrap_or_else(PoisonError::into_inner)
}

/// What is noted of requests.
#[derive(Clone)]
struct Note {
    log: Option<Log>,
    carried: Arc<AtomicUsize>,
}

/// What runs on the proxy's thread.
struct Worker {
    addr: SocketAddr,
    target: SocketAddr,
    kind: Kind,
    note: Note,
    flows: watch::Sender<Flows>,
    /// Those of connections that were abandoned.
    abandoned: Vec<watch::Sender<Flows>>,
    /// Absent while cut.
    listener: Option<TcpListener>,
    connections: JoinSet<()>,
}

impl Worker {
    fn new(addr: SocketAddr, target: SocketAddr, kind: Kind, note: Note) -> Self {
        let (flows, _) = watch::channel(PASS);
        let (abandoned, connections) = (Vec::new(), JoinSet::new());
        Self { addr, target, kind, note, flows, abandoned, listener: None, connections }
    }

    /// Ends when the [`Proxy`] is dropped.
    async fn run(mut self, mut orders: queue::UnboundedReceiver<(Order, mpsc::Sender<()>)>) {
        loop {
            tokio::select! {
                biased;
                order = orders.recv() => {
                    let Some((order, done)) = order else { return };
                    self.carry_out(order).await;
                    let _ = done.send(());
                }
                client = accept(self.listener.as_ref()) => self.serve(client),
                Some(_) = self.connections.join_next() => {}
            }
        }
    }

    async fn carry_out(&mut self, order: Order) {
        match order {
            Order::Flow(flows) => {
                self.flows.send_replace(flows);
                self.listen().await;
            }
            Order::Cut => {
                self.listener = None;
                self.connections.shutdown().await;
            }
            Order::Reset => self.connections.shutdown().await,
            Order::Abandon(requests) => {
                self.flows.send_replace(Flows { requests, replies: Flow::Lose });
                self.abandoned.push(std::mem::replace(&mut self.flows, watch::channel(PASS).0));
            }
            Order::Retarget(target) => self.target = target,
            Order::Redirect(target) => {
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
        if self.kind == Kind::Keeper {
            let target = self.target;
            self.connections.spawn(async move {
                let _ = client.set_nodelay(true);
                let _ = keeper::serve(client, target).await;
            });
            return;
        }
        let (target, note, flows) = (self.target, self.note.clone(), self.flows.subscribe());
        self.connections.spawn(async move {
            let _ = client.set_nodelay(true);
            let Ok(node) = TcpStream::connect(target).await else { return };
            let _ = node.set_nodelay(true);
            let (from_client, to_client) = client.into_split();
            let (from_node, to_node) = node.into_split();
            let watcher = Watcher { unread: note.log.is_some().then(BytesMut::new), note };
            let requests = pump(from_client, to_node, flows.clone(), |flows| flows.requests, Some(watcher));
            let replies = pump(from_node, to_client, flows, |flows| flows.replies, None);
            // A direction that ended in order leaves the other one to end by itself; a torn one
            // ends both.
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

/// Never, while there is no listener.
async fn accept(listener: Option<&TcpListener>) -> TcpStream {
    let Some(listener) = listener else { return std::future::pending().await };
    loop {
        if let Ok((client, _)) = listener.accept().await {
            return client;
        }
    }
}

/// The connection cannot go on.
struct Torn;

/// One direction of one connection: a reader that never waits for the writer, so that held and
/// delayed bytes queue up here and not in the socket of the sender.
async fn pump(
    mut from: OwnedReadHalf,
    to: OwnedWriteHalf,
    flows: watch::Receiver<Flows>,
    which: fn(&Flows) -> Flow,
    mut watcher: Option<Watcher>,
) -> Result<(), Torn> {
    let (send, chunks) = queue::unbounded_channel();
    let read = async move {
        let mut buffer = BytesMut::with_capacity(64 * 1024);
        while from.read_buf(&mut buffer).await.map_err(|_| Torn)? > 0 {
            let bytes = buffer.split().freeze();
            if let Some(watcher) = &mut watcher {
                watcher.note(&bytes);
            }
            if send.send(Chunk { arrived: Instant::now(), bytes }).is_err() {
                return Err(Torn);
            }
        }
        Ok(())
    };
    let deliver = Deliver { to, flows, which, lossy: false, chunks, waiting: VecDeque::new(), ended: false };
    tokio::try_join!(read, deliver.run()).map(|_| ())
}

struct Chunk {
    arrived: Instant,
    bytes: Bytes,
}

/// The writing end of one direction.
struct Deliver {
    to: OwnedWriteHalf,
    flows: watch::Receiver<Flows>,
    which: fn(&Flows) -> Flow,
    /// Whether bytes were swallowed: then nothing may follow them.
    lossy: bool,
    chunks: queue::UnboundedReceiver<Chunk>,
    waiting: VecDeque<Chunk>,
    /// The sender has closed its side.
    ended: bool,
}

impl Deliver {
    async fn run(mut self) -> Result<(), Torn> {
        loop {
            let flow = (self.which)(&self.flows.borrow_and_update());
            if self.lossy && flow != Flow::Lose {
                return Err(Torn);
            }
            self.deliver_due(flow).await?;
            if self.ended && self.waiting.is_empty() {
                return self.to.shutdown().await.map_err(|_| Torn);
            }
            let due = self.due(flow);
            tokio::select! {
                changed = self.flows.changed() => changed.map_err(|_| Torn)?,
                chunk = self.chunks.recv(), if !self.ended => match chunk {
                    Some(chunk) => self.waiting.push_back(chunk),
                    None => self.ended = true,
                },
                () = sleep_until(due) => {}
            }
        }
    }

    async fn deliver_due(&mut self, flow: Flow) -> Result<(), Torn> {
        while let Some(chunk) = self.waiting.front() {
            match flow {
                Flow::Hold => return Ok(()),
                _ if self.due(flow).is_some_and(|due| due > Instant::now()) => return Ok(()),
                Flow::Refuse => return Err(Torn),
                Flow::Lose => self.lossy = true,
                Flow::Pass | Flow::Delay(_) | Flow::DelayHandshake(_) => {
                    self.to.write_all(&chunk.bytes).await.map_err(|_| Torn)?
                }
            }
            self.waiting.pop_front();
        }
        Ok(())
    }

    fn due(&self, flow: Flow) -> Option<Instant> {
        let chunk = self.waiting.front()?;
        Some(chunk.arrived + flow.delay(&chunk.bytes)?)
    }
}

async fn sleep_until(due: Option<Instant>) {
    match due {
        Some(due) => tokio::time::sleep_until(due).await,
        None => std::future::pending().await,
    }
}

/// Reads the requests that pass by. What is not the Redis protocol (TLS) is left alone.
struct Watcher {
    note: Note,
    unread: Option<BytesMut>,
}

impl Watcher {
    fn note(&mut self, bytes: &[u8]) {
        self.note.carried.fetch_add(1, Ordering::Relaxed);
        let (Some(unread), Some(log)) = (&mut self.unread, &self.note.log) else { return };
        unread.extend_from_slice(bytes);
        loop {
            match decode_bytes_mut(unread) {
                Ok(Some((BytesFrame::Array(words), ..))) => lock(log).extend(seen(words)),
                Ok(None) => return,
                Ok(Some(_)) | Err(_) => {
                    self.unread = None;
                    return;
                }
            }
        }
    }
}

fn seen(words: Vec<BytesFrame>) -> Option<Seen> {
    let text = |word: BytesFrame| word.as_bytes().map(|bytes| String::from_utf8_lossy(bytes).into_owned());
    let mut words = words.into_iter().map_while(text);
    Some(Seen { name: words.next()?.to_uppercase(), arguments: words.collect() })
}
