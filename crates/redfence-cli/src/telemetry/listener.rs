//! The HTTP server at the address of `--metrics`.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use hyper::header::CONTENT_TYPE;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Response, StatusCode, Uri};
use hyper_util::rt::{TokioIo, TokioTimer};
use metrics_exporter_prometheus::PrometheusHandle;
use tokio::net::TcpListener;

use super::probes;

/// How often samples are added to their histograms, so that they do not pile up between scrapes.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);

/// The pause after a failed `accept`, which usually means that too many files are open.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Longer than a scrape interval, so that a scraper can reuse its connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(150);

pub(super) fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let listener = std::net::TcpListener::bind(address)?;
    listener.set_nonblocking(true)?;
    TcpListener::from_std(listener)
}

pub(super) async fn serve(listener: TcpListener, metrics: PrometheusHandle) {
    let mut upkeep = tokio::time::interval(UPKEEP_INTERVAL);
    let mut server = http1::Builder::new();
    server.timer(TokioTimer::new()).header_read_timeout(IDLE_TIMEOUT).half_close(true);
    loop {
        tokio::select! {
            _ = upkeep.tick() => metrics.run_upkeep(),
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) => {
                    let metrics = metrics.clone();
                    let service = service_fn(move |request| respond(request.uri().clone(), metrics.clone()));
                    tokio::spawn(server.serve_connection(TokioIo::new(stream), service));
                }
                Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
            },
        }
    }
}

async fn respond(uri: Uri, metrics: PrometheusHandle) -> hyper::http::Result<Response<String>> {
    let (status, body) = match uri.path().trim_end_matches('/') {
        "/readyz" if probes::is_ready().await => (StatusCode::OK, "ready\n".to_owned()),
        "/readyz" => (StatusCode::SERVICE_UNAVAILABLE, "not ready\n".to_owned()),
        "/healthz" => (StatusCode::OK, "ok\n".to_owned()),
        _ => {
            probes::refresh_metrics().await;
            (StatusCode::OK, metrics.render())
        }
    };
    Response::builder().status(status).header(CONTENT_TYPE, "text/plain").body(body)
}
