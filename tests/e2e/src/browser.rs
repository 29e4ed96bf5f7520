//! A browser for tests of the page: Chromium, driven by `chromedriver` with the WebDriver protocol (JSON over HTTP).

use anyhow::{Context as _, Result, ensure};
use reqwest::{Client, Method};
use serde_json::{Value, json};
use test_servers::process::{Process, Program};

use crate::runner::{TIMEOUT, eventually};
use crate::{Application, Log, api, installed};

/// A running browser with one window. Dropping it ends the browser.
#[derive(Debug)]
pub struct Browser {
    client: Client,
    /// URL of the WebDriver session.
    session: String,
    _driver: Process,
}

impl Browser {
    /// Starts a browser whose window has this size in pixels. `arguments` are further arguments for Chromium.
    ///
    /// # Errors
    /// The browser does not start.
    pub async fn open(app: &Application, size: (u32, u32), arguments: &[&str]) -> Result<Self> {
        let log = Log::at(app.folder().join("browser.log"));
        let folder = app.folder().display().to_string();
        let driver = Process::start(Program {
            name: "chromedriver".to_owned(),
            executable: installed("chromedriver")?.1,
            arguments: vec!["--port=0".to_owned()],
            // Keep the browser's profile and crash reports out of the user's home.
            environment: ["TMPDIR", "XDG_CONFIG_HOME"]
                .map(|name| (name.to_owned(), folder.clone()))
                .into(),
            folder: app.folder().to_owned(),
            log: log.path().to_owned(),
            leftover: Some(app.folder().to_owned()),
        })?;
        let look = async || {
            let lines = log.lines_with("started successfully on port ");
            let port = lines.first().and_then(|line| line.rsplit(' ').next());
            port.map(|port| port.trim_end_matches('.').to_owned())
                .context("no port")
        };
        let port = eventually("chromedriver listens", TIMEOUT, look).await?;
        let mut browser = Self {
            client: api::client_builder().timeout(TIMEOUT).build()?,
            session: format!("http://127.0.0.1:{port}/session"),
            _driver: driver,
        };
        let window = format!("--window-size={},{}", size.0, size.1);
        let usual = [
            "--headless=new",
            "--no-sandbox",
            "--disable-gpu",
            "--disable-dev-shm-usage",
            "--disable-background-networking",
            "--disable-component-update",
            "--disable-sync",
            "--no-first-run",
            // The browser ends when this pipe is closed, even if chromedriver was killed.
            "--remote-debugging-pipe",
            &window,
        ];
        let all = [&usual[..], arguments].concat();
        let options = json!({"args": all, "binary": installed("chromium")?.1});
        let wanted = json!({"capabilities": {"alwaysMatch": {"goog:chromeOptions": options}}});
        let session = browser.ask(Method::POST, "", Some(&wanted)).await?;
        let id = session["sessionId"].as_str().context("a session")?;
        browser.session = format!("{}/{id}", browser.session);
        Ok(browser)
    }

    /// Sends a WebDriver command, and returns its value. `path` is the part of the path after the session.
    ///
    /// # Errors
    /// The command fails.
    pub async fn ask(&self, method: Method, path: &str, body: Option<&Value>) -> Result<Value> {
        let mut request = self
            .client
            .request(method, format!("{}{path}", self.session));
        if let Some(body) = body {
            request = request.json(body);
        }
        let mut answer: Value = request.send().await?.json().await?;
        let value = answer["value"].take();
        ensure!(
            value["error"].is_null(),
            "{path}: {} {}",
            value["error"],
            value["message"]
        );
        Ok(value)
    }

    /// Ends the browser, and waits until it has ended. Only then can its folder be removed.
    ///
    /// # Errors
    /// The browser does not answer.
    pub async fn close(self) -> Result<()> {
        self.ask(Method::DELETE, "", None).await?;
        Ok(())
    }

    /// Opens a URL, and waits until it is loaded.
    ///
    /// # Errors
    /// The page cannot be loaded.
    pub async fn go(&self, url: &str) -> Result<()> {
        self.ask(Method::POST, "/url", Some(&json!({"url": url})))
            .await?;
        Ok(())
    }

    /// Runs the body of a JavaScript function in the page, and returns its result.
    ///
    /// # Errors
    /// The script throws an exception.
    pub async fn run(&self, script: &str, arguments: Value) -> Result<Value> {
        let body = json!({"script": script, "args": arguments});
        self.ask(Method::POST, "/execute/sync", Some(&body)).await
    }

    /// The text of the first element that matches a CSS selector, as a person sees it; empty if there is none.
    ///
    /// # Errors
    /// The browser does not answer.
    pub async fn text(&self, selector: &str) -> Result<String> {
        let script = "return document.querySelector(arguments[0])?.innerText ?? ''";
        let text = self.run(script, json!([selector])).await?;
        Ok(text.as_str().unwrap_or_default().to_owned())
    }

    /// Moves the mouse to the first element that matches a CSS selector. With `clicks`, also clicks on it.
    ///
    /// # Errors
    /// The page does not have this element.
    pub async fn point(&self, selector: &str, clicks: bool) -> Result<()> {
        let find = json!({"using": "css selector", "value": selector});
        let element = self.ask(Method::POST, "/element", Some(&find)).await?;
        let mut steps = vec![json!({"type": "pointerMove", "origin": element, "x": 0, "y": 0})];
        if clicks {
            steps.extend(
                ["pointerDown", "pointerUp"].map(|step| json!({"type": step, "button": 0})),
            );
        }
        self.act(&json!({"type": "pointer", "id": "mouse", "actions": steps}))
            .await
    }

    /// Types keys into the element with the focus. Special keys are characters of WebDriver's table, such as `\u{e007}`
    /// for Enter.
    ///
    /// # Errors
    /// The browser does not answer.
    pub async fn press(&self, keys: &str) -> Result<()> {
        let step = |key: char| ["keyDown", "keyUp"].map(|step| json!({"type": step, "value": key}));
        let steps: Vec<Value> = keys.chars().flat_map(step).collect();
        self.act(&json!({"type": "key", "id": "keys", "actions": steps}))
            .await
    }

    async fn act(&self, source: &Value) -> Result<()> {
        self.ask(
            Method::POST,
            "/actions",
            Some(&json!({"actions": [source]})),
        )
        .await?;
        Ok(())
    }
}
