//! Drives a headless Chromium with the DevTools protocol: NUL-terminated JSON objects over a pipe.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use redfence_testing::{DEADLINE, Deadline};
use serde_json::{Value, json};

/// The executable names to try.
const NAMES: [&str; 3] = ["chromium", "chromium-browser", "google-chrome"];

/// The browser on the path, if there is one; `REDFENCE_CHROMIUM` names another.
pub(crate) fn installed() -> Option<String> {
    let named = std::env::var("REDFENCE_CHROMIUM").ok();
    let mut names = named.into_iter().chain(NAMES.map(str::to_owned));
    names.find(|name| {
        let result = Command::new(name).arg("--version").stdout(Stdio::null()).stderr(Stdio::null()).status();
        result.is_ok_and(|status| status.success())
    })
}

/// A browser with one page.
pub(crate) struct Browser {
    child: Child,
    stdin: ChildStdin,
    from: BufReader<ChildStdout>,
    page: String,
    last_call_id: u64,
    profile: std::path::PathBuf,
}

impl Browser {
    pub(crate) fn start(program: &str) -> Self {
        static STARTED: AtomicUsize = AtomicUsize::new(0);
        let number = STARTED.fetch_add(1, Ordering::Relaxed);
        let profile = std::env::temp_dir().join(format!("redfence-browser-{}-{number}", std::process::id()));
        // The browser reads commands from descriptor 3 and writes answers to 4.
        let script = r#"exec "$0" "$@" 3<&0 4>&1 </dev/null >/dev/null 2>/dev/null"#;
        let mut child = Command::new("sh")
            .args([
                "-c",
                script,
                program,
                "--headless=new",
                "--no-sandbox",
                "--disable-gpu",
                "--disable-dev-shm-usage",
            ])
            .args(["--remote-debugging-pipe", "--disable-quic", "--disable-sync", "--no-first-run"])
            .args(["--disable-background-networking", "--disable-component-update", "--disable-extensions"])
            .arg(format!("--user-data-dir={}", profile.display()))
            .arg("about:blank")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("the browser starts");
        let stdin = child.stdin.take().expect("a pipe to it");
        let from = BufReader::new(child.stdout.take().expect("a pipe from it"));
        let mut browser = Self { child, stdin, from, page: String::new(), last_call_id: 0, profile };
        let target = browser.call("Target.createTarget", json!({"url": "about:blank"}));
        let attach = json!({"targetId": target["targetId"], "flatten": true});
        let session = browser.call("Target.attachToTarget", attach);
        browser.page = session["sessionId"].as_str().expect("a session").to_owned();
        browser.call("Page.enable", json!({}));
        browser.call("Page.addScriptToEvaluateOnNewDocument", json!({"source": include_str!("screen.js")}));
        browser.resize(1366, 768);
        browser
    }

    /// Sets the size of the viewport.
    pub(crate) fn resize(&mut self, width: u32, height: u32) {
        let size = json!({"width": width, "height": height, "deviceScaleFactor": 1, "mobile": false});
        self.call("Emulation.setDeviceMetricsOverride", size);
    }

    /// Keeps the pages that are opened from now on from running their scripts.
    pub(crate) fn disable_scripts(&mut self) {
        self.call("Emulation.setScriptExecutionDisabled", json!({"value": true}));
    }

    fn call(&mut self, method: &str, parameters: Value) -> Value {
        let reply = self.exchange(method, parameters);
        assert!(reply["error"].is_null(), "{method}: {reply}");
        reply["result"].clone()
    }

    fn exchange(&mut self, method: &str, parameters: Value) -> Value {
        self.last_call_id += 1;
        let mut message = json!({"id": self.last_call_id, "method": method, "params": parameters});
        if !self.page.is_empty() {
            message["sessionId"] = json!(self.page);
        }
        self.stdin.write_all(message.to_string().as_bytes()).expect("it listens");
        self.stdin.write_all(&[0]).expect("it listens");
        self.stdin.flush().expect("it listens");
        loop {
            let mut bytes = Vec::new();
            self.from.read_until(0, &mut bytes).expect("it answers");
            bytes.pop();
            let reply: Value = serde_json::from_slice(&bytes).expect("it answers in JSON");
            if reply["id"] == json!(self.last_call_id) {
                return reply;
            }
        }
    }

    /// Goes to an address, and waits for its page to replace the present one.
    pub(crate) fn open(&mut self, address: &str) {
        self.value("window.isLeft = true");
        let navigation = self.call("Page.navigate", json!({"url": address}));
        assert!(navigation["errorText"].is_null(), "{address}: {navigation}");
        // A navigation to a fragment of the present page loads nothing.
        if !navigation["loaderId"].is_null() {
            self.wait_for("!window.isLeft && document.querySelector('main')");
        }
    }

    /// The value of an expression on the page.
    pub(crate) fn value(&mut self, expression: &str) -> Value {
        let parameters = json!({"expression": expression, "returnByValue": true, "awaitPromise": true});
        let reply = self.call("Runtime.evaluate", parameters);
        assert!(reply["exceptionDetails"].is_null(), "{expression}: {reply}");
        reply["result"]["value"].clone()
    }

    /// The text of an element.
    pub(crate) fn text(&mut self, selector: &str) -> String {
        let selector = serde_json::to_string(selector).expect("text");
        let value = self.value(&format!("(document.querySelector({selector}) || {{}}).innerText || ''"));
        value.as_str().unwrap_or_default().to_owned()
    }

    /// Waits until the page has loaded and a JavaScript expression is true.
    #[track_caller]
    pub(crate) fn wait_for(&mut self, expression: &str) {
        // A loaded machine searches for a while before it can draw.
        let deadline = Deadline::after(DEADLINE * 2);
        while !deadline.has_passed() {
            let condition = format!("document.readyState === 'complete' && Boolean({expression})");
            // An evaluation fails if a navigation replaces the page under it.
            let reply = self.exchange("Runtime.evaluate", json!({"expression": condition}));
            if reply["result"]["result"]["value"] == true {
                return;
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        let (url, body) = (self.value("location.href"), self.text("main"));
        panic!("never true: {expression}\nat {url}\n{body}");
    }

    /// Presses a key.
    pub(crate) fn press(&mut self, key: &str) {
        let text = if key.len() == 1 { key } else { "" };
        let down =
            json!({"type": if text.is_empty() { "rawKeyDown" } else { "keyDown" }, "key": key, "text": text});
        self.call("Input.dispatchKeyEvent", down);
        self.call("Input.dispatchKeyEvent", json!({"type": "keyUp", "key": key}));
    }

    /// Clicks on an element with the mouse.
    #[track_caller]
    pub(crate) fn click(&mut self, selector: &str) {
        let quoted = serde_json::to_string(selector).expect("text");
        self.wait_for(&format!("document.querySelector({quoted})"));
        let middle = self.value(&format!(
            "(() => {{ const e = document.querySelector({quoted}); e.scrollIntoView({{block: 'nearest'}}); \
             const r = e.getBoundingClientRect(); return [r.x + r.width / 2, r.y + r.height / 2]; }})()"
        ));
        for kind in ["mousePressed", "mouseReleased"] {
            let event =
                json!({"type": kind, "x": middle[0], "y": middle[1], "button": "left", "clickCount": 1});
            self.call("Input.dispatchMouseEvent", event);
        }
    }

    /// Sets the preference for a media feature, such as `color-scheme`, and resets the others.
    pub(crate) fn prefer(&mut self, feature: &str, value: &str) {
        let features = json!([{"name": format!("prefers-{feature}"), "value": value}]);
        self.call("Emulation.setEmulatedMedia", json!({"features": features}));
    }

    /// Waits for the stepper to reach a step, and asserts that the step is on the screen, and no later one.
    #[track_caller]
    pub(crate) fn assert_step_visible(&mut self, step: usize) {
        self.wait_for(&format!(
            "document.querySelector('.position')?.innerText.startsWith('step {step} of')"
        ));
        self.assert_no_problems(&format!("screenProblems({step})"));
    }

    /// Asserts that a function of `screen.js` finds no problem.
    #[track_caller]
    pub(crate) fn assert_no_problems(&mut self, problems: &str) {
        assert_eq!(self.value(problems), json!([]), "at {}", self.value("location.href"));
    }

    /// Saves a picture of the page, if `REDFENCE_SCREENSHOTS` names a folder.
    pub(crate) fn screenshot(&mut self, name: &str) {
        let Some(folder) = std::env::var_os("REDFENCE_SCREENSHOTS") else { return };
        for scheme in ["light", "dark"] {
            self.prefer("color-scheme", scheme);
            let shot = self.call("Page.captureScreenshot", json!({"format": "png"}));
            let bytes = decode_base64(shot["data"].as_str().expect("a picture"));
            let file = std::path::Path::new(&folder).join(format!("{name}-{scheme}.png"));
            std::fs::write(file, bytes).expect("the folder can be written to");
        }
        self.prefer("color-scheme", "light");
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        let _ = std::fs::remove_dir_all(&self.profile);
    }
}

fn decode_base64(text: &str) -> Vec<u8> {
    const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let digits = text.bytes().filter_map(|byte| LETTERS.iter().position(|letter| *letter == byte));
    let (mut bytes, mut bits, mut buffer) = (Vec::new(), 0u32, 0u32);
    for digit in digits {
        buffer = buffer << 6 | u32::try_from(digit).unwrap_or(0);
        bits += 6;
        if bits >= 8 {
            bits -= 8;
            bytes.push(u8::try_from(buffer >> bits & 255).unwrap_or(0));
        }
    }
    bytes
}
