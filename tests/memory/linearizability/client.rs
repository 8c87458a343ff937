//! One client of a history: it draws requests, sends them, and records the calls.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use redfence::memory::{Store, StoreError};
use redfence_proto::FencingToken;
use redfence_proto::memory::fencing::{LockToken, Reading};

use super::history::{Call, now};
use super::request::{Reply, Request, Write, duration};
use super::workload::{CLIENTS, RecordedKey, Workload};
use crate::support::{DEADLINE, Deadline};

const MIXED_REQUESTS: usize = 16;
const REQUESTS_AFTER_THE_DEADLINE: usize = 3;
/// In microseconds, as all times here. It outlasts the test.
const HOUR: i64 = 3_600_000_000;
/// The shortest has passed when the next request arrives.
const TTLS: [i64; 4] = [1, 500, 4_000, HOUR];
/// How late Tokio's timer normally is.
const TIMER_ERROR: i64 = 2_000;
const RETRY_PAUSE: Duration = Duration::from_millis(20);

pub(super) struct Client {
    number: usize,
    store: Arc<dyn Store>,
    workload: Arc<Workload>,
    rng: fastrand::Rng,
    /// The version in the latest reply.
    version: u64,
    /// The writes so far, any of which may be sent again.
    writes: Vec<Write>,
    /// How long it took to create the value. This depends on the store, and on the machine's load.
    write_time: i64,
}

impl Client {
    pub(super) fn new(number: usize, store: Arc<dyn Store>, workload: Arc<Workload>) -> Self {
        let rng = fastrand::Rng::with_seed((workload.seed << 8) | number as u64);
        Self { number, store, workload, rng, version: 0, writes: Vec::new(), write_time: 0 }
    }

    pub(super) async fn create(&mut self, ttl: i64) {
        let start = now();
        self.write(Write { ttl: Some(ttl), ..Write::default() }).await;
        self.write_time = (now() - start).max(0);
    }

    pub(super) async fn mix_requests(mut self) {
        self.send_random_requests(MIXED_REQUESTS / 2).await;
        self.use_second_key().await;
        self.send_random_requests(MIXED_REQUESTS / 2).await;
    }

    /// The first client renews the value just before it expires. The others read just after that time, and write
    /// with the version that they have read. The last one begins with the second key, whose write meets the renewal.
    pub(super) async fn meet_at_the_deadline(mut self) {
        let token = self.one_in(4).then(|| self.token());
        let first = self.send(Request::Read { token, reading: Reading::Plain }).await;
        if let Reply::Value { deadline: Some(deadline), version: 1, .. } = first {
            if self.number == 0 {
                wait_for(deadline - self.rng.i64(self.write_time / 4..=self.write_time)).await;
            } else {
                if self.number == CLIENTS - 1 {
                    wait_for(deadline - self.rng.i64(0..=self.write_time / 2)).await;
                    self.use_second_key().await;
                }
                wait_for(deadline).await;
                self.send(Request::UNFENCED_READ).await;
            }
            if self.number == 0 && self.one_in(4) {
                self.send(Request::Touch).await;
            } else {
                let expected = token.is_none().then_some(self.version);
                self.write(Write { token, expected, ttl: Some(HOUR), ..Write::default() }).await;
            }
        }
        self.send_random_requests(REQUESTS_AFTER_THE_DEADLINE).await;
    }

    async fn send_random_requests(&mut self, count: usize) {
        for _ in 0..count {
            match self.rng.u32(..100) {
                0..18 => self.send(Request::UNFENCED_READ).await,
                18..40 => {
                    let request = self.draw_fenced_read();
                    self.send(request).await
                }
                40..46 => self.touch_between_reads().await,
                46..54 if !self.writes.is_empty() => {
                    let earlier = self.writes[self.rng.usize(..self.writes.len())];
                    self.send(Request::Write(earlier)).await
                }
                _ => {
                    let write = self.draw_write();
                    self.write(write).await
                }
            };
            // The in-process store never suspends its caller.
            tokio::task::yield_now().await;
        }
    }

    fn draw_fenced_read(&mut self) -> Request {
        let span = if self.one_in(4) { 0 } else { HOUR };
        let reading =
            self.pick(&[Reading::Plain, Reading::Plain, Reading::Reserving(span), Reading::Renewing(span)]);
        Request::Read { token: Some(self.token()), reading }
    }

    fn draw_write(&mut self) -> Write {
        let removes = self.one_in(8);
        let token = self.one_in(2).then(|| self.token());
        let expected = self.one_in(3).then_some(self.version);
        let yields = token.is_none() && self.one_in(2);
        let ttl = (!removes && self.one_in(2)).then(|| self.pick(&TTLS));
        Write { id: 0, removes, token, expected, yields, ttl }
    }

    /// Usually the latest token. Clients that use the same one are like concurrent requests of one holder.
    fn token(&mut self) -> LockToken<'static> {
        let step = if self.one_in(12) { 2 } else { 0 };
        let latest = self.workload.token.fetch_add(step, Ordering::Relaxed) + step;
        let token = if self.one_in(10) { latest - 2 } else { latest };
        LockToken { lock: self.pick(self.workload.locks), token: FencingToken::from_wire(token) }
    }

    /// Sends a write under a new operation ID.
    async fn write(&mut self, write: Write) -> Reply {
        let write = Write { id: (1000 * (self.number + 1) + self.writes.len()) as u64, ..write };
        self.writes.push(write);
        self.send(Request::Write(write)).await
    }

    /// Reads before and after the touch, whose only effect is on the deadline.
    async fn touch_between_reads(&mut self) -> Reply {
        self.send(Request::UNFENCED_READ).await;
        self.send(Request::Touch).await;
        self.send(Request::UNFENCED_READ).await
    }

    /// Writes and reads the second key. A client does so at most once.
    async fn use_second_key(&mut self) {
        let workload = Arc::clone(&self.workload);
        let write = Write { id: self.number as u64 + 1, ttl: Some(self.pick(&TTLS)), ..Write::default() };
        self.send_to(&workload.second, Request::Write(write)).await;
        self.send_to(&workload.second, Request::UNFENCED_READ).await;
    }

    async fn send(&mut self, request: Request) -> Reply {
        let workload = Arc::clone(&self.workload);
        let reply = self.send_to(&workload.first, request).await;
        self.learn(reply);
        reply
    }

    /// Repeats the request until it has a reply.
    async fn send_to(&mut self, target: &RecordedKey, request: Request) -> Reply {
        let deadline = Deadline::after(DEADLINE);
        loop {
            if let Some(reply) = self.attempt(target, request).await {
                return reply;
            }
            deadline.check(request);
        }
    }

    async fn attempt(&mut self, target: &RecordedKey, request: Request) -> Option<Reply> {
        let patience = (self.workload.cancels && self.one_in(10)).then(|| 1 << self.rng.u32(..8));
        let recorder = &target.recorder;
        let mut call = Call { client: self.number, request, start: recorder.event(), end: None };
        let result = tokio::select! {
            biased;
            result = request.send(&*self.store, &target.key) => Some(result),
            () = give_up(patience) => None,
        };
        match result {
            Some(Ok(reply)) => {
                call.end = Some((recorder.event(), reply));
                recorder.history().calls.push(call);
            }
            None => recorder.history().calls.push(call),
            Some(Err(error)) => {
                match error {
                    StoreError::Unknown { .. } => recorder.history().calls.push(call),
                    // The store claims that nothing was done. Without the call, the checker finds any effect.
                    StoreError::Unavailable { .. } => {}
                    _ => panic!("seed {}: {request:?}: {error:?}", self.workload.seed),
                }
                self.workload.first.recorder.history().failures += 1;
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
        call.end.map(|(_, reply)| reply)
    }

    fn learn(&mut self, reply: Reply) {
        match reply {
            Reply::Value { version, .. }
            | Reply::Missing { version }
            | Reply::Applied { version, .. }
            | Reply::Conflict { version, .. } => self.version = version,
            // The holder acquires its lock again.
            Reply::Fenced { seen } => {
                self.workload.token.fetch_max(seen.next_multiple_of(2), Ordering::Relaxed);
            }
            Reply::Renewed | Reply::Reserved | Reply::Touched => {}
        }
    }

    fn one_in(&mut self, count: u32) -> bool {
        self.rng.u32(..count) == 0
    }

    fn pick<T: Copy>(&mut self, options: &[T]) -> T {
        options[self.rng.usize(..options.len())]
    }
}

/// Ends after this many turns of the scheduler, or never.
async fn give_up(turns: Option<u32>) {
    let Some(turns) = turns else { return std::future::pending().await };
    for _ in 0..turns {
        tokio::task::yield_now().await;
    }
}

/// Waits until the wall clock shows `time`, more exactly than a timer can.
async fn wait_for(time: i64) {
    tokio::time::sleep(duration((time - TIMER_ERROR - now()).max(0))).await;
    while now() < time {
        tokio::task::yield_now().await;
    }
}
