//! Looks up host names, and keeps their latest answers.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt, select_all};
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::lease::clock::Clock;
use crate::proto::Timestamp;
use crate::shared_future::Shared;
use crate::sync::Mutex;

/// After waiting this long for a lookup, a connection uses the previous answer, if that is at most `MAX_AGE`
/// old.
const USE_CACHE_AFTER: Duration = Duration::from_millis(100);
const MAX_AGE: Duration = Duration::from_secs(30);

/// A lookup that has taken `HUNG_AFTER` may never end, so another one starts, up to `MAX_LOOKUPS` for a name.
const HUNG_AFTER: Duration = Duration::from_secs(3);
const MAX_LOOKUPS: usize = 8;

/// The addresses of a name. The list is never empty, and the ports are zero.
pub(super) type LookupResult = Result<Vec<SocketAddr>, String>;

type Lookup = Shared<BoxFuture<'static, LookupResult>>;

#[derive(Debug, Default)]
pub(crate) struct Resolver(Mutex<HashMap<String, Arc<HostName>>>);

#[derive(Debug)]
pub(super) struct HostName {
    pub(super) host: String,
    clock: Arc<dyn Clock>,
    /// The unfinished lookups with their start times, oldest first.
    running: Mutex<Vec<(Timestamp, Lookup)>>,
    latest: Mutex<Option<(LookupResult, Timestamp)>>,
    /// How long the latest lookup took.
    duration: Mutex<Duration>,
}

/// The resolved addresses of a host.
#[derive(Debug)]
pub(crate) struct Addresses {
    /// Never empty.
    pub(crate) all: Vec<SocketAddr>,
    /// `None` for an IP address.
    pub(super) name: Option<Arc<HostName>>,
    pub(super) is_cached: bool,
}

impl Resolver {
    /// For how long the host's oldest unfinished lookup has been running.
    #[cfg(feature = "zookeeper")]
    pub(crate) fn pending_for(&self, host: &str) -> Option<Duration> {
        let name = self.0.lock().get(host).cloned()?;
        name.running.lock().first().map(|(started, _)| name.clock.now().since(*started))
    }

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
            Arc::new(HostName {
                host: host.to_owned(),
                clock: Arc::clone(clock),
                running: Mutex::default(),
                latest: Mutex::default(),
                duration: Mutex::default(),
            })
        };
        let name = Arc::clone(self.0.lock().entry(host.to_owned()).or_insert_with(new));
        let mut lookup = name.look_up();
        let (answer, is_cached) = match timeout(USE_CACHE_AFTER, &mut lookup).await {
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

    /// Discards these addresses from the cache after all have failed. Returns whether they came from the
    /// cache, in which case a new lookup may give others.
    pub(crate) fn forget(&self) -> bool {
        match &self.name {
            Some(name) if self.is_cached => {
                name.forget();
                true
            }
            _ => false,
        }
    }
}

/// The distinct addresses in the family of the first. Each is a server of its own, whereas an address of the
/// other family usually leads to one of the same servers.
#[cfg(any(feature = "etcd", feature = "zookeeper"))]
pub(crate) fn distinct_servers(addresses: &[SocketAddr]) -> Vec<SocketAddr> {
    let has_first_family = |address: &SocketAddr| address.is_ipv4() == addresses[0].is_ipv4();
    let mut servers: Vec<_> = addresses.iter().copied().filter(has_first_family).collect();
    servers.sort_unstable();
    servers.dedup();
    servers
}

/// `EAI_AGAIN` in the words of glibc, the BSDs and musl. The standard library keeps only the text.
fn is_outage(error: &str) -> bool {
    ["emporary failure", "could not be resolved at this time", "Try again"]
        .iter()
        .any(|message| error.contains(message))
}

impl HostName {
    /// Makes the next connection wait for a lookup.
    pub(super) fn forget(&self) {
        *self.latest.lock() = None;
    }

    fn cached(&self, max_age: Duration) -> Option<LookupResult> {
        self.latest
            .lock()
            .clone()
            .filter(|(_, at)| self.clock.now().since(*at) < max_age)
            .map(|(answer, _)| answer)
    }

    pub(super) async fn resolve(self: &Arc<Self>, max_age: Duration) -> LookupResult {
        match self.cached(max_age) {
            Some(answer) => answer,
            None => self.look_up().await,
        }
    }

    /// The first answer of the running lookups, which callers share.
    fn look_up(self: &Arc<Self>) -> BoxFuture<'static, LookupResult> {
        let mut running = self.running.lock();
        let now = self.clock.now();
        if running.len() < MAX_LOOKUPS
            && running.last().is_none_or(|(started, _)| now.since(*started) >= HUNG_AFTER)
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

    /// Starts a lookup on its own thread. Tokio's blocking pool can be full, and would delay the runtime's
    /// shutdown.
    fn start(self: &Arc<Self>, started: Timestamp) -> io::Result<Lookup> {
        let name = Arc::clone(self);
        let (done, answer) = oneshot::channel();
        std::thread::Builder::new().name("redfence-lookup".to_owned()).spawn(move || {
            let answer = match (name.host.as_str(), 0).to_socket_addrs().map(Vec::from_iter) {
                Ok(all) if all.is_empty() => Err("this host has no address".to_owned()),
                all => all.map_err(|error| error.to_string()),
            };
            *name.duration.lock() = name.clock.now().since(started);
            // The last answer stays valid through an outage, but not when the name is gone.
            let answer = answer.or_else(|error| match name.cached(MAX_AGE) {
                Some(cached) if is_outage(&error) => cached,
                _ => Err(error),
            });
            *name.latest.lock() = Some((answer.clone(), name.clock.now()));
            name.running.lock().retain(|(other, _)| *other != started);
            let _ = done.send(answer);
        })?;
        Ok(Shared::new(answer.map(|answer| answer.map_err(|error| error.to_string())?).boxed()))
    }
}
