//! Notices when a host name no longer leads to the server of a connection.

use std::fmt::Debug;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use super::resolver::{Addresses, LookupResult};

/// How often the name of an open connection is looked up.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(5);

/// A name has moved when so many answers in a row lack the connection's address. One does not suffice,
/// because a cache can be stale, and some services return only a part of their addresses.
const MISSES_UNTIL_MOVED: u32 = 3;

/// Decides whether a connection follows its name. After a refusal it is asked again at each lookup.
pub(crate) trait MovePolicy: Debug + Send + Sync {
    fn follows(&self) -> BoxFuture<'_, bool>;
}

/// The server of one connection. The default value, for a server without a host name, never moves.
#[derive(Debug, Default)]
pub(crate) struct Peer(Option<(Arc<MoveWatch>, AbortOnDropHandle<()>)>);

#[derive(Debug, Default)]
struct MoveWatch {
    has_moved: AtomicBool,
    policy: OnceLock<Box<dyn MovePolicy>>,
}

impl Peer {
    /// Whether the connection should be replaced, because its name leads elsewhere.
    pub(crate) fn has_moved(&self) -> bool {
        self.0.as_ref().is_some_and(|(watch, _)| watch.has_moved.load(Ordering::Relaxed))
    }

    /// Only the first call has an effect. Without a policy, every move is followed.
    pub(crate) fn set_policy(&self, policy: impl MovePolicy + 'static) {
        if let Some((watch, _)) = &self.0 {
            watch.policy.get_or_init(|| Box::new(policy));
        }
    }
}

impl Addresses {
    /// Watches the name for a connection to one of the addresses.
    pub(crate) fn peer(&self, address: SocketAddr) -> Peer {
        let Some(name) = self.name.clone() else { return Peer::default() };
        let is_cached = self.is_cached;
        let watch = Arc::new(MoveWatch::default());
        let shared = Arc::clone(&watch);
        let task = tokio::spawn(async move {
            let follows =
                || watch.policy.get().map_or(Box::pin(async { true }) as _, |policy| policy.follows());
            until_moved(address.ip(), is_cached, |max_age| name.resolve(max_age), follows).await;
            tracing::info!(
                host = name.host,
                %address,
                "reconnecting, because the name no longer has this address"
            );
            // Clear the cached answer. If the name rotates its addresses, a connection opened from that
            // answer would be replaced again at once.
            name.forget();
            watch.has_moved.store(true, Ordering::Relaxed);
        });
        Peer(Some((shared, AbortOnDropHandle::new(task))))
    }
}

/// Returns once the name has moved. Failed lookups are ignored, so that a connection survives an outage of
/// the name service.
async fn until_moved<F: Future<Output = LookupResult>, G: Future<Output = bool>>(
    ip: IpAddr,
    is_cached: bool,
    resolve: impl Fn(Duration) -> F,
    follows: impl Fn() -> G,
) {
    let lacks_ip = |all: Vec<SocketAddr>| all.iter().all(|address| address.ip() != ip);
    if !is_cached {
        sleep(LOOKUP_INTERVAL).await;
    } else if resolve(Duration::ZERO).await.is_ok_and(lacks_ip) && follows().await {
        return;
    }
    let mut misses = 0;
    loop {
        let next = sleep(LOOKUP_INTERVAL);
        match resolve(LOOKUP_INTERVAL / 2).await.map(lacks_ip) {
            Ok(true) if misses + 1 >= MISSES_UNTIL_MOVED && follows().await => return,
            Ok(true) => misses += 1,
            Ok(false) => misses = 0,
            Err(_) => {}
        }
        next.await;
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;
    use crate::lease::clock::{Clock, RuntimeClock};
    use crate::proto::Timestamp;

    /// The seconds until a move is seen. Each answer has the address (`+`), lacks it (`-`) or is an error
    /// (`!`). The policy refuses a move while the next answer is `x`, which also lacks the address.
    async fn moves_after(is_cached: bool, answers: &str) -> Option<u64> {
        let (answers, clock) = (std::cell::RefCell::new(answers.chars()), RuntimeClock::start());
        let resolve = |_| {
            std::future::ready(match answers.borrow_mut().next() {
                Some('!') | None => Err(String::new()),
                Some(sign) => Ok(vec![([127, 0, 0, u8::from(sign == '+')], 0).into()]),
            })
        };
        let follows = || std::future::ready(!answers.borrow().as_str().starts_with('x'));
        let moved =
            timeout(LOOKUP_INTERVAL * 100, until_moved([127, 0, 0, 1].into(), is_cached, resolve, follows));
        moved.await.ok().map(|()| clock.now().since(Timestamp::ORIGIN).as_secs())
    }

    #[tokio::test(start_paused = true)]
    async fn a_name_has_moved_after_three_answers_without_the_address() {
        for (answers, seconds) in [("---", Some(15)), ("--+--+", None), ("!!!!", None), ("-!--", Some(20))] {
            assert_eq!(moves_after(false, answers).await, seconds, "{answers}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_refused_move_is_considered_again_at_each_lookup() {
        assert_eq!(moves_after(false, "---xx").await, Some(25));
        assert_eq!(moves_after(true, "-x+").await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_cached_address_is_dropped_as_soon_as_the_lookup_disagrees() {
        assert_eq!(moves_after(true, "-").await, Some(0));
        assert_eq!(moves_after(true, "+-+").await, None);
    }
}
