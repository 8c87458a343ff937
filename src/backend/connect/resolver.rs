//! Looks up host names, and notices when one no longer leads to the server of a connection.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt, Shared, select_all};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use crate::lease::clock::Clock;
use crate::proto::Timestamp;
use crate::sync::Mutex;

/// How often the name of an open connection is looked up.
const CHECK_EVERY: Duration = Duration::from_secs(5);

/// A name has moved when so many answers in a row lack the connection's address. One does not suffice, because
/// a cache can be stale, and some services return only a part of their addresses.
const MISSES: u32 = 3;

/// After waiting this long for a lookup, a connection uses the previous answer, if that is at most `MAX_AGE` old.
const SLOW: Duration = Duration::from_millis(100);
const MAX_AGE: Duration = Duration::from_secs(30);

/// A lookup that has taken this long may never end, so another one starts, up to this many for a name.
const HUNG: Duration = Duration::from_secs(3);
const MAX_LOOKUPS: usize = 8;

/// Never empty. The ports are zero.
type Answer = Result<Vec<SocketAddr>, String>;

type Lookup = Shared<BoxFuture<'static, Answer>>;

#[derive(Debug, Default)]
pub(super) struct Resolver(Mutex<HashMap<String, Arc<Name>>>);

#[derive(Debug)]
struct Name {
    host: String,
    clock: Arc<dyn Clock>,
    /// Oldest first, with their starts.
    running: Mutex<Vec<(Timestamp, Lookup)>>,
    latest: Mutex<Option<(Answer, Timestamp)>>,
    /// How long that lookup took.
    duration: Mutex<Duration>,
}

/// Where a host is.
#[derive(Debug)]
pub(crate) struct Addresses {
    /// Never empty.
    pub(crate) all: Vec<SocketAddr>,
    /// `None` for an IP address.
    name: Option<Arc<Name>>,
    is_cached: bool,
}

/// The server of one connection. The default is one that was not found by a name.
#[derive(Debug, Default)]
pub(crate) struct Peer(Option<(Arc<AtomicBool>, AbortOnDropHandle<()>)>);

impl Peer {
    /// Whether its name leads elsewhere now.
    pub(crate) fn has_moved(&self) -> bool {
        self.0.as_ref().is_some_and(|(moved, _)| moved.load(Ordering::Relaxed))
    }
}

impl Resolver {
    pub(super) async fn resolve(
        &self,
        host: &str,
        port: u16,
        clock: &Arc<dyn Clock>,
    ) -> io::Result<Addresses> {
        if let Ok(ip) = host.parse::<IpAddr>() {
            return Ok(Addresses { all: vec![(ip, port).into()], name: None, is_cached: false });
        }
        let new = || {
            Arc::new(Name {
                host: host.to_owned(),
                clock: Arc::clone(clock),
                running: Mutex::default(),
                latest: Mutex::default(),
                duration: Mutex::default(),
            })
        };
        let name = Arc::clone(self.0.lock().entry(host.to_owned()).or_insert_with(new));
        let mut lookup = name.look_up();
        let (answer, is_cached) = match timeout(SLOW, &mut lookup).await {
            Ok(answer) => (answer, false),
            Err(_) => match name.cached(MAX_AGE).filter(Result::is_ok) {
                Some(answer) => (answer, true),
                None => (lookup.await, false),
            },
        };
        let mut all = answer.map_err(io::Error::other)?;
        all.iter_mut().for_each(|address| address.set_port(port));
        Ok(Addresses { all, name: Some(name), is_cached })
    }
}

impl Addresses {
    #[cfg(feature = "zookeeper")]
    pub(crate) fn lookup_time(&self) -> Duration {
        self.name.as_ref().map_or(Duration::ZERO, |name| *name.duration.lock())
    }

    /// None of them has worked. Returns whether they were cached, so that a lookup may give others.
    pub(crate) fn forget(&self) -> bool {
        self.name.as_ref().filter(|_| self.is_cached).map(|name| name.latest.lock().take()).is_some()
    }

    /// Watches the name for a connection to one of the addresses.
    pub(crate) fn peer(&self, address: SocketAddr) -> Peer {
        let is_cached = self.is_cached;
        Peer(self.name.clone().map(|name| {
            let moved = Arc::new(AtomicBool::new(false));
            let flag = Arc::clone(&moved);
            let task = tokio::spawn(async move {
                until_moved(address.ip(), is_cached, |max_age| name.answer(max_age)).await;
                tracing::info!(host = name.host, %address, "reconnecting, because the name no longer has this address");
                // The next connection waits for an answer of its own, or a name that rotates would move again at once.
                *name.latest.lock() = None;
                flag.store(true, Ordering::Relaxed);
            });
            (moved, AbortOnDropHandle::new(task))
        }))
    }
}

/// `EAI_AGAIN` in the words of glibc, the BSDs and musl. The standard library keeps only the text.
fn is_outage(error: &str) -> bool {
    ["emporary failure", "could not be resolved at this time", "Try again"]
        .iter()
        .any(|words| error.contains(words))
}

/// A failed lookup says nothing: a connection outlasts an outage of the name service.
async fn until_moved<F: Future<Output = Answer>>(
    ip: IpAddr,
    is_cached: bool,
    answer: impl Fn(Duration) -> F,
) {
    let lacks = |all: Vec<SocketAddr>| all.iter().all(|address| address.ip() != ip);
    if !is_cached {
        sleep(CHECK_EVERY).await;
    } else if answer(Duration::ZERO).await.is_ok_and(lacks) {
        return;
    }
    let mut misses = 0;
    loop {
        let next = sleep(CHECK_EVERY);
        match answer(CHECK_EVERY / 2).await.map(lacks) {
            Ok(true) if misses + 1 == MISSES => return,
            Ok(true) => misses += 1,
            Ok(false) => misses = 0,
            Err(_) => {}
        }
        next.await;
    }
}

impl Name {
    fn cached(&self, max_age: Duration) -> Option<Answer> {
        self.latest
            .lock()
            .clone()
            .filter(|(_, at)| self.clock.now().since(*at) < max_age)
            .map(|(answer, _)| answer)
    }

    async fn answer(self: &Arc<Self>, max_age: Duration) -> Answer {
        match self.cached(max_age) {
            Some(answer) => answer,
            None => self.look_up().await,
        }
    }

    /// The first answer of the running lookups, which callers share.
    fn look_up(self: &Arc<Self>) -> BoxFuture<'static, Answer> {
        let (mut running, now) = (self.running.lock(), self.clock.now());
        if running.len() < MAX_LOOKUPS
            && running.last().is_none_or(|(started, _)| now.since(*started) >= HUNG)
        {
            match self.start(now) {
                Ok(lookup) => running.push((now, lookup)),
                Err(error) => {
                    return std::future::ready(Err(format!("cannot start the name lookup: {error}"))).boxed();
                }
            }
        }
        select_all(running.iter().map(|(_, lookup)| lookup.clone())).map(|(answer, ..)| answer).boxed()
    }

    /// On a thread of its own, because Tokio's blocking pool can be full, and delays the runtime's shutdown.
    fn start(self: &Arc<Self>, started: Timestamp) -> io::Result<Lookup> {
        let (name, (done, answer)) = (Arc::clone(self), oneshot::channel());
        std::thread::Builder::new().name("redfence-lookup".to_owned()).spawn(move || {
            let answer = match (name.host.as_str(), 0).to_socket_addrs().map(Vec::from_iter) {
                Ok(all) if all.is_empty() => Err("this host has no address".to_owned()),
                all => all.map_err(|error| error.to_string()),
            };
            *name.duration.lock() = name.clock.now().since(started);
            // The last answer stays valid through an outage, but not when the name is gone.
            let answer = answer
                .or_else(|error| name.cached(MAX_AGE).filter(|_| is_outage(&error)).unwrap_or(Err(error)));
            *name.latest.lock() = Some((answer.clone(), name.clock.now()));
            name.running.lock().retain(|(other, _)| *other != started);
            let _ = done.send(answer);
        })?;
        Ok(answer.map(|answer| answer.map_err(|error| error.to_string())?).boxed().shared())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lease::clock::RuntimeClock;

    /// The seconds until a move is seen. Each answer has the address (`+`), lacks it (`-`) or is an error (`!`).
    async fn moves_after(is_cached: bool, answers: &str) -> Option<u64> {
        let (answers, clock) = (std::cell::RefCell::new(answers.chars()), RuntimeClock::start());
        let answer = |_| {
            std::future::ready(match answers.borrow_mut().next() {
                Some('!') | None => Err(String::new()),
                Some(sign) => Ok(vec![([127, 0, 0, u8::from(sign == '+')], 0).into()]),
            })
        };
        let moved = timeout(CHECK_EVERY * 100, until_moved([127, 0, 0, 1].into(), is_cached, answer));
        moved.await.ok().map(|()| clock.now().since(Timestamp::ORIGIN).as_secs())
    }

    #[tokio::test(start_paused = true)]
    async fn a_name_has_moved_after_three_answers_without_the_address() {
        for (answers, seconds) in [("---", Some(15)), ("--+--+", None), ("!!!!", None), ("-!--", Some(20))] {
            assert_eq!(moves_after(false, answers).await, seconds, "{answers}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_cached_address_is_left_as_soon_as_the_lookup_disagrees() {
        assert_eq!(moves_after(true, "-").await, Some(0));
        assert_eq!(moves_after(true, "+-+").await, None);
    }
}
