//! Reads the messages on standard input, and answers a request that cannot be parsed.
//!
//! rmcp's own reader drops such a request, and the model would wait for its host's timeout.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::TryFutureExt;
use futures_util::future::BoxFuture;
use rmcp::model::{ClientJsonRpcMessage, RequestId, ServerJsonRpcMessage};
use rmcp::transport::Transport;
use rmcp::transport::async_rw::AsyncRwTransport;
use rmcp::{ErrorData, RoleServer};
use serde::Deserialize;
use serde::de::IgnoredAny;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader, Empty, Stdin, Stdout};

use super::call_size::{MAX_MESSAGE_BYTES, has_too_many_elements};

const READ_BYTES: usize = 64 << 10;

/// How far from the ends of a malformed message its ID is looked for.
const EDGE_BYTES: usize = 256;

const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// rmcp cancels `receive` at any await, so all its progress is kept here.
pub(super) struct Stdio {
    input: BufReader<Stdin>,
    output: AsyncRwTransport<RoleServer, Empty, Stdout>,
    line: Vec<u8>,
    /// Whether the middle of `line` was dropped.
    is_oversized: bool,
    answering: Option<BoxFuture<'static, std::io::Result<()>>>,
    has_missed_reply: Arc<AtomicBool>,
}

impl Stdio {
    /// Sets `has_missed_reply` if a message cannot be written.
    pub(super) fn new(has_missed_reply: Arc<AtomicBool>) -> Self {
        let (input, output) = rmcp::transport::stdio();
        Self {
            input: BufReader::with_capacity(READ_BYTES, input),
            output: AsyncRwTransport::new_server(tokio::io::empty(), output),
            line: Vec::new(),
            is_oversized: false,
            answering: None,
            has_missed_reply,
        }
    }

    /// Completes `line`. `None` at the end of the input.
    async fn read_line(&mut self) -> Option<()> {
        while !self.line.ends_with(b"\n") {
            let mut part = (&mut self.input).take(READ_BYTES as u64);
            if part.read_until(b'\n', &mut self.line).await.ok()? == 0 {
                return None;
            }
            if self.line.len() > MAX_MESSAGE_BYTES {
                self.line.drain(EDGE_BYTES..self.line.len() - EDGE_BYTES);
                self.is_oversized = true;
            }
        }
        Some(())
    }
}

impl Transport<RoleServer> for Stdio {
    type Error = std::io::Error;

    fn send(
        &mut self,
        message: ServerJsonRpcMessage,
    ) -> impl Future<Output = std::io::Result<()>> + Send + 'static {
        let has_missed_reply = Arc::clone(&self.has_missed_reply);
        self.output.send(message).inspect_err(move |_| has_missed_reply.store(true, Ordering::Relaxed))
    }

    async fn receive(&mut self) -> Option<ClientJsonRpcMessage> {
        loop {
            if let Some(answering) = &mut self.answering {
                let sent = answering.await;
                self.answering = None;
                sent.ok()?;
            }
            self.read_line().await?;
            let line = std::mem::take(&mut self.line);
            let line = line.trim_prefix(BYTE_ORDER_MARK);
            let answer = if std::mem::take(&mut self.is_oversized) {
                answer_oversized(&format!("more than {MAX_MESSAGE_BYTES} bytes"), line)
            } else if has_too_many_elements(line) {
                answer_oversized("too many elements", line)
            } else {
                match serde_json::from_slice(line) {
                    Ok(message) => return Some(message),
                    Err(error) => answer_malformed(line, &error),
                }
            };
            if let Some(answer) = answer {
                self.answering = Some(Box::pin(self.output.send(answer)));
            }
        }
    }

    async fn close(&mut self) -> std::io::Result<()> {
        self.output.close().await
    }
}

/// What a message says about itself. Parsing it skips the parameters without decoding them.
#[derive(Deserialize)]
struct Envelope {
    id: Option<RequestId>,
    method: Option<IgnoredAny>,
}

fn answer_oversized(excess: &str, line: &[u8]) -> Option<ServerJsonRpcMessage> {
    let problem = format!("The message has {excess}. This call did nothing. Send less.");
    Some(ServerJsonRpcMessage::error(ErrorData::invalid_request(problem, None), Some(id_near_edge(line)?)))
}

/// `None` for a notification, and for a text that may be an echo of an earlier answer.
fn answer_malformed(line: &[u8], error: &serde_json::Error) -> Option<ServerJsonRpcMessage> {
    let envelope = serde_json::from_str::<Envelope>(&String::from_utf8_lossy(line));
    if error.is_data() {
        let id = match envelope {
            Ok(Envelope { id: None, method: Some(_) }) => return None,
            Ok(Envelope { id, method: Some(_) }) => id,
            _ => None,
        };
        return Some(ServerJsonRpcMessage::error(ErrorData::invalid_request("Invalid request", None), id));
    }
    let id = match envelope {
        Ok(Envelope { id, method }) => method.and(id)?,
        Err(_) => id_near_edge(line)?,
    };
    let cause = error.to_string();
    let advice = if cause.contains("hex escape") {
        "A text has half of a surrogate pair, such as an emoji that was cut. Remove that \\u escape"
    } else {
        "Correct it"
    };
    let problem =
        format!("The message is not valid JSON ({cause}). This call did nothing. {advice}, and call again.");
    Some(ServerJsonRpcMessage::error(ErrorData::parse_error(problem, None), Some(id)))
}

/// The ID of a request that is no JSON as a whole. Clients write it before or after the parameters.
fn id_near_edge(line: &[u8]) -> Option<RequestId> {
    let head = String::from_utf8_lossy(&line[..line.len().min(EDGE_BYTES)]);
    let tail = String::from_utf8_lossy(&line[line.len().saturating_sub(EDGE_BYTES)..]);
    if !head.contains("\"method\"") && !tail.contains("\"method\"") {
        return None;
    }
    let before_parameters = head.split("\"params\"").next()?;
    let (_, rest) = before_parameters.split_once("\"id\"").or_else(|| tail.rsplit_once("\"id\""))?;
    let value = rest.trim_start().strip_prefix(':')?;
    serde_json::Deserializer::from_str(value).into_iter().next()?.ok()
}
