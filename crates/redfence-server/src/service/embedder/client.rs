//! A client for an OpenAI-compatible embeddings service.

use std::error::Error;
use std::iter;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use redfence::lock::clock::{Clock, SystemClock};
use redfence::lock::is_this_machine;
use redfence::memory::checked_embedding;
use reqwest::header::{CONTENT_TYPE, HeaderValue, RETRY_AFTER};
use reqwest::redirect::Policy;
use reqwest::{Client, StatusCode, Url};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::pieces::{DEFAULT_PIECE_BYTES, MIN_PIECE_BYTES, covering_size, first_piece, split};

const TIMEOUT: Duration = Duration::from_secs(30);

/// The limit for all requests about one text. MCP clients commonly give up after a minute.
const TOTAL_TIMEOUT: Duration = Duration::from_secs(50);

/// How long one text may wait for an overloaded service in total. HTTP clients time out after 15 s.
const RETRY_BUDGET: Duration = Duration::from_secs(10);

/// The pauses before the repetitions of one request, unless `Retry-After` asks for longer ones.
const RETRY_PAUSES: [Duration; 3] =
    [Duration::from_millis(100), Duration::from_millis(300), Duration::from_millis(900)];

/// The numbers of texts in one request that are tried in turn. Services commonly accept 32, and some only 10.
const BATCH_SIZES: [usize; 2] = [32, 8];

/// Several times the JSON of the largest embedding that a store accepts.
const MAX_RESPONSE_BYTES: usize = 1 << 20;

/// Clones share their flags.
#[derive(Clone)]
pub(crate) struct Endpoint {
    client: Client,
    url: Url,
    api_key: Option<String>,
    pub(crate) model: String,
    /// Only values below these are sent, unless it is empty.
    pub(crate) prefixes: Vec<String>,
    pub(crate) piece_bytes: usize,
    /// Whether the service has failed since it last answered.
    is_down: Arc<AtomicBool>,
    /// Whether a value may lack its embeddings.
    pub(crate) needs_repair: Arc<AtomicBool>,
}

/// The embeddings service is misconfigured, or returned no embedding.
#[derive(Debug, thiserror::Error)]
#[error("embeddings service: {problem}")]
pub struct EmbedderError {
    problem: String,
    status: Option<StatusCode>,
    /// The same request may succeed.
    pub(crate) is_transient: bool,
    /// The service is overloaded, and may answer after this time.
    pub(crate) retry_after: Option<Duration>,
}

impl EmbedderError {
    /// The description, without the prefix that `Display` adds.
    #[doc(hidden)]
    pub fn problem(&self) -> &str {
        &self.problem
    }

    #[doc(hidden)]
    pub fn new(problem: impl Into<String>) -> Self {
        Self { problem: problem.into(), status: None, is_transient: false, retry_after: None }
    }

    /// Whether the service may have refused `texts` for their length. Services have no common status for that
    /// error, and llama.cpp reports it as 500.
    fn may_be_too_long(&self, texts: &[&str]) -> bool {
        texts.iter().map(|text| text.len()).sum::<usize>() > MIN_PIECE_BYTES
            && self.status.is_some_and(|status| matches!(status.as_u16(), 400 | 413 | 422 | 500))
    }
}

/// The embeddings of consecutive pieces of a text.
#[doc(hidden)]
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Embedded {
    pub(crate) vectors: Vec<Vec<f32>>,
    /// How much of the text they cover.
    pub(crate) bytes: usize,
    pub(crate) service: ServiceState,
}

/// What a writer must know about the service before it sends a value.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct ServiceState {
    pub(crate) model: String,
    prefixes: Vec<String>,
    pub(crate) is_down: bool,
}

impl ServiceState {
    pub(crate) fn covers(&self, key: &str) -> bool {
        self.prefixes.is_empty() || self.prefixes.iter().any(|prefix| key.starts_with(prefix))
    }
}

impl Endpoint {
    pub(super) fn new(url: &str, model: &str, api_key: Option<&str>) -> Result<Self, EmbedderError> {
        let url = Url::parse(url).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
        let mut url = url.ok_or_else(|| EmbedderError::new("not an http:// or https:// URL"))?;
        let base = url.path().trim_end_matches('/').trim_end_matches("/embeddings");
        url.set_path(&format!("{base}/embeddings"));
        let api_key = api_key.map(str::trim).filter(|key| !key.is_empty());
        if api_key.is_some_and(|key| HeaderValue::from_str(key).is_err()) {
            return Err(EmbedderError::new("the API key contains a control character"));
        }
        // reqwest needs a process-wide provider. This fails only if there already is one.
        #[allow(
            deprecated,
            reason = "ring has no post-quantum key exchange, but builds with only a C compiler"
        )]
        let _ = rustls::crypto::ring::default_provider().install_default();
        let builder = Client::builder().timeout(TIMEOUT).redirect(Policy::none());
        // Plain HTTP must work on a system without certificates.
        let builder = if url.scheme() == "https" { builder } else { builder.tls_certs_only([]) };
        // reqwest would send the requests for this machine to `HTTP_PROXY` too.
        let builder = if url.host_str().is_some_and(is_this_machine) { builder.no_proxy() } else { builder };
        let client = builder.build().map_err(transport_error)?;
        Ok(Self {
            client,
            url,
            api_key: api_key.map(str::to_owned),
            model: model.to_owned(),
            prefixes: Vec::new(),
            piece_bytes: DEFAULT_PIECE_BYTES,
            is_down: Arc::default(),
            needs_repair: Arc::new(AtomicBool::new(true)),
        })
    }

    pub(super) fn host(&self) -> &str {
        self.url.host_str().unwrap_or_default()
    }

    /// For a client that waits.
    pub(super) async fn embed_pieces(&self, text: &str, pieces: usize) -> Result<Embedded, EmbedderError> {
        let embedded = tokio::time::timeout(TOTAL_TIMEOUT, self.embed_without_limit(text, pieces)).await;
        let timed_out = |_| Err(EmbedderError::new(format!("not finished within {TOTAL_TIMEOUT:?}")));
        embedded
            .unwrap_or_else(timed_out)
            .inspect_err(|error| tracing::warn!(%error, "no embedding was computed"))
    }

    pub(crate) async fn embed_without_limit(
        &self,
        text: &str,
        pieces: usize,
    ) -> Result<Embedded, EmbedderError> {
        let embedded = self.split_and_embed(text, pieces).await.map_err(|error| self.note_failure(error))?;
        if embedded.vectors.windows(2).any(|pair| pair[0].len() != pair[1].len()) {
            return Err(EmbedderError::new("the embeddings of one text have different dimensions"));
        }
        let is_down = self.is_down.load(Ordering::Relaxed);
        let service = ServiceState { model: self.model.clone(), prefixes: self.prefixes.clone(), is_down };
        Ok(Embedded { service, ..embedded })
    }

    /// One embedding for each text, from one request that is not repeated.
    pub(crate) async fn embed_batch(&self, texts: &[&str]) -> Result<Vec<Vec<f32>>, EmbedderError> {
        self.request_all(texts).await.map_err(|error| self.note_failure(error))
    }

    fn note_failure(&self, mut error: EmbedderError) -> EmbedderError {
        self.is_down.fetch_or(error.is_transient, Ordering::Relaxed);
        // A service may quote the key that it rejects.
        let problem = self.api_key.iter().fold(error.problem, |problem, key| problem.replace(key, "***"));
        error.problem = problem.chars().take(400).collect();
        error
    }

    /// Sends the pieces in batches. If one is refused, the service may limit their number or their size.
    async fn split_and_embed(&self, text: &str, pieces: usize) -> Result<Embedded, EmbedderError> {
        let size = covering_size(text, self.piece_bytes, pieces);
        let mut retry_budget = RETRY_BUDGET;
        let mut batch: Vec<_> = split(text, size).take(pieces).collect();
        let bytes = batch.iter().map(|piece| piece.len()).sum();
        batch.retain(|piece| !piece.trim().is_empty());
        let mut refused_size = usize::MAX;
        for batch_size in BATCH_SIZES.map(|most| most.min(batch.len())) {
            if batch_size < 2 || batch_size == refused_size {
                break;
            }
            match self.request_in_batches(&batch, batch_size, &mut retry_budget).await {
                Ok(vectors) => return Ok(Embedded { vectors, bytes, ..Embedded::default() }),
                Err(error) if error.is_transient && !error.may_be_too_long(&batch) => return Err(error),
                Err(_) => refused_size = batch_size,
            }
        }
        self.embed_one_by_one(text, pieces, size, retry_budget).await
    }

    async fn request_in_batches(
        &self,
        texts: &[&str],
        batch_size: usize,
        retry_budget: &mut Duration,
    ) -> Result<Vec<Vec<f32>>, EmbedderError> {
        let mut vectors = Vec::new();
        for batch in texts.chunks(batch_size) {
            vectors.extend(self.request_with_retries(batch, retry_budget).await?);
        }
        Ok(vectors)
    }

    /// The model's limit is unknown and counts tokens, so the size of a piece is halved until it fits.
    async fn embed_one_by_one(
        &self,
        text: &str,
        pieces: usize,
        mut size: usize,
        mut retry_budget: Duration,
    ) -> Result<Embedded, EmbedderError> {
        let mut embedded = Embedded::default();
        let mut refused_sizes = Vec::new();
        while embedded.bytes < text.len() && embedded.vectors.len() < pieces {
            let rest = &text[embedded.bytes..];
            let piece = first_piece(rest, size);
            if !piece.trim().is_empty() {
                let mut vector = match self.request_with_retries(&[piece], &mut retry_budget).await {
                    Err(error) if error.may_be_too_long(&[piece]) => {
                        refused_sizes.push(size);
                        // Slightly more than half, so that a cut between words leaves no tiny rest.
                        size = piece.len() / 16 * 9;
                        continue;
                    }
                    other => other?.remove(0),
                };
                // Now that the service has accepted a piece, retry the larger sizes: an outage, and not their
                // length, may have caused their refusal.
                while let Some(larger) = refused_sizes.pop()
                    && let Ok(whole) = self.request(first_piece(rest, larger)).await
                {
                    size = larger;
                    vector = whole;
                }
                embedded.vectors.push(vector);
            }
            refused_sizes.clear();
            embedded.bytes += first_piece(rest, size).len();
        }
        Ok(embedded)
    }

    /// Repeats a request after transient errors, and subtracts the pauses from `retry_budget`.
    async fn request_with_retries(
        &self,
        texts: &[&str],
        retry_budget: &mut Duration,
    ) -> Result<Vec<Vec<f32>>, EmbedderError> {
        for min_pause in RETRY_PAUSES {
            let error = match self.request_all(texts).await {
                Err(error) if error.is_transient => error,
                result => return result,
            };
            let pause = error.retry_after.unwrap_or_default().max(min_pause);
            if pause > *retry_budget || (min_pause > RETRY_PAUSES[0] && error.may_be_too_long(texts)) {
                return Err(error);
            }
            *retry_budget -= pause;
            tokio::time::sleep(pause).await;
        }
        self.request_all(texts).await
    }

    async fn request(&self, text: &str) -> Result<Vec<f32>, EmbedderError> {
        Ok(self.request_all(&[text]).await?.remove(0))
    }

    async fn request_all(&self, texts: &[&str]) -> Result<Vec<Vec<f32>>, EmbedderError> {
        let body = json!({ "model": self.model, "input": texts }).to_string();
        let max_bytes = MAX_RESPONSE_BYTES * texts.len();
        let mut request =
            self.client.post(self.url.clone()).header(CONTENT_TYPE, "application/json").body(body);
        if let Some(key) = &self.api_key {
            request = request.bearer_auth(key);
        }
        let mut response = request.send().await.map_err(transport_error)?;
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(transport_error)? {
            body.extend_from_slice(&chunk);
            if body.len() > max_bytes {
                return Err(EmbedderError::new(format!("the response is larger than {max_bytes} bytes")));
            }
        }
        let status = response.status();
        if !status.is_success() {
            let overloaded =
                matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE);
            let retry_after = response
                .headers()
                .get(RETRY_AFTER)
                .and_then(|header| parse_retry_after(header.to_str().ok()?));
            return Err(EmbedderError {
                problem: format!("{status}: {}", String::from_utf8_lossy(&body).trim()),
                status: Some(status),
                is_transient: status.is_server_error() || matches!(status.as_u16(), 408 | 429),
                retry_after: overloaded.then(|| retry_after.unwrap_or_default()),
            });
        }
        self.is_down.store(false, Ordering::Relaxed);
        parse_embeddings(&body, texts.len())
    }
}

/// The first `count` embeddings of a response, in the order of their texts.
fn parse_embeddings(body: &[u8], count: usize) -> Result<Vec<Vec<f32>>, EmbedderError> {
    let mut document: Value = serde_json::from_slice(body).unwrap_or_default();
    if let Some(items) = document.get_mut("data").and_then(Value::as_array_mut) {
        items.sort_by_key(|item| item["index"].as_u64());
    }
    let embedding = |index: usize| {
        let numbers = Vec::<f32>::deserialize(&document["data"][index]["embedding"]).map_err(|_| {
            EmbedderError::new(format!("the response has no list of numbers at data[{index}].embedding"))
        })?;
        checked_embedding(&numbers).map_err(|error| EmbedderError::new(error.to_string()))?;
        Ok(numbers)
    };
    (0..count).map(embedding).collect()
}

/// Parses `Retry-After`, which is a number of seconds or a date.
fn parse_retry_after(header: &str) -> Option<Duration> {
    let now = UNIX_EPOCH + Duration::from_micros(SystemClock::default().unix_micros());
    match header.parse() {
        Ok(seconds) => Duration::try_from_secs_f64(seconds).ok(),
        Err(_) => httpdate::parse_http_date(header).ok()?.duration_since(now).ok(),
    }
}

fn transport_error(error: reqwest::Error) -> EmbedderError {
    let error = error.without_url();
    let chain = iter::successors(Some(&error as &dyn Error), |&error| error.source());
    let problem = chain.map(ToString::to_string).collect::<Vec<_>>().join(": ");
    EmbedderError { is_transient: true, ..EmbedderError::new(problem) }
}
