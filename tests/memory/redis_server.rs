//! The Redis store with foreign keys, server errors, ACLs and a flushed script cache.

use redfence::DistributedLock;
use redfence::memory::recipes::TaskQueue;
use redfence::memory::{
    Change, Idempotency, KeyedWrite, Put, Read, RedisStore, SharedMemory, Store, StoreError, new_operation,
};

use crate::case::{Case, applied, at, cases, fence, in_full, passwords, read, refused_for_good, set, write};
use crate::subject::{Kind, LONG, PREFIX, Subject};
use crate::support::Options;

pub(crate) fn cases() -> Vec<Case> {
    cases![Kind::REDIS =>
        a_prefix_keeps_stores_apart,
        a_key_of_another_type_is_refused_and_left_alone,
        forgotten_scripts_are_sent_again,
        a_newer_form_is_refused,
        what_is_no_redis_url_is_refused,
        no_piece_of_a_password_is_shown;
    &[Kind::Redis] =>
        a_server_out_of_memory_may_be_asked_again,
        a_full_server_accepts_removals,
        an_update_runs_few_commands,
        a_denied_command_leaves_no_part_of_a_commit,
        who_may_not_is_told_so,
        a_server_whose_certificate_is_not_trusted_is_told_so,
    ]
}

async fn raw(subject: &Subject, words: &[&str]) -> redis::Value {
    let client = redis::Client::open(format!("redis://{}", subject.addr())).expect("a URL");
    let patient = redis::AsyncConnectionConfig::new()
        .set_connection_timeout(Some(LONG))
        .set_response_timeout(Some(LONG));
    let mut connection =
        client.get_multiplexed_async_connection_with_config(&patient).await.expect("a connection");
    redis::cmd(words[0]).arg(&words[1..]).query_async(&mut connection).await.expect("an answer")
}

async fn a_prefix_keeps_stores_apart(kind: Kind) {
    let subject = Subject::start(kind).await;
    let store = subject.open().await;
    let url = format!("redis://{}", subject.addr());
    let other = RedisStore::open_within(&url, "other:", LONG).await.expect("the store opens");
    assert_eq!(write(&*store, "k", set(b"x", 1).under(&fence(9))).await, applied(1));
    assert_eq!(other.backend().await.expect("an answer"), None);
    assert_eq!(write(&other, "k", set(b"y", 1).under(&fence(1))).await, applied(1));
    assert_eq!((read(&*store, "k").await, read(&other, "k").await), (at(b"x", 1), at(b"y", 1)));
    assert_eq!(other.keys("", None, 9).await.expect("keys"), ["k"]);
}

async fn a_key_of_another_type_is_refused_and_left_alone(kind: Kind) {
    let subject = Subject::start(kind).await;
    let store = subject.open().await;
    let theirs = format!("{PREFIX}value:k");
    raw(&subject, &["SET", &theirs, "theirs"]).await;
    for answer in [
        store.write("k", set(b"x", 1).under(&fence(3))).await.map(|_| ()),
        store.read("k", Some(&fence(3))).await.map(|_| ()),
        store.read("k", None).await.map(|_| ()),
    ] {
        assert!(matches!(answer, Err(StoreError::Refused { .. })), "{answer:?}");
    }
    assert_eq!(raw(&subject, &["GET", &theirs]).await, redis::Value::BulkString(b"theirs".to_vec()));
    assert_eq!(store.backend().await.expect("an answer"), None, "nothing was done");
    // An index of the wrong type is also detected before anything is written.
    let index = format!("{PREFIX}keys");
    raw(&subject, &["SET", &index, "theirs"]).await;
    let answer = store.write("other", set(b"x", 1).under(&fence(3))).await;
    assert!(matches!(answer, Err(StoreError::Refused { .. })), "{answer:?}");
    assert_eq!(raw(&subject, &["GET", &index]).await, redis::Value::BulkString(b"theirs".to_vec()));
    raw(&subject, &["DEL", &index]).await;
    // Opening rebuilds the index.
    drop(subject.open().await);
    assert_eq!(read(&*store, "other").await, Read::Missing { version: 0 });
    assert_eq!(store.backend().await.expect("an answer"), None, "nothing was done");
    assert_eq!(write(&*store, "other", set(b"x", 1).expecting(0)).await, applied(1));
}

async fn forgotten_scripts_are_sent_again(kind: Kind) {
    let subject = Subject::start(kind).await;
    let store = subject.open().await;
    for version in 1..=3 {
        raw(&subject, &["SCRIPT", "FLUSH"]).await;
        assert_eq!(write(&*store, "k", set(b"x", version.into())).await, applied(version));
    }
}

async fn a_newer_form_is_refused(kind: Kind) {
    let subject = Subject::start(kind).await;
    drop(subject.open().await);
    raw(&subject, &["HSET", &format!("{PREFIX}store"), "schema", "3"]).await;
    let refused = subject.open_at(subject.addr(), LONG).await;
    assert!(matches!(refused, Err(StoreError::Schema { found: 3, known: 2, .. })), "{refused:?}");
}

async fn what_is_no_redis_url_is_refused(kind: Kind) {
    drop(Subject::start(kind).await);
    for url in ["", "localhost:6379", "http://localhost", "redis://:secret@"] {
        let refused = RedisStore::open(url, PREFIX).await;
        assert!(matches!(refused, Err(StoreError::Address { .. })), "{url}: {refused:?}");
        assert!(!format!("{refused:?}").contains("secret"), "{refused:?}");
    }
}

/// The passwords contain unescaped special characters. No server listens at the address.
async fn no_piece_of_a_password_is_shown(kind: Kind) {
    drop(Subject::start(kind).await);
    let runtime = tokio::runtime::Handle::current();
    let opening = tokio::task::spawn_blocking(move || {
        proptest::proptest!(|((password, pieces) in passwords())| {
            for url in [format!("redis://:{password}@127.0.0.1:1"), format!("redis://user:{password}@127.0.0.1:1/0")] {
                let error = runtime.block_on(RedisStore::open(&url, PREFIX)).expect_err("nobody is there");
                // The lock client accepts the same URLs, and the CLI splits a list of them at commas.
                let locks = DistributedLock::builder().nodes(url.split(',')).allow_weak_quorum(true);
                let (shown, built) = (format!("{locks:?}"), locks.build());
                let told = in_full(&error) + &shown + &built.map_or_else(|error| in_full(&error), |_| String::new());
                let told = told.to_lowercase();
                assert!(!pieces.iter().any(|piece| told.contains(piece)), "{url}: {told}");
            }
        });
    });
    opening.await.expect("nothing is shown");
}

/// Both opening and writing fail with a retryable error, because memory can become free again.
async fn a_server_out_of_memory_may_be_asked_again(kind: Kind) {
    let subject = Subject::start(kind).await;
    let store = subject.open().await;
    raw(&subject, &["CONFIG", "SET", "maxmemory", "1"]).await;
    let opened = subject.open_at(subject.addr(), LONG).await.map(|_| ());
    let other =
        RedisStore::open_within(&format!("redis://{}", subject.addr()), "other:", LONG).await.map(|_| ());
    let written = store.write("k", set(b"x", 1).under(&fence(1))).await.map(|_| ());
    let forgotten = store.forget("k").await;
    for answer in [opened, other, written] {
        assert!(answer.as_ref().is_err_and(StoreError::is_retryable), "{answer:?}");
        assert!(!format!("{answer:?}").contains("Unknown"), "nothing was done: {answer:?}");
    }
    forgotten.expect("to forget needs no memory");
    raw(&subject, &["CONFIG", "SET", "maxmemory", "0"]).await;
    assert_eq!(write(&*store, "k", set(b"x", 1).under(&fence(1))).await, applied(1));
}

async fn a_full_server_accepts_removals(kind: Kind) {
    let subject = Subject::start(kind).await;
    let store = subject.open().await;
    let queue = TaskQueue::new(SharedMemory::shared(store.clone()), "q");
    queue.add("task", b"").await.expect("added");
    queue
        .complete(&queue.claim("w", LONG).await.expect("an answer").expect("a task"))
        .await
        .expect("completed");
    for key in ["plain", "keyed", "kept"] {
        write(&*store, key, set(b"x", 1)).await;
    }
    raw(&subject, &["CONFIG", "SET", "maxmemory", "1"]).await;

    let (removal, name) = (Change::remove(), Idempotency::new("n", "r"));
    assert_eq!(name.recall(&*store, "keyed").await.expect("an answer"), None);
    for _ in 0..2 {
        assert_eq!(write(&*store, "plain", removal.under(&fence(1))).await, applied(2));
        let keyed = name.commit(&*store, Put::remove("keyed")).await;
        assert_eq!(keyed.expect("an answer"), KeyedWrite::Applied { version: 2 });
        assert_eq!(
            queue.idempotent("p").purge(std::time::Duration::ZERO).await.expect("an answer").purged,
            1
        );
    }
    for growing in [&[Put::remove("absent")][..], &[Put::remove("kept"), Put::set("new", b"x")]] {
        let answer = store.commit(growing, new_operation()).await;
        assert!(matches!(answer, Err(StoreError::Unavailable { .. })), "{answer:?}");
    }
    assert_eq!(store.keys("", None, 9).await.expect("keys"), ["kept"]);
}

async fn an_update_runs_few_commands(_: Kind) {
    let server = Options::new().in_memory().start();
    let store = RedisStore::open_within(&server.url(), PREFIX, LONG).await.expect("the store opens");
    // Returns the number of commands that scripts have run since the previous call.
    let commands = || {
        let stats: String = server.ask(&["INFO", "commandstats"]);
        server.ask::<()>(&["CONFIG", "RESETSTAT"]);
        let outside = ["client", "config", "evalsha", "hello", "info", "script"];
        let rows = stats.lines().filter_map(|line| line.strip_prefix("cmdstat_")?.split_once(":calls="));
        rows.filter(|(name, _)| !outside.iter().any(|other| name.starts_with(other)))
            .filter_map(|(_, row)| row.split(',').next()?.parse::<u32>().ok())
            .sum::<u32>()
    };
    write(&store, "k", set(b"x", 1)).await;
    commands();

    assert_eq!(read(&store, "k").await, at(b"x", 1));
    assert_eq!(commands(), 4);
    let put = Put::set("k", b"y").keeping();
    store.commit(&[put.expecting(1)], new_operation()).await.expect("an answer");
    assert_eq!(commands(), 16);
    let keyed = Idempotency::new("n", "r").commit(&store, put.expecting(2)).await;
    assert_eq!(keyed.expect("an answer"), KeyedWrite::Applied { version: 3 });
    assert_eq!(commands(), 24);
}

async fn a_denied_command_leaves_no_part_of_a_commit(_: Kind) {
    let server = Options::new().in_memory().user("app on >secret ~* +@all").start();
    let (url, fence) = (server.url_as("app", "secret"), fence(1));
    for command in
        "del hdel hexists hget hincrby hmget hset hsetnx time zadd zlexcount zrangebylex zrem".split(' ')
    {
        let store =
            RedisStore::open_within(&url, format!("{command}:"), LONG).await.expect("the store opens");
        for key in ["forgotten", "removed"] {
            write(&store, key, set(b"x", 1)).await;
        }
        let puts = [Put::set("new", b"y").under(&fence), Put::remove("removed"), Put::forget("forgotten")];
        server.ask::<()>(&["ACL", "SETUSER", "app", &format!("-{command}")]);
        let committed = store.commit(&puts, new_operation()).await;
        server.ask::<()>(&["ACL", "SETUSER", "app", "+@all"]);

        let missing = |version| Read::Missing { version };
        let expected = match committed {
            Ok(_) => [at(b"y", 1), missing(2), missing(0)],
            Err(_) => [missing(0), at(b"x", 1), at(b"x", 1)],
        };
        for (put, expected) in puts.iter().zip(expected) {
            assert_eq!(read(&store, put.key).await, expected, "{} without {command}", put.key);
        }
    }
}

async fn who_may_not_is_told_so(kind: Kind) {
    let subject = Subject::start(kind).await;
    drop(subject.open().await);
    raw(
        &subject,
        &[
            "ACL",
            "SETUSER",
            "reader",
            "on",
            ">right",
            "~*",
            "+@read",
            "+@connection",
            "+eval",
            "+evalsha",
            "+script|load",
            "+@transaction",
        ],
    )
    .await;
    let open = async |credentials: &str| {
        let url = format!("redis://{credentials}{}", subject.addr());
        RedisStore::open_within(&url, PREFIX, LONG).await
    };
    refused_for_good(&open("reader:wrong@").await, "access denied");
    refused_for_good(&open("nobody:wrong@").await, "access denied");
    refused_for_good(&open("reader:right@").await, "access denied");
    raw(&subject, &["ACL", "SETUSER", "reader", "+hsetnx"]).await;
    let reader = open("reader:right@").await.expect("it may do what opening takes");
    refused_for_good(&reader.write("k", set(b"x", 1).under(&fence(1))).await, "access denied");
    refused_for_good(&reader.forget("k").await, "access denied");
    raw(&subject, &["CONFIG", "SET", "requirepass", "right"]).await;
    refused_for_good(&open("").await, "access denied");
}

async fn a_server_whose_certificate_is_not_trusted_is_told_so(_: Kind) {
    let server = Options::new().in_memory().tls().start();
    refused_for_good(&RedisStore::open_within(&server.tls_url(), PREFIX, LONG).await, "TLS");
    // A plain-text port never replies to the TLS handshake.
    let url = format!("rediss://{}", server.addr());
    let silent = RedisStore::open_within(&url, PREFIX, std::time::Duration::from_millis(300)).await;
    assert!(in_full(&silent.expect_err("no TLS")).contains("speak TLS?"));
}
