//! Registry credentials: the `config.json` that `docker login` and `podman login` write, and credential helpers.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use tokio::io::AsyncWriteExt;

use crate::name::DEFAULT_HOST;

const HELPER_TIMEOUT: Duration = Duration::from_secs(10);
/// The user name with which a credential helper marks an identity token.
const TOKEN_USER: &str = "<token>";

#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Login {
    Password {
        user: String,
        password: String,
    },
    /// An OAuth 2 refresh token, which the token server exchanges for access tokens.
    IdentityToken(String),
}

impl Login {
    /// The value of `Authorization`, if this is a password.
    pub(crate) fn basic(&self) -> Option<String> {
        match self {
            Login::Password { user, password } => Some(basic(user, password)),
            Login::IdentityToken(_) => None,
        }
    }

    /// Returns a secret that identifies these credentials. A hash of the secret names the private cache for images that
    /// are pulled with these credentials.
    pub(crate) fn secret(&self) -> String {
        match self {
            Login::Password { user, password } => basic(user, password),
            Login::IdentityToken(token) => format!("Token {token}"),
        }
    }
}

/// Names the login without its secret.
impl fmt::Display for Login {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Login::Password { user, .. } => write!(formatter, "user {user:?}"),
            Login::IdentityToken(_) => formatter.write_str("the identity token"),
        }
    }
}

impl fmt::Debug for Login {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, formatter)
    }
}

/// The places where the login for one repository may be found: a credential helper first, then `config.json` itself.
#[derive(Debug, Clone, Default)]
pub(crate) struct Credentials {
    /// The credential helper, and the host to ask it about.
    helper: Option<(String, String)>,
    stored: Option<Login>,
}

impl From<Login> for Credentials {
    fn from(login: Login) -> Self {
        Credentials {
            helper: None,
            stored: Some(login),
        }
    }
}

impl Credentials {
    /// Returns the login, or `None` for anonymous access. A helper runs at each call, because its result may expire.
    pub(crate) async fn login(&self) -> Result<Option<Login>, String> {
        let from_helper = match &self.helper {
            Some((helper, host)) => run_helper(helper, host).await?,
            None => None,
        };
        Ok(from_helper.or_else(|| self.stored.clone()))
    }
}

/// The contents of `config.json`.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct DockerConfig {
    auths: BTreeMap<String, Auth>,
    cred_helpers: BTreeMap<String, String>,
    creds_store: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Auth {
    auth: Option<String>,
    username: Option<String>,
    password: Option<String>,
    identitytoken: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct HelperResponse {
    username: String,
    secret: String,
}

impl DockerConfig {
    /// Parses a task's `config.json`. Credential helpers are rejected, because they would run with the agent's
    /// privileges.
    ///
    /// # Errors
    /// The JSON is invalid, or names a helper.
    pub(crate) fn from_task(bytes: &[u8]) -> Result<Self, String> {
        // The parser's message would quote the secret.
        let malformed = r#"the registry login is not a config.json of the form {"auths": {"HOST": {"username": "USER", "password": "PASSWORD"}}}"#;
        let logins: DockerConfig = serde_json::from_slice(bytes).map_err(|_| malformed)?;
        match logins.cred_helpers.is_empty() && logins.creds_store.is_none() {
            true => Ok(logins),
            false => Err("registry login: tasks cannot use credential helpers; put the credentials in `auths`".into()),
        }
    }

    /// Reads the agent's file.
    pub(crate) fn from_agent_file(path: Option<&Path>) -> Result<Self, String> {
        let Some(path) = path else {
            return Ok(DockerConfig::default());
        };
        let with_path = |error: &dyn fmt::Display| format!("--docker-config {}: {error}", path.display());
        let bytes = std::fs::read(path).map_err(|error| with_path(&error))?;
        serde_json::from_slice(&bytes).map_err(|error| with_path(&error))
    }

    /// The credentials for a repository.
    pub(crate) fn credentials(&self, host: &str, repository: &str) -> Result<Credentials, String> {
        let mut helpers = self.cred_helpers.iter();
        let helper = helpers.find(|(key, _)| specificity(key, host, repository).is_some());
        let helper = helper.map(|(_, helper)| helper).or(self.creds_store.as_ref());
        let helper = helper.filter(|helper| !helper.is_empty());
        Ok(Credentials {
            helper: helper.map(|helper| (helper.clone(), host.to_owned())),
            stored: self.stored(host, repository)?,
        })
    }

    /// Returns the login stored in the file itself. The entry with the longest matching path wins
    /// (containers-auth.json(5)).
    pub(crate) fn stored(&self, host: &str, repository: &str) -> Result<Option<Login>, String> {
        let entry = |(key, auth): (&String, &Auth)| Some((specificity(key, host, repository)?, auth.login(key)?));
        let best = self
            .auths
            .iter()
            .filter_map(entry)
            .max_by_key(|(specificity, _)| *specificity);
        best.map(|(_, login)| login).transpose()
    }
}

impl Auth {
    /// None for an empty entry, which `docker login` writes when a helper has the secret.
    fn login(&self, key: &str) -> Option<Result<Login, String>> {
        let non_empty = |field: &Option<String>| field.clone().filter(|text| !text.is_empty());
        if let Some(token) = non_empty(&self.identitytoken) {
            return Some(Ok(Login::IdentityToken(token)));
        }
        if let (Some(user), Some(password)) = (self.username.clone(), self.password.clone()) {
            return Some(Ok(Login::Password { user, password }));
        }
        let decoded = STANDARD.decode(non_empty(&self.auth)?).ok();
        let decoded = decoded.and_then(|bytes| String::from_utf8(bytes).ok());
        let pair = decoded.as_deref().and_then(|text| text.split_once(':'));
        let login = pair.map(|(user, password)| Login::Password {
            user: user.to_owned(),
            password: password.trim_end_matches('\0').to_owned(),
        });
        Some(login.ok_or_else(|| format!("`auth` of {key} is not base64 of USER:PASSWORD")))
    }
}

/// Ranks how closely a key matches a repository; higher is closer. Returns `None` if it does not match.
fn specificity(key: &str, host: &str, repository: &str) -> Option<usize> {
    let url = key.split_once("://").map(|(_, rest)| rest);
    let location = url.unwrap_or(key).trim_end_matches('/');
    let (server, path) = location.split_once('/').unwrap_or((location, ""));
    let is_hub = host == DEFAULT_HOST && matches!(server, "index.docker.io" | "registry-1.docker.io");
    if !is_hub && !server.eq_ignore_ascii_case(host) {
        return None;
    }
    match Path::new(repository).starts_with(path) {
        true => Some(1 + path.len()),
        // Docker writes the URL of the API, such as `https://index.docker.io/v1/`, for a whole registry.
        false => (url.is_some() || matches!(path, "v1" | "v2")).then_some(0),
    }
}

fn basic(user: &str, password: &str) -> String {
    format!("Basic {}", STANDARD.encode(format!("{user}:{password}")))
}

/// Runs a Docker credential helper, which reads the host from standard input and prints JSON.
async fn run_helper(name: &str, host: &str) -> Result<Option<Login>, String> {
    let program = format!("docker-credential-{name}");
    if name.contains('/') {
        return Err(format!("invalid credential helper name {program}"));
    }
    let server = match host {
        DEFAULT_HOST => "https://index.docker.io/v1/",
        host => host,
    };
    let run = async {
        let mut child = tokio::process::Command::new(&program)
            .arg("get")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .kill_on_drop(true)
            .spawn()?;
        if let Some(mut input) = child.stdin.take() {
            // A helper may exit without reading. Its exit status is more useful than the broken pipe.
            let _ = input.write_all(server.as_bytes()).await;
        }
        child.wait_with_output().await
    };
    let output = tokio::time::timeout(HELPER_TIMEOUT, run).await;
    let output = output.map_err(|_| format!("{program} timed out after {} s", HELPER_TIMEOUT.as_secs()))?;
    let output = output.map_err(|error| format!("{program}: {error}"))?;
    if !output.status.success() {
        let stdout = String::from_utf8_lossy(&output.stdout);
        return match stdout.contains("credentials not found") {
            true => Ok(None),
            false => Err(format!(
                "{program} failed ({}): {}",
                output.status,
                stdout.trim().chars().take(200).collect::<String>()
            )),
        };
    }
    let response: HelperResponse =
        serde_json::from_slice(&output.stdout).map_err(|error| format!("{program}: {error}"))?;
    Ok(Some(match response.username.as_str() {
        TOKEN_USER => Login::IdentityToken(response.secret),
        _ => Login::Password {
            user: response.username,
            password: response.secret,
        },
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stored(text: &str, location: &str) -> Result<String, String> {
        let (host, repository) = location.split_once('/').unwrap();
        let login = serde_json::from_str::<DockerConfig>(text)
            .unwrap()
            .stored(host, repository)?;
        Ok(login.map(|login| login.secret()).unwrap_or_default())
    }

    #[test]
    fn credentials_are_found_by_host_however_it_is_written() {
        let text = r#"{"auths": {"https://index.docker.io/v1/": {"auth": "YWRhOnM6dA=="}, "R.example:5000": {"username": "u", "password": "p"},
            "t.example/v2/": {"identitytoken": "x"}, "bad.example": {"auth": "!"}, "none.example": {}}}"#;
        assert_eq!(stored(text, "docker.io/library/a").unwrap(), basic("ada", "s:t"));
        assert_eq!(stored(text, "r.example:5000/a").unwrap(), "Basic dTpw");
        assert_eq!(stored(text, "none.example/a").unwrap(), "");
        assert_eq!(stored(text, "r.example/a").unwrap(), "");
        assert_eq!(stored(text, "t.example/a").unwrap(), "Token x");
        assert!(stored(text, "bad.example/a").unwrap_err().contains("base64"));
    }

    #[test]
    fn the_longest_matching_path_wins() {
        let text = r#"{"auths": {"h": {"identitytoken": "host"}, "h/a": {"identitytoken": "a"}, "h/a/b": {"identitytoken": "b"},
            "h/a/empty": {}, "only/a": {"identitytoken": "a"}}}"#;
        for (location, secret) in [
            ("h/a/b/c", "Token b"),
            ("h/a/b", "Token b"),
            ("h/a/bc", "Token a"),
            ("h/a/empty", "Token a"),
            ("h/ab", "Token host"),
            ("only/b", ""),
        ] {
            assert_eq!(stored(text, location).unwrap(), secret, "{location}");
        }
    }

    #[test]
    fn a_task_runs_no_program_of_the_host() {
        assert!(DockerConfig::from_task(br#"{"auths": {}}"#).is_ok());
        for text in [r#"{"credsStore": "x"}"#, r#"{"credHelpers": {"h": "x"}}"#] {
            assert!(
                DockerConfig::from_task(text.as_bytes())
                    .unwrap_err()
                    .contains("tasks cannot use credential helpers")
            );
        }
    }
}
