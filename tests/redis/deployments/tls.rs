//! Locks and stores accept the same certificates.

use std::assert_matches;

use redfence::memory::{Change, StoreError, StoreOptions, StoreUrl};

use crate::deployments::setup::{blocking, builder, permanent_error};
use crate::deployments::support::{
    Certificates, DEADLINE, Issued, Options, RedisServer, Restart, live, wait_until,
};

/// Restarts the server with this certificate and more configuration.
fn restart_with_certificate(server: &RedisServer, authority: &Issued, certificate: &Issued, config: &str) {
    server.kill();
    Certificates::write(server.certificates().authority.parent().expect("a folder"), authority, certificate);
    server.append_config(config);
    server.restart(Restart::KeepData);
}

async fn write(url: &str, options: &StoreOptions) -> Result<(), StoreError> {
    let store = url.parse::<StoreUrl>()?.open_with("memory:", options).await?;
    store.write("k", Change::set(b"v")).await.map(drop)
}

#[live(multi_thread)]
async fn a_self_signed_certificate_and_a_client_certificate_serve_lock_and_store() {
    let (server, certificate) = (Options::new().tls().start(), Issued::authority("localhost", &[]));
    restart_with_certificate(&server, &certificate, &certificate, "tls-auth-clients yes");
    let (url, files) = (server.tls_url().replace("127.0.0.1", "localhost"), server.certificates());

    let locks = builder(&url).allow_weak_quorum(true).tls_authority_file(&files.authority);
    let locks = locks.tls_identity_files(&files.certificate, &files.key).build().expect("a lock");
    locks.acquire_timeout("x", DEADLINE).await.expect("free").release().await;

    let trusting = StoreOptions::default().tls_authority_file(&files.authority);
    let complete = trusting.clone().tls_identity_files(&files.certificate, &files.key);
    write(&url, &complete).await.expect("written");
    let distrusting = StoreOptions::default().tls_identity_files(&files.certificate, &files.key);
    for (url, options) in [(&url, &trusting), (&url, &distrusting), (&server.tls_url(), &complete)] {
        let error = write(url, options).await.expect_err("refused");
        assert_matches!(error, StoreError::Tls { .. });
    }
    let unreadable = StoreOptions::default().tls_authority("no certificate");
    for (url, options, expected) in [
        (server.url(), &complete, "must begin with rediss"),
        (format!("{url}/#insecure"), &complete, "remove #insecure"),
        (url, &unreadable, "holds no certificate"),
    ] {
        let error = write(&url, options).await.expect_err("refused");
        assert_matches!(&error, StoreError::Address { problem } if problem.contains(expected));
    }
}

#[live(multi_thread)]
async fn a_store_reads_its_certificates_again_when_it_reconnects() {
    let server = Options::new().tls().start();
    let options = StoreOptions::default().tls_authority_file(&server.certificates().authority);
    let url: StoreUrl = server.tls_url().parse().expect("a URL");
    let store = url.open_with("memory:", &options).await.expect("a store");

    let successor = Issued::authority("successor", &[]);
    blocking(|| restart_with_certificate(&server, &successor, &successor.sign("server", &["127.0.0.1"]), ""));
    // The first request may still use the dead connection, and fail.
    let _ = store.ready().await;
    store.write("k", Change::set(b"v")).await.expect("written");
}

#[live(multi_thread)]
async fn members_that_report_addresses_are_verified_by_the_name_in_the_url() {
    let authority = Issued::authority("authority", &[]);
    let [right_name, wrong_name] =
        ["localhost", "other.example"].map(|name| authority.sign("server", &[name]));

    let shard = Options::new().tls().cluster().start();
    restart_with_certificate(
        &shard,
        &authority,
        &right_name,
        "tls-cluster yes\ncluster-announce-ip 127.0.0.1",
    );
    let slots: Vec<u16> = (0..16_384).collect();
    redis::cmd("CLUSTER").arg("ADDSLOTS").arg(slots).exec(&mut shard.connection()).expect("free slots");

    let primary = Options::new().tls().start();
    restart_with_certificate(&primary, &authority, &right_name, "");
    let address = primary.tls_url().trim_start_matches("rediss://").parse().expect("an address");
    let sentinel = Options::new().sentinel("main", address, 1).tls().start();
    restart_with_certificate(&sentinel, &authority, &right_name, "tls-replication yes");
    blocking(|| {
        wait_until(DEADLINE, || shard.ask::<String>(&["CLUSTER", "INFO"]).contains("cluster_state:ok"))
    });

    let trusted = &primary.certificates().authority;
    let options = StoreOptions::default().tls_authority_file(trusted);
    let by_address = [
        shard.tls_url().replace("rediss", "rediss+cluster"),
        sentinel.tls_url().replace("rediss", "rediss+sentinel") + "/main",
    ];
    let by_name = by_address.clone().map(|url| url.replace("127.0.0.1", "localhost"));
    for url in &by_name {
        let locks = builder(url).tls_authority_file(trusted).build().expect("a lock");
        locks.acquire_timeout("x", DEADLINE).await.expect("free").release().await;
        write(url, &options).await.expect("written");
    }

    restart_with_certificate(&primary, &authority, &wrong_name, "");
    for url in by_address.iter().chain(&by_name[1..]) {
        let error = permanent_error(builder(url).tls_authority_file(trusted)).await;
        assert!(error.contains("not valid for name"), "{url}: {error}");
        assert_matches!(write(url, &options).await, Err(StoreError::Tls { .. }), "{url}");
    }
}
