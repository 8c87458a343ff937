//! An etcd password that looks percent-encoded. 0.2.0 did not decode the credentials in a URL.

use std::assert_matches;
use std::sync::Arc;

use redfence::DistributedLock;
use redfence::credentials::{Credentials, CredentialsFile};
use redfence::lock::error::AcquireError;

use crate::backends::service::ServiceKind::{self, Etcd};
use crate::backends::service::{NAME, TTL, acquire, release};
use crate::backends::support::{EtcdCluster, SHORT_DEADLINE, live};

#[live(multi_thread, on = [Etcd])]
async fn a_password_outside_the_url_is_not_decoded(_: ServiceKind) {
    let etcd = EtcdCluster::start(1);
    let url = etcd.urls().remove(0);
    let mut admin = etcd_client::Client::connect([&url], None).await.expect("a client");
    admin.user_add("root", "p%41ss", None).await.expect("a user");
    admin.user_grant_role("root", "root").await.expect("a role");
    admin.auth_enable().await.expect("authentication is on");
    let with_password = |password: &str| {
        let url = url.replace("://", &format!("://root:{password}@"));
        DistributedLock::builder().etcd([url]).ttl(TTL).node_timeout(SHORT_DEADLINE)
    };

    let decoded = with_password("p%41ss")
        .build()
        .expect("a lock")
        .acquire_timeout(NAME, SHORT_DEADLINE)
        .await
        .map(drop);
    assert_matches!(decoded, Err(AcquireError::Unusable { .. }));
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, "p%41ss\n").expect("written");
    for builder in [
        with_password("p%2541ss"),
        with_password("p%41ss").credentials(Arc::new(Credentials::new("p%41ss"))),
        with_password("p%41ss").credentials(Arc::new(CredentialsFile::open(file.path()).expect("valid"))),
    ] {
        let locks = builder.build().expect("a lock");
        release(acquire(&locks).await).await;
    }
}
