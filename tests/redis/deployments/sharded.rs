//! A service that hides its shards behind one address, and refuses a script with keys of several hash slots.

use std::net::SocketAddr;

use redfence::memory::{Change, RedisStore, Store};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

use crate::deployments::setup::builder;
use crate::deployments::support::{DEADLINE, Options, RedisServer, live};

const REFUSAL: &str = "return {err = \"CROSSSLOT Keys in request don't hash to the same slot\"}";

async fn sharded_endpoint(server: &RedisServer) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address");
    let server = server.addr();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(relay(client, server));
        }
    });
    address
}

async fn relay(client: TcpStream, server: SocketAddr) -> Option<()> {
    let (from_client, mut to_client) = client.into_split();
    let (mut from_server, mut to_server) = TcpStream::connect(server).await.ok()?.into_split();
    tokio::spawn(async move { tokio::io::copy(&mut from_server, &mut to_client).await });
    let mut requests = BufReader::new(from_client);
    loop {
        let mut words = Vec::new();
        for _ in 0..read_length(&mut requests).await? {
            let mut word = vec![0; read_length(&mut requests).await? + 2];
            requests.read_exact(&mut word).await.ok()?;
            word.truncate(word.len() - 2);
            words.push(word);
        }
        let request = match crosses_slots(&words) {
            true => redis::cmd("EVAL").arg(REFUSAL).arg(0).get_packed_command(),
            false => redis::Cmd::new().arg(&words[..]).get_packed_command(),
        };
        to_server.write_all(&request).await.ok()?;
    }
}

async fn read_length(requests: &mut (impl AsyncBufReadExt + Unpin)) -> Option<usize> {
    let mut line = String::new();
    requests.read_line(&mut line).await.ok()?;
    line.get(1..)?.trim_end().parse().ok()
}

fn crosses_slots(words: &[Vec<u8>]) -> bool {
    if !words[0].starts_with(b"EVAL") {
        return false;
    }
    let count: usize = String::from_utf8_lossy(&words[2]).parse().expect("the number of keys");
    let tag = |key: &Vec<u8>| {
        let key = String::from_utf8_lossy(key);
        redfence_proto::node::namespace::hash_tag(&key).unwrap_or(&key).to_owned()
    };
    words[3..3 + count].iter().map(tag).collect::<std::collections::BTreeSet<_>>().len() > 1
}

#[live(multi_thread)]
async fn every_error_names_the_namespace_that_works() {
    let server = Options::new().start();
    let address = sharded_endpoint(&server).await;
    let url = format!("redis://{address}");
    for url in [url.clone(), format!("redis+cluster://{address}")] {
        let locks = builder(&url).allow_weak_quorum(true).build().expect("a lock");
        let error = locks.acquire_timeout("job", DEADLINE).await.expect_err("refused");
        assert!(error.to_string().contains("--namespace '{app}:'"), "{error}");
    }
    let error = RedisStore::open(&url, "memory:").await.expect_err("refused");
    assert!(error.with_causes().contains("--namespace '{app}:'"), "{error:?}");

    let locks = builder(&url).allow_weak_quorum(true).namespace("{app}:").build().expect("a lock");
    locks.acquire_timeout("job", DEADLINE).await.expect("free").release().await;
    let store = RedisStore::open(&url, "{app}:memory:").await.expect("the store opens");
    store.write("plan", Change::set(b"draft")).await.expect("written");
}
