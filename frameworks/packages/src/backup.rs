//! The manifest of a backup, and the choice of backups to restore and to delete.

use std::collections::BTreeMap;
use std::time::Duration;

use proffer_units::format_timestamp;
use serde::{Deserialize, Serialize};

use crate::Values;

/// The name of the manifest among the files of a backup.
pub const MANIFEST_FILE: &str = "manifest.json";
/// The version of the [`Manifest`] that this release writes.
pub const FORMAT: u32 = 1;
/// The action whose backups can be restored by themselves.
pub const FULL_ACTION: &str = "backup";

pub(crate) const FILE_NAME_ACCEPTED: &str =
    "1 to 128 of letters, digits, `.`, `_` and `-`, with no `.` at either end, except manifest.json";

/// The description of a complete backup. It is a stored format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    pub format: u32,
    pub id: String,
    pub action: String,
    #[serde(flatten)]
    pub origin: Origin,
    /// The times in RFC 3339, in UTC and with milliseconds.
    pub started: String,
    pub finished: String,
    /// The values of the installation's options.
    pub options: Values,
    /// The outputs of the steps before the last `save`.
    pub outputs: BTreeMap<String, String>,
    /// The files in the order in which they were saved.
    pub files: Vec<SavedFile>,
}

/// The installation that a backup comes from.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Origin {
    pub package: String,
    pub installation: String,
    pub role: String,
    /// The framework id of the services scheduler. Unlike the cluster key, it is never rotated.
    pub cluster: String,
    /// [`Record::installed_ms`](crate::installation::Record::installed_ms).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub installed_ms: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedFile {
    pub name: String,
    pub bytes: u64,
    pub sha256: String,
}

/// The backup that a user asks for.
#[derive(Clone, Copy, Debug)]
pub enum Choice<'a> {
    /// The latest one of the target installation, or else of the only other one.
    Latest,
    /// The latest one of the installation that has this name, or that wrote the backup with this id.
    Installation(&'a str),
    Backup(&'a str),
}

impl Origin {
    /// Returns true for the same installation, also if it was installed again or on another cluster.
    pub fn has_name_of(&self, other: &Self) -> bool {
        self.package == other.package && self.installation == other.installation && self.role == other.role
    }
}

impl Manifest {
    /// Parses the manifest in the directory of the backup `id`.
    pub fn parse(id: &str, bytes: &[u8]) -> Result<Self, String> {
        #[derive(Deserialize)]
        struct Header {
            format: u32,
        }
        let damaged = |error| format!("its manifest is damaged: {error}");
        let Header { format } = serde_json::from_slice(bytes).map_err(damaged)?;
        if format != FORMAT {
            return Err(format!(
                "its manifest has the format {format}, which needs a newer `proffer`"
            ));
        }
        let manifest: Self = serde_json::from_slice(bytes).map_err(damaged)?;
        if manifest.id != id {
            return Err(format!("its manifest belongs to the backup {:?}", manifest.id));
        }
        match manifest.files.iter().find(|file| !is_file_name(&file.name)) {
            Some(file) => Err(format!("its manifest has the invalid file name {:?}", file.name)),
            None => Ok(manifest),
        }
    }

    pub fn file(&self, name: &str) -> Option<&SavedFile> {
        self.files.iter().find(|file| file.name == name)
    }
}

/// Returns an id that sorts by time, such as `20260301-123005-250-9f3a`.
pub fn run_id(unix_time: Duration, random: u16) -> String {
    let time = format_timestamp(unix_time.as_secs() as i64).replace(['-', ':', 'Z'], "");
    format!(
        "{}-{:03}-{random:04x}",
        time.replace('T', "-"),
        unix_time.subsec_millis()
    )
}

/// Returns true if a name has the form of a [`run_id`].
pub fn is_id(name: &str) -> bool {
    let is_digits = name.chars().all(|c| c.is_ascii_hexdigit() || c == '-');
    is_digits && name.split('-').map(str::len).eq([8, 6, 3, 4])
}

/// Returns true if a backup can have a file with this name.
pub fn is_file_name(name: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
    (1..=128).contains(&name.len())
        && name.chars().all(is_allowed)
        && name.trim_matches('.') == name
        && !name.to_ascii_lowercase().starts_with(MANIFEST_FILE)
}

/// Chooses the backup to restore into `target`. `all` is sorted by id. The error completes a sentence about the location.
pub fn select<'a>(all: &'a [Manifest], target: &Origin, choice: Choice<'_>) -> Result<&'a Manifest, String> {
    let mut candidates = latest_of_each_installation(all);
    match choice {
        Choice::Latest => {}
        Choice::Installation(word) => {
            let writer = all.iter().find(|backup| backup.id == word).map(|backup| &backup.origin);
            candidates.retain(|backup| backup.origin.installation == word || Some(&backup.origin) == writer);
        }
        Choice::Backup(id) => candidates = all.iter().filter(|backup| backup.id == id).collect(),
    }
    prefer(&mut candidates, |origin| origin.package == target.package);
    prefer(&mut candidates, |origin| origin.has_name_of(target));
    prefer(&mut candidates, |origin| {
        origin.has_name_of(target) && origin.cluster == target.cluster
    });

    let latest = *candidates.last().ok_or_else(|| match choice {
        Choice::Latest => "has no complete backup".to_owned(),
        Choice::Installation(word) => format!("has no complete backup of the installation `{word}`"),
        Choice::Backup(id) => format!("has no complete backup `{id}`"),
    })?;
    let package = &target.package;
    if latest.origin.package != *package {
        return Err(format!(
            "has the backup {} of the package {}, not of {package}",
            latest.id, latest.origin.package
        ));
    }

    let is_predecessor =
        |origin: &Origin| origin.has_name_of(&latest.origin) && origin.cluster == latest.origin.cluster;
    if candidates.iter().all(|backup| is_predecessor(&backup.origin)) {
        return Ok(latest);
    }
    let flags = candidates.iter().map(|Manifest { id, origin, .. }| {
        format!(
            "--installation {id} for `{}` of the role {}",
            origin.installation, origin.role
        )
    });
    Err(format!(
        "has backups of {} installations of {package}; add {}",
        candidates.len(),
        Vec::from_iter(flags).join(", or ")
    ))
}

/// Returns the latest full backup of each installation. `all` and the result are sorted by id.
pub fn latest_of_each_installation(all: &[Manifest]) -> Vec<&Manifest> {
    let mut by_origin = BTreeMap::new();
    for backup in all.iter().filter(|backup| backup.action == FULL_ACTION) {
        by_origin.insert(&backup.origin, backup);
    }
    let mut latest = Vec::from_iter(by_origin.into_values());
    latest.sort_by(|left, right| left.id.cmp(&right.id));
    latest
}

/// Keeps only the candidates that meet a condition, unless none does.
fn prefer(candidates: &mut Vec<&Manifest>, condition: impl Fn(&Origin) -> bool) {
    if candidates.iter().any(|backup| condition(&backup.origin)) {
        candidates.retain(|backup| condition(&backup.origin));
    }
}

/// Returns the backups that `--keep` deletes after the full backup `new` was written, with the logs that need them.
/// `earlier` is sorted by id.
pub fn expired<'a>(earlier: &'a [Manifest], new: &'a Manifest, keep: usize) -> Vec<&'a Manifest> {
    let own = || {
        earlier
            .iter()
            .filter(|backup| backup.origin == new.origin && backup.id < new.id)
    };
    let full = own().rev().filter(|backup| backup.action == FULL_ACTION);
    let Some(oldest_kept) = [new].into_iter().chain(full).nth(keep.saturating_sub(1)) else {
        return Vec::new();
    };
    own().filter(|backup| backup.id < oldest_kept.id).collect()
}
