//! Parsing and validation of the URIs that a task's command asks to fetch. It does no I/O, so an invalid URI is
//! rejected before any fetch.

use std::fmt;
use std::path::{Component, Path, PathBuf};

use proffer_images::checksum::Checksum;
use proffer_images::transport;
use proffer_proto::redact;
use proffer_proto::v1::command_info::Uri;

/// The maximum length of a URI or a file name.
const TEXT_BYTES_MAX: usize = 4096;

/// Names in the sandbox that the agent uses.
const RESERVED: [&str; 5] = ["stdout", "stderr", ".tmp", ".fetched", super::LOG_FILE];

/// One file to fetch into a sandbox.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Artifact {
    /// The original URI, including credentials. `Display` redacts them.
    pub(crate) uri: String,
    pub(crate) source: Source,
    /// Its path in the sandbox.
    pub(crate) name: PathBuf,
    pub(crate) executable: bool,
    /// The archive format to extract, if any.
    pub(crate) unpack: Option<Format>,
    pub(crate) cache: bool,
    pub(crate) checksum: Option<Checksum>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Source {
    /// A file of the agent's host.
    Local(PathBuf),
    Remote(http::Uri),
    /// A file of this name that the task's scheduler sends.
    Upload(String),
    /// A directory of this name, for the outputs of the tasks that the scheduler names.
    Inputs(String),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    Tar,
    TarGz,
    TarXz,
    TarZst,
    Zip,
    /// One compressed file, not an archive.
    Gz,
}

/// The file name suffixes of archives, longer ones first.
const ARCHIVE_SUFFIXES: [(&str, Format); 9] = [
    (".tar.gz", Format::TarGz),
    (".tgz", Format::TarGz),
    (".tar.xz", Format::TarXz),
    (".txz", Format::TarXz),
    (".tar.zst", Format::TarZst),
    (".tzst", Format::TarZst),
    (".tar", Format::Tar),
    (".zip", Format::Zip),
    (".gz", Format::Gz),
];
/// The suffixes of archives that Mesos extracts but Proffer does not. Such a URI is rejected unless `extract` is false.
const UNSUPPORTED_SUFFIXES: [&str; 3] = [".tar.bz2", ".tbz2", ".bz2"];

impl Artifact {
    pub(crate) fn parse(uri: &Uri) -> Result<Self, String> {
        let redacted: String = redact::uri(&uri.value).chars().take(200).collect();
        let failed = |problem: String| format!("command.uris: `{}`: {problem}", redacted.escape_debug());
        if uri.value.len() > TEXT_BYTES_MAX || uri.value.contains(['\0', '\n', '\r']) {
            return Err(failed(format!(
                "must be at most {TEXT_BYTES_MAX} bytes without line breaks or NUL characters"
            )));
        }
        let source = source(&uri.value).map_err(failed)?;
        let file_name = match &source {
            Source::Local(path) => path.file_name().map(|name| name.to_string_lossy().into_owned()),
            Source::Remote(url) => url.path().rsplit('/').next().map(unescaped),
            Source::Upload(name) | Source::Inputs(name) => Some(name.clone()),
        };
        let file_name = file_name.filter(|name| !name.is_empty());
        let name = match (&uri.output_file, &file_name) {
            (Some(name), _) => relative(name).map_err(|problem| failed(format!("output_file: {problem}")))?,
            (None, Some(name)) => relative(name).map_err(|problem| failed(format!("its file name {problem}")))?,
            (None, None) => return Err(failed("the URI has no file name: set `output_file`".into())),
        };
        if RESERVED.iter().any(|reserved| Path::new(reserved) == name) {
            return Err(failed(format!(
                "`{}` is reserved by the agent: set another `output_file`",
                name.display()
            )));
        }
        let executable = uri.executable();
        let unpack = if uri.extract() && !executable {
            let suffix = file_name.unwrap_or_default().to_ascii_lowercase();
            format(&suffix).map_err(failed)?
        } else {
            None
        };
        if matches!(source, Source::Upload(_)) && uri.checksum.is_none() {
            return Err(failed("an upload needs a `checksum`".into()));
        }
        let checksum = uri.checksum.as_deref().map(str::parse).transpose();
        Ok(Artifact {
            uri: uri.value.clone(),
            source,
            name,
            executable,
            unpack,
            cache: uri.cache(),
            checksum: checksum.map_err(|problem: String| failed(format!("checksum: {problem}")))?,
        })
    }
}

impl fmt::Display for Artifact {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&redact::uri(&self.uri))
    }
}

fn source(value: &str) -> Result<Source, String> {
    let path = value
        .strip_prefix("file://localhost")
        .or_else(|| value.strip_prefix("file://"));
    let path = path.unwrap_or(value);
    if path.starts_with('/') {
        return Ok(Source::Local(PathBuf::from(path)));
    }
    if let Some(name) = value.strip_prefix("upload:///") {
        return Ok(Source::Upload(name.to_owned()));
    }
    if let Some(name) = value.strip_prefix("inputs:///") {
        return Ok(Source::Inputs(name.to_owned()));
    }
    let accepted = "http://…, https://…, file:///…, upload:///…, inputs:///… and absolute paths are accepted";
    let Some((scheme, _)) = value.split_once("://") else {
        return Err(format!("the value is not an absolute path; {accepted}"));
    };
    if !scheme.eq_ignore_ascii_case("http") && !scheme.eq_ignore_ascii_case("https") {
        return Err(format!("the URI has an unsupported scheme; {accepted}"));
    }
    let without_fragment = value.split('#').next().unwrap_or(value);
    transport::parse_url(without_fragment).map(Source::Remote)
}

fn format(name: &str) -> Result<Option<Format>, String> {
    if let Some(suffix) = UNSUPPORTED_SUFFIXES.iter().find(|suffix| name.ends_with(**suffix)) {
        return Err(format!(
            "{suffix} cannot be extracted; tar, tar.gz, tar.xz, tar.zst, zip and gz can. Set `extract` to \
             false to keep the file as it is"
        ));
    }
    let found = ARCHIVE_SUFFIXES.iter().find(|(suffix, _)| name.ends_with(suffix));
    Ok(found.map(|(_, format)| *format))
}

/// Validates a relative path that cannot escape its directory.
fn relative(name: &str) -> Result<PathBuf, String> {
    let path = Path::new(name);
    let is_normal = path.components().all(|part| matches!(part, Component::Normal(_)));
    let has_valid_lengths = name.split('/').all(|part| (1..=255).contains(&part.len()));
    let is_printable = !name.chars().any(char::is_control) && name.len() <= TEXT_BYTES_MAX;
    if is_normal && has_valid_lengths && is_printable && !name.is_empty() {
        Ok(path.to_owned())
    } else {
        Err(format!(
            "`{}` is not a valid path; accepted: a relative path without `..`, whose components have 1 to 255 bytes",
            name.chars().take(200).collect::<String>().escape_debug()
        ))
    }
}

/// Decodes percent escapes. Malformed ones are kept.
fn unescaped(text: &str) -> String {
    let (bytes, mut result, mut position) = (text.as_bytes(), Vec::new(), 0);
    while let Some(byte) = bytes.get(position) {
        let digits = (*byte == b'%').then(|| text.get(position + 1..position + 3)).flatten();
        match digits.and_then(|digits| u8::from_str_radix(digits, 16).ok()) {
            Some(value) => (result.push(value), position += 3),
            None => (result.push(*byte), position += 1),
        };
    }
    String::from_utf8_lossy(&result).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(value: &str, change: impl FnOnce(&mut Uri)) -> Result<Artifact, String> {
        let mut uri = Uri {
            value: value.into(),
            ..Default::default()
        };
        change(&mut uri);
        Artifact::parse(&uri)
    }

    #[test]
    fn a_name_and_a_format_follow_from_the_uri() {
        let named = |value: &str| parse(value, |_| {}).map(|artifact| (artifact.name, artifact.unpack));
        assert_eq!(
            named("http://h/a/b%20c.tar.gz?x=1#y").unwrap(),
            (PathBuf::from("b c.tar.gz"), Some(Format::TarGz))
        );
        assert_eq!(named("file:///a/b.ZIP").unwrap(), ("b.ZIP".into(), Some(Format::Zip)));
        assert_eq!(named("/a/b").unwrap(), ("b".into(), None));
        let program = parse("https://h:8443/run.zip", |uri| uri.executable = Some(true)).unwrap();
        assert_eq!((program.executable, program.unpack), (true, None));
        let elsewhere = parse("http://h/", |uri| uri.output_file = Some("a/b".into())).unwrap();
        assert_eq!(elsewhere.name, PathBuf::from("a/b"));
    }

    #[test]
    fn what_cannot_be_fetched_says_what_could_be() {
        for (value, says) in [
            ("relative/path", "absolute"),
            ("hdfs://h/x", "http://…"),
            ("http://h/", "output_file"),
            ("http://", "URL"),
            ("upload:///files.tar.gz", "checksum"),
            ("http://me:secret@h/x", "passwords"),
            ("ftp://me:secret@h/x?secret", "`ftp://h/x`"),
            ("http://h/%2e%2e", "without `..`"),
            ("http://h/x.tar.bz2", "extract"),
            ("http://h/a\nb", "line breaks"),
        ] {
            let error = parse(value, |_| {}).unwrap_err();
            assert!(
                error.starts_with("command.uris: `") && error.contains(says) && !error.contains("secret"),
                "{value}: {error}"
            );
        }
        for name in ["stdout", "./fetch.log", "", "/x", "../x", "a/../b", "a//b", "a/", "."] {
            let error = parse("/x", |uri| uri.output_file = Some(name.into())).unwrap_err();
            assert!(error.contains("output_file"), "{name}: {error}");
        }
        let error = parse("/x", |uri| uri.checksum = Some("md5:00".into())).unwrap_err();
        assert!(error.contains("checksum") && error.contains("sha256:"), "{error}");
    }
}
