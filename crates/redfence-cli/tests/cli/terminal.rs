//! `redfence run` in a shell with job control, on a pseudo-terminal from `script` (util-linux).

use std::io::{Read, Write};
use std::process::{ChildStdin, Stdio};
use std::sync::{Arc, Mutex};

use crate::servers::Servers;
use crate::support::{KillOnDrop, SHORT_DEADLINE, wait_until};

struct Terminal {
    process: KillOnDrop,
    keyboard: ChildStdin,
    screen: Arc<Mutex<String>>,
}

impl Terminal {
    /// Runs a shell command line, in which `$R` is the binary.
    fn open(nodes: &Servers, shell: &str) -> Self {
        let mut command = crate::program("script", &[]);
        command.args(["--quiet", "--flush", "--return", "--command", shell, "/dev/null"]);
        command.env("REDFENCE_NODES", nodes.urls()).env("R", env!("CARGO_BIN_EXE_redfence"));
        command.env("PS1", "").env("SHELL", "/bin/sh").env("TERM", "dumb");
        let mut process =
            KillOnDrop::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped())).expect("script starts");
        let keyboard = process.child().stdin.take().expect("stdin is piped");
        let mut output = process.child().stdout.take().expect("stdout is piped");
        let screen = Arc::new(Mutex::new(String::new()));
        let shown = Arc::clone(&screen);
        std::thread::spawn(move || {
            let mut part = [0; 1024];
            while let Ok(read @ 1..) = output.read(&mut part) {
                shown
                    .lock()
                    .expect("no test panics with it")
                    .push_str(&String::from_utf8_lossy(&part[..read]));
            }
        });
        Self { process, keyboard, screen }
    }

    fn send_keys(&mut self, keys: &str) {
        self.keyboard.write_all(keys.as_bytes()).expect("the terminal is open");
    }

    /// Waits until `text` appears, and discards the output up to its end.
    #[track_caller]
    fn wait_for_output(&self, text: &str) {
        wait_until(SHORT_DEADLINE, || {
            let mut screen = self.screen.lock().expect("no test panics with it");
            let end = screen.find(text).map(|at| at + text.len());
            end.map(|end| screen.drain(..end)).is_some()
        });
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("the terminal shows: {:?}", self.screen);
        }
    }
}

const CTRL_C: &str = "\x03";
const CTRL_D: &str = "\x04";
const CTRL_Z: &str = "\x1a";

#[test]
fn a_command_that_reads_gets_the_terminal_and_gives_it_back() {
    let nodes = Servers::start(3);
    let script = "stty -echo; \"$R\" run r -- sh -c 'read a; echo command $a'; read b; echo shell $b";
    let mut terminal = Terminal::open(&nodes, script);
    terminal.send_keys("one\n");
    terminal.wait_for_output("command one");
    terminal.send_keys("two\n");
    terminal.wait_for_output("shell two");
}

#[test]
fn ctrl_c_reaches_the_command_whether_it_reads_or_not() {
    let nodes = Servers::start(3);
    for command in ["echo ready; exec sleep 60", "read a; echo ready; read b"] {
        let mut terminal = Terminal::open(&nodes, &format!("exec \"$R\" run r -- sh -c '{command}'"));
        terminal.send_keys("line\n");
        terminal.wait_for_output("ready");
        terminal.send_keys(CTRL_C);
        wait_until(SHORT_DEADLINE, || terminal.process.has_ended());
        assert_eq!(terminal.process.child().wait().unwrap().code(), Some(130), "{command}");
    }
}

#[test]
fn ctrl_c_ends_a_shell_loop() {
    let nodes = Servers::start(3);
    for command in ["echo ready; exec sleep 60", "read a; echo ready; exec sleep 60"] {
        let script = format!(r#"exec bash -c 'for i in 1 2; do "$R" run r -c "{command}"; done'"#);
        let mut terminal = Terminal::open(&nodes, &script);
        terminal.send_keys("line\n");
        terminal.wait_for_output("ready");
        terminal.send_keys(CTRL_C);
        wait_until(SHORT_DEADLINE, || terminal.process.has_ended());
        assert_eq!(terminal.process.child().wait().unwrap().code(), Some(130), "{command}");
    }
}

#[test]
fn ctrl_z_stops_a_command_and_fg_continues_it() {
    let nodes = Servers::start(3);
    let mut terminal = Terminal::open(&nodes, "bash --norc -i");
    // The second command asks for the terminal only after it was stopped.
    let folder = tempfile::tempdir().unwrap();
    let gate = folder.path().join("gate");
    let waits = format!("echo ready; while [ -e {gate:?} ]; do sleep 0.02; done");
    // Ctrl-Z discards unread terminal input.
    for (script, typed) in [("read a; echo ready", "one\n"), (&waits, "")] {
        std::fs::write(&gate, "").unwrap();
        terminal.send_keys(&format!("\"$R\" run r -- sh -c '{script}; read b; echo got $b'\n{typed}"));
        terminal.wait_for_output("ready\r\n");
        terminal.send_keys(CTRL_Z);
        terminal.wait_for_output("Stopped");
        std::fs::remove_file(&gate).unwrap();
        terminal.send_keys("fg\n");
        terminal.send_keys("two\n");
        terminal.wait_for_output("got two");
        terminal.send_keys("echo code $?\n");
        terminal.wait_for_output("code 0");
    }
    terminal.send_keys(CTRL_D);
}

#[test]
fn a_wait_for_the_lock_is_reported_on_a_terminal() {
    let nodes = Servers::start(3);
    nodes.redfence(&["acquire", "r", "--ttl", "60s"]).expect(0);
    let mut terminal = Terminal::open(&nodes, "exec \"$R\" run r -- true");
    terminal.wait_for_output("waiting for the lock");
    terminal.send_keys(CTRL_C);
    wait_until(SHORT_DEADLINE, || terminal.process.has_ended());
    assert_eq!(terminal.process.child().wait().unwrap().code(), Some(130));
}

#[test]
fn a_command_that_takes_long_says_what_it_does() {
    let nodes = Servers::start(3);
    let terminal = Terminal::open(&nodes, "exec \"$R\" doctor --watch 1500ms");
    terminal.wait_for_output("measuring their clocks ..");
    terminal.wait_for_output("redfence join");
}

#[test]
fn no_color_is_respected() {
    let nodes = Servers::start(3);
    for (no_color, colored) in [("", true), ("NO_COLOR=1 ", false)] {
        let command = format!("RUST_LOG=redfence=info {no_color}\"$R\" run r -- true 2>&1; echo end");
        let terminal = Terminal::open(&nodes, &command);
        wait_until(SHORT_DEADLINE, || {
            terminal.screen.lock().expect("no test panics with it").contains("end")
        });
        let screen = terminal.screen.lock().expect("no test panics with it").clone();
        assert!(screen.contains("acquired"), "{screen}");
        assert_eq!(screen.contains("\x1b["), colored, "{screen}");
    }
}
