//! OCI hooks that run on the host's root file system. A hook reads the container's state from standard input, and finds
//! the container's root in `config.json` of the *bundle*, a directory that the state names. See the OCI runtime
//! specification, "POSIX-platform Hooks".

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::thread::UnshareFlags;
use serde_json::{Value, json};

use super::Inner;
use crate::container::edits::{self, ContainerEdits, Hook, HookName, Mount};
use crate::container::modules;
use crate::spec::{ContainerId, ContainerSpec, ImageRoot};

/// The hooks that run once the container's mounts exist, in order.
pub(super) const CREATE: [HookName; 3] = [HookName::Prestart, HookName::CreateRuntime, HookName::CreateContainer];
const OCI_VERSION: &str = "1.0.2";
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);

/// Writes the bundle. If the container has an image and [`CREATE`] hooks, returns the path at which the image must be
/// mounted while those hooks run.
pub(super) fn write_bundle(inner: &Inner, spec: &ContainerSpec, edits: &ContainerEdits) -> io::Result<Option<PathBuf>> {
    let bundle = inner.edit_records.bundle(&spec.id);
    // The mount point is in the bundle, not in the sandbox, so that a task cannot tamper with it.
    let staged =
        (spec.image.is_some() && CREATE.iter().any(|name| edits.has_hook(*name))).then(|| bundle.join("rootfs"));
    staged.iter().try_for_each(std::fs::create_dir)?;
    std::fs::create_dir_all(inner.inventory.modules.marker())?;
    let root = match (&staged, &spec.image) {
        (Some(staged), _) => staged.clone(),
        (None, Some(_)) => spec.sandbox.join(ImageRoot::LAYER_DIRECTORY),
        (None, None) => PathBuf::from("/"),
    };
    let (uid, gid) = spec.owner_in_container();
    let variables = spec.environment.iter().map(|(name, value)| format!("{name}={value}"));
    let mount = |mount: &Mount| {
        let destination = spec.sandbox_in_container().join(&mount.container_path);
        json!({"source": text(&mount.host_path), "destination": text(&destination), "options": mount.options})
    };
    let config = json!({
        "ociVersion": OCI_VERSION,
        "root": {"path": text(&root)},
        "process": {
            "args": spec.argv,
            "env": variables.collect::<Vec<_>>(),
            "cwd": text(spec.working_directory()),
            "user": {"uid": uid, "gid": gid},
        },
        "mounts": edits.mounts.iter().map(mount).collect::<Vec<_>>(),
        "linux": {},
    });
    std::fs::write(bundle.join("config.json"), config.to_string())?;
    Ok(staged)
}

/// Runs the hooks of the life cycle stage `name`, in order, until one fails.
pub(super) fn run(
    inner: &Inner,
    id: &ContainerId,
    edits: &ContainerEdits,
    name: HookName,
    pid: Option<u32>,
) -> Result<(), String> {
    edits.hooks(name).try_for_each(|hook| {
        let mut command = proffer_plugins::command(&hook.path);
        if let Some((program, arguments)) = hook.args.split_first() {
            command.arg0(program).args(arguments);
        }
        command.envs(edits::variables(&hook.env));
        command.env(modules::MARKER, inner.inventory.modules.marker());
        let state = state(inner, id, name, pid);
        let run = || proffer_plugins::run(command, &state, timeout(hook));
        let result = match pid.filter(|_| name == HookName::CreateContainer) {
            Some(pid) => in_namespaces(pid, &inner.edit_records.bundle(id).join("rootfs"), run),
            None => run(),
        };
        result.map_err(|problem| failure(hook, &problem))
    })
}

/// Returns the input of a hook.
pub(super) fn state(inner: &Inner, id: &ContainerId, name: HookName, pid: Option<u32>) -> Value {
    let status = match name {
        HookName::Prestart | HookName::CreateRuntime | HookName::CreateContainer => "creating",
        HookName::StartContainer => "created",
        HookName::Poststart => "running",
        HookName::Poststop => "stopped",
    };
    let bundle = inner.edit_records.bundle(id);
    let mut state = json!({"ociVersion": OCI_VERSION, "id": id, "status": status, "bundle": text(&bundle)});
    if let Some(pid) = pid {
        state["pid"] = json!(pid);
    }
    state
}

pub(super) fn timeout(hook: &Hook) -> Duration {
    (hook.timeout).map_or(DEFAULT_TIMEOUT, |seconds| Duration::from_secs(seconds.into()))
}

pub(super) fn failure(hook: &Hook, problem: &str) -> String {
    let name = json!(hook.hook_name);
    format!(
        "{} hook {}: {problem}",
        name.as_str().unwrap_or_default(),
        hook.path.display()
    )
}

/// Calls `run` on a temporary thread in the namespaces of a paused container. The root of its mount namespace is still
/// the host's. The pid namespace is not joined, because a thread that has joined one cannot create threads.
fn in_namespaces(pid: u32, directory: &Path, run: impl FnOnce() -> Result<(), String> + Send) -> Result<(), String> {
    let join = || -> io::Result<()> {
        let namespaces = ["ipc", "uts", "net", "mnt"].map(|name| File::open(format!("/proc/{pid}/ns/{name}")));
        // A thread can join a mount namespace only if it has its own root and working directory.
        #[allow(
            deprecated,
            reason = "the replacement is `unsafe` because of the flag FILES, which is not used here"
        )]
        rustix::thread::unshare(UnshareFlags::FS)?;
        for namespace in namespaces {
            rustix::thread::move_into_link_name_space(namespace?.as_fd(), None)?;
        }
        std::env::set_current_dir(directory)
    };
    let failed = |error: io::Error| format!("failed to enter the container: {error}");
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().spawn_scoped(scope, || join().map_err(failed).and_then(|()| run()));
        let joined = thread.map_err(failed)?.join();
        joined.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

fn text(path: &Path) -> String {
    path.display().to_string()
}
