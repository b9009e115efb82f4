//! Reads the services of a file or a directory, with the local files that they name.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use proffer_proto::Rejection;
use proffer_services::ServiceSpec;
use proffer_services::spec::FILES_BYTES_MAX;
use proffer_services::spec::manifest::{self, Entry};

use crate::exit::Failure;

/// The extensions of the files that are read from a directory, in any case.
const EXTENSIONS: [&str; 3] = ["yaml", "yml", "json"];

/// Valid services with distinct ids, sorted by stage (their order of dependency), and then by file. There is at least
/// one.
#[derive(Debug)]
pub(crate) struct Manifests {
    pub(crate) services: Vec<Service>,
    is_directory: bool,
}

#[derive(Debug)]
pub(crate) struct Service {
    pub(crate) spec: ServiceSpec,
    /// See [`Entry::stage`].
    pub(super) stage: usize,
    file: PathBuf,
}

impl Manifests {
    /// Reads a file, a directory, or standard input for `-`. The failure lists the problems of all files.
    pub(super) fn read(path: &Path) -> Result<Self, Failure> {
        let is_directory = path != Path::new("-") && path.is_dir();
        let files = match is_directory {
            true => files_in(path).map_err(|error| unreadable(path, &error))?,
            false => vec![path.to_owned()],
        };
        let mut sources = BTreeSet::new();
        let parsed: Vec<_> = files.iter().map(|file| parse(file, &mut sources)).collect();
        let (mut services, mut failures) = (Vec::new(), Vec::new());
        let mut files_by_id = BTreeMap::new();
        for (file, entries) in files.iter().zip(parsed) {
            // Skip a file that a specification names as a `source`, such as `prometheus.yml`.
            if is_directory && fs::canonicalize(file).is_ok_and(|file| sources.contains(&file)) {
                continue;
            }
            let entries = entries.map_err(|failure| failures.push(failure)).unwrap_or_default();
            let is_alone = !is_directory && entries.len() == 1;
            for (index, Entry { id, spec, stage }) in entries.into_iter().enumerate() {
                let name = match id {
                    Some(id) => format!("service `{id}`: "),
                    None if is_alone => String::new(),
                    None => format!("entry {}: ", index + 1),
                };
                let spec = spec.map_err(|rejection| explain("the specification", &rejection));
                let spec = spec.and_then(|spec| match files_by_id.insert(spec.id.clone(), file) {
                    Some(other) => Err(format!("is already defined in {}", other.display())),
                    None => Ok(spec),
                });
                match spec {
                    Ok(spec) => services.push(Service {
                        spec,
                        stage,
                        file: file.clone(),
                    }),
                    Err(problem) => failures.push(rejected(file, &format!("{name}{problem}"))),
                }
            }
        }
        merge_failures(failures)?;
        services.sort_by_key(|service| service.stage);
        match (services.is_empty(), is_directory) {
            (true, true) => Err(rejected(path, &"no service in a file named *.yaml, *.yml or *.json")),
            (true, false) => Err(rejected(path, &"the file has no service")),
            (false, _) => Ok(Self { services, is_directory }),
        }
    }

    /// Wraps generated specifications. Messages show `origin` in place of a file name.
    pub(crate) fn from_specs(origin: &str, specs: Vec<ServiceSpec>) -> Self {
        let service = |spec| Service {
            spec,
            stage: 0,
            file: origin.into(),
        };
        Self {
            services: specs.into_iter().map(service).collect(),
            is_directory: true,
        }
    }

    /// Returns the service of a file that has only one. Always returns `None` for a directory, so that a command's
    /// output format does not depend on how many files the directory has.
    pub(super) fn single(&self) -> Option<&ServiceSpec> {
        match &self.services[..] {
            [service] if !self.is_directory => Some(&service.spec),
            _ => None,
        }
    }
}

impl Service {
    /// Adds the file and the id to a failure.
    pub(super) fn describe(&self, failure: Failure) -> Failure {
        let text = format!("{}: service `{}`: {failure}", self.file.display(), self.spec.id);
        Failure::new(failure.kind, text)
    }
}

/// Merges failures into one with a line for each, and the exit code of the first.
pub(crate) fn merge_failures(failures: Vec<Failure>) -> Result<(), Failure> {
    let lines: Vec<&str> = failures.iter().map(|failure| failure.message.as_str()).collect();
    { failures.first() }.map_or(Ok(()), |first| Err(Failure::new(first.kind, lines.join("\n"))))
}

/// Lists the specifications of a directory by name, without hidden files and subdirectories.
fn files_in(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let path = entry.path();
        let extension = path.extension().unwrap_or_default();
        let is_hidden = entry.file_name().as_encoded_bytes().starts_with(b".");
        if !is_hidden && !path.is_dir() && EXTENSIONS.iter().any(|known| extension.eq_ignore_ascii_case(known)) {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}

/// Parses a file, and adds the other files that it names to `sources`.
fn parse(file: &Path, sources: &mut BTreeSet<PathBuf>) -> Result<Vec<Entry>, Failure> {
    let directory = file.parent().unwrap_or(Path::new(""));
    let mut read_source = |source: &str| {
        let path = fs::canonicalize(directory.join(source))?;
        // Opening a named pipe would block.
        if !path.is_file() {
            return Err(io::Error::other("not a regular file"));
        }
        let mut bytes = Vec::new();
        File::open(&path)?
            .take(FILES_BYTES_MAX as u64 + 1)
            .read_to_end(&mut bytes)?;
        if fs::canonicalize(file).ok().as_ref() != Some(&path) {
            sources.insert(path);
        }
        Ok(bytes)
    };
    manifest::read(&read_text(file)?, &mut read_source)
        .map_err(|rejection| rejected(file, &explain("the file", &rejection)))
}

/// Formats a rejection. If it names no field, `whole` is the subject of the message.
fn explain(whole: &str, rejection: &Rejection) -> String {
    match rejection.field.is_empty() {
        true => format!("{whole} {}; accepted: {}", rejection.problem, rejection.accepted),
        false => rejection.to_string(),
    }
}

/// Reads a text file, or standard input for `-`.
pub(super) fn read_text(file: &Path) -> Result<String, Failure> {
    let mut bytes = Vec::new();
    let read = if file == Path::new("-") {
        io::stdin().read_to_end(&mut bytes).map(drop)
    } else {
        fs::read(file).map(|content| bytes = content)
    };
    read.map_err(|error| unreadable(file, &error))?;
    decode(&bytes).ok_or_else(|| rejected(file, &"the file is not UTF-8 text; expected a service in YAML or JSON"))
}

/// Decodes UTF-8, or UTF-16 with a byte order mark, which PowerShell writes.
fn decode(bytes: &[u8]) -> Option<String> {
    let unit: fn([u8; 2]) -> u16 = match bytes {
        [0xff, 0xfe, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] => u16::from_be_bytes,
        _ => return std::str::from_utf8(bytes).ok().map(str::to_owned),
    };
    let (pairs, rest) = bytes.as_chunks();
    let units: Vec<u16> = pairs.iter().map(|pair| unit(*pair)).collect();
    String::from_utf16(&units).ok().filter(|_| rest.is_empty())
}

fn unreadable(path: &Path, error: &io::Error) -> Failure {
    Failure::not_found(format!("{}: {error}", path.display()))
}

pub(super) fn rejected(file: &Path, reason: &dyn Display) -> Failure {
    Failure::rejected(format!("{}: {reason}", file.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads `path` in a directory with these files.
    fn read(files: &[(&str, &str)], path: &str) -> Result<Manifests, String> {
        let directory = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let file = directory.path().join(name);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, text).unwrap();
        }
        let prefix = format!("{}/", directory.path().display());
        Manifests::read(&directory.path().join(path)).map_err(|failure| failure.message.replace(&prefix, ""))
    }

    #[test]
    fn a_directory_gives_the_services_of_its_specifications_in_order() {
        let with_source = "{id: c, command: x, files: [{path: p, source: a.yml}, {path: q, source: ../top}]}";
        let files = [
            ("app/a.yml", "scrape_configs: []\n"),
            ("app/b.YML", "{id: b2, command: x}\n---\n{id: b1, command: x}"),
            ("app/c.yaml", with_source),
            ("app/d.json", r#"{"id": "d", "command": "x"}"#),
            ("app/disabled.yaml", "# id: e\n"),
            ("app/.#c.yaml", "{"),
            ("app/c.yaml~", "{"),
            ("app/old.yaml/c.yaml", "{"),
            ("top", "above"),
        ];
        let services = read(&files, "app").unwrap().services;
        let ids: Vec<_> = services.iter().map(|service| service.spec.id.as_str()).collect();
        assert_eq!(ids, ["b2", "b1", "c", "d"]);
        let contents: Vec<_> = services[2].spec.files.iter().map(|file| &file.content).collect();
        assert_eq!(contents, ["scrape_configs: []\n", "above"]);
    }

    #[test]
    fn only_a_file_can_hold_a_single_service() {
        let files = [("app/a.yaml", "---\n{id: a, command: x}\n---\n")];
        assert!(read(&files, "app/a.yaml").unwrap().single().is_some());
        assert!(read(&files, "app").unwrap().single().is_none());
    }

    #[test]
    fn every_problem_names_its_file_and_service() {
        let files = [
            (
                "a.yaml",
                "[{id: a, command: x}, {id: b, command: x, cpus: 0}, {command: x}]",
            ),
            ("b.yaml", "{id: a, command: x}"),
            ("c.yaml", "a: b: c"),
            ("d.yaml", "{id: d, command: x, files: [{path: p, source: .}]}"),
        ];
        let message = read(&files, "").unwrap_err();
        let expected = [
            "a.yaml: service `b`: `cpus` is 0",
            "a.yaml: entry 3: `id` is missing",
            "b.yaml: service `a`: is already defined in a.yaml",
            "c.yaml: the file is not YAML",
            "d.yaml: service `d`: `files[0].source` is \".\", which cannot be read (not a regular file)",
        ];
        assert_eq!(message.lines().count(), expected.len(), "{message}");
        for (line, start) in message.lines().zip(expected) {
            assert!(line.starts_with(start), "{message}");
        }
    }

    #[test]
    fn nothing_to_run_is_an_error() {
        let files = [("app/a.yaml", "---\n")];
        for path in ["app", "app/a.yaml"] {
            assert!(read(&files, path).unwrap_err().contains("no service"));
        }
    }

    #[test]
    fn texts_are_read_as_windows_writes_them() {
        let text_of = |units: &[u16], bytes: fn(u16) -> [u8; 2]| {
            let written: Vec<u8> = units.iter().flat_map(|unit| bytes(*unit)).collect();
            decode(&written)
        };
        let units: Vec<u16> = "\u{feff}{id: ü🚀}".encode_utf16().collect();
        for bytes in [u16::to_le_bytes, u16::to_be_bytes] {
            assert_eq!(text_of(&units, bytes).as_deref(), Some("\u{feff}{id: ü🚀}"));
        }
        assert_eq!(decode("id: ü".as_bytes()).as_deref(), Some("id: ü"));
        assert_eq!(decode(&[0xff, 0xfe, 1]), None);
        assert_eq!(decode(&[b'a', 0xfc]), None);
    }
}
