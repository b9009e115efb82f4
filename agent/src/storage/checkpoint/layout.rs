//! The layout of the work directory. All paths in it are built here.
//!
//! ```text
//! <work dir>                                  root:root 0755
//! ├── executors.sock                          the socket of the executor API
//! ├── certificate                             0600, the agent's certificate and private key
//! ├── access                                  0600, the access policy last received from the masters
//! ├── masters, dns-servers                    0600, the addresses last received from the masters
//! ├── private-ports                           0600, the cluster's private ports: see `container::private_ports`
//! ├── lock                                    0600, locked by the running agent
//! ├── journal                                 0600, the checkpointed state: see `journal`
//! ├── journal.new                             a compaction under way; removed at start
//! ├── history                                 0700, the records of finished tasks: see `history_log`
//! ├── identity                                0600, the agent ID, in case the journal is lost
//! ├── volume-catalog                          0600, the volumes that were created here: see `volume_catalog`
//! ├── disk-of-others                          0600, the disk space that other programs used at the first start, in MiB
//! ├── launcher                                0700, the shim binary, if <runtime dir> is mounted noexec
//! ├── images                                  0700, the disk images of sandboxes: see `disk::image`
//! ├── networks                                0700, which networks each container is in: see `proffer_network`
//! ├── fetched                                 0700, the download cache: see `fetcher::cache`
//! ├── results                                 0700, the records of kept outputs and logs: see `results`
//! ├── layers                                  0700, the files of container images: see `proffer_images`
//! ├── volumes                                 0700; tasks reach their volumes through mounts
//! │   └── <role, its slashes as %2F>
//! │       └── <id of a persistent volume>     0700 once a container with an image has used it
//! │           └── <admission>-<version>       the volume's data; `Layout::volume` explains the name
//! ├── volume-images                           0700, the disk images of volumes, at the same paths
//! └── sandboxes                               0711; 0755 with `--shared-sandboxes`
//!     └── <framework id>                      the same mode as `sandboxes`
//!         ├── <task id, or that of a custom executor>    0700; with `--shared-sandboxes` 0755 unless it has an image
//!         │   └── <container id>              the sandbox, owned by the task's user, 0750; with an image see `sandbox::share`
//!         │       ├── stdout
//!         │       └── stderr
//!         └── <id of a default executor>      the same mode as <task id> above
//!             └── <pod id>                    root:<group of a task's user> 0750
//!                 ├── shared                  the pod's shared volumes, same mode; limited by the executor's `disk`
//!                 └── tasks                   root:root 0755
//!                     └── <task id>           the sandbox of one task of the pod, like <container id> above
//! <runtime dir>                               the containerizer's; does not survive a reboot
//! ```
//!
//! IDs are untrusted: each becomes exactly one path component or is rejected.

use std::path::{Path, PathBuf};

use super::record::Volume;

/// The directory in a pod's sandbox that holds its tasks' sandboxes.
pub const TASKS: &str = "tasks";
/// The directory in a pod's sandbox that holds its shared volumes.
pub const SHARED: &str = "shared";
/// Longest name of a directory entry on Linux, in bytes.
pub(crate) const NAME_BYTES_MAX: usize = 255;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{field} `{}` cannot name a directory: it must have 1 to {NAME_BYTES_MAX} bytes, contain no `/` or control \
 characters, and not be `.` or `..`", value.escape_debug())]
pub struct InvalidId {
    field: &'static str,
    value: String,
}

#[derive(Debug, Clone)]
pub struct Layout {
    work: PathBuf,
}

impl Layout {
    pub fn new(work: impl Into<PathBuf>) -> Self {
        Self { work: work.into() }
    }

    pub fn work_dir(&self) -> &Path {
        &self.work
    }

    pub fn executors_socket(&self) -> PathBuf {
        self.work.join("executors.sock")
    }

    pub fn lock(&self) -> PathBuf {
        self.work.join("lock")
    }

    pub fn certificate(&self) -> PathBuf {
        self.work.join("certificate")
    }

    /// The access policy last received from the masters.
    pub fn access_policy(&self) -> PathBuf {
        self.work.join("access")
    }

    pub(crate) fn masters(&self) -> PathBuf {
        self.work.join("masters")
    }

    pub(crate) fn dns_servers(&self) -> PathBuf {
        self.work.join("dns-servers")
    }

    pub(crate) fn private_ports(&self) -> PathBuf {
        self.work.join("private-ports")
    }

    pub fn journal(&self) -> PathBuf {
        self.work.join("journal")
    }

    /// The temporary file of a compaction.
    pub fn journal_new(&self) -> PathBuf {
        self.work.join("journal.new")
    }

    /// The records of finished tasks.
    pub fn history(&self) -> PathBuf {
        self.work.join("history")
    }

    pub fn identity(&self) -> PathBuf {
        self.work.join("identity")
    }

    pub fn volume_catalog(&self) -> PathBuf {
        self.work.join("volume-catalog")
    }

    /// The disk space that other programs used when the agent first started.
    pub fn non_agent_disk_usage(&self) -> PathBuf {
        self.work.join("disk-of-others")
    }

    /// The fallback directory of the shim binary.
    pub fn shim_dir(&self) -> PathBuf {
        self.work.join("launcher")
    }

    pub fn fetch_cache(&self) -> PathBuf {
        self.work.join("fetched")
    }

    /// The records of the outputs and logs that finished tasks keep.
    pub fn results(&self) -> PathBuf {
        self.work.join("results")
    }

    /// The lists of the files that were fetched into sandboxes.
    pub fn fetched_copies(&self) -> PathBuf {
        self.results().join("copies")
    }

    /// The network records of containers.
    pub fn networks(&self) -> PathBuf {
        self.work.join("networks")
    }

    /// The disk images of sandboxes.
    pub fn sandbox_images(&self) -> PathBuf {
        self.work.join("images")
    }

    /// The store of container images.
    pub fn image_store(&self) -> PathBuf {
        self.work.join("layers")
    }

    /// The parent of all persistent volumes.
    pub fn volumes(&self) -> PathBuf {
        self.work.join("volumes")
    }

    /// The disk images of persistent volumes.
    pub fn volume_images(&self) -> PathBuf {
        self.work.join("volume-images")
    }

    /// The directories that only the agent may enter.
    pub(crate) fn private_directories(&self) -> [PathBuf; 9] {
        [
            self.results(),
            self.history(),
            self.shim_dir(),
            self.fetch_cache(),
            self.networks(),
            self.sandbox_images(),
            self.image_store(),
            self.volumes(),
            self.volume_images(),
        ]
    }

    /// The data directory of a volume. Its name identifies the version of the layout that created the volume.
    pub fn volume(&self, volume: &Volume) -> Result<PathBuf, InvalidId> {
        let role = volume.role.replace('%', "%25").replace('/', "%2F");
        let role = self.volumes().join(component("role", &role)?);
        let parent = role.join(component("disk.persistence.id", volume.id_on_disk())?);
        Ok(parent.join(format!("{}-{}", volume.admission, volume.created_version)))
    }

    /// The inverse of [`Self::volume`]. The volume has no size.
    pub(crate) fn parse_volume(path: &Path) -> Option<Volume> {
        let mut names = path.iter().rev().map(|name| name.to_str());
        let (admission, version) = names.next()??.rsplit_once('-')?;
        Some(Volume {
            id: names.next()??.to_owned(),
            role: names.next()??.replace("%2F", "/").replace("%25", "%"),
            admission: admission.parse().ok()?,
            created_version: version.parse().ok()?,
            ..Volume::default()
        })
    }

    pub fn sandboxes(&self) -> PathBuf {
        self.work.join("sandboxes")
    }

    /// The parent of all sandboxes of one task.
    pub fn task(&self, framework: &str, task: &str) -> Result<PathBuf, InvalidId> {
        let framework = component("framework_id", framework)?;
        let task = component("task_id", task)?;
        Ok(self.sandboxes().join(framework).join(task))
    }

    /// The sandbox of a task in a pod.
    pub fn task_in_pod(&self, framework: &str, executor: &str, pod: &str, task: &str) -> Result<PathBuf, InvalidId> {
        let tasks = self.sandbox(framework, executor, pod)?.join(TASKS);
        Ok(tasks.join(component("task_id", task)?))
    }

    /// The sandbox of one container.
    pub fn sandbox(&self, framework: &str, task: &str, container: &str) -> Result<PathBuf, InvalidId> {
        Ok(self.task(framework, task)?.join(component("container_id", container)?))
    }
}

/// Checks that an ID is a valid directory name.
///
/// # Errors
/// The ID is empty, too long, `.` or `..`, or contains a `/` or a control character.
pub fn component<'a>(field: &'static str, id: &'a str) -> Result<&'a str, InvalidId> {
    let fits = (1..=NAME_BYTES_MAX).contains(&id.len());
    let is_safe = !id.chars().any(|c| c == '/' || c.is_control());
    if fits && is_safe && id != "." && id != ".." {
        Ok(id)
    } else {
        Err(InvalidId {
            field,
            value: id.chars().take(300).collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_stay_one_component() {
        let layout = Layout::new("/w");
        for bad in ["", ".", "..", "a/b", "../x", "a\nb", "a\0", &"x".repeat(256)] {
            assert!(layout.sandbox("f", bad, "c").is_err(), "{bad:?}");
            assert!(layout.sandbox(bad, "t", "c").is_err(), "{bad:?}");
        }
        assert_eq!(
            layout.sandbox("f", "web.1", "c").unwrap(),
            Path::new("/w/sandboxes/f/web.1/c")
        );
    }
}
