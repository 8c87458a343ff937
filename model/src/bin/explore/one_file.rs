//! `explore stateright`: serves the one-file model in stateright's own Explorer.

use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use redfence_model_redlock::Redlock;
use stateright::Model;

use crate::output::print_line;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(clap::Args)]
pub(crate) struct Explorer {
    /// Port to listen on at 127.0.0.1; 0 chooses a free one.
    #[arg(long, default_value_t = 3001)]
    port: u16,
    /// Remove the clients' margin for clock drift, which allows two holders.
    #[arg(long)]
    no_margin: bool,
    /// Remove the store's check of tokens, which allows a lost update.
    #[arg(long)]
    no_fence: bool,
}

impl Explorer {
    /// Serves until `stop` is set.
    pub(crate) fn serve(&self, stop: &AtomicBool) -> ExitCode {
        // stateright panics if it cannot listen, and does not report the port that it has chosen.
        let free =
            TcpListener::bind((Ipv4Addr::LOCALHOST, self.port)).and_then(|listener| listener.local_addr());
        let address = match free {
            Ok(address) => address,
            Err(error) => {
                let port = self.port;
                eprintln!(
                    "explore: cannot listen on port {port} of 127.0.0.1: {error}; choose another with `--port PORT`"
                );
                return ExitCode::FAILURE;
            }
        };
        let model = Redlock { drift_margin: if self.no_margin { 0 } else { 1 }, is_fenced: !self.no_fence };
        // The server cannot be stopped, so it ends with the process.
        let server = std::thread::spawn(move || _ = model.checker().serve(address));
        let mut is_listening = false;
        while !stop.load(Ordering::Relaxed) {
            if server.is_finished() {
                eprintln!("explore: stateright's Explorer has stopped");
                return ExitCode::FAILURE;
            }
            if !is_listening && TcpStream::connect(address).is_ok() {
                is_listening = true;
                print_line(&format!("http://{address}/   (Ctrl-C ends it)"));
                print_line(
                    "The page searches only the states that you open, until you press \"Run to completion\".",
                );
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        ExitCode::SUCCESS
    }
}
