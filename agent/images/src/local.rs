//! Local images: archives from `docker save` and `podman save`, and OCI layouts in a directory or an archive.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, BufReader, Read, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use serde::Deserialize;

use crate::checksum::{self, Checksum};
use crate::compression::Compression;
use crate::manifest::{self, Descriptor, Document};
use crate::name::Name;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FileRange {
    pub(crate) path: PathBuf,
    pub(crate) offset: u64,
    pub(crate) bytes: u64,
}

impl FileRange {
    pub(crate) fn open(&self) -> io::Result<io::Take<BufReader<File>>> {
        let mut file = File::open(&self.path)?;
        file.seek(SeekFrom::Start(self.offset))?;
        Ok(BufReader::with_capacity(128 << 10, file).take(self.bytes))
    }
}

/// An image in a file or directory.
#[derive(Debug)]
pub(crate) struct LocalImage {
    path: PathBuf,
    /// For an archive, the position of each file in it, by name. `None` for a directory.
    contents: Option<HashMap<String, FileRange>>,
}

/// The configuration and layers of a local image.
#[derive(Debug)]
pub(crate) struct ImageContents {
    pub(crate) config: Vec<u8>,
    /// The digest of the manifest, or of the configuration if there is no manifest.
    pub(crate) digest: Checksum,
    /// Lowest first.
    pub(crate) layers: Vec<FileRange>,
}

/// An entry of `manifest.json` (Docker, "Image Specification v1.2").
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DockerSaveEntry {
    config: String,
    repo_tags: Option<Vec<String>>,
    layers: Vec<String>,
}

#[derive(Deserialize)]
struct Layout {
    manifests: Vec<Descriptor>,
}

/// Finds an image in the agent's `--image-dir`. Returns its path, and a version string that changes whenever the file
/// does.
pub(crate) fn find(directory: &Path, name: &Name) -> Option<(PathBuf, String)> {
    let host_and_path = name.host_and_path();
    let archive = directory.join(format!("{host_and_path}:{}.tar", name.tag()));
    let layout = directory.join(host_and_path);
    let (path, versioned_file) = if archive.is_file() {
        (archive.clone(), archive)
    } else if layout.join("index.json").is_file() {
        (layout.clone(), layout.join("index.json"))
    } else {
        return None;
    };
    let metadata = fs::metadata(versioned_file).ok()?;
    let version = format!(
        "{}.{:09}-{}-{}",
        metadata.mtime(),
        metadata.mtime_nsec(),
        metadata.ino(),
        metadata.len()
    );
    Some((path, version))
}

impl LocalImage {
    pub(crate) fn open(path: &Path) -> Result<Self, String> {
        let contents = match path.is_dir() {
            true => None,
            false => Some(contents(path).map_err(|error| error.to_string())?),
        };
        Ok(LocalImage {
            path: path.to_owned(),
            contents,
        })
    }

    /// Reads the image with this name, or the only image.
    pub(crate) fn read_image(&self, name: &Name) -> Result<ImageContents, String> {
        if self.file_range("manifest.json").is_some() {
            return self.read_docker_save(name);
        }
        let layout = self.read("index.json")?;
        let layout: Layout = serde_json::from_slice(&layout).map_err(|error| format!("index.json: {error}"))?;
        let is_named = |entry: &&Descriptor| {
            let name_of = |key: &str| entry.annotations.get(key).map(String::as_str);
            let tag = name_of("org.opencontainers.image.ref.name");
            tag.is_some_and(|tag| tag == name.tag() || tag.rsplit_once(':').is_some_and(|(_, tag)| tag == name.tag()))
        };
        let named: Vec<_> = layout.manifests.iter().filter(is_named).cloned().collect();
        let manifests = match (named.is_empty(), layout.manifests.len()) {
            (false, _) => named,
            (true, 1) => layout.manifests,
            (true, _) => return Err(format!("contains several images, but none with the tag {}", name.tag())),
        };
        self.read_oci_manifest(&manifests, 0)
    }

    fn read_docker_save(&self, name: &Name) -> Result<ImageContents, String> {
        let saved: Vec<DockerSaveEntry> =
            serde_json::from_slice(&self.read("manifest.json")?).map_err(|error| format!("manifest.json: {error}"))?;
        let has_name = |saved: &&DockerSaveEntry| {
            let names = saved
                .repo_tags
                .iter()
                .flatten()
                .filter_map(|tag| tag.parse::<Name>().ok());
            { names }.any(|candidate| {
                let host = candidate.host(None).to_owned();
                let same_repository = candidate.repository(&host) == name.repository(name.host(None));
                same_repository && candidate.tag() == name.tag()
            })
        };
        let found = saved.iter().find(has_name).or(match saved.as_slice() {
            [only] => Some(only),
            _ => None,
        });
        let found = found.ok_or_else(|| format!("contains several images, but not {name}"))?;
        let config = self.read(&found.config)?;
        let file_range = |name: &String| self.file_range(name).ok_or_else(|| format!("{name} is missing"));
        Ok(ImageContents {
            digest: checksum::of(&config),
            config,
            layers: found.layers.iter().map(file_range).collect::<Result<_, _>>()?,
        })
    }

    fn read_oci_manifest(&self, manifests: &[Descriptor], depth: u32) -> Result<ImageContents, String> {
        let descriptor = match manifests {
            [only] => only,
            _ => manifest::select_platform(manifests)?,
        };
        let bytes = self.blob(descriptor)?;
        match Document::parse(&bytes)? {
            Document::Index(inner) if depth < 3 => self.read_oci_manifest(&inner, depth + 1),
            Document::Index(_) => Err("image indexes are nested too deeply".into()),
            Document::Manifest(manifest) => {
                let layer = |layer: &Descriptor| {
                    let name = blob_name(&layer.digest)?;
                    self.file_range(&name).ok_or_else(|| format!("{name} is missing"))
                };
                Ok(ImageContents {
                    digest: checksum::of(&bytes),
                    config: self.blob(&manifest.config)?,
                    layers: manifest.layers.iter().map(layer).collect::<Result<_, _>>()?,
                })
            }
        }
    }

    fn blob(&self, descriptor: &Descriptor) -> Result<Vec<u8>, String> {
        let bytes = self.read(&blob_name(&descriptor.digest)?)?;
        match checksum::of(&bytes).to_string() == descriptor.digest {
            true => Ok(bytes),
            false => Err(format!("blob {} does not match its digest", descriptor.digest)),
        }
    }

    fn read(&self, name: &str) -> Result<Vec<u8>, String> {
        let file_range = self.file_range(name).ok_or_else(|| format!("{name} is missing"))?;
        if file_range.bytes > manifest::BYTES_MAX as u64 {
            return Err(format!("{name} is larger than {} bytes", manifest::BYTES_MAX));
        }
        let mut bytes = Vec::new();
        let read = file_range
            .open()
            .and_then(|mut content| content.read_to_end(&mut bytes));
        read.map_err(|error| format!("{name}: {error}"))?;
        Ok(bytes)
    }

    fn file_range(&self, name: &str) -> Option<FileRange> {
        if let Some(contents) = &self.contents {
            return contents.get(name).cloned();
        }
        let path = self.path.join(name);
        let metadata = fs::metadata(&path).ok().filter(fs::Metadata::is_file)?;
        Some(FileRange {
            path,
            offset: 0,
            bytes: metadata.len(),
        })
    }
}

/// Returns the path of a blob in an OCI layout. The digest is validated first, so the path cannot escape the layout.
fn blob_name(digest: &str) -> Result<String, String> {
    let digest: Checksum = digest.parse()?;
    Ok(format!("blobs/sha256/{}", digest.hex()))
}

/// Indexes the files of an archive. Older archives use links for duplicate layers.
fn contents(path: &Path) -> io::Result<HashMap<String, FileRange>> {
    let mut file = File::open(path)?;
    let mut head = [0; 6];
    file.read_exact(&mut head)?;
    if Compression::of(&head) != Compression::None {
        return Err(io::Error::other(
            "compressed archives are not supported; decompress it first",
        ));
    }
    file.rewind()?;
    let (mut found, mut links) = (HashMap::new(), Vec::new());
    let mut archive = ::tar::Archive::new(file);
    for entry in archive.entries_with_seek()? {
        let entry = entry?;
        let name = normalize(&entry.path()?);
        match entry.header().entry_type() {
            kind if kind.is_file() => {
                let file_range = FileRange {
                    path: path.to_owned(),
                    offset: entry.raw_file_position(),
                    bytes: entry.size(),
                };
                found.insert(name, file_range);
            }
            kind if kind.is_symlink() || kind.is_hard_link() => {
                let target = entry.link_name()?.unwrap_or_default().into_owned();
                let target = match (kind.is_symlink(), Path::new(&name).parent()) {
                    (true, Some(parent)) => normalize(&parent.join(target)),
                    _ => normalize(&target),
                };
                links.push((name, target));
            }
            _ => {}
        }
    }
    for (name, target) in links {
        if let Some(file_range) = found.get(&target).cloned() {
            found.insert(name, file_range);
        }
    }
    Ok(found)
}

fn normalize(path: &Path) -> String {
    let mut parts: Vec<String> = Vec::new();
    for component in path.components() {
        match component {
            std::path::Component::Normal(name) => parts.push(name.to_string_lossy().into_owned()),
            std::path::Component::ParentDir => drop(parts.pop()),
            _ => {}
        }
    }
    parts.join("/")
}
