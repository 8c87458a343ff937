//! One connection, over any byte stream.

use std::io;
use std::mem::DropGuard;

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::bus::{MAX_BACKLOG, Message};
use super::reply::{ErrorReply, Reply};
use super::request::{ProtocolError, RequestParser};
use super::session::Session;
use super::{EmbeddedNode, commands};

/// Reading from a connection pauses while this many bytes of replies are unsent.
const MAX_UNSENT_BYTES: usize = 16 * 1024 * 1024;

/// The buffer space that is reserved for each read.
const READ_SIZE: usize = 16 * 1024;

/// A connection's unparsed input and unsent output.
#[derive(Default)]
struct Buffers {
    input: BytesMut,
    requests: RequestParser,
    output: BytesMut,
}

impl EmbeddedNode {
    /// Serves one connection until it closes. The future may be dropped at any time.
    pub async fn serve<S>(&self, stream: S) -> io::Result<()>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        serve(self, stream, &self.stop).await
    }
}

/// Serves requests until the stream ends, the client quits, the node restarts, or `stop` is cancelled.
pub(crate) async fn serve<S>(node: &EmbeddedNode, stream: S, stop: &CancellationToken) -> io::Result<()>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let (sender, mut messages) = mpsc::channel(MAX_BACKLOG);
    let kill = stop.child_token();
    let session = node.open_session(sender, kill.clone());
    // Unregister the connection and its subscriptions also if this future is dropped.
    let mut session = DropGuard::new(session, |mut session| node.state().close_session(&mut session));
    let mut buffers = Buffers::default();
    let (mut reader, mut writer) = tokio::io::split(stream);
    loop {
        let Buffers { input, output, .. } = &mut buffers;
        let has_output = !output.is_empty();
        if session.closing && !has_output {
            return writer.shutdown().await;
        }
        let has_capacity = output.len() < MAX_UNSENT_BYTES;
        input.reserve(READ_SIZE);
        tokio::select! {
            biased;
            () = kill.cancelled() => return Ok(()),
            sent = writer.write_buf(output), if has_output => match sent? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                _ if output.is_empty() => writer.flush().await?,
                _ => {}
            },
            Some(message) = messages.recv(), if has_capacity => {
                deliver(&session, message, &mut messages, output)?;
                node.sync_log().await?;
            }
            received = reader.read_buf(input), if has_capacity && !session.closing => {
                if received? == 0 {
                    return Ok(());
                }
                execute_requests(node, &mut session, &mut buffers)?;
                node.sync_log().await?;
            }
        }
    }
}

fn encode(reply: Reply, session: &Session, output: &mut BytesMut) -> io::Result<()> {
    reply.encode(session.resp, output).map_err(|error| io::Error::other(error.to_string()))
}

/// Queues one published message and those right behind it.
fn deliver(
    session: &Session,
    first: Message,
    more: &mut mpsc::Receiver<Message>,
    output: &mut BytesMut,
) -> io::Result<()> {
    let mut next = Some(first);
    while let Some(message) = next {
        encode(message.into_reply(), session, output)?;
        next = if output.len() < MAX_UNSENT_BYTES { more.try_recv().ok() } else { None };
    }
    Ok(())
}

/// Executes every complete request in the input, holding the node's mutex throughout.
fn execute_requests(node: &EmbeddedNode, session: &mut Session, buffers: &mut Buffers) -> io::Result<()> {
    let mut state = node.state();
    while !session.closing {
        match buffers.requests.next(&mut buffers.input) {
            Ok(None) => break,
            Ok(Some(args)) => {
                state.keyspace.begin(node.now());
                let reply = commands::dispatch(&mut state, session, &args);
                node.log(&mut state)?;
                node.compact(&state);
                encode(reply, session, &mut buffers.output)?;
            }
            Err(ProtocolError(text)) => {
                session.closing = true;
                let fault = ErrorReply::from(format!("ERR Protocol error: {text}"));
                encode(Reply::Error(fault), session, &mut buffers.output)?;
            }
        }
    }
    Ok(())
}
