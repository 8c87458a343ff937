//! A Redis proxy that keeps client connections open while its server restarts. Pending requests fail, and
//! later ones reach the new incarnation on the same connection.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use redis_protocol::resp2::decode::decode_bytes_mut as decode_request;
use redis_protocol::resp2::types::{BytesFrame as Request, Resp2Frame as _};
use redis_protocol::resp3::decode::complete::decode_bytes_mut as decode_reply;
use redis_protocol::resp3::types::BytesFrame as Reply;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Selects RESP3, as the redfence client does.
const HELLO: &[u8] = b"*2\r\n$5\r\nHELLO\r\n$1\r\n3\r\n";

const SERVER_GONE_ERROR: &[u8] = b"-ERR the server behind this proxy has ended\r\n";

/// Serves one client until it disconnects.
pub(super) async fn serve(mut client: TcpStream, target: SocketAddr) -> std::io::Result<()> {
    let (mut requests, mut replies) = (BytesMut::new(), BytesMut::new());
    loop {
        let mut server = connect(target).await;
        let mut unanswered = 0_u64;
        let lost_replies = loop {
            while let Some((bytes, expected_replies)) = next_request(&mut requests)? {
                unanswered += expected_replies;
                if server.write_all(&bytes).await.is_err() {
                    break;
                }
            }
            tokio::select! {
                read = client.read_buf(&mut requests) => if read? == 0 { return Ok(()) },
                read = server.read_buf(&mut replies) => match read {
                    Ok(1..) => while let Some((frame, _, bytes)) =
                        decode_reply(&mut replies).map_err(to_io_error)?
                    {
                        unanswered -= u64::from(!matches!(frame, Reply::Push { .. })).min(unanswered);
                        client.write_all(&bytes).await?;
                    },
                    _ => break unanswered,
                },
            }
        };
        replies.clear();
        for _ in 0..lost_replies {
            client.write_all(SERVER_GONE_ERROR).await?;
        }
    }
}

/// Retries until the server accepts a connection and the handshake.
async fn connect(target: SocketAddr) -> TcpStream {
    loop {
        if let Ok(server) = handshake(target).await {
            return server;
        }
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

async fn handshake(target: SocketAddr) -> std::io::Result<TcpStream> {
    let mut server = TcpStream::connect(target).await?;
    server.set_nodelay(true)?;
    server.write_all(HELLO).await?;
    let mut replies = BytesMut::new();
    while decode_reply(&mut replies).map_err(to_io_error)?.is_none() {
        if server.read_buf(&mut replies).await? == 0 {
            return Err(std::io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(server)
}

/// Removes a complete request from the buffer, and returns it with the number of replies to expect.
/// `SUBSCRIBE` and its relatives expect none, because RESP3 confirms them with push messages.
fn next_request(requests: &mut BytesMut) -> std::io::Result<Option<(Bytes, u64)>> {
    let Some((frame, _, bytes)) = decode_request(requests).map_err(to_io_error)? else {
        return Ok(None);
    };
    let name = match &frame {
        Request::Array(arguments) => arguments.first().and_then(Request::as_bytes).unwrap_or_default(),
        _ => b"",
    };
    let is_subscription = name.to_ascii_uppercase().ends_with(b"SUBSCRIBE");
    Ok(Some((bytes, u64::from(!is_subscription))))
}

fn to_io_error(error: redis_protocol::error::RedisProtocolError) -> std::io::Error {
    std::io::Error::other(error.to_string())
}
