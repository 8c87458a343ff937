//! Invalid settings are rejected before any request is sent.

use std::assert_matches;
use std::time::Duration;

use redfence::DistributedLock;
use redfence::lock::error::{AcquireError, ConfigError};
use redfence::lock::{FirstStart, LockBuilder, Mode};

use crate::backends::service::ServiceKind::{self, Etcd, Postgres, ZooKeeper};
use crate::backends::service::{NAME, ms};
use crate::backends::support::{live, require_nothing};

fn build_error(builder: LockBuilder) -> ConfigError {
    builder.build().map(|_| ()).expect_err("a mistake")
}

#[live(needs = require_nothing)]
async fn one_lock_has_one_back_end() {
    let builder = DistributedLock::builder;
    assert_eq!(build_error(builder()), ConfigError::NoNodes);
    let nodes = ["redis://a:1", "redis://b:1", "redis://c:1"];
    let both = build_error(builder().nodes(nodes).etcd(["http://a:1"]));
    assert_matches!(both, ConfigError::SeveralBackends { .. });
    let both = build_error(builder().etcd(["http://a:1"]).zookeeper("a:1"));
    assert_eq!(both.to_string(), "one lock has one back end, but etcd and ZooKeeper are given");
    let redlock = builder().nodes(nodes).build().expect("a lock");
    assert_eq!(redlock.backend_name(), "redlock");
    let capabilities = redlock.capabilities();
    assert!(capabilities.fair && !capabilities.native_token && !capabilities.fixed_ttl);
    assert!(capabilities.min_ttl < ms(10) && capabilities.extend_by_owner);
}

#[live(needs = require_nothing)]
async fn a_back_end_that_is_not_in_the_build_is_named_with_its_feature() {
    let builder = DistributedLock::builder;
    let cases = [
        (cfg!(feature = "etcd"), "etcd", builder().etcd(["http://127.0.0.1:1"])),
        (cfg!(feature = "zookeeper"), "zookeeper", builder().zookeeper("127.0.0.1:1")),
        (cfg!(feature = "postgres"), "postgres", builder().postgres("postgres://127.0.0.1:1/d")),
    ];
    for (is_compiled, name, builder) in cases {
        match builder.build() {
            Ok(locks) => assert!(is_compiled && locks.backend_name() == name, "{name}"),
            Err(error) => {
                assert!(!is_compiled && matches!(error, ConfigError::NotCompiled { .. }), "{error}");
                assert!(error.to_string().contains(&format!("cargo feature {name:?}")), "{error}");
            }
        }
    }
}

#[live(multi_thread, on = [Etcd, ZooKeeper, Postgres])]
async fn bad_settings_are_typed_errors_and_send_no_request(kind: ServiceKind) {
    // Nothing listens at this address, and no request should be sent.
    let valid = || kind.builder(&["127.0.0.1:1".to_owned()]);
    let builder_for = |address: &str| match kind {
        Etcd => DistributedLock::builder().etcd([address]),
        ZooKeeper => DistributedLock::builder().zookeeper(address),
        Postgres | ServiceKind::PgBouncer => DistributedLock::builder().postgres(address),
    };
    let bad_addresses: &[&str] = match kind {
        Etcd => {
            &["", "a:1", "redis://a:1", "http://", "http://a", "http://a:x", "http://u@a:1", "http://a:1/x"]
        }
        ZooKeeper => &["", ",", "a:x", "a:0", "a:1//x", "a:1/.."],
        Postgres | ServiceKind::PgBouncer => &[
            "",
            "a:1",
            "redis://a:1",
            "postgres://",
            "postgres://a:x/d",
            "postgres://a:1/d?x=1",
            "postgres://a:1/d?pool_size=0",
        ],
    };
    for address in bad_addresses {
        let error = build_error(builder_for(address));
        assert_matches!(error, ConfigError::BadEndpoint { .. }, "{address:?}: {error}");
    }
    assert_matches!(build_error(valid().mode(Mode::Classic)), ConfigError::Unsupported { .. });
    for extreme in [Duration::ZERO, Duration::from_nanos(1), Duration::MAX] {
        assert_matches!(build_error(valid().ttl(extreme)), ConfigError::Ttl(_), "{extreme:?}");
        let out_of_range = [
            valid().node_timeout(extreme),
            valid().backoff(extreme, ms(10)),
            valid().backoff(ms(10), extreme),
            valid().max_hold(extreme),
            valid().extend_interval(extreme),
        ];
        for builder in out_of_range {
            assert_matches!(build_error(builder), ConfigError::OutOfRange { .. }, "{extreme:?}");
        }
    }
    if kind == Etcd {
        let error = build_error(builder_for("http://root:secret@a"));
        assert!(!error.to_string().contains("secret"), "{error}");
        let plain = builder_for("http://a:1").tls_authority("x");
        assert_matches!(build_error(plain), ConfigError::BadEndpoint { .. });
    }

    let locks = valid().build().expect("a lock");
    let empty = locks.try_acquire("").await.expect_err("a mistake");
    assert_eq!(empty, AcquireError::Config(ConfigError::EmptyResource));
    let zero = locks.lock(NAME).ttl(Duration::ZERO).try_acquire().await.expect_err("a mistake");
    assert_eq!(zero, AcquireError::Config(ConfigError::Ttl(Duration::ZERO)));
    assert_matches!(locks.admin().init(FirstStart::default()).await, Err(ConfigError::Unsupported { .. }));
    assert_matches!(locks.admin().join(|_| {}).await, Err(ConfigError::Unsupported { .. }));
    assert_eq!((locks.quorum().nodes(), locks.addresses().len()), (1, 1));
    let capabilities = locks.capabilities();
    assert!(capabilities.fair && capabilities.native_token && capabilities.fixed_ttl);
}
