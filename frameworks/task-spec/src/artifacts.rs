//! Artifacts: files that the agent fetches into a task's sandbox before it starts.

use percent_encoding::percent_decode_str;
use proffer_proto::Rejection;
use serde::Serialize;
use serde_json::Value;

use crate::fields::FieldReader;
use crate::problems::Problems;
use crate::values::{check_count, check_sandbox_path, check_text};

/// The maximum number of artifacts of one task.
pub const ARTIFACTS_MAX: usize = 64;

/// A file to fetch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Artifact {
    /// The source: `http://`, `https://`, `file:///`, or an absolute path on the agent's host.
    pub uri: String,
    /// `sha256:` and 64 hexadecimal digits. A file with another checksum is rejected.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub checksum: Option<String>,
    /// True to unpack an archive.
    pub extract: bool,
    /// True to make the file executable.
    pub executable: bool,
    /// True to let the agent cache it for other tasks.
    pub cache: bool,
    /// The path in the sandbox; by default the last segment of the URI.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
}

impl Artifact {
    /// Creates an artifact with default options.
    pub fn new(uri: impl Into<String>) -> Self {
        Self {
            uri: uri.into(),
            checksum: None,
            extract: true,
            executable: false,
            cache: false,
            path: None,
        }
    }

    pub fn read(value: Value) -> Result<Self, Problems> {
        let mut fields = FieldReader::new(value)?;
        let artifact = Self {
            uri: fields.required("uri", "a URI"),
            checksum: fields.optional("checksum", "`sha256:` and 64 hexadecimal digits"),
            extract: fields.optional("extract", "true or false").unwrap_or(true),
            executable: fields.optional("executable", "true or false").unwrap_or(false),
            cache: fields.optional("cache", "true or false").unwrap_or(false),
            path: fields.optional("path", "a path in the sandbox"),
        };
        fields.finish(artifact)
    }

    fn validate(&self) -> Result<(), Rejection> {
        check_text("uri", &self.uri, 1, 8192)?;
        let schemes = ["http://", "https://", "file:///", "/"];
        if !schemes.iter().any(|scheme| self.uri.starts_with(scheme)) {
            let accepted = "http://, https://, file:/// or an absolute path";
            return Err(Rejection::new("uri", format!("is {:?}", self.uri), accepted));
        }
        if let Some(checksum) = &self.checksum {
            let digits = checksum.strip_prefix("sha256:").unwrap_or_default();
            if digits.len() != 64 || !digits.bytes().all(|byte| byte.is_ascii_hexdigit()) {
                let accepted = "`sha256:` and 64 hexadecimal digits";
                return Err(Rejection::new("checksum", format!("is {checksum:?}"), accepted));
            }
        }
        if let Some(path) = &self.path {
            check_sandbox_path("path", path)?;
        }
        Ok(())
    }
}

pub fn validate(artifacts: &[Artifact]) -> Problems {
    let mut problems = Problems::from(check_count("artifacts", artifacts.len(), ARTIFACTS_MAX));
    problems.push_each("artifacts", artifacts, Artifact::validate);
    problems
}

/// Sandbox file names that the agent reserves.
const RESERVED: &[&str] = &["stdout", "stderr", ".tmp", ".fetched", "fetch.log"];

/// Unsupported archive formats.
const UNSUPPORTED_ARCHIVES: &[&str] = &[".tar.bz2", ".tbz2", ".bz2"];

/// Archive formats that the agent unpacks. Their paths in the sandbox depend on their content.
const ARCHIVES: &[&str] = &[
    ".tar.gz", ".tgz", ".tar.xz", ".txz", ".tar.zst", ".tzst", ".tar", ".zip",
];

/// Finds artifacts that would make every launch fail.
///
/// This check is separate from [`validate`], so that stored services with such artifacts can still be loaded.
pub fn check_fetchable(artifacts: &[Artifact]) -> Problems {
    let mut problems = Problems::default();
    let mut destinations: Vec<(String, usize)> = Vec::new();
    for (index, artifact) in artifacts.iter().enumerate() {
        let mut reject = |rejection: Rejection| problems.push(rejection.at(index).within("artifacts"));
        match artifact.sandbox_destination() {
            Err(rejection) => reject(rejection),
            Ok(None) => {}
            Ok(Some(destination)) => match destinations.iter().find(|(taken, _)| *taken == destination) {
                Some((_, other)) => {
                    let problem = format!("has the same sandbox path as `artifacts[{other}]`, {destination:?}");
                    reject(Rejection::new("", problem, "a distinct `path` for each artifact"));
                }
                None => destinations.push((destination, index)),
            },
        }
    }
    problems
}

impl Artifact {
    /// Its path in the sandbox; `None` for an archive that is unpacked.
    fn sandbox_destination(&self) -> Result<Option<String>, Rejection> {
        let local = self.uri.strip_prefix("file://").unwrap_or(&self.uri);
        let base = match self.uri.split_once("://").filter(|_| !local.starts_with('/')) {
            None => local
                .trim_end_matches('/')
                .rsplit('/')
                .next()
                .unwrap_or_default()
                .to_owned(),
            Some((_, rest)) => {
                let rest = rest.split(['?', '#']).next().unwrap_or_default();
                let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
                if host.contains('@') {
                    let accepted = "a URL without user name and password";
                    return Err(Rejection::new("uri", "has a user name or password", accepted));
                }
                let name = path.rsplit('/').next().unwrap_or_default();
                percent_decode_str(name).decode_utf8_lossy().into_owned()
            }
        };
        let ending = base.to_ascii_lowercase();
        let unpacked = self.extract && !self.executable;
        if let Some(ending) = UNSUPPORTED_ARCHIVES
            .iter()
            .find(|suffix| unpacked && ending.ends_with(**suffix))
        {
            let accepted = "tar, tar.gz, tar.xz, tar.zst, zip or gz, or any file with `extract: false`";
            let problem = format!("ends with {ending}, which cannot be unpacked");
            return Err(Rejection::new("uri", problem, accepted));
        }
        let destination = self.path.clone().unwrap_or(base);
        if destination.is_empty() {
            return Err(Rejection::new(
                "uri",
                "has no file name",
                "a URI that ends in a file name, or an explicit `path`",
            ));
        }
        if RESERVED.contains(&destination.as_str()) {
            let problem = format!("is {destination:?}, which is reserved by the agent");
            return Err(Rejection::new("path", problem, "another path in the sandbox"));
        }
        if unpacked && ARCHIVES.iter().any(|suffix| ending.ends_with(suffix)) {
            return Ok(None);
        }
        let is_compressed = unpacked && ending.ends_with(".gz");
        let stem = destination
            .rsplit_once('.')
            .filter(|_| is_compressed)
            .map(|(stem, _)| stem.to_owned());
        Ok(Some(stem.unwrap_or(destination)))
    }
}
