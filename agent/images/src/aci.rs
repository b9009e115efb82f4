//! AppC images (App Container Specification 0.8.11, "App Container Image"): an archive with a `manifest` and a
//! `rootfs`, which may depend on other images. Only the fields needed to run an image are read.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};

use serde::Deserialize;

use crate::checksum::{self, Checksum};
use crate::compression::decompress;
use crate::config::Config;
use crate::local::FileRange;
use crate::manifest;
use crate::tar::Reader;

const DEPTH_MAX: u32 = 16;

/// An AppC image archive.
#[derive(Debug)]
pub(crate) struct Aci {
    /// The digest of the archive file.
    pub(crate) digest: Checksum,
    pub(crate) config: Config,
    pub(crate) file_range: FileRange,
}

#[derive(Deserialize)]
#[serde(default, rename_all = "camelCase")]
#[derive(Default)]
struct Manifest {
    ac_kind: String,
    labels: Vec<NameValue>,
    app: Option<App>,
    dependencies: Vec<Dependency>,
    path_whitelist: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct App {
    exec: Vec<String>,
    user: String,
    group: String,
    working_directory: String,
    environment: Vec<NameValue>,
}

#[derive(Deserialize)]
struct NameValue {
    name: String,
    value: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Dependency {
    image_name: String,
    #[serde(default)]
    labels: Vec<NameValue>,
}

/// Returns the path of an image: `NAME-VERSION-OS-ARCH.aci`.
///
/// # Errors
/// The name or version is invalid, or would escape the directory.
pub(crate) fn archive_path(directory: &Path, name: &str, version: Option<&str>) -> Result<PathBuf, String> {
    let version = version.unwrap_or("latest");
    let is_safe = |text: &str| {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_' | b'~' | b'/');
        !text.is_empty() && text.bytes().all(is_allowed) && text.split('/').all(|part| !matches!(part, "" | "." | ".."))
    };
    if !is_safe(name) || !is_safe(version) || version.contains('/') {
        return Err(format!("invalid AppC image name {name:?}"));
    }
    let architecture = manifest::architecture();
    Ok(directory.join(format!("{name}-{version}-linux-{architecture}.aci")))
}

/// Reads an archive and its dependencies, lowest first. Dependencies are looked up in `directory`.
pub(crate) fn read(path: &Path, directory: Option<&Path>) -> Result<Vec<Aci>, String> {
    let mut images = Vec::new();
    read_recursive(path, directory, &mut images, 0)?;
    Ok(images)
}

fn read_recursive(path: &Path, directory: Option<&Path>, images: &mut Vec<Aci>, depth: u32) -> Result<(), String> {
    let with_path = |cause: &dyn std::fmt::Display| format!("{}: {cause}", path.display());
    if depth > DEPTH_MAX {
        return Err(with_path(&"the image's dependencies are cyclic or nested too deeply"));
    }
    let manifest = read_manifest(path).map_err(|error| with_path(&error))?;
    if manifest.ac_kind != "ImageManifest" {
        return Err(with_path(
            &"the file is not an AppC image: its acKind is not ImageManifest",
        ));
    }
    if !manifest.path_whitelist.is_empty() {
        return Err(with_path(&"pathWhitelist is not supported"));
    }
    let host_labels = [("os", "linux"), ("arch", manifest::architecture())];
    for (name, value) in host_labels {
        if let Some(other) = manifest
            .labels
            .iter()
            .find(|label| label.name == name && label.value != value)
        {
            return Err(with_path(&format_args!(
                "the image is built for {}, but this host is {value}",
                other.value
            )));
        }
    }
    for dependency in &manifest.dependencies {
        let version = dependency.labels.iter().find(|label| label.name == "version");
        let directory = directory.ok_or_else(|| with_path(&"the image has dependencies, which require --image-dir"))?;
        let file = archive_path(
            directory,
            &dependency.image_name,
            version.map(|label| label.value.as_str()),
        )?;
        read_recursive(&file, Some(directory), images, depth + 1)?;
    }
    let (digest, bytes) = hash(path).map_err(|error| with_path(&error))?;
    if images.iter().all(|image| image.digest != digest) {
        images.push(Aci {
            digest,
            config: config(manifest.app.unwrap_or_default()),
            file_range: FileRange {
                path: path.to_owned(),
                offset: 0,
                bytes,
            },
        });
    }
    Ok(())
}

fn read_manifest(path: &Path) -> io::Result<Manifest> {
    let mut archive = Reader::new(decompress(BufReader::new(File::open(path)?))?);
    while let Some(entry) = archive.next_entry()? {
        if matches!(entry.name.as_slice(), b"manifest" | b"./manifest") && entry.size <= manifest::BYTES_MAX as u64 {
            let mut text = Vec::new();
            archive.read_to_end(&mut text)?;
            return Ok(serde_json::from_slice(&text)?);
        }
    }
    Err(io::Error::other("the archive has no manifest"))
}

fn hash(path: &Path) -> io::Result<(Checksum, u64)> {
    let mut bytes = 0;
    let digest = checksum::copy(&mut File::open(path)?, &mut io::sink(), |total| {
        bytes = total;
        Ok(())
    });
    Ok((digest?, bytes))
}

fn config(app: App) -> Config {
    let user = match (app.user.as_str(), app.group.as_str()) {
        (user, "") => user.to_owned(),
        (user, group) => format!("{user}:{group}"),
    };
    let variable = |pair: &NameValue| format!("{}={}", pair.name, pair.value);
    Config {
        user,
        environment: app.environment.iter().map(variable).collect(),
        entrypoint: app.exec,
        directory: app.working_directory,
        ..Config::default()
    }
}
