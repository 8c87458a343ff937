//! SIGHUP reloads the bearer tokens and the certificate.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;

use rustix::process::{Pid, Signal, kill_process};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use serde_json::{Value, json};

use super::daemon::read_all;
use crate::command;
use crate::common::secrets::{MARKER, assert_hidden};
use crate::servers::Server;
use crate::support::{Certificates, DEADLINE, KillOnDrop, Port, wait_until};

fn token(name: &str) -> String {
    format!("{MARKER}-bearer-token-{name}")
}

/// An HTTPS client that trusts one authority, and opens a connection for each request.
struct Https<'a>(&'a str, Arc<ClientConfig>);

impl<'a> Https<'a> {
    fn new(address: &'a str, authority: &Path) -> Self {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(authority).expect("PEM")).expect("a certificate");
        #[allow(deprecated, reason = "the provider that the server uses")]
        let config = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
        let config = config.with_safe_default_protocol_versions().expect("supported");
        let mut config = config.with_root_certificates(roots).with_no_client_auth();
        // A resumed session does not show the certificate.
        config.resumption = rustls::client::Resumption::disabled();
        Self(address, Arc::new(config))
    }

    /// Sends a request with the token of `name`. `more` contains additional complete header lines.
    fn send(&self, name: &str, line: &str, more: &str, body: &str) -> io::Result<String> {
        let tls = ClientConnection::new(Arc::clone(&self.1), "localhost".try_into().expect("a name"));
        let mut stream = StreamOwned::new(tls.expect("a session"), TcpStream::connect(self.0)?);
        let request = format!(
            "{line} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\ncontent-type: application/json\r\n\
             accept: application/json, text/event-stream\r\nauthorization: Bearer {}\r\n\
             content-length: {}\r\n{more}\r\n{body}",
            token(name),
            body.len()
        );
        stream.write_all(request.as_bytes())?;
        let response = read_all(stream);
        assert_hidden(&response);
        Ok(response)
    }

    #[track_caller]
    fn expect(&self, status: u16, name: &str, line: &str, body: &str) -> String {
        let response = self.send(name, line, "", body).expect("a response");
        assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{line}: {response}");
        response
    }
}

#[test]
fn a_lease_survives_a_rotation_and_invalid_files_change_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let [tokens, log] = ["tokens.json", "log"].map(|name| folder.path().join(name));
    let files = Certificates::create(folder.path());
    let old_key = fs::read(&files.key).unwrap();
    let worker = |token: Value| json!({ "name": "worker", "token": token, "rights": ["lock"] });
    let guest = |rights: &[&str]| json!({ "name": "guest", "token": token("guest"), "rights": rights });
    fs::write(&tokens, format!("\u{feff}[{}]", worker(token("old").into()))).unwrap();
    let node = Server::start(&["--password", MARKER]);
    let mut serve = command(&["serve", "--listen=127.0.0.1:0", "--allow-weak-quorum", "--node-timeout=20s"]);
    serve.arg("--store=in-process");
    serve.arg("--tokens").arg(&tokens).arg("--tls-certificate").arg(&files.certificate);
    serve.arg("--tls-key").arg(&files.key).stdout(Stdio::piped()).stderr(File::create(&log).unwrap());
    serve.env("REDFENCE_NODES", node.url.replace("//", &format!("//:{MARKER}@"))).env("RUST_LOG", "trace");
    let closed_port = Port::reserve();
    serve.args([
        "--embeddings-model=m",
        &format!("--embeddings-url=http://{}/v1?key={MARKER}", closed_port.addr()),
    ]);
    serve.env("REDFENCE_EMBEDDINGS_KEY", MARKER);
    let mut process = KillOnDrop::spawn(&mut serve).unwrap();
    let url = BufReader::new(process.child().stdout.take().unwrap()).lines().next().unwrap().unwrap();
    let address = url.trim_start_matches("https://");
    let logged = || String::from_utf8_lossy_owned(fs::read(&log).unwrap());
    let reload = |clients: Value, outcome: &str| {
        let before = logged().matches(outcome).count();
        fs::write(&tokens, clients.to_string()).unwrap();
        kill_process(Pid::from_raw(process.id().cast_signed()).unwrap(), Signal::HUP).unwrap();
        wait_until(DEADLINE, || logged().matches(outcome).count() > before);
    };

    let outdated = Https::new(address, &files.authority);
    let granted =
        outdated.expect(201, "old", "POST /v1/leases", r#"{"resource":"r","ttl_ms":300000,"wait_ms":30000}"#);
    let lease: Value = serde_json::from_str(granted.split_once("\r\n\r\n").unwrap().1).unwrap();
    let heartbeat = format!("POST /v1/leases/{}/heartbeat", lease["lease_id"].as_str().unwrap());

    let client = Https::new(address, &Certificates::create(folder.path()).authority);
    reload(json!([worker(json!([token("old"), token("new")])), guest(&["read"])]), "reloaded");
    assert!(outdated.send("old", &heartbeat, "", "").unwrap_err().to_string().contains("certificate"));
    client.expect(200, "old", &heartbeat, "");
    client.expect(200, "new", &heartbeat, "");
    client.expect(200, "guest", "GET /v1/memory", "");
    let unembedded = client.send("guest", "POST /v1/search", "", r#"{"query":"q"}"#).unwrap();
    assert!(unembedded.starts_with("HTTP/1.1 5"), "{unembedded}");
    let may_read_over_mcp = cfg!(feature = "mcp").then(|| mcp_session(&client));
    assert!(may_read_over_mcp.as_ref().is_none_or(|may_read| may_read()));

    reload(json!([worker(token("new").into()), guest(&[])]), "reloaded");
    client.expect(401, "old", &heartbeat, "");
    client.expect(403, "guest", "GET /v1/memory", "");
    assert!(may_read_over_mcp.is_none_or(|may_read| !may_read()));

    // A valid certificate with invalid tokens, then valid tokens with the wrong key.
    Certificates::create(folder.path());
    reload(json!([token("old")]), "reload failed");
    fs::write(&files.key, old_key).unwrap();
    reload(json!([worker(token("old").into())]), "reload failed");
    client.expect(401, "old", &heartbeat, "");
    for line in [&heartbeat, "GET /metrics", "GET /healthz", "GET /openapi.json", "GET /v1/locks"] {
        client.expect(200, "new", line, "");
    }
    drop(node);
    client.expect(503, "new", "GET /readyz", "");
    assert_hidden(&logged());
}

/// Opens a session as the guest. The result tells whether that session may read.
fn mcp_session(client: &Https<'_>) -> impl Fn() -> bool {
    let info = json!({ "name": "test", "version": "1" });
    let params = json!({ "protocolVersion": "2025-11-25", "capabilities": {}, "clientInfo": info });
    let initialize = json!({ "jsonrpc": "2.0", "id": 0, "method": "initialize", "params": params });
    let opened = client.expect(200, "guest", "POST /mcp", &initialize.to_string());
    let header = opened.split_inclusive('\n').find(|line| line.starts_with("mcp-session-id"));
    let header = header.expect("a session").to_owned();
    let send = move |message: Value| {
        client.send("guest", "POST /mcp", &header, &message.to_string()).expect("a response")
    };
    send(json!({ "jsonrpc": "2.0", "method": "notifications/initialized" }));
    let id = std::cell::Cell::new(1);
    move || {
        let params = json!({ "name": "memory_read", "arguments": { "key": "k" } });
        let id = id.replace(id.get() + 1);
        let response = send(json!({ "jsonrpc": "2.0", "id": id, "method": "tools/call", "params": params }));
        assert!(response.contains("structuredContent"), "{response}");
        !response.contains("forbidden")
    }
}
