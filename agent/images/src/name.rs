//! Image references in Docker's syntax: `[HOST[:PORT]/]PATH[:TAG][@sha256:…]`.

use std::fmt;
use std::str::FromStr;

use crate::checksum::Checksum;

/// The registry of names without a host.
pub(crate) const DEFAULT_HOST: &str = "docker.io";
const NAME_BYTES_MAX: usize = 255;
const TAG_BYTES_MAX: usize = 128;

/// An image reference.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Name {
    /// The registry, with its port, if the reference names one.
    host: Option<String>,
    /// The repository as written.
    path: String,
    tag: Option<String>,
    digest: Option<Checksum>,
}

impl Name {
    /// Returns the registry host. `default` applies to references without one.
    pub(crate) fn host<'a>(&'a self, default: Option<&'a str>) -> &'a str {
        self.host.as_deref().or(default).unwrap_or(DEFAULT_HOST)
    }

    /// Returns the repository, with `library/` for official images on Docker Hub.
    pub(crate) fn repository(&self, host: &str) -> String {
        match host == DEFAULT_HOST && !self.path.contains('/') {
            true => format!("library/{}", self.path),
            false => self.path.clone(),
        }
    }

    /// Returns `[HOST/]PATH` as written.
    pub(crate) fn host_and_path(&self) -> String {
        match &self.host {
            Some(host) => format!("{host}/{}", self.path),
            None => self.path.clone(),
        }
    }

    pub(crate) fn tag(&self) -> &str {
        self.tag.as_deref().unwrap_or("latest")
    }

    /// Returns the digest, which takes precedence over a tag.
    pub(crate) fn digest(&self) -> Option<Checksum> {
        self.digest
    }
}

impl fmt::Display for Name {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.host_and_path())?;
        if let Some(tag) = &self.tag {
            write!(formatter, ":{tag}")?;
        }
        match &self.digest {
            Some(digest) => write!(formatter, "@{digest}"),
            None => Ok(()),
        }
    }
}

impl FromStr for Name {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let excerpt: String = text.chars().take(200).collect();
        let invalid = |problem: String| format!("{excerpt:?}: {problem}");
        if text.is_empty() {
            return Err("the image name is empty".into());
        }
        let (rest, digest) = match text.split_once('@') {
            Some((rest, digest)) => (rest, Some(digest.parse().map_err(invalid)?)),
            None => (text, None),
        };
        let (rest, tag) = match rest.rsplit_once(':') {
            // If a slash follows the colon, the colon starts the host's port and not a tag.
            Some((rest, tag)) if !tag.contains('/') => (rest, Some(tag)),
            _ => (rest, None),
        };
        if let Some(tag) = tag.filter(|tag| !is_tag(tag)) {
            let max = TAG_BYTES_MAX;
            return Err(invalid(format!(
                "invalid tag {tag:?}: expected 1 to {max} letters, digits, `_`, `.` and `-`"
            )));
        }
        let (host, path) = match rest.split_once('/') {
            Some((host, path)) if is_host(host) => (Some(host), path),
            _ => (None, rest),
        };
        // Normalizes the aliases of Docker Hub.
        let host = host.map(|host| match host {
            "index.docker.io" | "registry-1.docker.io" => DEFAULT_HOST.to_owned(),
            host => host.to_ascii_lowercase(),
        });
        if path.bytes().any(|byte| byte.is_ascii_uppercase()) {
            return Err(invalid("image names must be lower case".into()));
        }
        if !path.split('/').all(is_path_component) || rest.len() > NAME_BYTES_MAX {
            return Err(invalid(format!(
                "invalid image name: expected a name such as `nginx:1.27` or `registry.example:5000/team/app`, \
                 of at most {NAME_BYTES_MAX} bytes"
            )));
        }
        Ok(Name {
            host,
            path: path.to_owned(),
            tag: tag.map(str::to_owned),
            digest,
        })
    }
}

fn is_host(text: &str) -> bool {
    let is_host_byte = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b':' | b'[' | b']');
    let has_valid_start = text.starts_with(|letter: char| letter.is_ascii_alphanumeric() || letter == '[');
    has_valid_start && (text.contains(['.', ':']) || text == "localhost") && text.bytes().all(is_host_byte)
}

/// Checks a path component: letters and digits, separated by `.`, `_`, `__` or any number of `-`.
fn is_path_component(text: &str) -> bool {
    let is_alphanumeric = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let separators = text.split(|letter: char| letter.is_ascii_lowercase() || letter.is_ascii_digit());
    let (first, last) = (text.bytes().next(), text.bytes().next_back());
    first.is_some_and(is_alphanumeric) && last.is_some_and(is_alphanumeric) && { separators }
        .all(|part| matches!(part, "" | "." | "_" | "__") || part.bytes().all(|byte| byte == b'-'))
}

fn is_tag(text: &str) -> bool {
    let is_word = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
    text.len() <= TAG_BYTES_MAX
        && text.bytes().next().is_some_and(is_word)
        && text.bytes().all(|byte| is_word(byte) || matches!(byte, b'.' | b'-'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_part_is_a_host_only_if_it_looks_like_one() {
        for (text, host, repository, tag) in [
            ("nginx", "docker.io", "library/nginx", "latest"),
            ("nginx:1.27", "docker.io", "library/nginx", "1.27"),
            ("team/app", "docker.io", "team/app", "latest"),
            ("docker.io/nginx", "docker.io", "library/nginx", "latest"),
            ("localhost/app:x", "localhost", "app", "x"),
            ("r.example/a/b/c", "r.example", "a/b/c", "latest"),
            ("127.0.0.1:5000/a:b", "127.0.0.1:5000", "a", "b"),
            ("host:5000/a", "host:5000", "a", "latest"),
        ] {
            let name: Name = text.parse().unwrap();
            let found = (name.host(None), name.repository(name.host(None)), name.tag());
            assert_eq!(found, (host, repository.to_owned(), tag), "{text}");
        }
        let name: Name = "app".parse().unwrap();
        assert_eq!(name.host(Some("r.example")), "r.example");
        assert_eq!(name.repository("r.example"), "app");
        let text = format!("a/b:c@sha256:{}", "0".repeat(64));
        assert_eq!(text.parse::<Name>().unwrap().to_string(), text);
    }

    #[test]
    fn invalid_names_are_rejected_with_a_reason() {
        let upper = "Nginx".parse::<Name>().unwrap_err();
        assert_eq!(upper, "\"Nginx\": image names must be lower case");
        for (text, says) in [
            ("", "empty"),
            ("a b", "invalid image name"),
            ("a//b", "invalid image name"),
            ("-a", "invalid image name"),
            ("a___b", "invalid image name"),
            ("../a", "invalid image name"),
            ("a:", "tag"),
            ("a:-x", "tag"),
            ("a@sha256:0", "sha256"),
            ("a\0", "invalid image name"),
        ] {
            let error = text.parse::<Name>().unwrap_err();
            assert!(error.contains(says), "{text:?}: {error}");
        }
    }
}
