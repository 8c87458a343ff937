//! The budget for request and response bodies that are held in memory.
//!
//! A limit per body is not enough: many slow clients can each keep a large body in memory, and parsed JSON is
//! much larger than its text. Large bodies are therefore charged to one budget until they are dropped.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody};
use axum::extract::Request;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::Response;
use futures_util::StreamExt;
use hyper::body::{Frame, SizeHint};
use tokio::sync::OwnedSemaphorePermit;
use tokio_util::task::AbortOnDropHandle;

use super::connections::BusyGuard;
use super::problem::Problem;
use crate::service::json_size::JsonTreeSize;

/// The name of the gauge.
pub(super) const BUFFERED_BYTES: &str = "http_server_buffered_bytes";

/// Bodies up to this size are bounded by the number of connections, and are not counted.
pub(super) const MAX_UNCOUNTED_BYTES: usize = 16 << 10;

/// The largest value in a grant. A larger one would take long to encode beside the heartbeats, so it needs a read.
pub(super) const MAX_GRANT_VALUE_BYTES: usize = 256 << 10;

/// How long a client may take to read one large response or event.
const SEND_TIMEOUT: Duration = Duration::from_secs(60);

/// An upload must advance by one of [`UPLOAD_STEPS`] parts of its size in this time. At a lower rate it
/// could not finish within the time limit of a request.
const UPLOAD_STEP_TIMEOUT: Duration = Duration::from_secs(10);
const UPLOAD_STEPS: usize = 16;

/// Set once the body of a request has been read to its end.
#[derive(Clone, Default)]
struct BodyReceived(Arc<AtomicBool>);

/// Adds `Connection: close` to the response if the request's body was not read to its end. Otherwise hyper
/// may close the connection without notice, and a client that has already sent its next request cannot tell
/// whether that request was applied.
pub(super) async fn close_if_unread<F: Future<Output = Response>>(
    mut request: Request,
    respond: impl FnOnce(Request) -> F,
) -> Response {
    if request.body().is_end_stream() {
        return respond(request).await;
    }
    let received = BodyReceived::default();
    request.extensions_mut().insert(received.clone());
    let mut response = respond(request).await;
    if !received.0.load(Ordering::Relaxed) {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

pub(super) struct BufferBudget {
    limit: usize,
    used: AtomicUsize,
}

/// A share of the budget, returned on drop.
pub(super) struct BufferCharge {
    buffers: Arc<BufferBudget>,
    bytes: usize,
}

/// Whether a request body will be parsed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Format {
    Raw,
    Json,
}

impl BufferBudget {
    pub(super) fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self { limit, used: AtomicUsize::new(0) })
    }

    pub(super) fn charge(self: &Arc<Self>) -> BufferCharge {
        BufferCharge { buffers: Arc::clone(self), bytes: 0 }
    }

    /// Fails while the budget is exceeded. That can happen because the response to a request that has taken
    /// effect is sent even if it does not fit.
    pub(super) fn check_overdraft(&self) -> Result<(), Problem> {
        if self.used.load(Ordering::Relaxed) > self.limit { Err(budget_exhausted()) } else { Ok(()) }
    }

    /// Reads a body of at most `max` bytes. One whose declared length does not fit is refused unread.
    pub(super) async fn receive(
        self: &Arc<Self>,
        request: Request,
        max: usize,
        format: Format,
    ) -> Result<(Request, BufferCharge), Problem> {
        let (parts, body) = request.into_parts();
        let mut charge = self.charge();
        let mut reserve = |size: usize| match size > max {
            true => Err(Problem::too_large(format_args!("the body exceeds {max} bytes (see --max-body)"))),
            false => charge.grow_to(size),
        };
        let declared = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
        reserve(declared)?;
        let mut bytes = Vec::with_capacity(declared);
        let mut chunks = body.into_data_stream();
        let mut tree = JsonTreeSize::default();
        let mut step_start = 0;
        let mut step_timeout = pin!(tokio::time::sleep(UPLOAD_STEP_TIMEOUT));
        loop {
            let chunk = tokio::select! {
                biased;
                chunk = chunks.next() => chunk,
                () = &mut step_timeout => return Err(stalled()),
            };
            let Some(chunk) = chunk else { break };
            let chunk = chunk.map_err(|error| Problem::new(StatusCode::BAD_REQUEST, "invalid", error))?;
            reserve(bytes.len() + chunk.len())?;
            bytes.extend_from_slice(&chunk);
            if format == Format::Json {
                tree.scan(&chunk);
            }
            if bytes.len() - step_start >= declared.max(bytes.len()) / UPLOAD_STEPS {
                step_start = bytes.len();
                step_timeout.set(tokio::time::sleep(UPLOAD_STEP_TIMEOUT));
            }
        }
        if let Some(BodyReceived(received)) = parts.extensions.get::<BodyReceived>() {
            received.store(true, Ordering::Relaxed);
        }
        if tree.bytes > self.limit.max(MAX_UNCOUNTED_BYTES) {
            return Err(Problem::too_large("the JSON body has too many elements (see --max-buffered)"));
        }
        charge.grow_to(bytes.len() + tree.bytes)?;
        Ok((Request::from_parts(parts, Body::from(bytes)), charge))
    }
}

impl BufferCharge {
    /// Fails if the budget is used up. If no other body is charged, any size is accepted.
    pub(super) fn grow_to(&mut self, bytes: usize) -> Result<(), Problem> {
        if bytes <= self.bytes.max(MAX_UNCOUNTED_BYTES) {
            return Ok(());
        }
        let more = bytes - self.bytes;
        let BufferBudget { limit, used } = &*self.buffers;
        let add = |used: usize| used.checked_add(more).filter(|sum| sum <= limit || used == self.bytes);
        used.try_update(Ordering::Relaxed, Ordering::Relaxed, add).map_err(|_| budget_exhausted())?;
        metrics::gauge!(BUFFERED_BYTES).increment(more as f64);
        self.bytes = bytes;
        Ok(())
    }

    /// Wraps a response body so that it is counted, and holds `busy` and `permits`, until it is sent.
    pub(super) fn send(
        self,
        body: Body,
        busy: Option<BusyGuard>,
        permits: [Option<OwnedSemaphorePermit>; 2],
    ) -> Body {
        Body::new(ChargedBody {
            body,
            rest: Bytes::new(),
            charge: self,
            timeout: None,
            busy,
            _permits: permits,
        })
    }

    /// Sets the charge, even if that exceeds the budget.
    fn set_unchecked(&mut self, bytes: usize) {
        if bytes != self.bytes {
            self.buffers.used.fetch_add(bytes.wrapping_sub(self.bytes), Ordering::Relaxed);
            metrics::gauge!(BUFFERED_BYTES).increment(bytes as f64 - self.bytes as f64);
            self.bytes = bytes;
        }
    }
}

impl Drop for BufferCharge {
    fn drop(&mut self) {
        self.set_unchecked(0);
    }
}

/// A response body that passes a large frame to hyper in small copies. If hyper got the whole frame, it would
/// drop the body and its charge at once, but keep the bytes until the client reads them.
struct ChargedBody {
    body: Body,
    rest: Bytes,
    charge: BufferCharge,
    timeout: Option<AbortOnDropHandle<()>>,
    busy: Option<BusyGuard>,
    _permits: [Option<OwnedSemaphorePermit>; 2],
}

impl HttpBody for ChargedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let this = self.get_mut();
        if this.rest.is_empty() {
            let Some(frame) = ready!(Pin::new(&mut this.body).poll_frame(context)?) else {
                return Poll::Ready(None);
            };
            let Some(large) = frame.data_ref().filter(|data| data.len() > MAX_UNCOUNTED_BYTES) else {
                return Poll::Ready(Some(Ok(frame)));
            };
            this.rest = large.clone();
            this.charge.set_unchecked(large.len());
            this.timeout = this.busy.as_ref().map(|BusyGuard(connection)| {
                let close = connection.close.clone();
                AbortOnDropHandle::new(tokio::spawn(async move {
                    tokio::time::sleep(SEND_TIMEOUT).await;
                    close.cancel();
                }))
            });
        }
        let piece = Bytes::copy_from_slice(&this.rest.split_to(this.rest.len().min(MAX_UNCOUNTED_BYTES)));
        if this.rest.is_empty() {
            this.rest = Bytes::new();
            this.timeout = None;
            this.charge.set_unchecked(0);
        }
        Poll::Ready(Some(Ok(Frame::data(piece))))
    }

    fn size_hint(&self) -> SizeHint {
        let exact = self.body.size_hint().exact();
        exact.map_or_else(SizeHint::new, |size| SizeHint::with_exact(size + self.rest.len() as u64))
    }
}

fn budget_exhausted() -> Problem {
    Problem::overloaded("buffered bodies (--max-buffered)")
}

fn stalled() -> Problem {
    Problem::new(StatusCode::REQUEST_TIMEOUT, "too_slow", "the body arrived too slowly; nothing was changed")
}

#[cfg(test)]
mod tests {

    use futures_util::stream;

    use super::*;

    /// Uploads chunks, each given as the seconds before it and its size.
    async fn upload(chunks: Vec<(u64, usize)>) -> Result<(), Problem> {
        let chunks = stream::iter(chunks).then(|(pause, size)| async move {
            tokio::time::sleep(Duration::from_secs(pause)).await;
            Ok::<_, !>(vec![0_u8; size])
        });
        let (buffers, request) = (BufferBudget::new(1 << 20), Request::new(Body::from_stream(chunks)));
        let received = buffers.receive(request, 1 << 20, Format::Raw).await.map(drop);
        assert_eq!(buffers.used.load(Ordering::Relaxed), 0);
        received
    }

    #[tokio::test(start_paused = true)]
    async fn an_upload_may_be_slow_but_must_not_stall_or_trickle() {
        assert_eq!(upload(vec![(9, 50_000); 9]).await, Ok(()));
        assert_eq!(upload(vec![(0, 50_000), (11, 50_000)]).await, Err(stalled()));
        assert_eq!(upload(vec![(0, 50_000), (4, 1), (4, 1), (4, 1)]).await, Err(stalled()));
    }
}
