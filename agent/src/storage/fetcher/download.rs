//! Downloads a file, with redirects, retries and resumption.
//!
//! An interrupted download resumes with `Range`. `If-Range` makes it start over if the file has changed (RFC 9110,
//! sections 13.1.5 and 14).

use std::fs::File;
use std::io::{Seek, Write};

use http::header::{self, HeaderMap, HeaderValue};
use http::{Method, StatusCode, Uri};
use proffer_images::checksum::{Checksum, Hasher};
use proffer_images::transport::{Download, Downloader, Error, Settings};

use super::progress::Progress;

/// The maximum number of attempts without progress.
const ATTEMPTS_MAX: u32 = 5;
/// The maximum number of attempts if a cached copy can serve as a fallback and no new data has arrived yet.
const CACHED_ATTEMPTS_MAX: u32 = 2;

/// The HTTP cache validators of a file.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(super) struct CacheValidators {
    pub(super) etag: Option<String>,
    pub(super) last_modified: Option<String>,
}

#[derive(Debug)]
pub(super) struct Downloaded {
    pub(super) checksum: Checksum,
    pub(super) bytes: u64,
    pub(super) version: CacheValidators,
}

pub(super) struct DownloadRequest<'a> {
    pub(super) url: &'a Uri,
    pub(super) file: &'a mut File,
    pub(super) bytes_max: u64,
    /// Is called before this many bytes are written.
    pub(super) make_room: &'a dyn Fn(u64),
    /// The validators of the cached copy, if there is one, for a conditional request.
    pub(super) cached_version: Option<&'a CacheValidators>,
    /// True to follow redirects to plain HTTP.
    pub(super) allow_http_redirects: bool,
}

struct PartialDownload<'a> {
    file: &'a mut File,
    make_room: &'a dyn Fn(u64),
    hasher: Hasher,
    bytes: u64,
    version: CacheValidators,
    /// The value of `If-Range`; `None` if the download cannot resume.
    validator: Option<String>,
}

/// Downloads the file. Returns `None` to use the cached copy, because it is current or the server is unavailable.
pub(super) async fn download(
    settings: &Settings,
    spec: DownloadRequest<'_>,
    progress: &mut Progress,
) -> Result<Option<Downloaded>, String> {
    let mut part = PartialDownload {
        file: spec.file,
        make_room: spec.make_room,
        hasher: Hasher::new(),
        bytes: 0,
        version: CacheValidators::default(),
        validator: None,
    };
    let (mut failures, downloader) = (0, Downloader::new(settings));
    loop {
        let bytes_before = part.bytes;
        let headers = request_headers(&part, spec.cached_version);
        let request = downloader.request(&Method::GET, spec.url, &headers, spec.allow_http_redirects);
        let outcome = match request.await {
            Ok(response) => receive(response, &mut part, spec.bytes_max, progress).await,
            Err(error) => Err(error),
        };
        let error = match outcome {
            Ok(true) => {
                return Ok(Some(Downloaded {
                    checksum: part.hasher.finish(),
                    bytes: part.bytes,
                    version: part.version,
                }));
            }
            Ok(false) => return Ok(None),
            Err(Error::Permanent(problem) | Error::NotTls(problem)) => return Err(problem),
            Err(Error::Transient(problem)) => problem,
        };
        failures = if part.bytes > bytes_before { 1 } else { failures + 1 };
        let is_cached = spec.cached_version.is_some() && part.bytes == 0;
        if is_cached && failures >= CACHED_ATTEMPTS_MAX {
            progress.log(&format!("{error} (tried {failures} times); using the cached copy"));
            return Ok(None);
        }
        if failures >= ATTEMPTS_MAX {
            return Err(format!("{error} (tried {failures} times)"));
        }
        progress.log(&format!("{error}; trying again after {} bytes", part.bytes));
        tokio::time::sleep(settings.retry_delay * 4_u32.pow(failures - 1)).await;
    }
}

fn request_headers(part: &PartialDownload<'_>, cached_version: Option<&CacheValidators>) -> HeaderMap {
    let mut headers = HeaderMap::new();
    let mut set = |name, value: Option<&str>| {
        if let Some(value) = value.and_then(|value| HeaderValue::from_str(value).ok()) {
            headers.insert(name, value);
        }
    };
    match &part.validator {
        Some(validator) if part.bytes > 0 => {
            set(header::RANGE, Some(&format!("bytes={}-", part.bytes)));
            set(header::IF_RANGE, Some(validator));
        }
        _ => {
            let cached = cached_version.cloned().unwrap_or_default();
            set(header::IF_NONE_MATCH, cached.etag.as_deref());
            set(header::IF_MODIFIED_SINCE, cached.last_modified.as_deref());
        }
    }
    headers
}

/// Receives the body. Returns false on `304 Not Modified`.
async fn receive(
    mut download: Download,
    part: &mut PartialDownload<'_>,
    bytes_max: u64,
    progress: &mut Progress,
) -> Result<bool, Error> {
    let (status, headers) = (download.response.status(), download.response.headers());
    match status {
        StatusCode::NOT_MODIFIED => return Ok(false),
        StatusCode::PARTIAL_CONTENT if part.bytes > 0 && starts_at(headers, part.bytes) => {}
        StatusCode::PARTIAL_CONTENT | StatusCode::RANGE_NOT_SATISFIABLE => {
            part.restart()?;
            (part.version, part.validator) = (CacheValidators::default(), None);
            return Err(Error::Transient(format!(
                "the server responded with an unexpected {status}"
            )));
        }
        _ => {
            download.check_status()?;
            part.restart()?;
            part.version = version(headers);
            part.validator = validator(headers);
        }
    }
    let length = headers
        .get(header::CONTENT_LENGTH)
        .and_then(|length| length.to_str().ok()?.parse::<u64>().ok());
    let total = length.map(|length| part.bytes.saturating_add(length));
    let too_large = || {
        Error::Permanent(format!(
            "the file is larger than {bytes_max} bytes, the task's fetch limit"
        ))
    };
    if total.is_some_and(|total| total > bytes_max) {
        return Err(too_large());
    }
    while let Some(data) = download.next_chunk().await? {
        if part.bytes + data.len() as u64 > bytes_max {
            return Err(too_large());
        }
        part.append(&data)?;
        progress.log_bytes(part.bytes, total);
    }
    Ok(true)
}

impl PartialDownload<'_> {
    fn restart(&mut self) -> Result<(), Error> {
        let failed = |error: std::io::Error| Error::Permanent(format!("failed to write the downloaded file: {error}"));
        self.hasher = Hasher::new();
        self.bytes = 0;
        self.file.set_len(0).map_err(failed)?;
        self.file.rewind().map_err(failed)
    }

    fn append(&mut self, data: &[u8]) -> Result<(), Error> {
        self.hasher.update(data);
        self.bytes += data.len() as u64;
        (self.make_room)(data.len() as u64);
        let written = self.file.write_all(data);
        written.map_err(|error| Error::Permanent(format!("failed to write the downloaded file: {error}")))
    }
}

fn version(headers: &HeaderMap) -> CacheValidators {
    let text = |name| Some(headers.get(name)?.to_str().ok()?.to_owned());
    CacheValidators {
        etag: text(header::ETAG),
        last_modified: text(header::LAST_MODIFIED),
    }
}

/// Returns a strong ETag or, without any ETag, a modification date before that of the response, because a file may
/// change twice in a second (RFC 9110, sections 8.8.2.2 and 13.1.5).
fn validator(headers: &HeaderMap) -> Option<String> {
    let text = |name| headers.get(name)?.to_str().ok();
    let validator = match text(header::ETAG) {
        Some(tag) => Some(tag).filter(|tag| !tag.starts_with("W/")),
        None => text(header::LAST_MODIFIED).filter(|modified| text(header::DATE).is_some_and(|date| date != *modified)),
    };
    validator.map(str::to_owned)
}

/// Returns true if `Content-Range` starts at `offset`.
fn starts_at(headers: &HeaderMap, offset: u64) -> bool {
    let range = headers.get(header::CONTENT_RANGE).and_then(|range| range.to_str().ok());
    let start = range.and_then(|range| range.strip_prefix("bytes ")?.split_once('-')?.0.trim().parse().ok());
    start == Some(offset)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_surely_the_same_file_is_resumed() {
        let of = |pairs: &[(header::HeaderName, &'static str)]| {
            let pairs = pairs.iter().cloned();
            validator(
                &pairs
                    .map(|(name, value)| (name, HeaderValue::from_static(value)))
                    .collect(),
            )
        };
        let (then, now) = ("Tue, 01 Dec 2026 10:00:00 GMT", "Tue, 01 Dec 2026 10:00:01 GMT");
        let modified = (header::LAST_MODIFIED, then);
        assert_eq!(
            of(&[(header::ETAG, "\"a\""), modified.clone()]).as_deref(),
            Some("\"a\"")
        );
        assert_eq!(
            of(&[(header::ETAG, "W/\"a\""), modified.clone(), (header::DATE, now)]),
            None
        );
        assert_eq!(of(&[modified.clone(), (header::DATE, now)]).as_deref(), Some(then));
        assert_eq!(of(&[modified.clone(), (header::DATE, then)]), None);
        assert_eq!(of(&[modified]), None);
    }
}
