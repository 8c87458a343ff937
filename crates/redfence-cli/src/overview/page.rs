//! Serves the overview page, only to the user who ran the command.
//!
//! Every local user can connect to a loopback port and read command lines. The page therefore needs a token,
//! which reaches the browser in a private file.

use std::io::{self, Write};
use std::process::Stdio;
use std::sync::Arc;

use futures_util::FutureExt;
use redfence::DistributedLock;
use redfence::health::HealthCheck;
use redfence::lock::clock::SystemClock;
use redfence::memory::{InProcessStore, Store, new_operation};
use redfence_server::serve::{Address, Options, Server};
use serde_json::json;
use tempfile::NamedTempFile;

use crate::exit::Exit;
use crate::failure::Failure;
use crate::global::GlobalArgs;
use crate::output::note;
use crate::{output, signals};

pub(super) async fn serve(
    global: &GlobalArgs,
    locks: DistributedLock,
    store: Option<Arc<dyn Store>>,
    health: HealthCheck,
    port: u16,
    opens_browser: bool,
) -> Result<Exit, Failure> {
    let token = format!("{:032x}", new_operation().0);
    let clients = json!([{ "name": "viewer", "token": token, "rights": ["overview"] }]);
    let tokens =
        private_file(".json", &clients.to_string()).map_err(|error| Failure::new(Exit::Output, error))?;
    let server = Server::bind(&Address::Tcp(format!("127.0.0.1:{port}")), Some(tokens.path()), None).await;
    let server = server
        .map_err(|error| Failure::new(Exit::Configuration, error).next("omit --port, or use another"))?;
    drop(tokens);
    let url = format!("{}/overview#token={token}", server.url());
    let stopped = signals::stop();
    match global.json {
        true => output::json(&json!({ "schema": "redfence.overview-page/1", "url": url }))?,
        false => output::line(&url),
    }
    let redirection = opens_browser.then(|| open_browser(&url));
    if let Some(Err(error)) = &redirection {
        note!("no browser was started ({error}); open this URL yourself");
    }
    let mut options = Options::default();
    options.store_in_overview = store.is_some();
    options.health = Some(health);
    let store = store.unwrap_or_else(|| Arc::new(InProcessStore::default()));
    server.run(locks, store, Arc::new(SystemClock::default()), options, stopped.map(drop)).await;
    Ok(Exit::Ok)
}

fn open_browser(url: &str) -> io::Result<NamedTempFile> {
    let file = private_file(".html", &format!(r#"<meta http-equiv="refresh" content="0; url={url}">"#))?;
    let program = match std::env::consts::OS {
        "macos" => "open",
        "windows" => "explorer",
        _ => "xdg-open",
    };
    tokio::process::Command::new(program)
        .arg(file.path())
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .spawn()?;
    Ok(file)
}

fn private_file(suffix: &str, text: &str) -> io::Result<NamedTempFile> {
    let mut file = NamedTempFile::with_suffix(suffix)?;
    file.write_all(text.as_bytes()).map(|()| file)
}
