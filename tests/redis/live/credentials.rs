//! Passwords, certificates and primaries that change while a client runs.

use std::assert_matches;
use std::os::unix::fs::symlink;
use std::sync::{Arc, Mutex};
use std::{fs, io};

use redfence::credentials::{Credentials, CredentialsFile, CredentialsFuture, CredentialsProvider};
use redfence::{AcquireError, DistributedLock, LockBuilder, Mode};

use crate::live::setup::{LONG_TTL, NAME, builder, ms};
use crate::live::support::{
    Certificates, DEADLINE, Deadline, Options, Port, RedisServer, eventually_async, live, log,
    require_redis_7,
};

fn single_node_builder(url: String) -> LockBuilder {
    builder([url]).allow_weak_quorum(true)
}

/// Makes the client open a new connection, and waits until it works.
async fn reconnect(node: &RedisServer, locks: &DistributedLock) {
    assert!(node.ask::<u64>(&["CLIENT", "KILL", "USER", "app"]) > 0);
    eventually_async(DEADLINE, async || {
        let report = locks.inspect(NAME).await.expect("a name");
        if report.count(Result::is_ok) > 0 { Ok(()) } else { Err(report) }
    })
    .await;
}

/// Needs CONFIG SET with several settings.
#[live(where_possible = require_redis_7)]
async fn a_lease_survives_the_rotation_of_password_ca_and_client_certificate() {
    let node = Options::new().tls().user("app on >first ~* &* +@all").start();
    let folder = tempfile::tempdir().expect("a folder");
    let password = folder.path().join("password");
    let rotate = |new: &str| {
        let files = Certificates::create(folder.path());
        let [ca, chain, key] =
            [&files.authority, &files.certificate, &files.key].map(|path| path.to_str().expect("UTF-8"));
        node.ask::<()>(&[
            "CONFIG",
            "SET",
            "tls-ca-cert-file",
            ca,
            "tls-cert-file",
            chain,
            "tls-key-file",
            key,
        ]);
        node.ask::<()>(&["ACL", "SETUSER", "app", "resetpass", &format!(">{new}")]);
        fs::write(&password, format!("app\n{new}\n")).expect("written");
        files
    };
    let files = rotate("first");
    node.ask::<()>(&["CONFIG", "SET", "tls-auth-clients", "yes"]);
    let locks = single_node_builder(node.tls_url())
        .credentials(Arc::new(CredentialsFile::open(&password).expect("valid")))
        .tls_authority_file(&files.authority)
        .tls_identity_files(&files.certificate, &files.key)
        .build()
        .expect("a lock");
    let guard = locks.acquire_timeout(NAME, DEADLINE).await.expect("free");
    let old_key = fs::read(&files.key).expect("a key");

    rotate("second,@%41");
    reconnect(&node, &locks).await;
    guard.extend(LONG_TTL).await.expect("held after the rotation");

    let (lines, _log_guard) = log::listen();
    fs::write(&files.key, old_key).expect("written");
    fs::write(&password, "").expect("written");
    reconnect(&node, &locks).await;
    guard.extend(LONG_TTL).await.expect("held despite invalid files");
    assert!(lines.of("previous TLS certificates") > 0 && lines.of("previous credentials") > 0, "{lines:?}");
}

#[live]
async fn a_corrected_password_works_on_the_next_attempt() {
    let node = Options::new().user("app on >first ~* &* +@all").start();
    let (lines, _log_guard) = log::listen();
    let locks = single_node_builder(node.url_as("app", "second")).build().expect("a lock");
    for _ in 0..3 {
        let error = locks.acquire_timeout(NAME, DEADLINE).await.expect_err("a wrong password");
        assert_matches!(error, AcquireError::Unusable { .. });
    }
    node.ask::<()>(&["ACL", "SETUSER", "app", ">second"]);
    drop(locks.acquire_timeout(NAME, DEADLINE).await.expect("the password is right now"));
    assert!(lines.of("cannot connect") == 1 && lines.of("WRONGPASS") > 0, "{lines:?}");
}

/// A provider that has a password only for the stored address.
#[derive(Debug, Default)]
struct OneAddressProvider(Mutex<String>);

impl CredentialsProvider for OneAddressProvider {
    fn credentials<'a>(&'a self, address: &'a str) -> CredentialsFuture<'a> {
        let known = *self.0.lock().expect("not poisoned") == address;
        Box::pin(
            async move { known.then(|| Credentials::new("right")).ok_or_else(|| io::Error::other("sealed")) },
        )
    }
}

#[live]
async fn a_failing_provider_is_reported_and_asked_again() {
    let node = Options::new().password("other").user("app on >right ~* &* +@all").start();
    let provider = Arc::new(OneAddressProvider::default());
    let locks = single_node_builder(node.url_as("app", "overridden"))
        .credentials(provider.clone())
        .build()
        .expect("a lock");
    let error = locks.try_acquire(NAME).await.expect_err("no credentials");
    assert!(error.is_retryable() && error.to_string().contains("cannot get credentials: sealed"), "{error}");
    *provider.0.lock().expect("not poisoned") = node.addr().to_string();
    drop(locks.acquire_timeout(NAME, DEADLINE).await.expect("free"));
}

#[live]
async fn a_server_without_hello_does_not_reveal_the_password() {
    let node = Options::new().config("rename-command", "HELLO HIDDEN").start();
    let locks = single_node_builder(node.url_as("app", "hunter2")).build().expect("a lock");
    let error = format!("{:?}", locks.try_acquire(NAME).await.expect_err("no RESP3"));
    assert!(error.contains("HELLO") && !error.contains("hunter2"), "{error}");
}

#[live]
async fn a_connection_to_a_demoted_primary_is_replaced() {
    for mode in [Mode::Classic, Mode::Fenced] {
        let [old, new] = [(); 2].map(|()| Options::new().unix_socket().start());
        let (folder, unused_port) = (tempfile::tempdir().expect("a folder"), Port::reserve());
        // Like a DNS name, a symlink can change without closing connections.
        let address = folder.path().join("primary");
        let point_to = |server: &RedisServer| {
            let _ = fs::remove_file(&address);
            symlink(server.unix_url().trim_start_matches("redis+unix://"), &address).expect("a link");
        };
        point_to(&old);
        let locks =
            single_node_builder(format!("unix://{}", address.display())).mode(mode).build().expect("a lock");
        assert_eq!(locks.inspect(NAME).await.expect("a name").count(Result::is_ok), 1);
        if mode == Mode::Fenced {
            let other = single_node_builder(old.url()).build().expect("a lock");
            other.acquire_timeout("bootstrap", DEADLINE).await.expect("free").release().await;
        }
        old.ask::<()>(&["REPLICAOF", "127.0.0.1", &unused_port.number().to_string()]);
        point_to(&new);
        assert_eq!(new.calls("hello"), 0);
        let deadline = Deadline::after(DEADLINE);
        while new.calls("hello") == 0 {
            let attempt = locks.try_acquire(NAME).await;
            deadline.check(&attempt);
            tokio::time::sleep(ms(50)).await;
        }
    }
}
