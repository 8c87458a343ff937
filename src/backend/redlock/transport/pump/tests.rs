use std::future::poll_fn;
use std::sync::{Arc, Mutex};

use redis::ErrorKind;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

use super::*;
use crate::lease::clock::{Clock, RuntimeClock, until};

/// A connection, the server's end of it, and the push messages that it has received.
fn connected(stall: Duration) -> (Connection, DuplexStream, Arc<Mutex<Vec<PushKind>>>) {
    let (ours, theirs) = duplex(64);
    let pushes = Arc::<Mutex<Vec<_>>>::default();
    let on_push = {
        let pushes = Arc::clone(&pushes);
        move |push: PushInfo| pushes.lock().unwrap().push(push.kind)
    };
    let clock = RuntimeClock::start();
    let connection = Connection::new(clock.clone(), Default::default(), None);
    tokio::spawn(host(Pump::new(connection.clone(), Box::new(ours), stall, on_push), clock));
    (connection, theirs, pushes)
}

async fn host(mut pump: Pump, clock: Arc<RuntimeClock>) {
    while !pump.is_over() {
        let deadline = pump.deadline();
        let changed = poll_fn(|context| {
            pump.read(context);
            pump.expire(clock.now());
            pump.write(context);
            if pump.is_over() || pump.deadline() != deadline { Poll::Ready(()) } else { Poll::Pending }
        });
        tokio::select! {
            biased;
            () = changed => {}
            () = until(&*clock, deadline) => {}
        }
    }
}

const NO_STALL_TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::test]
async fn replies_stay_in_order_across_partial_reads_and_pushes() {
    let (connection, mut node, pushes) = connected(NO_STALL_TIMEOUT);
    let asked = async {
        tokio::join!(
            connection.execute(b"one"),
            connection.execute_all(b"two,three", 2),
            connection.execute(b"four")
        )
    };
    let replies =
        ":1\r\n>3\r\n$7\r\nmessage\r\n$1\r\nc\r\n$1\r\nm\r\n$3\r\ntwo\r\n-NOPERM no\r\n%1\r\n+a\r\n:4\r\n";
    let answering = async {
        let mut read = [0; 16];
        node.read_exact(&mut read).await.unwrap();
        assert_eq!(&read, b"onetwo,threefour");
        for byte in replies.bytes() {
            node.write_all(&[byte]).await.unwrap();
            tokio::task::yield_now().await;
        }
    };
    let ((one, two, four), ()) = tokio::join!(asked, answering);
    assert_eq!(one.unwrap(), Value::Int(1));
    let two = two.unwrap();
    assert_eq!(two[0], Value::BulkString(b"two".to_vec()));
    assert_eq!(two[1].clone().extract_error().unwrap_err().code(), Some("NOPERM"));
    assert_eq!(four.unwrap(), Value::Map(vec![(Value::SimpleString("a".to_owned()), Value::Int(4))]));
    assert_eq!(*pushes.lock().unwrap(), [PushKind::Message]);
}

#[tokio::test]
async fn attributes_are_skipped_before_pushes_replies_and_elements() {
    let (connection, mut node, pushes) = connected(NO_STALL_TIMEOUT);
    let reply = connection.queue_one(b"one");
    let replies = "@>3\r\n+message\r\n+c\r\n+m\r\n@*2\r\n:1\r\n@:2\r\n".replace('@', "|1\r\n+ttl\r\n:9\r\n");
    node.write_all(replies.as_bytes()).await.unwrap();
    assert_eq!(reply.await.unwrap(), Value::Array(vec![Value::Int(1), Value::Int(2)]));
    assert_eq!(*pushes.lock().unwrap(), [PushKind::Message]);
}

#[tokio::test]
async fn a_pending_request_fails_with_the_connections_error() {
    let (connection, node, pushes) = connected(NO_STALL_TIMEOUT);
    drop(node);
    let closed = connection.execute(b"anything").await.unwrap_err();
    assert!(closed.is_connection_dropped() && connection.has_ended(), "{closed}");
    assert_eq!(*pushes.lock().unwrap(), [PushKind::Disconnection]);

    let (connection, mut node, _) = connected(NO_STALL_TIMEOUT);
    node.write_all(b"HTTP/1.1 400 Bad Request\r\n").await.unwrap();
    let unexpected_reply = connection.execute(b"anything").await.unwrap_err();
    assert!(
        unexpected_reply.kind() == ErrorKind::Parse && unexpected_reply.is_unrecoverable_error(),
        "{unexpected_reply}"
    );

    let (connection, _node, _) = connected(Duration::from_millis(20));
    let (first, second) = tokio::join!(connection.execute(b"one"), connection.execute(b"two"));
    assert!(first.unwrap_err().is_timeout() && second.unwrap_err().is_timeout());
    assert!(connection.execute(b"three").await.unwrap_err().is_timeout(), "it is over");
}

#[tokio::test(start_paused = true)]
async fn a_resumed_node_answers_the_requests_that_have_not_timed_out() {
    let (connection, mut node, pushes) = connected(Duration::from_millis(300));
    let late = async {
        tokio::time::sleep(Duration::from_millis(200)).await;
        connection.execute(b"late").await
    };
    let stalled_node = async {
        while !connection.has_ended() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert!(connection.execute(b"new").await.unwrap_err().is_timeout(), "nobody else asks here");
        node.write_all(b":1\r\n:2\r\n").await.unwrap();
        // The task ends when nobody waits.
        let mut read = Vec::new();
        node.read_to_end(&mut read).await.unwrap();
        assert_eq!(read, b"earlylate");
    };
    let (early, late, ()) = tokio::join!(connection.execute(b"early"), late, stalled_node);
    assert!(early.unwrap_err().is_timeout());
    assert_eq!(late.unwrap(), Value::Int(2));
    assert_eq!(*pushes.lock().unwrap(), [PushKind::Disconnection], "once");
}

#[tokio::test(start_paused = true)]
async fn the_host_gets_one_reply_for_each_of_its_commands_in_their_order() {
    let ((ours, mut node), second) = (duplex(64), Duration::from_secs(1));
    let connection =
        Connection::new(Arc::<crate::lease::clock::SystemClock>::default(), Default::default(), None);
    let mut pump = Pump::new(connection.clone(), Box::new(ours), second, |_| {});
    let context = &mut Context::from_waker(std::task::Waker::noop());
    pump.send(b"a", 1, Timestamp::ORIGIN);
    let caller = connection.queue_one(b"b");
    pump.send(b"cde", 3, Timestamp::ORIGIN + second);
    pump.write(context);
    assert_eq!(pump.deadline(), Some(Timestamp::ORIGIN + second));
    // The first command times out, its reply comes late, and the node closes before the last.
    pump.expire(Timestamp::ORIGIN + second);
    node.write_all(b":1\r\n:2\r\n:3\r\n:4\r\n").await.unwrap();
    drop(node);
    pump.read(context);
    let replies: Vec<_> = pump.replies.drain(..).map(Result::ok).collect();
    assert_eq!(replies, [None, Some(Value::Int(3)), Some(Value::Int(4)), None]);
    assert_eq!((caller.await, pump.is_over()), (Ok(Value::Int(2)), true));
}
