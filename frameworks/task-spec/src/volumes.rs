//! The `volumes` field: host paths and persistent volumes, and the limits that they share with `files`.

use std::collections::BTreeSet;

use proffer_proto::Rejection;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::fields::FieldReader;
use crate::files::{FILES_BYTES_MAX, FileSpec};
use crate::problems::Problems;
use crate::resources::{SIZE_ACCEPTED, read_size};
use crate::values::{check_count, check_range, check_sandbox_path, check_text, check_unique};

/// The limit on volumes and files together, which is the agent's mount limit.
pub const MOUNTS_MAX: usize = 32;

/// A host path or persistent volume to mount.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct VolumeSpec {
    #[serde(flatten)]
    pub source: VolumeSource,
    /// The mount point: a path in the sandbox, or an existing absolute path.
    pub path: String,
    pub mode: Mode,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum VolumeSource {
    /// An absolute path on the agent's host, which `--host-volumes` must allow.
    Host(String),
    Persistent(PersistentVolume),
}

/// A directory that belongs to one instance and outlives its tasks.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct PersistentVolume {
    /// The size in MiB.
    pub size: f64,
}

/// The access mode of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Mode {
    /// Read only.
    Ro,
    /// Read and write.
    Rw,
}

impl VolumeSpec {
    pub fn read(value: Value) -> Result<Self, Problems> {
        let mut fields = FieldReader::new(value)?;
        let instead = "`host` or `persistent`; to run from an image, set `image` on the service";
        let has_image = fields.reject_unsupported("image", instead);
        let missing = !fields.has("host") && !fields.has("persistent") && !has_image;
        let host = fields.optional("host", "an absolute path on the agent's host");
        let persistent = fields.nested("persistent", |value| {
            let mut fields = FieldReader::new(value)?;
            if !fields.has("size") {
                fields.reject(Rejection::new("size", "is missing", SIZE_ACCEPTED));
            }
            let size = fields.nested("size", read_size).unwrap_or_default();
            fields.finish(PersistentVolume { size })
        });
        let accepted = "either `host`, an absolute path on the agent's host, or `persistent`";
        let (source, default_mode) = match (host, persistent) {
            (Some(host), None) => (VolumeSource::Host(host), Mode::Ro),
            (None, Some(persistent)) => (VolumeSource::Persistent(persistent), Mode::Rw),
            (None, None) => {
                if missing {
                    fields.reject(Rejection::new("host", "is missing", accepted));
                }
                (VolumeSource::Host(String::new()), Mode::Ro)
            }
            (Some(host), Some(_)) => {
                fields.reject(Rejection::new("persistent", "cannot be combined with `host`", accepted));
                (VolumeSource::Host(host), Mode::Ro)
            }
        };
        let volume = Self {
            source,
            path: fields.required("path", "a path in the sandbox, or an absolute one"),
            mode: fields.optional("mode", "ro or rw").unwrap_or(default_mode),
        };
        fields.finish(volume)
    }

    /// The size in MiB, if the volume is persistent.
    pub fn persistent_mib(&self) -> Option<f64> {
        match &self.source {
            VolumeSource::Host(_) => None,
            VolumeSource::Persistent(persistent) => Some(persistent.size),
        }
    }

    fn validate(&self) -> Result<(), Rejection> {
        match &self.source {
            VolumeSource::Host(host) => {
                check_text("host", host, 1, 4096)?;
                if !host.starts_with('/') {
                    let accepted = "an absolute path on the agent's host";
                    return Err(Rejection::new("host", format!("is {host:?}"), accepted));
                }
            }
            VolumeSource::Persistent(persistent) => {
                check_range("size", persistent.size, 1.0, 1e15).map_err(|rejection| rejection.within("persistent"))?;
            }
        }
        match self.path.strip_prefix('/') {
            Some(_) => check_text("path", &self.path, 2, 4096),
            None => check_sandbox_path("path", &self.path),
        }
    }
}

/// Like [`validate`], and rejects persistent volumes.
pub fn validate_host_only(volumes: &[VolumeSpec], files: &[FileSpec], has_image: bool) -> Problems {
    let mut problems = validate(volumes, files, has_image);
    problems.push_each("volumes", volumes, |volume| match volume.source {
        VolumeSource::Host(_) => Ok(()),
        VolumeSource::Persistent(_) => Err(Rejection::new("persistent", "is only for services", "`host`")),
    });
    problems
}

pub fn validate(volumes: &[VolumeSpec], files: &[FileSpec], has_image: bool) -> Problems {
    let mut problems = Problems::from(check_count("volumes", volumes.len(), MOUNTS_MAX));
    problems.push(check_count("files", files.len(), MOUNTS_MAX));
    if volumes.len() + files.len() > MOUNTS_MAX {
        let problem = format!("gives {} mounts together with `volumes`", volumes.len() + files.len());
        let accepted = format!("up to {MOUNTS_MAX} volumes and files together");
        problems.push(Rejection::new("files", problem, accepted));
    }
    let mut paths = BTreeSet::new();
    let accepted = "unique paths across `volumes` and `files`";
    problems.push_each("volumes", volumes, |volume| {
        let mut problems = Problems::from(volume.validate());
        problems.push(check_unique(&mut paths, "path", &volume.path, accepted));
        problems
    });
    problems.push_each("files", files, |file| {
        let mut problems = file.validate(has_image);
        problems.push(check_unique(&mut paths, "path", &file.path, accepted));
        problems
    });
    let bytes: usize = files.iter().map(|file| file.content.len()).sum();
    if bytes > FILES_BYTES_MAX {
        let accepted = format!("up to {FILES_BYTES_MAX} bytes in all files together; use `artifacts` for larger files");
        problems.push(Rejection::new("files", format!("has {bytes} bytes"), accepted));
    }
    problems
}
