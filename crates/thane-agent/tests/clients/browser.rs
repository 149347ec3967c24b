//! A headless Chromium, controlled through its debugging protocol over a pipe, so that it needs
//! neither a port nor a driver.
//!
//! Chromium reads commands from file descriptor 3 and responds on 4. Each message is a JSON
//! document followed by a zero byte.

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{ChildStdin, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use thane_test_support::poll;

use crate::fixtures::Folder;
use crate::support::Reaped;

/// The timeout for any Chromium operation.
const PATIENCE: Duration = Duration::from_secs(60);

/// A browser with one page.
pub(crate) struct Browser {
    commands: ChildStdin,
    answers: Receiver<Value>,
    /// The page's events and errors so far.
    events: Vec<Value>,
    last: u64,
    session: Option<String>,
    _process: Reaped,
    _folder: Folder,
}

impl Browser {
    pub(crate) fn start(program: &Path) -> Self {
        // Two browsers with the same profile directory would share one process.
        static STARTED: AtomicU32 = AtomicU32::new(0);
        let folder = Folder::new(&format!(
            "browser-{}",
            STARTED.fetch_add(1, Ordering::Relaxed)
        ));
        // The shell moves the pipes to the descriptors that Chromium expects.
        let mut command = Command::new("sh");
        command
            .args([
                "-c",
                r#"exec "$0" "$@" 3<&0 4>&1 </dev/null >/dev/null 2>&1"#,
            ])
            .arg(program);
        command.args([
            "--headless=new",
            "--no-sandbox",
            "--disable-gpu",
            "--hide-scrollbars",
        ]);
        command.args([
            "--remote-debugging-pipe",
            &format!("--user-data-dir={}", folder.path().display()),
        ]);
        // The browser must connect only to the agent.
        command.args([
            "--disable-background-networking",
            "--disable-component-update",
            "--no-first-run",
        ]);
        command
            .arg("about:blank")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let commands = child.stdin.take().unwrap();
        let output = child.stdout.take().unwrap();
        let (sender, answers) = mpsc::channel();
        std::thread::spawn(move || {
            for document in BufReader::new(output).split(0).map_while(Result::ok) {
                if sender
                    .send(serde_json::from_slice(&document).unwrap())
                    .is_err()
                {
                    return;
                }
            }
        });
        let mut browser = Self {
            commands,
            answers,
            events: Vec::new(),
            last: 0,
            session: None,
            _process: Reaped(child),
            _folder: folder,
        };
        let targets = browser.call("Target.getTargets", json!({}));
        let page = targets["targetInfos"]
            .as_array()
            .unwrap()
            .iter()
            .find(|target| target["type"] == "page")
            .unwrap();
        let attach = json!({ "targetId": page["targetId"], "flatten": true });
        let session = browser.call("Target.attachToTarget", attach);
        browser.session = session["sessionId"].as_str().map(str::to_owned);
        for domain in ["Page", "Runtime", "Log", "Network"] {
            browser.call(&format!("{domain}.enable"), json!({}));
        }
        browser
    }

    /// Runs a protocol command.
    pub(crate) fn call(&mut self, method: &str, params: Value) -> Value {
        let response = self.request(method, params);
        assert!(response.get("error").is_none(), "{method}: {response}");
        response["result"].clone()
    }

    #[expect(
        clippy::needless_pass_by_value,
        reason = "callers build the parameters in place"
    )]
    fn request(&mut self, method: &str, params: Value) -> Value {
        self.last += 1;
        let mut command = json!({ "id": self.last, "method": method, "params": params });
        if let Some(session) = &self.session {
            command["sessionId"] = session.as_str().into();
        }
        self.commands
            .write_all(format!("{command}\0").as_bytes())
            .unwrap();
        let deadline = Instant::now() + PATIENCE;
        loop {
            match self
                .answers
                .recv_timeout(deadline.saturating_duration_since(Instant::now()))
            {
                Ok(answer) if answer["id"] == self.last => return answer,
                Ok(event) => self.events.push(event),
                Err(RecvTimeoutError::Timeout) => panic!("{method} got no response"),
                Err(RecvTimeoutError::Disconnected) => panic!("the browser has exited"),
            }
        }
    }

    pub(crate) fn open(&mut self, url: &str) {
        self.call("Page.navigate", json!({ "url": url }));
    }

    /// Sets the window size, and whether the system prefers a dark theme.
    pub(crate) fn look(&mut self, width: u32, height: u32, is_dark: bool) {
        let size =
            json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": false });
        self.call("Emulation.setDeviceMetricsOverride", size);
        let scheme = if is_dark { "dark" } else { "light" };
        let features = json!({ "features": [{ "name": "prefers-color-scheme", "value": scheme }] });
        self.call("Emulation.setEmulatedMedia", features);
    }

    /// Evaluates a JavaScript expression. Promises are awaited.
    pub(crate) fn js(&mut self, expression: &str) -> Value {
        let params =
            json!({ "expression": expression, "awaitPromise": true, "returnByValue": true });
        let answer = self.call("Runtime.evaluate", params);
        assert!(
            answer.get("exceptionDetails").is_none(),
            "{expression}: {answer}"
        );
        answer["result"]["value"].clone()
    }

    /// Waits until an expression is true. On timeout, the failure message includes the value of
    /// `shown`.
    pub(crate) fn wait(&mut self, expression: &str, shown: &str) {
        let params = json!({ "expression": format!("!!({expression})"), "returnByValue": true });
        // An evaluation fails if the page navigates meanwhile, which counts as "not yet".
        let outcome = poll(PATIENCE, || {
            let response = self.request("Runtime.evaluate", params.clone());
            (response["result"]["result"]["value"] == true)
                .then_some(())
                .ok_or(())
        });
        assert!(
            outcome.is_ok(),
            "{expression} never became true: {}",
            self.js(shown)
        );
    }

    pub(crate) fn press(&mut self, key: &str, code: u32, text: &str) {
        let mut event = json!({ "type": "keyDown", "key": key, "windowsVirtualKeyCode": code });
        if !text.is_empty() {
            event["text"] = text.into();
        }
        self.call("Input.dispatchKeyEvent", event);
        let up = json!({ "type": "keyUp", "key": key, "windowsVirtualKeyCode": code });
        self.call("Input.dispatchKeyEvent", up);
    }

    /// Takes a PNG screenshot of the window.
    pub(crate) fn picture(&mut self) -> Vec<u8> {
        let answer = self.call("Page.captureScreenshot", json!({ "format": "png" }));
        STANDARD.decode(answer["data"].as_str().unwrap()).unwrap()
    }

    /// Returns the page's errors and warnings, including content security policy violations.
    pub(crate) fn complaints(&mut self) -> Vec<String> {
        // Once this call returns, all earlier events are in the list.
        self.js("0");
        let text = |event: &Value| match event["method"].as_str() {
            Some("Runtime.exceptionThrown") => {
                Some(event["params"]["exceptionDetails"].to_string())
            }
            Some("Log.entryAdded") => {
                let entry = &event["params"]["entry"];
                let url = entry["url"].as_str().unwrap_or_default();
                Some(format!("{url}: {}", entry["text"]))
            }
            _ => None,
        };
        self.events.iter().filter_map(text).collect()
    }

    /// The events of this kind since the last call.
    pub(crate) fn take_events(&mut self, method: &str) -> Vec<Value> {
        let (taken, left) = std::mem::take(&mut self.events)
            .into_iter()
            .partition(|event| event["method"] == method);
        self.events = left;
        taken
    }

    /// Discards expected errors and warnings.
    pub(crate) fn forget_complaints(&mut self) {
        self.js("0");
        self.events.clear();
    }
}
