//! The log names the likely cause of a lost lease.

use redfence::{ExtendError, LockBuilder};

use crate::live::clock::TestClock;
use crate::live::setup::{LONG_TTL, NAME, builder, ms, warm_up};
use crate::live::support::{RedisServer, SHORT_DEADLINE, eventually, live, log};

fn single_node_builder(node: &RedisServer) -> LockBuilder {
    builder([node.url()]).allow_weak_quorum(true)
}

/// One client sees all cases, so an earlier cause must not be blamed for a later loss.
#[live]
async fn the_log_names_why_the_keys_are_gone() {
    let (node, (lines, _log_guard)) = (RedisServer::start(), log::listen());
    let locks = single_node_builder(&node).build().expect("a lock");
    warm_up(&locks).await;
    for cause in ["broken by hand", "evicted_keys has risen", "ended or deleted", "lost their data"] {
        let guard = locks.try_acquire(NAME).await.expect("free");
        let portable = locks.lock("portable").acquire_portable().await.expect("free");
        match cause {
            "broken by hand" => {
                for name in [NAME, "portable"] {
                    locks.admin().break_lock(name, "a test").await.expect("a name");
                }
            }
            "evicted_keys has risen" => {
                node.ask::<()>(&["CONFIG", "SET", "maxmemory-policy", "volatile-lru"]);
                node.ask::<()>(&["CONFIG", "SET", "maxmemory", "1"]);
                eventually(SHORT_DEADLINE, || !node.exists(NAME) && !node.exists("portable")).await;
                node.ask::<()>(&["CONFIG", "SET", "maxmemory", "0"]);
            }
            "ended or deleted" => node.ask(&["DEL", NAME, "portable"]),
            _ => {
                node.ask::<()>(&["FLUSHALL"]);
                let newcomer = single_node_builder(&node).max_rejoin_wait(ms(100));
                warm_up(&newcomer.build().expect("a lock")).await;
            }
        }
        guard.extend(LONG_TTL).await.expect_err(cause);
        let Err(ExtendError::Lost(reason)) = portable.verify().await else { panic!("{cause}") };
        portable.record_end(reason);
        drop(guard);
        assert!(locks.drain(SHORT_DEADLINE).await);
        assert_eq!(lines.of(cause), 2, "{cause}: {lines:?}");
    }
}

#[live]
async fn an_expiry_names_what_prevented_the_extension() {
    let node = RedisServer::start();
    for (cause, overshoot) in
        [("was paused", LONG_TTL), ("not extended within", ms(0)), ("were unreachable", ms(0))]
    {
        let ((lines, _log_guard), clock) = (log::listen(), TestClock::start());
        let locks = single_node_builder(&node).clock(clock.clone()).build().expect("a lock");
        let guard =
            locks.lock(cause).auto_extend(false).timeout(SHORT_DEADLINE).acquire().await.expect("free");
        guard.extend(LONG_TTL).await.expect("held");
        if cause == "were unreachable" {
            node.kill();
            guard.extend(LONG_TTL).await.expect_err("no node");
        }
        let lost = || lines.all().into_iter().find(|(_, line)| line.contains("message=lost "));
        let expiring = async {
            clock.skip(guard.remaining() + overshoot);
            eventually(SHORT_DEADLINE, || lost().is_some()).await;
        };
        clock.paused(expiring).await;
        let (_, line) = lost().expect("logged");
        assert!(line.split_once("cause=").is_some_and(|(_, rest)| rest.contains(cause)), "{line}");
    }
}
