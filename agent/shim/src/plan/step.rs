//! The setup steps that a container's first process, the *child*, executes before `execve`.
//!
//! A *mount slot* is a numbered variable in the child. One step clones a mount into a slot while its source is still
//! visible, and a later step attaches the mount from that slot.

use std::ffi::CStr;
use std::fmt;

/// The first mount slot for mounts that the agent adds itself. The 32 slots before it are for task volumes.
pub const FIRST_AGENT_SLOT: u32 = 32;
/// The first mount slot for the name resolution files of a container network, such as `/etc/resolv.conf`.
pub const FIRST_NETWORK_SLOT: u32 = 40;
/// The number of name resolution files, each of which has its own slot.
pub const NETWORK_FILES: u32 = 3;
/// The first mount slot for the mounts of devices and isolator modules.
pub const FIRST_EDIT_SLOT: u32 = FIRST_NETWORK_SLOT + NETWORK_FILES;
/// The total number of mount slots.
pub const SLOTS: u32 = FIRST_EDIT_SLOT + 512;
/// The FIFO in the container's state directory on which [`Step::Pause`] waits.
pub const RESUME_FILE: &CStr = c"resume";

/// A setup step of the child. Steps run in order between the fork and `execve`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step<'a> {
    /// Joins the cgroup with this `cgroup.procs`.
    JoinCgroup(&'a CStr),
    /// Moves into a new cgroup namespace, whose roots are the cgroups that the child is in.
    CreateCgroupNamespace,
    /// `mount(2)`; an empty string stands for a null pointer.
    Mount {
        source: &'a CStr,
        target: &'a CStr,
        /// The file system's type.
        kind: &'a CStr,
        /// `MS_*`.
        flags: u64,
        /// Options of the file system.
        data: &'a CStr,
    },
    /// Makes a mount read-only, recursively.
    ReadOnly(&'a CStr),
    /// Creates a directory, unless it exists.
    Directory {
        path: &'a CStr,
        /// Its mode. The umask does not apply.
        mode: u32,
    },
    /// Creates a device node.
    Device {
        path: &'a CStr,
        /// Its type (`S_IFCHR` or `S_IFBLK`) and mode. The umask does not apply.
        mode: u32,
        major: u32,
        minor: u32,
    },
    /// Changes the owner of a path, without following a symbolic link.
    ChangeOwner {
        path: &'a CStr,
        uid: u32,
        gid: u32,
    },
    Symlink {
        /// Its target.
        text: &'a CStr,
        path: &'a CStr,
    },
    /// Clones the mount at a path, so that it can be attached after that path is hidden.
    CloneMount(&'a CStr),
    /// Attaches the mount that [`Step::CloneMount`] cloned.
    AttachMount(&'a CStr),
    /// Clones the mount at a path beneath a directory into a slot.
    CloneMountBeneath {
        slot: u32,
        root: &'a CStr,
        path: &'a CStr,
        /// `RESOLVE_*`.
        resolve: u64,
    },
    /// Clears `noexec` on the mount in a slot.
    AllowExecution(u32),
    /// Sets `noexec` on the mount in a slot.
    DenyExecution(u32),
    /// Attaches the mount in a slot at a path beneath a directory, with `nodev` and `nosuid`.
    AttachBeneath {
        slot: u32,
        root: &'a CStr,
        path: &'a CStr,
        /// `RESOLVE_*`.
        resolve: u64,
        read_only: bool,
        /// If true, the mount is ID-mapped with the user namespace from [`Step::OpenUserNamespace`].
        id_mapped: bool,
    },
    /// Changes the root directory with `chroot`. The mount namespace keeps its old root, for hooks, until
    /// [`Step::ChangeRoot`].
    EnterRoot(&'a CStr),
    /// Reports this step to the agent, and waits for a byte from [`RESUME_FILE`]. Fails if the agent closes that file.
    /// The first pause must come before the change of user, and every pause must come before the standard streams are
    /// connected.
    Pause,
    /// Pivots the root to a mount, and detaches the old root.
    ChangeRoot(&'a CStr),
    /// Opens the user namespace at a `/proc` path for later steps.
    OpenUserNamespace(&'a CStr),
    /// Joins the user namespace from [`Step::OpenUserNamespace`], or, in an exec session, that of the running
    /// container. The child then has all capabilities in that namespace.
    JoinUserNamespace,
    /// Attaches a clone of the mount that containers share. The shim inherits that mount from the agent.
    AttachShared(&'a CStr),
    /// Limits the capability bounding set to this mask, and clears the inheritable and ambient sets. The remaining
    /// capabilities survive the change of user.
    BoundCapabilities(u64),
    /// Keeps only these capabilities, and passes them on to the program.
    Capabilities(u64),
    NoNewPrivileges,
    /// Switches the user and groups. `groups` are little-endian u32s.
    Credentials {
        uid: u32,
        gid: u32,
        /// The supplementary groups.
        groups: &'a [u8],
    },
    WorkingDirectory(&'a CStr),
    /// Opens a file as descriptor 0, 1 or 2, without following a symbolic link. An output file is created and appended
    /// to.
    Stdio {
        descriptor: u32,
        path: &'a CStr,
    },
    /// In an exec session, joins these namespaces (`CLONE_NEW*`) of the running container.
    JoinContainer(u64),
    /// Joins the network namespace at a path.
    JoinNetwork(&'a CStr),
    /// Lazily unmounts a path, if it is mounted.
    Detach(&'a CStr),
    /// Redirects this standard stream (0, 1 or 2) to the descriptor that the child inherited for it.
    Stream(u32),
    /// Makes standard input the controlling terminal.
    Terminal,
    /// Connects the standard streams to a new terminal, and sends its master side and the log file to the supervisor.
    Console {
        rows: u16,
        columns: u16,
        /// The file that gets the terminal's output.
        log: &'a CStr,
    },
    ResourceLimit {
        /// `RLIMIT_*`.
        resource: u32,
        soft: u64,
        hard: u64,
    },
    /// Writes to an existing kernel file, such as one in `/proc`.
    WriteFile {
        path: &'a CStr,
        text: &'a CStr,
    },
    /// Creates a Landlock ruleset.
    CreateRuleset {
        /// The access rights (`LANDLOCK_ACCESS_FS_*`) that are denied unless a [`Step::AllowPath`] grants them.
        files: u64,
        /// The IPC scopes (`LANDLOCK_SCOPE_*`) that are confined to the sandbox.
        scoped: u64,
    },
    /// Adds a Landlock rule that allows access at and beneath a path.
    AllowPath {
        /// The path. For a file, directory rights are ignored.
        path: &'a CStr,
        files: u64,
    },
    /// Enforces the Landlock ruleset.
    EnforceRuleset,
    /// Installs a seccomp filter, given as an array of `struct sock_filter`.
    InstallSeccomp(&'a [u8]),
}

impl fmt::Display for Step<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = |text: &CStr| text.to_string_lossy().into_owned();
        match self {
            Step::JoinCgroup(path) => write!(formatter, "join {}", text(path)),
            Step::CreateCgroupNamespace => formatter.write_str("create the cgroup namespace"),
            Step::Mount {
                source, target, kind, ..
            } => {
                let device = if kind.is_empty() { source } else { kind };
                write!(formatter, "mount {} on {}", text(device), text(target))
            }
            Step::ReadOnly(path) => write!(formatter, "make {} read-only", text(path)),
            Step::Directory { path, .. } => write!(formatter, "create directory {}", text(path)),
            Step::Device { path, .. } => write!(formatter, "create device {}", text(path)),
            Step::Symlink { path, .. } => write!(formatter, "create link {}", text(path)),
            Step::CloneMount(path) => write!(formatter, "clone the mount at {}", text(path)),
            Step::AttachMount(path) => write!(formatter, "mount on {}", text(path)),
            Step::CloneMountBeneath { root, path, .. } => {
                write!(formatter, "clone the mount at {} in {}", text(path), text(root))
            }
            Step::AllowExecution(_) => formatter.write_str("make a file executable"),
            Step::DenyExecution(_) => formatter.write_str("set noexec on a mount"),
            Step::ChangeOwner { path, .. } => write!(formatter, "change the owner of {}", text(path)),
            Step::Pause => formatter.write_str("wait for hooks and modules"),
            Step::AttachBeneath { root, path, .. } => write!(formatter, "mount on {} in {}", text(path), text(root)),
            Step::EnterRoot(path) | Step::ChangeRoot(path) => write!(formatter, "change the root to {}", text(path)),
            Step::OpenUserNamespace(_) => formatter.write_str("open the image user namespace"),
            Step::JoinUserNamespace => formatter.write_str("join the image user namespace"),
            Step::AttachShared(path) => write!(formatter, "attach the shared mount to {}", text(path)),
            Step::BoundCapabilities(_) => formatter.write_str("limit the capability bounding set"),
            Step::Capabilities(_) => formatter.write_str("drop capabilities"),
            Step::NoNewPrivileges => formatter.write_str("set no_new_privs"),
            Step::Credentials { uid, gid, .. } => write!(formatter, "switch to uid {uid} gid {gid}"),
            Step::WorkingDirectory(path) => write!(formatter, "change directory to {}", text(path)),
            Step::Stdio { path, .. } => write!(formatter, "open {}", text(path)),
            Step::JoinContainer(_) => formatter.write_str("enter the container"),
            Step::JoinNetwork(_) => formatter.write_str("join the network namespace"),
            Step::Detach(path) => write!(formatter, "unmount {}", text(path)),
            Step::Stream(descriptor) => write!(formatter, "connect stream {descriptor}"),
            Step::Console { .. } => formatter.write_str("create a terminal"),
            Step::Terminal => formatter.write_str("set the controlling terminal"),
            Step::ResourceLimit { resource, .. } => write!(formatter, "set resource limit {resource}"),
            Step::WriteFile { path, text: value } => write!(formatter, "write {} to {}", text(value), text(path)),
            Step::CreateRuleset { .. } => formatter.write_str("create the Landlock ruleset"),
            Step::AllowPath { path, .. } => write!(formatter, "add a Landlock rule for {}", text(path)),
            Step::EnforceRuleset => formatter.write_str("enforce the Landlock ruleset"),
            Step::InstallSeccomp(_) => formatter.write_str("install the seccomp filter"),
        }
    }
}
