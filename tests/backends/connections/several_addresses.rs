//! One name for several members, as a headless service or round-robin DNS has.

use std::time::Duration;

use redfence::DistributedLock;
use redfence_testing::{DEADLINE, EtcdCluster, Proxy, ZooKeeperEnsemble, live};

use super::deployment::BackendKind::{self, Etcd, ZooKeeper};
use super::resolver;

/// Two addresses stand for two members. A silent one still accepts connections, as a frozen process does.
#[live(multi_thread, on = [Etcd], long_on = [ZooKeeper])]
async fn a_silent_member_of_a_name_fails_no_call(kind: BackendKind) {
    let etcd = (kind == Etcd).then(|| EtcdCluster::start(1));
    let zookeeper = (kind == ZooKeeper).then(|| ZooKeeperEnsemble::start(1));
    let members = etcd.as_deref().or(zookeeper.as_deref()).expect("one of them");
    let server = members.addresses().next().expect("a member");
    let first = Proxy::to(server);
    let second = first.twin(server);
    let port = first.addr().port();
    let name = format!("members-{port}.test");
    let client = || {
        let builder = DistributedLock::builder().node_timeout(Duration::from_secs(4));
        let builder = match kind {
            Etcd => builder.etcd([format!("http://{name}:{port}")]),
            _ => builder.zookeeper(format!("{name}:{port}")),
        };
        builder.build().expect("a lock")
    };
    for (silent, healthy) in [(&first, &second), (&second, &first)] {
        resolver::point_to_both(&name, [silent.addr().ip(), healthy.addr().ip()]);
        let running = client();
        running.acquire_timeout("warm", DEADLINE).await.expect("free").release().await;
        assert_eq!(running.admin().member_addresses(redfence_proto::NodeId::new(0)).await.len(), 2);
        silent.hold_requests();
        for (number, locks) in [running, client(), client()].iter().enumerate() {
            let lock_name = format!("{}-{number}", silent.addr().ip());
            locks.try_acquire(&lock_name).await.expect("another member answers").keep();
        }
        silent.pass();
    }
}
