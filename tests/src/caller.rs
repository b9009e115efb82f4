//! A test client with one credential or none. It runs commands, sends HTTP requests and creates SDK clients.

use std::path::PathBuf;
use std::process::Stdio;

use anyhow::{Context as _, ensure};
use proffer_http::client::Request;
use proffer_sdk::operator::{AccessClient, OperatorClient};
use proffer_sdk::{CREDENTIAL_VARIABLE, Credential, Masters};
use serde_json::Value;
use tokio::process::Command;

use crate::{DEADLINE, cluster};

/// The user and group id of `nobody`.
const NOBODY: u32 = 65_534;

/// A test client of a cluster.
#[derive(Debug, Clone)]
pub struct Caller {
    /// The name of its principal.
    pub name: String,
    token: Option<String>,
    masters: Masters,
    program: PathBuf,
}

/// The result of a command.
#[derive(Debug, Clone)]
pub struct CommandOutput {
    /// The exit code; -1 after a signal.
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
}

impl CommandOutput {
    /// Standard output, followed by standard error.
    pub fn text(&self) -> String {
        format!("{}{}", self.stdout, self.stderr)
    }
}

impl Caller {
    /// A caller of the masters at `host:port,...`. Without a token it is unauthenticated, also on a master's host.
    pub fn new(name: &str, masters: &str, token: Option<&str>) -> anyhow::Result<Self> {
        let credential = token.map(Credential::read).transpose()?;
        Ok(Self {
            name: name.to_owned(),
            token: credential.as_ref().map(Credential::token),
            masters: masters.parse::<Masters>()?.with_credential(credential),
            program: cluster::built("proffer-under-test")?,
        })
    }

    /// Runs its commands with another `proffer` binary.
    pub fn with_program(self, program: PathBuf) -> Self {
        Self { program, ..self }
    }

    pub fn token(&self) -> Option<&str> {
        self.token.as_deref()
    }

    /// The masters with its credential, for the SDK.
    pub fn masters(&self) -> Masters {
        self.masters.clone()
    }

    /// A client of the operator API.
    pub fn operator(&self) -> OperatorClient {
        OperatorClient::new(self.masters()).timeout(DEADLINE)
    }

    /// A client of the access API.
    pub fn access(&self) -> AccessClient {
        AccessClient::new(self.masters()).timeout(DEADLINE)
    }

    /// Runs `proffer access add NAME FLAGS`, and returns the new principal.
    pub async fn add(&self, name: &str, flags: &[&str]) -> anyhow::Result<Caller> {
        let token = self.succeed(&[&["access", "add", name], flags].concat()).await?;
        Caller::new(name, &self.masters.to_string(), Some(&token))
    }

    /// A `proffer` command that has not started. It finds no stored login.
    ///
    /// Without a token it runs as the Unix user `nobody`, because root finds the administrator's token by itself.
    pub fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        command.args(args).stdin(Stdio::null()).kill_on_drop(true);
        command.env("PROFFER_MASTER", self.masters.to_string());
        command.env("XDG_CONFIG_HOME", "/proc/nonexistent");
        command.env(CREDENTIAL_VARIABLE, self.token().unwrap_or_default());
        if self.token.is_none() {
            command.env_remove("XDG_RUNTIME_DIR").current_dir("/");
            command.env_remove("XDG_STATE_HOME").env_remove("HOME");
            if rustix::process::geteuid().is_root() {
                command.uid(NOBODY).gid(NOBODY);
            }
        }
        command
    }

    /// Runs a `proffer` command to its end.
    pub async fn run(&self, args: &[&str]) -> anyhow::Result<CommandOutput> {
        let output = tokio::time::timeout(DEADLINE, self.command(args).output()).await;
        let output = output.with_context(|| format!("{args:?} as {} timed out", self.name))??;
        Ok(CommandOutput {
            code: output.status.code().unwrap_or(-1),
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        })
    }

    /// Runs a command that must succeed, and returns its standard output.
    pub async fn succeed(&self, args: &[&str]) -> anyhow::Result<String> {
        let output = self.run(args).await?;
        ensure!(output.code == 0, "{args:?} as {}: {output:?}", self.name);
        Ok(output.stdout)
    }

    /// Repeats a command until it succeeds, and returns its standard output.
    pub async fn retry(&self, args: &[&str]) -> anyhow::Result<String> {
        let mut last = None;
        let succeeds = async || Ok(last.insert(self.run(args).await?).code == 0);
        let waited = crate::until("the command to succeed", succeeds).await;
        waited.with_context(|| format!("{args:?} as {}: {last:?}", self.name))?;
        Ok(last.context("the command has run")?.stdout)
    }

    /// Runs a command with `-o json`. It must succeed.
    pub async fn json(&self, args: &[&str]) -> anyhow::Result<Value> {
        let text = self.succeed(&[args, &["-o", "json"]].concat()).await?;
        serde_json::from_str(&text).with_context(|| format!("{args:?} printed {text}"))
    }

    /// An HTTP request with its token, to a port on this host. It has not been sent.
    pub fn request(&self, method: &str, address: &str, path: &str) -> Request {
        let request = Request::new(method, address, path).within(DEADLINE);
        match self.token() {
            Some(token) => request.token(token),
            None => request,
        }
    }

    /// Sends an HTTP request, and returns the status and the body. A body that is JSON is sent with that content type.
    pub async fn http(&self, method: &str, address: &str, path: &str, body: &str) -> anyhow::Result<(u16, String)> {
        let request = self.request(method, address, path);
        let request = match serde_json::from_str::<Value>(body) {
            Ok(json) => request.json(&json),
            Err(_) => request.text(body),
        };
        let response = request.send().await?;
        Ok((response.status.as_u16(), response.text()))
    }
}
