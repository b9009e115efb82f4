//! The backups in a location, and `proffer package backups`.
//!
//! ```text
//! LOCATION/ID/FILE            the saved files
//! LOCATION/ID/manifest.json   written last; a backup without it is never listed
//! LOCATION/ID/.incomplete     present while the backup is written or deleted
//! ```

#[cfg(feature = "s3")]
mod bucket;
mod directory;
mod draft;
mod location;
mod store;

use std::io;

use futures_util::{StreamExt as _, stream};
use proffer_packages::backup::{self, MANIFEST_FILE, Manifest, SavedFile};
use proffer_units::{format_bytes, hex};
use ring::digest::{Context, SHA256};
use serde::Serialize;

pub(super) use self::draft::{Draft, FileWriter, delete, delete_abandoned};
pub(super) use self::location::Location;
#[cfg(feature = "jobs")]
pub(super) use self::location::is_bucket;
use self::store::Chunks;
use crate::commands::FormatArgs;
use crate::exit::Failure;
use crate::output::{self, columns};
use crate::times::format_milliseconds;

const CONCURRENT_READS: usize = 16;
const MANIFEST_BYTES_MAX: usize = 16 << 20;

#[derive(Debug, clap::Args)]
pub(crate) struct BackupsArgs {
    /// Directory, or s3://BUCKET/PREFIX.
    location: String,
    #[command(flatten)]
    format: FormatArgs,
}

/// The contents of a location, sorted by id.
#[derive(Debug, Default)]
pub(super) struct Catalog {
    pub(super) complete: Vec<Manifest>,
    /// The ids of the backups whose manifest cannot be used. A warning has been printed for each.
    pub(super) unreadable: Vec<String>,
    /// The ids of the backups without a manifest.
    pub(super) partial: Vec<String>,
}

/// The size and checksum of the bytes so far.
struct Checksum {
    bytes: u64,
    digest: Context,
}

/// A file of a backup, which is compared with its manifest while it is read.
pub(super) struct FileReader<'a> {
    location: &'a Location,
    id: &'a str,
    expected: &'a SavedFile,
    chunks: Chunks,
    checksum: Checksum,
}

#[derive(Serialize)]
struct BackupRow {
    #[serde(flatten)]
    manifest: Manifest,
    bytes: u64,
}

columns!(row: BackupRow {
    "ID" => row.manifest.id,
    "ACTION" => row.manifest.action,
    "PACKAGE" => row.manifest.origin.package,
    "NAME" => row.manifest.origin.installation,
    "ROLE" => row.manifest.origin.role,
    "INSTALLED" => row.manifest.origin.installed_ms.map_or_else(|| "-".to_owned(), format_milliseconds),
    "FINISHED" => row.manifest.finished,
    "SIZE" => format_bytes(row.bytes),
    "CLUSTER" => row.manifest.origin.cluster,
} optional ["CLUSTER", "INSTALLED", "PACKAGE", "ROLE"]);

pub(super) async fn list(args: &BackupsArgs) -> Result<(), Failure> {
    let catalog = Catalog::read(&Location::open(&args.location, 0)?, |_| false).await?;
    let row = |manifest: Manifest| BackupRow {
        bytes: manifest
            .files
            .iter()
            .fold(0, |sum, file| file.bytes.saturating_add(sum)),
        manifest,
    };
    let rows = Vec::from_iter(catalog.complete.into_iter().map(row));
    Ok(output::print(args.format.output, &rows)?)
}

impl Catalog {
    /// Reads the manifests from the newest back to the first for which `is_enough` is true.
    pub(super) async fn read(location: &Location, is_enough: impl Fn(&Manifest) -> bool) -> Result<Self, Failure> {
        let ids = location.store.directories().await;
        let mut ids = ids.map_err(|error| location.failure("list the backups in", "", &error))?;
        ids.retain(|id| backup::is_id(id));
        ids.sort();
        let reads = ids
            .into_iter()
            .rev()
            .map(async |id| (read_manifest(location, &id).await, id));
        let (mut reads, mut catalog) = (stream::iter(reads).buffered(CONCURRENT_READS), Self::default());
        while !catalog.complete.last().is_some_and(&is_enough)
            && let Some((read, id)) = reads.next().await
        {
            let parsed = match read {
                Ok(bytes) => Manifest::parse(&id, &bytes),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    catalog.partial.push(id);
                    continue;
                }
                Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Err(error.to_string()),
                Err(error) => return Err(location.failure("read", &format!("{id}/{MANIFEST_FILE}"), &error)),
            };
            match parsed {
                Ok(manifest) => catalog.complete.push(manifest),
                Err(problem) => {
                    eprintln!("warning: cannot use the backup {id} in {location}: {problem}");
                    catalog.unreadable.push(id);
                }
            }
        }
        catalog.complete.reverse();
        catalog.unreadable.reverse();
        catalog.partial.reverse();
        Ok(catalog)
    }
}

async fn read_manifest(location: &Location, id: &str) -> io::Result<Vec<u8>> {
    let (mut chunks, mut bytes) = (location.store.read(id, MANIFEST_FILE).await?, Vec::new());
    while bytes.len() <= MANIFEST_BYTES_MAX
        && let Some(chunk) = chunks.next().await
    {
        bytes.extend(chunk?);
    }
    Ok(bytes)
}

impl Checksum {
    fn new() -> Self {
        Self {
            bytes: 0,
            digest: Context::new(&SHA256),
        }
    }

    fn update(&mut self, bytes: &[u8]) {
        self.bytes += bytes.len() as u64;
        self.digest.update(bytes);
    }

    fn describe(&self, name: &str) -> SavedFile {
        SavedFile {
            name: name.to_owned(),
            bytes: self.bytes,
            sha256: hex(self.digest.clone().finish().as_ref()),
        }
    }
}

impl<'a> FileReader<'a> {
    pub(super) async fn open(location: &'a Location, backup: &'a Manifest, name: &str) -> Result<Self, Failure> {
        let id = &backup.id;
        let expected = backup.file(name).ok_or_else(|| missing_file(backup, name))?;
        let chunks = location.store.read(id, name).await;
        Ok(Self {
            location,
            id,
            expected,
            chunks: chunks.map_err(|error| location.failure("read", &format!("{id}/{name}"), &error))?,
            checksum: Checksum::new(),
        })
    }

    /// Returns the next bytes, or `None` at the end of an intact file.
    pub(super) async fn next(&mut self) -> Result<Option<Vec<u8>>, Failure> {
        let (location, id, name) = (self.location, self.id, &self.expected.name);
        let chunk = self.chunks.next().await.transpose();
        let chunk = chunk.map_err(|error| location.failure("read", &format!("{id}/{name}"), &error))?;
        match &chunk {
            Some(bytes) => self.checksum.update(bytes),
            None if self.checksum.describe(name) == *self.expected => {}
            None => {
                return Err(Failure::failed(format!(
                    "the backup {id} in {location} is damaged: {name} has another size or checksum than in its \
                     manifest; choose another backup with --backup ID"
                )));
            }
        }
        Ok(chunk)
    }

    pub(super) async fn verify(mut self) -> Result<(), Failure> {
        while self.next().await?.is_some() {}
        Ok(())
    }
}

pub(super) fn missing_file(backup: &Manifest, name: &str) -> Failure {
    let names = Vec::from_iter(backup.files.iter().map(|file| file.name.as_str())).join(", ");
    Failure::not_found(format!("the backup {} has no file {name}; it has {names}", backup.id))
}
