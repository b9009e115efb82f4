//! A WebDriver client for headless Chromium.
//!
//! It implements only the commands that these tests need. The `thirtyfour` crate enables a `serde_json` feature that
//! would change the order of JSON fields in test builds compared with released ones.

use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use anyhow::{Context as _, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use proffer_http::client::Request;
use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::{Value, json};

use crate::{Cluster, DEADLINE};

/// The JSON key of a WebDriver element reference.
const ELEMENT: &str = "element-6066-11e4-a52e-4f735466cecf";
/// WebDriver errors that mean the page was not ready or has changed. The command had no effect and can be retried.
const RETRYABLE_ERRORS: [&str; 6] = [
    "no such element",
    "stale element",
    "not interactable",
    "click intercepted",
    "does not belong to the document",
    "No node with given id",
];
pub const ENTER: &str = "\u{e007}";
pub const ESCAPE: &str = "\u{e00c}";
pub const LEFT: &str = "\u{e012}";
pub const RIGHT: &str = "\u{e014}";

/// A script that records JavaScript errors on every page of a window.
const COLLECT: &str = "
    const tell = (text) => sessionStorage.setItem('problems', (sessionStorage.getItem('problems') ?? '') + location.pathname + ': ' + text + '\\n');
    addEventListener('error', (event) => tell(event.message || event.target?.src || event.target?.href), true);
    addEventListener('unhandledrejection', (event) => tell(event.reason));
    addEventListener('securitypolicyviolation', (event) => tell(event.violatedDirective + ' ' + event.blockedURI));
    const error = console.error;
    console.error = (...texts) => (tell(texts.join(' ')), error(...texts));";

/// Skips the test if no browser is installed.
#[macro_export]
macro_rules! require_browser {
    () => {
        if !$crate::pages::browser::is_installed() {
            return Ok(());
        }
    };
}
pub use require_browser;

/// Returns true if the browser is installed. Otherwise prints `skipped: <reason>`.
pub fn is_installed() -> bool {
    let tried = Command::new("chromedriver").arg("--version").output();
    let is_installed = tried.is_ok_and(|tried| tried.status.success());
    if !is_installed {
        proffer_skip::skip!("no Chromium here (apt-get install chromium chromium-driver)");
    }
    is_installed
}

/// A browser with its own profile. Dropping it kills the browser.
#[derive(Debug)]
pub struct Browser {
    driver: Child,
    address: String,
    session: String,
    _profile: tempfile::TempDir,
}

impl Drop for Browser {
    fn drop(&mut self) {
        // The driver, the browser and its helpers share a process group.
        if let Some(group) = Pid::from_raw(self.driver.id().cast_signed()) {
            let _ = kill_process_group(group, Signal::KILL);
        }
        let _ = self.driver.wait();
    }
}

impl Browser {
    /// Starts a browser.
    pub async fn start() -> anyhow::Result<Self> {
        let profile = tempfile::Builder::new()
            .prefix("proffer-browser-")
            .tempdir_in("/var/tmp")?;
        let log = profile.path().join("driver.log");
        // No other test can take this port before the driver listens.
        let address = crate::cluster::reserved_address()?;
        let (_, port) = address.rsplit_once(':').context("an address has a port")?;
        let output = std::fs::File::create(&log)?;
        let driver = Command::new("chromedriver")
            .arg(format!("--port={port}"))
            .env("HOME", profile.path())
            .stdout(output.try_clone()?)
            .stderr(output)
            .process_group(0)
            .spawn()
            .context("the tests of web pages need Chromium: apt-get install chromium chromium-driver")?;
        let mut browser = Self {
            driver,
            address,
            session: String::new(),
            _profile: profile,
        };
        let started = crate::until("the driver of the browser", async || {
            ensure!(
                browser.driver.try_wait()?.is_none(),
                "the driver of the browser has ended"
            );
            let ready = Request::get(&browser.address, "/status").send().await;
            Ok(ready.is_ok_and(|answer| answer.status.is_success()))
        });
        let said = || format!("it said: {}", std::fs::read_to_string(&log).unwrap_or_default());
        started.await.with_context(said)?;
        let mut args = vec![
            "--headless".to_owned(),
            format!("--user-data-dir={}", browser._profile.path().join("profile").display()),
        ];
        args.extend(
            [
                "--disable-gpu",
                "--disable-quic",
                "--no-first-run",
                "--disable-background-networking",
                "--disable-component-update",
                "--disable-sync",
                "--disable-dev-shm-usage",
                "--hide-scrollbars",
            ]
            .map(str::to_owned),
        );
        if rustix::process::geteuid().is_root() {
            args.push("--no-sandbox".to_owned());
        }
        let wanted = json!({ "capabilities": { "alwaysMatch": { "goog:chromeOptions": { "args": args } } } });
        let session = browser.ask("POST", "/session", wanted).await?;
        let id = session["sessionId"].as_str().context("the driver names the session")?;
        browser.session = format!("/session/{id}");
        browser
            .devtools("Page.addScriptToEvaluateOnNewDocument", json!({ "source": COLLECT }))
            .await?;
        browser.window(1440, false).await?;
        Ok(browser)
    }

    async fn ask(&self, method: &str, path: &str, body: Value) -> anyhow::Result<Value> {
        let request = Request::new(method, &self.address, format!("{}{path}", self.session))
            .within(DEADLINE)
            .body_limit(64 << 20);
        let request = if method == "POST" { request.json(&body) } else { request };
        let answer = request.send().await?;
        let value: Value = answer.json()?;
        ensure!(
            answer.status.is_success(),
            "{path}: {}",
            value["value"]["message"].as_str().unwrap_or_default()
        );
        Ok(value["value"].clone())
    }

    /// Sends a Chrome DevTools Protocol command.
    pub async fn devtools(&self, command: &str, parameters: Value) -> anyhow::Result<Value> {
        self.ask(
            "POST",
            "/goog/cdp/execute",
            json!({ "cmd": command, "params": parameters }),
        )
        .await
    }

    /// Turns scripts on or off for the next page.
    pub async fn scripts(&self, are_on: bool) -> anyhow::Result<()> {
        let off = json!({ "value": !are_on });
        self.devtools("Emulation.setScriptExecutionDisabled", off)
            .await
            .map(drop)
    }

    /// Sets the window width and the preferred colour scheme.
    pub async fn window(&self, width: u32, is_dark: bool) -> anyhow::Result<()> {
        let size = json!({ "width": width, "height": 900, "deviceScaleFactor": 1, "mobile": false });
        self.devtools("Emulation.setDeviceMetricsOverride", size).await?;
        let scheme = if is_dark { "dark" } else { "light" };
        let media = json!({ "features": [{ "name": "prefers-color-scheme", "value": scheme }] });
        self.devtools("Emulation.setEmulatedMedia", media).await.map(drop)
    }

    /// Opens a URL.
    pub async fn open(&self, address: &str) -> anyhow::Result<()> {
        self.ask("POST", "/url", json!({ "url": address })).await.map(drop)
    }

    /// Opens a page of a master, with the login link that `proffer dev` would print.
    pub async fn enter(&self, cluster: &mut Cluster, master: usize, page: &str) -> anyhow::Result<()> {
        self.open(&cluster.local().pages(master)).await?;
        let master = cluster.local().master_addresses()[master].clone();
        self.open(&format!("http://{master}{page}")).await
    }

    /// The URL of the current page.
    pub async fn address(&self) -> anyhow::Result<String> {
        let address = self.ask("GET", "/url", Value::Null).await?;
        Ok(address.as_str().unwrap_or_default().to_owned())
    }

    /// Runs a script, and returns its result.
    pub async fn run(&self, script: &str) -> anyhow::Result<Value> {
        self.ask("POST", "/execute/sync", json!({ "script": script, "args": [] }))
            .await
    }

    /// Runs an asynchronous script, and returns the value that it passes to its callback.
    pub async fn run_later(&self, script: &str) -> anyhow::Result<Value> {
        self.ask("POST", "/execute/async", json!({ "script": script, "args": [] }))
            .await
    }

    /// Waits until a script returns a truthy value.
    pub async fn until(&self, script: &str) -> anyhow::Result<()> {
        crate::until(script, async || {
            let value = self.run(script).await;
            // Scripts fail while a page is loading.
            Ok(value.is_ok_and(|value| !matches!(value, Value::Null | Value::Bool(false))))
        })
        .await
    }

    /// Waits until a text is on the page.
    pub async fn until_text(&self, text: &str) -> anyhow::Result<()> {
        self.until(&format!("return document.body.innerText.includes({})", json!(text)))
            .await
    }

    /// Acts on an element once it exists. `find` is a script that returns it.
    ///
    /// Pages load and update at any time, so a missing or stale element causes a retry.
    async fn with(&self, what: &str, find: &str, act: impl Fn(&str) -> (String, Value)) -> anyhow::Result<()> {
        let script = format!("if (document.readyState !== 'complete') return null; {find}");
        let mut obstacle = String::new();
        let done = crate::until(what, async || {
            let found = self.run(&script).await;
            let Some(element) = found.as_ref().ok().and_then(|found| found[ELEMENT].as_str()) else {
                obstacle = found.map_or_else(|error| error.to_string(), |_| "it is not there".to_owned());
                return Ok(false);
            };
            let (path, body) = act(element);
            match self.ask("POST", &path, body).await {
                Err(error) if RETRYABLE_ERRORS.iter().any(|words| error.to_string().contains(words)) => {
                    obstacle = error.to_string();
                    Ok(false)
                }
                acted => acted.map(|_| true),
            }
        });
        done.await.with_context(|| format!("the last obstacle: {obstacle}"))
    }

    /// Clicks an element, which must be visible and not covered.
    pub async fn click(&self, selector: &str) -> anyhow::Result<()> {
        self.with(selector, &selected(selector), click).await
    }

    /// Clicks on a link or a button with this text.
    pub async fn click_text(&self, text: &str) -> anyhow::Result<()> {
        let find = format!(
            "const all = [...document.querySelectorAll('main a, main button, dialog[open] a, dialog[open] button')];
             return all.find((one) => one.textContent.trim() === {})",
            json!(text)
        );
        self.with(text, &find, click).await
    }

    /// Double-clicks at the position of an element, even if the first click replaces it.
    pub async fn click_twice(&self, selector: &str) -> anyhow::Result<()> {
        self.point(selector).await?;
        let [down, up] = ["pointerDown", "pointerUp"].map(|kind| json!({ "type": kind, "button": 0 }));
        let pause = json!({ "type": "pause", "duration": 150 });
        self.ask("POST", "/actions", mouse(&[down.clone(), up.clone(), pause, down, up]))
            .await
            .map(drop)
    }

    /// Hovers over an element.
    pub async fn point(&self, selector: &str) -> anyhow::Result<()> {
        let point = |element: &str| {
            let to = json!({ "type": "pointerMove", "duration": 0, "x": 0, "y": 0, "origin": { ELEMENT: element } });
            ("/actions".to_owned(), mouse(&[to]))
        };
        self.with(selector, &selected(selector), point).await
    }

    /// Opens a URL in a new tab and switches to it.
    pub async fn open_tab(&self, address: &str) -> anyhow::Result<()> {
        let tab = self.ask("POST", "/window/new", json!({ "type": "tab" })).await?;
        self.ask("POST", "/window", json!({ "handle": tab["handle"] })).await?;
        self.open(address).await
    }

    /// Types into a field.
    pub async fn write(&self, selector: &str, text: &str) -> anyhow::Result<()> {
        let write = |element: &str| (format!("/element/{element}/value"), json!({ "text": text }));
        self.with(selector, &selected(selector), write).await
    }

    /// Sends keys to the focused element.
    pub async fn press(&self, keys: &str) -> anyhow::Result<()> {
        let presses = keys
            .chars()
            .flat_map(|key| ["keyDown", "keyUp"].map(|kind| json!({ "type": kind, "value": key.to_string() })));
        let actions = json!([{ "type": "key", "id": "keys", "actions": presses.collect::<Vec<_>>() }]);
        self.ask("POST", "/actions", json!({ "actions": actions }))
            .await
            .map(drop)
    }

    /// The visible text of an element.
    pub async fn text(&self, selector: &str) -> anyhow::Result<String> {
        let script = format!("{}?.innerText", selected(selector));
        let mut text = None;
        crate::until(selector, async || {
            let seen = self.run(&script).await.unwrap_or_default();
            text = seen.as_str().map(str::to_owned);
            Ok(text.is_some())
        })
        .await?;
        Ok(text.unwrap_or_default())
    }

    /// Saves a full-page screenshot in `target/pages`.
    pub async fn keep(&self, name: &str) -> anyhow::Result<()> {
        let size = self
            .run("return [innerWidth, Math.min(document.documentElement.scrollHeight, 6000)]")
            .await?;
        let clip = json!({ "x": 0, "y": 0, "width": size[0], "height": size[1], "scale": 1 });
        let picture = json!({ "format": "png", "captureBeyondViewport": true, "clip": clip });
        let picture = self.devtools("Page.captureScreenshot", picture).await?;
        let bytes = STANDARD.decode(picture["data"].as_str().unwrap_or_default())?;
        let folder = folder()?;
        std::fs::write(folder.join(format!("{name}.png")), bytes)?;
        Ok(())
    }

    /// Quits the browser. Fails if a page reported a JavaScript error.
    pub async fn stop(self) -> anyhow::Result<()> {
        let problems = self.run("return sessionStorage.getItem('problems')").await?;
        self.ask("DELETE", "", Value::Null).await?;
        ensure!(
            problems.is_null(),
            "the browser complains:\n{}",
            problems.as_str().unwrap_or_default()
        );
        Ok(())
    }
}

/// A script that returns the first element matching a selector.
fn selected(selector: &str) -> String {
    format!("return document.querySelector({})", json!(selector))
}

/// The request body for these mouse actions.
fn mouse(actions: &[Value]) -> Value {
    let mouse =
        json!({ "type": "pointer", "id": "mouse", "parameters": { "pointerType": "mouse" }, "actions": actions });
    json!({ "actions": [mouse] })
}

/// The request that clicks on an element.
fn click(element: &str) -> (String, Value) {
    (format!("/element/{element}/click"), json!({}))
}

/// The directory for screenshots.
pub fn folder() -> anyhow::Result<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/pages");
    std::fs::create_dir_all(&folder)?;
    Ok(folder)
}
