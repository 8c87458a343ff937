//! A mock OpenTelemetry collector. It receives OTLP over HTTP, and decodes it with the official types.

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::common::v1::{AnyValue, KeyValue};
use opentelemetry_proto::tonic::trace::v1::Span;
use prost::Message;

/// A collector that lives as long as the test process.
#[derive(Clone)]
pub(crate) struct Collector {
    address: SocketAddr,
    received: Arc<Mutex<Vec<(String, Span)>>>,
}

impl Collector {
    pub(crate) fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let collector =
            Self { address: listener.local_addr().expect("an address"), received: Arc::default() };
        let server = collector.clone();
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let server = server.clone();
                thread::spawn(move || server.serve(stream));
            }
        });
        collector
    }

    pub(crate) fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// The spans so far, each with the name of the service that sent it.
    pub(crate) fn spans(&self) -> Vec<(String, Span)> {
        self.received.lock().expect("no thread has panicked").clone()
    }

    /// Handles requests until the client closes the connection.
    fn serve(&self, stream: TcpStream) {
        let mut responses = stream.try_clone().expect("a handle");
        let mut requests = BufReader::new(stream);
        while let Some(body) = next_request(&mut requests) {
            let request = ExportTraceServiceRequest::decode(body.as_slice()).expect("OTLP");
            for resource in request.resource_spans {
                let service = resource.resource.map(|resource| text(&resource.attributes, "service.name"));
                let spans = resource.scope_spans.into_iter().flat_map(|scope| scope.spans);
                let named = spans.map(|span| (service.clone().unwrap_or_default(), span));
                self.received.lock().expect("no thread has panicked").extend(named);
            }
            let response =
                "HTTP/1.1 200 OK\r\nContent-Type: application/x-protobuf\r\nContent-Length: 0\r\n\r\n";
            responses.write_all(response.as_bytes()).expect("the client listens");
        }
    }
}

fn next_request(requests: &mut impl BufRead) -> Option<Vec<u8>> {
    let (mut length, mut line) = (0, String::new());
    requests.read_line(&mut line).ok().filter(|&bytes| bytes > 0)?;
    assert!(line.starts_with("POST /v1/traces "), "{line}");
    while line.trim_end() != "" {
        line.clear();
        requests.read_line(&mut line).ok()?;
        if let Some((name, value)) = line.split_once(':')
            && name.eq_ignore_ascii_case("content-length")
        {
            length = value.trim().parse().expect("a length");
        }
    }
    let mut body = vec![0; length];
    requests.read_exact(&mut body).ok()?;
    Some(body)
}

/// An attribute as text; empty if it is not there.
pub(crate) fn text(attributes: &[KeyValue], name: &str) -> String {
    let found = attributes.iter().find(|attribute| attribute.key == name);
    match found.and_then(|attribute| attribute.value.as_ref()) {
        Some(AnyValue { value: Some(Value::StringValue(text)) }) => text.clone(),
        Some(AnyValue { value: Some(Value::IntValue(number)) }) => number.to_string(),
        _ => String::new(),
    }
}
