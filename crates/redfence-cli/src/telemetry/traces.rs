//! Exports traces to OpenTelemetry, configured by `OTEL_EXPORTER_OTLP_ENDPOINT` and the other standard
//! variables.
//!
//! Spans are sent in the background. If that fails, they are dropped, and one message is printed.

use std::env;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use opentelemetry::trace::TracerProvider;
use opentelemetry_otlp::{Protocol, RetryPolicy, SpanExporter, WithExportConfig, WithHttpConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{SdkTracerProvider, SpanData};
use reqwest::blocking::Client;
use tracing::Subscriber;
use tracing::level_filters::LevelFilter;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::Layer;
use tracing_subscriber::registry::LookupSpan;

use crate::output::note;

/// How long the last spans may delay the end of a command, unless `OTEL_BSP_EXPORT_TIMEOUT` is set.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct Traces {
    provider: SdkTracerProvider,
}

/// The value of a variable; empty is the same as unset.
fn variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.trim().is_empty())
}

/// Reads `OTEL_EXPORTER_OTLP_TRACES_{name}`, or else `OTEL_EXPORTER_OTLP_{name}`.
fn setting(variable: impl Fn(&str) -> Option<String>, name: &str) -> Option<String> {
    let of = |signal| variable(&format!("OTEL_EXPORTER_OTLP_{signal}{name}"));
    of("TRACES_").or_else(|| of(""))
}

/// Whether the variables enable traces, which are off by default.
fn is_enabled(variable: impl Fn(&str) -> Option<String>) -> bool {
    let equals =
        |name, value: &str| variable(name).is_some_and(|given| given.trim().eq_ignore_ascii_case(value));
    let named = setting(&variable, "ENDPOINT").is_some() || equals("OTEL_TRACES_EXPORTER", "otlp");
    named && !equals("OTEL_SDK_DISABLED", "true") && !equals("OTEL_TRACES_EXPORTER", "none")
}

/// The HTTP client of the exporter. Reading all certificates of the machine takes longer than a short
/// command, so it is done only for an endpoint that needs them.
fn client() -> Result<Client, Box<dyn std::error::Error>> {
    let timeout = setting(variable, "TIMEOUT").and_then(|millis| millis.trim().parse().ok());
    let mut builder = Client::builder().timeout(Duration::from_millis(timeout.unwrap_or(10_000)));
    // reqwest would send the requests for this machine to `HTTP_PROXY` too. The default endpoint is on localhost.
    let endpoint = setting(variable, "ENDPOINT").and_then(|url| reqwest::Url::parse(url.trim()).ok());
    if endpoint.is_none_or(|url| url.host_str().is_some_and(redfence::lock::is_this_machine)) {
        builder = builder.no_proxy();
    }
    let is_encrypted = setting(variable, "ENDPOINT").is_some_and(|url| url.trim().starts_with("https"));
    if !is_encrypted {
        return Ok(builder.tls_certs_only([]).build()?);
    }
    if let Some(pem) = read_setting_file("CERTIFICATE")? {
        builder = builder.tls_certs_merge(reqwest::Certificate::from_pem_bundle(&pem)?);
    }
    if let Some(certificate) = read_setting_file("CLIENT_CERTIFICATE")? {
        let pem = [certificate, read_setting_file("CLIENT_KEY")?.unwrap_or_default()].join(&b'\n');
        builder = builder.identity(reqwest::Identity::from_pem(&pem)?);
    }
    Ok(builder.build()?)
}

/// Reads the file that a setting of the exporter names.
fn read_setting_file(name: &str) -> Result<Option<Vec<u8>>, String> {
    let content = setting(variable, name).map(std::fs::read).transpose();
    content.map_err(|error| format!("cannot read the file in OTEL_EXPORTER_OTLP_{name}: {error}"))
}

impl Traces {
    /// Returns `None` if traces are disabled or the exporter cannot be built. The command runs in either
    /// case.
    pub(super) fn start() -> Option<Self> {
        if !is_enabled(variable) {
            return None;
        }
        // The HTTP client uses the process's default crypto provider.
        #[allow(
            deprecated,
            reason = "ring has no post-quantum key exchange, but builds with only a C compiler"
        )]
        let _ = rustls::crypto::ring::default_provider().install_default();
        let exporter = client().map_err(|error| error.to_string()).and_then(|client| {
            let exporter = SpanExporter::builder().with_http().with_http_client(client);
            let exporter = exporter.with_protocol(Protocol::HttpBinary);
            exporter.with_retry_policy(RetryPolicy::disabled()).build().map_err(|error| error.to_string())
        });
        let exporter = match exporter {
            Ok(exporter) => exporter,
            Err(error) => {
                note!("no traces are sent: {error}");
                return None;
            }
        };
        let provider = SdkTracerProvider::builder()
            .with_batch_exporter(WarnOnceExporter { exporter, has_warned: AtomicBool::new(false) })
            .with_resource(resource())
            .build();
        Some(Self { provider })
    }

    /// The spans of this program and of the library, which have the same target.
    pub(super) fn layer<S>(&self) -> impl Layer<S> + use<S>
    where
        S: Subscriber + for<'a> LookupSpan<'a>,
    {
        let layer = tracing_opentelemetry::layer()
            .with_tracer(self.provider.tracer("redfence"))
            .with_location(false)
            .with_threads(false)
            .with_tracked_inactivity(false);
        layer.with_filter(Targets::new().with_target("redfence", LevelFilter::DEBUG))
    }

    /// Flushes pending spans, with a timeout.
    pub(super) fn finish(self) {
        let millis = variable("OTEL_BSP_EXPORT_TIMEOUT").and_then(|millis| millis.trim().parse().ok());
        let _ = self.provider.shutdown_with_timeout(millis.map_or(FLUSH_TIMEOUT, Duration::from_millis));
    }
}

/// Continues a caller's trace. A malformed header starts a new one.
#[cfg(feature = "serve")]
pub(crate) fn join_trace(span: &tracing::Span, parent: &str, state: &str) {
    use opentelemetry::propagation::TextMapPropagator;
    use opentelemetry_sdk::propagation::TraceContextPropagator;
    use tracing_opentelemetry::OpenTelemetrySpanExt;
    let headers = [("traceparent", parent), ("tracestate", state)]
        .map(|(name, value)| (name.to_owned(), value.to_owned()));
    let _ = span.set_parent(TraceContextPropagator::new().extract(&std::collections::HashMap::from(headers)));
}

/// The OpenTelemetry resource, whose service name is `redfence` unless the user sets one.
fn resource() -> Resource {
    let named = variable("OTEL_SERVICE_NAME").is_some()
        || variable("OTEL_RESOURCE_ATTRIBUTES")
            .is_some_and(|attributes| attributes.contains("service.name="));
    let version = opentelemetry::KeyValue::new("service.version", env!("CARGO_PKG_VERSION"));
    let builder = Resource::builder().with_attribute(version);
    if named { builder.build() } else { builder.with_service_name("redfence").build() }
}

/// An exporter that reports only its first failure.
#[derive(Debug)]
struct WarnOnceExporter {
    exporter: SpanExporter,
    has_warned: AtomicBool,
}

impl opentelemetry_sdk::trace::SpanExporter for WarnOnceExporter {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let exported = self.exporter.export(batch).await;
        if let Err(error) = &exported
            && !self.has_warned.swap(true, Ordering::Relaxed)
        {
            note!(
                "traces are not sent: {error}; the endpoint must accept OTLP over HTTP with protobuf, \
                 usually at port 4318"
            );
        }
        exported
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.exporter.shutdown_with_timeout(timeout)
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.exporter.set_resource(resource);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn traces_are_sent_only_if_enabled() {
        let endpoint = ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://127.0.0.1:4318");
        for (variables, expected) in [
            (&[][..], false),
            (&[endpoint], true),
            (&[("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "http://127.0.0.1:4318/v1/traces")], true),
            (&[("OTEL_TRACES_EXPORTER", "otlp")], true),
            (&[endpoint, ("OTEL_TRACES_EXPORTER", "none")], false),
            (&[endpoint, ("OTEL_SDK_DISABLED", "TRUE")], false),
            (&[endpoint, ("OTEL_SDK_DISABLED", "false")], true),
        ] {
            let variable = |name: &str| {
                variables.iter().find(|(set, _)| *set == name).map(|(_, value)| (*value).to_owned())
            };
            assert_eq!(is_enabled(variable), expected, "{variables:?}");
        }
    }
}
