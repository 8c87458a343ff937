//! The budget for request and response bodies that are held in memory.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody};
use axum::extract::Request;
use axum::http::{HeaderValue, StatusCode, header};
use axum::middleware::Next;
use axum::response::Response;
use futures_util::StreamExt;
use hyper::body::{Frame, SizeHint};
use tokio::sync::OwnedSemaphorePermit;
use tokio_util::task::AbortOnDropHandle;

use super::connections::Busy;
use super::problem::Problem;

/// The name of the gauge.
pub(super) const BUFFERED_BYTES: &str = "http_server_buffered_bytes";

/// Bodies up to this size are bounded by the number of connections, and are not counted.
pub(super) const SMALL: usize = 16 << 10;

/// How long a client may take to read one large response or event.
const SEND_TIMEOUT: Duration = Duration::from_secs(60);

/// An upload must advance by one of [`UPLOAD_STEPS`] parts of its size in this time. At a lower rate it
/// could not finish within the time limit of a request.
const UPLOAD_STEP_TIMEOUT: Duration = Duration::from_secs(10);
const UPLOAD_STEPS: usize = 16;

/// Set once the body of a request has been read to its end.
#[derive(Clone, Default)]
struct Received(Arc<AtomicBool>);

/// After a request with an unread body, hyper may close the connection without saying so. A client that
/// has already sent its next request on it cannot tell whether that one was applied.
pub(super) async fn close_if_unread(mut request: Request, next: Next) -> Response {
    if request.body().is_end_stream() {
        return next.run(request).await;
    }
    let received = Received::default();
    request.extensions_mut().insert(received.clone());
    let mut response = next.run(request).await;
    if !received.0.load(Ordering::Relaxed) {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

pub(super) struct Buffers {
    limit: usize,
    used: AtomicUsize,
}

/// A share of the budget, returned on drop.
pub(super) struct Charge {
    buffers: Arc<Buffers>,
    bytes: usize,
}

/// Whether a request body will be parsed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Format {
    Raw,
    Json,
}

impl Buffers {
    pub(super) fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self { limit, used: AtomicUsize::new(0) })
    }

    pub(super) fn charge(self: &Arc<Self>) -> Charge {
        Charge { buffers: Arc::clone(self), bytes: 0 }
    }

    /// Fails while responses that could not be withheld exceed the budget.
    pub(super) fn check_overdraft(&self) -> Result<(), Problem> {
        if self.used.load(Ordering::Relaxed) > self.limit { Err(full()) } else { Ok(()) }
    }

    /// Reads a body of at most `max` bytes. One whose declared length does not fit is refused unread.
    pub(super) async fn receive(
        self: &Arc<Self>,
        request: Request,
        max: usize,
        format: Format,
    ) -> Result<(Request, Charge), Problem> {
        let (parts, body) = request.into_parts();
        let mut charge = self.charge();
        let mut make_room = |size: usize| match size > max {
            true => Err(Problem::too_large(format_args!("the body exceeds {max} bytes (see --max-body)"))),
            false => charge.grow_to(size),
        };
        let declared = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
        make_room(declared)?;
        let (mut bytes, mut chunks) = (Vec::with_capacity(declared), body.into_data_stream());
        let (mut tree, mut step_start) = (TreeSize::default(), 0);
        let mut step_timeout = pin!(tokio::time::sleep(UPLOAD_STEP_TIMEOUT));
        loop {
            let chunk = tokio::select! {
                biased;
                chunk = chunks.next() => chunk,
                () = &mut step_timeout => return Err(stalled()),
            };
            let Some(chunk) = chunk else { break };
            let chunk = chunk.map_err(|error| Problem::new(StatusCode::BAD_REQUEST, "invalid", error))?;
            make_room(bytes.len() + chunk.len())?;
            bytes.extend_from_slice(&chunk);
            if format == Format::Json {
                tree.scan(&chunk);
            }
            if bytes.len() - step_start >= declared.max(bytes.len()) / UPLOAD_STEPS {
                step_start = bytes.len();
                step_timeout.set(tokio::time::sleep(UPLOAD_STEP_TIMEOUT));
            }
        }
        if let Some(Received(received)) = parts.extensions.get::<Received>() {
            received.store(true, Ordering::Relaxed);
        }
        if tree.bytes > self.limit.max(SMALL) {
            return Err(Problem::too_large("the JSON body has too many elements (see --max-buffered)"));
        }
        charge.grow_to(bytes.len() + tree.bytes)?;
        Ok((Request::from_parts(parts, Body::from(bytes)), charge))
    }
}

impl Charge {
    /// Fails if the budget is used up. A body that is alone always fits.
    pub(super) fn grow_to(&mut self, bytes: usize) -> Result<(), Problem> {
        if bytes <= self.bytes.max(SMALL) {
            return Ok(());
        }
        let (more, Buffers { limit, used }) = (bytes - self.bytes, &*self.buffers);
        let add = |used: usize| used.checked_add(more).filter(|sum| sum <= limit || used == self.bytes);
        used.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add).map_err(|_| full())?;
        metrics::gauge!(BUFFERED_BYTES).increment(more as f64);
        self.bytes = bytes;
        Ok(())
    }

    /// Wraps a response body so that it is counted, and holds `busy` and `permits`, until it is sent.
    pub(super) fn send(
        self,
        body: Body,
        busy: Option<Busy>,
        permits: [Option<OwnedSemaphorePermit>; 2],
    ) -> Body {
        Body::new(Outgoing { body, rest: Bytes::new(), charge: self, timeout: None, busy, _permits: permits })
    }

    /// Sets the share, whatever is left of the budget.
    fn force(&mut self, bytes: usize) {
        if bytes != self.bytes {
            self.buffers.used.fetch_add(bytes.wrapping_sub(self.bytes), Ordering::Relaxed);
            metrics::gauge!(BUFFERED_BYTES).increment(bytes as f64 - self.bytes as f64);
            self.bytes = bytes;
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.force(0);
    }
}

/// Hands hyper a large frame in small copies. Given all of it, hyper would drop the body at once and keep
/// the bytes for as long as the client does not read.
struct Outgoing {
    body: Body,
    rest: Bytes,
    charge: Charge,
    timeout: Option<AbortOnDropHandle<()>>,
    busy: Option<Busy>,
    _permits: [Option<OwnedSemaphorePermit>; 2],
}

impl HttpBody for Outgoing {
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
            let Some(large) = frame.data_ref().filter(|data| data.len() > SMALL) else {
                return Poll::Ready(Some(Ok(frame)));
            };
            this.rest = large.clone();
            this.charge.force(large.len());
            this.timeout = this.busy.as_ref().map(|Busy(connection)| {
                let close = connection.close.clone();
                AbortOnDropHandle::new(tokio::spawn(async move {
                    tokio::time::sleep(SEND_TIMEOUT).await;
                    close.cancel();
                }))
            });
        }
        let piece = Bytes::copy_from_slice(&this.rest.split_to(this.rest.len().min(SMALL)));
        if this.rest.is_empty() {
            (this.rest, this.timeout) = (Bytes::new(), None);
            this.charge.force(0);
        }
        Poll::Ready(Some(Ok(Frame::data(piece))))
    }

    fn size_hint(&self) -> SizeHint {
        let exact = self.body.size_hint().exact();
        exact.map_or_else(SizeHint::new, |size| SizeHint::with_exact(size + self.rest.len() as u64))
    }
}

fn full() -> Problem {
    Problem::overloaded("buffered bodies (--max-buffered)")
}

fn stalled() -> Problem {
    Problem::new(StatusCode::REQUEST_TIMEOUT, "too_slow", "the body arrived too slowly; nothing was changed")
}

/// Estimates the memory for the tree of a JSON text, which can be a hundred times its length.
#[derive(Default)]
struct TreeSize {
    bytes: usize,
    quoted: bool,
    escaped: bool,
}

impl TreeSize {
    fn scan(&mut self, chunk: &[u8]) {
        for byte in chunk {
            match byte {
                _ if self.escaped => self.escaped = false,
                b'\\' => self.escaped = true,
                b'"' => self.quoted = !self.quoted,
                b',' | b':' if !self.quoted => self.bytes += 64,
                b'[' | b'{' if !self.quoted => self.bytes += 512,
                _ => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use futures_util::stream;

    use super::*;

    /// Uploads chunks, each given as the seconds before it and its size.
    async fn upload(chunks: Vec<(u64, usize)>) -> Result<(), Problem> {
        let chunks = stream::iter(chunks).then(|(pause, size)| async move {
            tokio::time::sleep(Duration::from_secs(pause)).await;
            Ok::<_, Infallible>(vec![0_u8; size])
        });
        let (buffers, request) = (Buffers::new(1 << 20), Request::new(Body::from_stream(chunks)));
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
