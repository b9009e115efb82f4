//! The launch plan: the agent's instructions for one container, in a flat format that the shim reads without
//! allocating.
//!
//! The agent sends requests (`REQUEST_*`) to the shim's fork server. For each request the server forks a
//! *supervisor*, which launches and watches one container. The supervisor writes the result of the launch to the
//! *report pipe*, which the agent reads.
//!
//! Integers are little-endian. A string is its length (u32), its bytes, and a NUL that the length does not count. The
//! agent writes a plan with [`encode`] and [`Steps`]. The shim reads it with [`Plan::parse`], which checks every length
//! before anything is used.

mod codec;
mod read;
mod step;
mod write;

use std::ffi::CStr;
use std::fmt;

use self::codec::read_step;
use self::read::Reader;
pub use self::read::StringList;
pub use self::step::{FIRST_AGENT_SLOT, FIRST_EDIT_SLOT, FIRST_NETWORK_SLOT, NETWORK_FILES, RESUME_FILE, SLOTS, Step};
pub use self::write::Steps;
use self::write::{put_text, put_u32};

/// The version of the protocol between agent and shim: a hash of the source files that define it. A plan starts with
/// it, and the agent's build checks it in the embedded shim.
pub const FORMAT: u64 = hash_all(&[
    include_bytes!("plan.rs"),
    include_bytes!("plan/step.rs"),
    include_bytes!("plan/codec.rs"),
    include_bytes!("plan/write.rs"),
    include_bytes!("plan/read.rs"),
    include_bytes!("record.rs"),
]);
/// The marker by which the shim binary declares its [`FORMAT`].
pub const FORMAT_MARK: [u8; FORMAT_MARK_PREFIX.len() + 8] = mark();
const FORMAT_MARK_PREFIX: &[u8; 24] = b"proffer-shim plan-format";
/// The request to start a container in its own pid namespace.
pub const REQUEST_LAUNCH_PRIVATE_PIDS: u8 = 1;
/// The request to start a container in the host's pid namespace.
pub const REQUEST_LAUNCH_HOST_PIDS: u8 = 0;
/// The request to run an additional program inside a running container. It passes descriptors for the plan, the report
/// pipe, a pidfd of the container's main process, and the three standard streams. The first message on the report pipe
/// carries the supervisor's pid.
pub const REQUEST_EXEC: u8 = 2;
/// The request to pre-fork a supervisor in its own pid namespace, which then waits for a plan. It passes a socket over
/// which the plan will arrive, and the report pipe, whose first message carries the supervisor's pid.
pub const REQUEST_PREFORK: u8 = 3;
/// The task takes no interactive input: its standard input is a file, and the supervisor holds no pipe or terminal.
pub const INPUT_NONE: u32 = 0;
/// Standard input is a pipe. The supervisor holds the write end as [`CONSOLE`] until it receives `SIGUSR1`.
pub const INPUT_PIPE: u32 = 1;
/// The standard streams are a terminal. The supervisor holds the master side as [`CONSOLE`], and copies its output to
/// the stdout file.
pub const INPUT_TERMINAL: u32 = 2;
/// The descriptor number at which the supervisor holds the task's stdin pipe or terminal. An agent duplicates it to
/// send input.
pub const CONSOLE: i32 = 100;
/// The shim's argument for the hexadecimal mask of capabilities that any plan may keep.
pub const CAPABILITIES_ARGUMENT: &str = "--capabilities=";
/// The shim's argument for creating a user namespace.
pub const USER_NAMESPACE_ARGUMENT: &str = "--users";
/// The shim's argument for testing whether its user can set up containers in a user namespace. It exits with an errno.
pub const PROBE_ARGUMENT: &str = "--probe";
/// The shim's argument for a rootless agent whose containers each get a user namespace.
pub const ROOTLESS_NAMESPACES_ARGUMENT: &str = "--rootless=namespaces";
/// The shim's argument for a rootless agent whose containers are plain processes.
pub const ROOTLESS_PLAIN_ARGUMENT: &str = "--rootless=plain";
/// The extended attribute with a log file's decimal offset in the whole stream. The first file does not have it.
pub const LOG_START_ATTRIBUTE: &CStr = c"user.proffer.start";
/// The size limit of a plan. `execve` itself accepts about 2 MiB of arguments.
pub const PLAN_BYTES_MAX: usize = 8 << 20;
/// The maximum number of steps, arguments or variables.
const COUNT_MAX: u32 = 1 << 20;
const STRING_SETTINGS: usize = 12;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Settings<'a> {
    /// True if the supervisor is pid 1 of a new pid namespace. Must agree with the `REQUEST_*` that carries the plan.
    pub pid_namespace: bool,
    /// Additional `CLONE_NEW*` flags for the task only.
    pub clone_flags: u64,
    /// The kind of standard input: one of `INPUT_*`.
    pub input: u32,
    pub boot_id: &'a [u8],
    /// The absolute path of the directory for the `state` and `exit` files.
    pub state_dir: &'a [u8],
    /// The cgroup v2 directory in which the task is created, or empty.
    pub cgroup: &'a [u8],
    /// `cgroup.kill`, or empty.
    pub cgroup_kill: &'a [u8],
    /// `cgroup.procs` of a cgroup with all processes, or empty.
    pub cgroup_procs: &'a [u8],
    /// cgroup v1 `memory.oom_control`, or empty.
    pub oom_control: &'a [u8],
    /// cgroup v1 `cgroup.event_control` in the same directory as `memory.oom_control`, or empty.
    pub oom_event_control: &'a [u8],
    /// cgroup v2 `memory.events`, or empty.
    pub oom_events: &'a [u8],
    /// The file with the memory limit, or empty.
    pub memory_limit: &'a [u8],
    /// The file with the peak of memory use, or empty.
    pub memory_peak: &'a [u8],
    /// cgroup v2 `cpu.stat`, or empty.
    pub cpu_stat: &'a [u8],
    /// The directory for the rotating log files, or empty.
    pub logs: &'a [u8],
    /// The size limit of one log file.
    pub log_bytes: u64,
    /// The number of log files per stream.
    pub log_files: u32,
    /// The uid and gid that own the log files.
    pub log_owner: (u32, u32),
    /// Output is retained until a reader [acknowledges](crate::record::Acknowledgement) it.
    pub attached: bool,
}

/// The error for a string that contains NUL, which system calls cannot accept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InteriorNul;

impl fmt::Display for InteriorNul {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("contains a NUL character")
    }
}

impl std::error::Error for InteriorNul {}

pub fn encode(
    settings: &Settings<'_>,
    argv: &[&[u8]],
    environment: &[&[u8]],
    steps: &Steps,
) -> Result<Vec<u8>, InteriorNul> {
    let mut bytes = Vec::with_capacity(1024 + steps.bytes.len());
    bytes.extend(FORMAT.to_le_bytes());
    put_u32(&mut bytes, &[u32::from(settings.pid_namespace), settings.input]);
    bytes.extend(settings.clone_flags.to_le_bytes());
    bytes.extend(settings.log_bytes.to_le_bytes());
    put_u32(
        &mut bytes,
        &[settings.log_files, settings.log_owner.0, settings.log_owner.1],
    );
    put_u32(&mut bytes, &[u32::from(settings.attached)]);
    for text in settings.texts() {
        put_text(&mut bytes, text)?;
    }
    for list in [argv, environment] {
        put_u32(&mut bytes, &[list.len() as u32]);
        for text in list {
            put_text(&mut bytes, text)?;
        }
    }
    put_u32(&mut bytes, &[steps.count]);
    bytes.extend(&steps.bytes);
    Ok(bytes)
}

impl<'a> Settings<'a> {
    fn texts(&self) -> [&'a [u8]; STRING_SETTINGS] {
        [
            self.boot_id,
            self.state_dir,
            self.cgroup,
            self.cgroup_kill,
            self.cgroup_procs,
            self.oom_control,
            self.oom_event_control,
            self.oom_events,
            self.memory_limit,
            self.memory_peak,
            self.cpu_stat,
            self.logs,
        ]
    }
}

const fn hash_all(sources: &[&[u8]]) -> u64 {
    let (mut all, mut index) = (0xcbf2_9ce4_8422_2325, 0);
    while index < sources.len() {
        all = hash(sources[index], all);
        index += 1;
    }
    all
}

/// FNV-1a.
const fn hash(bytes: &[u8], mut hash: u64) -> u64 {
    let mut index = 0;
    while index < bytes.len() {
        hash = (hash ^ bytes[index] as u64).wrapping_mul(0x0000_0100_0000_01b3);
        index += 1;
    }
    hash
}

const fn mark() -> [u8; FORMAT_MARK_PREFIX.len() + 8] {
    let (mut mark, format) = ([0; FORMAT_MARK_PREFIX.len() + 8], FORMAT.to_le_bytes());
    let mut index = 0;
    while index < mark.len() {
        mark[index] = if index < FORMAT_MARK_PREFIX.len() {
            FORMAT_MARK_PREFIX[index]
        } else {
            format[index - FORMAT_MARK_PREFIX.len()]
        };
        index += 1;
    }
    mark
}

#[derive(Clone, Copy, Debug)]
pub struct Plan<'a> {
    pub pid_namespace: bool,
    pub input: u32,
    pub clone_flags: u64,
    pub log_bytes: u64,
    pub log_files: u32,
    pub log_owner: (u32, u32),
    pub attached: bool,
    /// The other settings, in the order of [`Settings`].
    texts: [&'a CStr; STRING_SETTINGS],
    /// The program and its arguments.
    pub argv: StringList<'a>,
    /// Entries of the form `NAME=value`.
    pub environment: StringList<'a>,
    steps: Reader<'a>,
    steps_count: u32,
}

macro_rules! settings {
    ($($name:ident = $index:literal;)*) => {
        impl<'a> Plan<'a> {
            $(pub fn $name(&self) -> &'a CStr { self.texts[$index] })*
        }
    };
}
settings! {
    boot_id = 0;
    state_dir = 1;
    cgroup = 2;
    cgroup_kill = 3;
    cgroup_procs = 4;
    oom_control = 5;
    oom_event_control = 6;
    oom_events = 7;
    memory_limit = 8;
    memory_peak = 9;
    cpu_stat = 10;
    logs = 11;
}

impl<'a> Plan<'a> {
    /// Parses and validates a plan. Returns `None` if it is malformed or has another format.
    pub fn parse(bytes: &'a [u8]) -> Option<Self> {
        if bytes.len() > PLAN_BYTES_MAX {
            return None;
        }
        let mut reader = Reader { bytes };
        if reader.u64()? != FORMAT {
            return None;
        }
        let pid_namespace = reader.u32()? != 0;
        let input = reader.u32()?;
        let clone_flags = reader.u64()?;
        let log_bytes = reader.u64()?;
        let log_files = reader.u32()?;
        let log_owner = (reader.u32()?, reader.u32()?);
        let attached = reader.u32()? != 0;
        let mut texts = [c""; STRING_SETTINGS];
        for text in &mut texts {
            *text = reader.text()?;
        }
        let argv = reader.texts()?;
        let environment = reader.texts()?;
        let steps_count = reader.u32()?;
        let plan = Plan {
            pid_namespace,
            input,
            clone_flags,
            log_bytes,
            log_files,
            log_owner,
            attached,
            texts,
            argv,
            environment,
            steps: reader,
            steps_count,
        };
        let is_valid = plan.argv.count > 0 && steps_count <= COUNT_MAX && plan.steps_are_valid();
        is_valid.then_some(plan)
    }

    pub fn steps(&self) -> impl Iterator<Item = Step<'a>> + use<'a> {
        let mut reader = self.steps;
        (0..self.steps_count).map_while(move |_| read_step(&mut reader))
    }

    fn steps_are_valid(&self) -> bool {
        let mut reader = self.steps;
        (0..self.steps_count).all(|_| read_step(&mut reader).is_some()) && reader.bytes.is_empty()
    }
}

#[cfg(test)]
mod tests;
