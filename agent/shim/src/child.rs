//! The container's child process, which sets up the container and then executes the task's program.
//!
//! The *supervisor* is the shim process that watches one container. It forks this child. The *plan* is the agent's list
//! of setup steps, such as mounts and a change of user. The child runs the steps in order, and then calls `execve`.
//!
//! The supervisor is suspended until the child has called `execve` or exited (`CLONE_VFORK`). The supervisor then reads
//! the outcome from a page of shared memory. With cgroup v2 the child is created inside its cgroup
//! (`CLONE_INTO_CGROUP`), which is much cheaper than moving the child into the cgroup later.

use std::ffi::CStr;
use std::ptr;
use std::sync::atomic::{AtomicI32, AtomicU32, AtomicU64, Ordering::Relaxed};

use proffer_shim::plan::{Plan, RESUME_FILE, Step};
use proffer_shim::record::{Process, Report, Stage, Text};

use crate::sandboxing;
use crate::syscalls::{self, Descriptor, Errno, check};
use crate::volumes;

const PATH_BYTES: usize = 4096;
const PATH_DEFAULT: &[u8] = b"/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The descriptor of the mount that containers share as their `/dev`, if the agent has prepared one. The program's
/// standard error later replaces this descriptor.
const SHARED_MOUNT: Descriptor = Descriptor(2);

/// The child's progress, in shared memory. The child writes it while the supervisor is suspended.
#[derive(Default)]
struct Outcome {
    stage: AtomicU32,
    errno: AtomicI32,
    pid: AtomicU32,
    start_time: AtomicU64,
}

/// The file descriptors that the child inherits for its setup steps. An absent descriptor is -1.
#[derive(Clone, Copy)]
pub(crate) struct InheritedDescriptors {
    /// For an exec session: a pidfd of the main process of the running container that the child enters.
    pub(crate) container: Descriptor,
    pub(crate) streams: [Descriptor; 3],
    /// The socket over which the terminal's master side is sent to the supervisor.
    pub(crate) console: Descriptor,
}

impl InheritedDescriptors {
    pub(crate) const NONE: InheritedDescriptors = InheritedDescriptors {
        container: Descriptor(-1),
        streams: [Descriptor(-1); 3],
        console: Descriptor(-1),
    };
}

/// Everything that the child needs to set up the container and execute the program.
pub(crate) struct ChildLaunch<'a> {
    plan: &'a Plan<'static>,
    /// The directory in which the child writes the `state` file with the container's pids. `None` for an exec session,
    /// which writes no such file.
    state_dir: Option<Descriptor>,
    inherited: InheritedDescriptors,
    /// The supervisor's pid and start time.
    shim: Process,
    argv: *const *const libc::c_char,
    environment: *const *const libc::c_char,
    search_path: &'static [u8],
    program: &'static CStr,
    outcome: &'static Outcome,
}

impl<'a> ChildLaunch<'a> {
    pub(crate) fn new(
        plan: &'a Plan<'static>,
        state_dir: Option<Descriptor>,
        inherited: InheritedDescriptors,
        shim: Process,
    ) -> Result<Self, Errno> {
        let (arguments, variables) = (plan.argv.count as usize, plan.environment.count as usize);
        let pointers = syscalls::allocate_pointers(arguments + variables + 2)?;
        let (argv, environment) = pointers.split_at_mut(arguments + 1);
        // The last pointer of each array stays null, as `execve` requires.
        argv.iter_mut()
            .zip(plan.argv.iter())
            .for_each(|(to, text)| *to = text.as_ptr());
        environment
            .iter_mut()
            .zip(plan.environment.iter())
            .for_each(|(to, text)| *to = text.as_ptr());
        let search_path = plan
            .environment
            .iter()
            .find_map(|text| text.to_bytes().strip_prefix(b"PATH="));
        Ok(ChildLaunch {
            plan,
            state_dir,
            inherited,
            shim,
            argv: argv.as_ptr(),
            environment: environment.as_ptr(),
            search_path: search_path.unwrap_or(PATH_DEFAULT),
            program: plan.argv.iter().next().ok_or(libc::EINVAL)?,
            outcome: syscalls::shared(Outcome::default())?,
        })
    }

    /// Returns the task's main process, with its pid in the agent's pid namespace.
    pub(crate) fn process(&self) -> Process {
        Process {
            pid: self.outcome.pid.load(Relaxed),
            start_time: self.outcome.start_time.load(Relaxed),
        }
    }

    fn set_stage(&self, stage: Stage) {
        self.outcome.stage.store(stage.to_u32(), Relaxed);
    }
}

/// Creates the child, and returns its pid after it has called `execve`. The pid is in the supervisor's pid namespace.
pub(crate) fn start(task: &ChildLaunch<'_>) -> Result<i32, (Stage, Errno)> {
    task.set_stage(Stage::Clone);
    task.inherited.streams.into_iter().for_each(share_pipe);
    let cgroup = task.plan.cgroup();
    let cgroup = if cgroup.is_empty() {
        Ok(None)
    } else {
        syscalls::open(cgroup, libc::O_DIRECTORY, 0).map(Some)
    };
    let flags = task.plan.clone_flags | libc::CLONE_VFORK as u64;
    let pid = match cgroup.and_then(|cgroup| syscalls::clone(flags, cgroup)) {
        Ok(0) => {
            let errno = run(task).err().unwrap_or(0);
            task.outcome.errno.store(errno, Relaxed);
            syscalls::exit(127)
        }
        Ok(pid) => pid as i32,
        Err(errno) => return Err((Stage::Clone, errno)),
    };
    let (stage, errno) = (
        Stage::from_u32(task.outcome.stage.load(Relaxed)),
        task.outcome.errno.load(Relaxed),
    );
    if errno == 0 && stage == Stage::Exec {
        return Ok(pid);
    }
    let mut status = 0;
    // SAFETY: `status` is valid for writing.
    unsafe { libc::waitpid(pid, &mut status, libc::__WALL) };
    // Without an errno the child was killed before `execve`, usually because its memory limit is too small.
    Err((stage, if errno == 0 { libc::ENOMEM } else { errno }))
}

/// Lets every user of the container reopen a pipe as `/dev/stdin`, `/dev/stdout` or `/dev/stderr`. Others cannot reach it: it has no
/// path outside `/proc/PID/fd`.
fn share_pipe(stream: Descriptor) {
    // SAFETY: plain system calls with numbers. The first fails on all but pipes.
    unsafe {
        if libc::fcntl(stream.0, libc::F_GETPIPE_SZ) > 0 {
            libc::fchmod(stream.0, 0o666);
        }
    }
}

fn run(task: &ChildLaunch<'_>) -> Result<(), Errno> {
    task.set_stage(Stage::Record);
    // SAFETY: a plain system call.
    unsafe { libc::setsid() };
    write_state_file(task)?;
    let mut state = StepState {
        directory: None,
        rules: None,
        users: None,
        mount_namespace: None,
        resume: None,
        volumes: volumes::EMPTY_SLOTS,
    };
    for (index, step) in task.plan.steps().enumerate() {
        task.set_stage(Stage::Step(index as u32));
        apply(task, &step, &mut state)?;
    }
    task.set_stage(Stage::Exec);
    syscalls::unblock_signals()?;
    execute(task)
}

/// Writes the `state` record before anything runs. An agent that has abandoned this launch has already created that
/// file, so the write fails and the program never starts.
fn write_state_file(task: &ChildLaunch<'_>) -> Result<(), Errno> {
    let process = syscalls::current_process()?;
    task.outcome.pid.store(process.pid, Relaxed);
    task.outcome.start_time.store(process.start_time, Relaxed);
    let Some(state_dir) = task.state_dir else { return Ok(()) };
    let mut text = Text::<256>::default();
    text.push(b"proffer-state 1\nboot ")
        .push(task.plan.boot_id().to_bytes());
    for (key, process) in [(b"shim", task.shim), (b"task", process)] {
        text.push(b"\n")
            .push(key)
            .push(b" ")
            .number(process.pid.into())
            .push(b" ")
            .number(process.start_time);
    }
    text.push(b"\nend\n");
    syscalls::write_record(state_dir, (c"state.tmp", c"state"), text.as_bytes(), (false, false))
}

/// The descriptors that one step opens for a later step.
struct StepState {
    directory: Option<Descriptor>,
    rules: Option<Descriptor>,
    users: Option<Descriptor>,
    mount_namespace: Option<Descriptor>,
    resume: Option<Descriptor>,
    volumes: volumes::MountSlots,
}

fn apply(task: &ChildLaunch<'_>, step: &Step<'_>, state: &mut StepState) -> Result<(), Errno> {
    match *step {
        Step::JoinCgroup(procs) => syscalls::write_file(procs, b"0"),
        // SAFETY: a plain system call with numbers.
        Step::CreateCgroupNamespace => check(unsafe { libc::unshare(libc::CLONE_NEWCGROUP) }).map(drop),
        Step::Mount {
            source,
            target,
            kind,
            flags,
            data,
        } => mount(source, target, kind, flags, data),
        Step::ReadOnly(path) => read_only(path),
        Step::Directory { path, mode } => {
            // SAFETY: the path is a C string.
            match check(unsafe { libc::mkdir(path.as_ptr(), mode) }) {
                Err(libc::EEXIST) | Ok(_) => Ok(()),
                Err(errno) => Err(errno),
            }
        }
        Step::Device {
            path,
            mode,
            major,
            minor,
        } => {
            let device = libc::makedev(major, minor);
            // SAFETY: the path is a C string.
            check(unsafe { libc::mknod(path.as_ptr(), mode, device) }).map(drop)
        }
        // SAFETY: both are C strings.
        Step::Symlink { text, path } => check(unsafe { libc::symlink(text.as_ptr(), path.as_ptr()) }).map(drop),
        Step::AttachShared(path) => {
            clone_mount(SHARED_MOUNT, c"", libc::AT_EMPTY_PATH).and_then(|tree| attach(tree, path))
        }
        Step::CloneMount(path) => clone_mount_tree(path).map(|tree| state.directory = Some(tree)),
        Step::AttachMount(path) => attach(state.directory.take().ok_or(libc::EBADF)?, path),
        Step::CloneMountBeneath {
            slot,
            root,
            path,
            resolve,
        } => volumes::clone_into_slot(&mut state.volumes, slot, root, path, resolve),
        Step::AllowExecution(slot) => volumes::set_executable(&state.volumes, slot, true),
        Step::DenyExecution(slot) => volumes::set_executable(&state.volumes, slot, false),
        // SAFETY: the path is a C string.
        Step::ChangeOwner { path, uid, gid } => check(unsafe { libc::lchown(path.as_ptr(), uid, gid) }).map(drop),
        Step::Pause => pause(task, &mut state.resume),
        Step::AttachBeneath {
            slot,
            root,
            path,
            resolve,
            read_only,
            id_mapped,
        } => {
            let users = if id_mapped {
                Some(state.users.ok_or(libc::EBADF)?)
            } else {
                None
            };
            volumes::attach(&mut state.volumes, slot, (root, path, resolve), read_only, users)
        }
        Step::EnterRoot(path) => enter_root(path).map(|namespace| state.mount_namespace = Some(namespace)),
        Step::ChangeRoot(path) => change_root(path, state.mount_namespace.take()),
        Step::OpenUserNamespace(path) => syscalls::open(path, libc::O_RDONLY, 0).map(|users| state.users = Some(users)),
        Step::JoinUserNamespace => syscalls::join_user_namespace(state.users.unwrap_or(task.inherited.container)),
        Step::BoundCapabilities(mask) => sandboxing::bound_capabilities(mask),
        Step::Capabilities(mask) => sandboxing::keep_capabilities(mask),
        // SAFETY: a plain system call with numbers.
        Step::NoNewPrivileges => check(unsafe { libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) }).map(drop),
        Step::Credentials { uid, gid, groups } => switch_user(uid, gid, groups),
        Step::WorkingDirectory(path) => syscalls::change_directory(path),
        Step::Stdio { descriptor, path } => redirect(descriptor, path),
        Step::JoinContainer(namespaces) => {
            syscalls::join_namespaces(task.inherited.container, namespaces as libc::c_int)
        }
        Step::JoinNetwork(path) => join_network(path),
        Step::Detach(path) => detach(path),
        Step::Stream(descriptor) => {
            let stream = task.inherited.streams.get(descriptor as usize).ok_or(libc::EBADF)?;
            // SAFETY: a plain system call with numbers.
            unsafe { libc::umask(0o022) };
            syscalls::duplicate(*stream, Descriptor(descriptor as libc::c_int))
        }
        Step::Console { rows, columns, log } => create_terminal(task.inherited.console, rows, columns, log),
        // SAFETY: a plain system call with numbers.
        Step::Terminal => check(unsafe { libc::ioctl(0, libc::TIOCSCTTY, 0) }).map(drop),
        Step::ResourceLimit { resource, soft, hard } => {
            let limit = libc::rlimit64 {
                rlim_cur: soft,
                rlim_max: hard,
            };
            let none = ptr::null_mut::<libc::rlimit64>();
            // SAFETY: the new limit is valid for the call, and the old limit is not requested.
            check(unsafe { libc::syscall(libc::SYS_prlimit64, 0, resource, &limit, none) }).map(drop)
        }
        Step::WriteFile { path, text } => syscalls::write_file(path, text.to_bytes()),
        Step::CreateRuleset { files, scoped } => {
            sandboxing::create_ruleset(files, scoped).map(|rules| state.rules = Some(rules))
        }
        Step::AllowPath { path, files } => sandboxing::allow_path(state.rules.ok_or(libc::EBADF)?, path, files),
        Step::EnforceRuleset => sandboxing::enforce_ruleset(state.rules.take().ok_or(libc::EBADF)?),
        Step::InstallSeccomp(filter) => sandboxing::install_seccomp_filter(filter),
    }
}

pub(crate) fn mount(source: &CStr, target: &CStr, kind: &CStr, flags: u64, data: &CStr) -> Result<(), Errno> {
    let or_null = |text: &CStr| if text.is_empty() { ptr::null() } else { text.as_ptr() };
    let (source, kind, data) = (or_null(source), or_null(kind), or_null(data));
    // SAFETY: each is null or a C string that outlives the call.
    check(unsafe { libc::mount(source, target.as_ptr(), kind, flags, data.cast()) }).map(drop)
}

/// Makes a mount read-only recursively, with `mount_setattr` (Linux 5.12).
pub(crate) fn read_only(path: &CStr) -> Result<(), Errno> {
    let attributes = libc::mount_attr {
        attr_set: libc::MOUNT_ATTR_RDONLY,
        attr_clr: 0,
        propagation: 0,
        userns_fd: 0,
    };
    // SAFETY: the path is a C string; the attributes and their size belong together and outlive the call.
    check(unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            libc::AT_FDCWD,
            path.as_ptr(),
            libc::AT_RECURSIVE,
            &attributes,
            size_of::<libc::mount_attr>(),
        )
    })
    .map(drop)
}

/// Reports the current step, and waits until the agent resumes the launch.
fn pause(task: &ChildLaunch<'_>, resume: &mut Option<Descriptor>) -> Result<(), Errno> {
    let fifo = match *resume {
        Some(fifo) => fifo,
        None => {
            // A blocking open would wait forever if the agent has died.
            let flags = libc::O_RDONLY | libc::O_NONBLOCK;
            let fifo = syscalls::open_at(task.state_dir.ok_or(libc::EBADF)?, RESUME_FILE, flags, 0)?;
            // SAFETY: a plain system call with numbers.
            check(unsafe { libc::fcntl(fifo.0, libc::F_SETFL, 0) })?;
            *resume.insert(fifo)
        }
    };
    crate::report(Report {
        errno: 0,
        stage: Stage::from_u32(task.outcome.stage.load(Relaxed)),
        shim: task.shim,
        task: task.process(),
    });
    match syscalls::read(fifo, &mut [0])? {
        0 => Err(libc::ECANCELED),
        _ => Ok(()),
    }
}

/// Calls `chroot`, and returns the mount namespace, whose `setns` restores the old root. A descriptor of the old root
/// would do too, but an image's symbolic links could reach that through `/proc/self/fd`.
fn enter_root(path: &CStr) -> Result<Descriptor, Errno> {
    let namespace = syscalls::open(c"/proc/self/ns/mnt", libc::O_RDONLY, 0)?;
    // SAFETY: the path is a C string.
    check(unsafe { libc::chroot(path.as_ptr()) })?;
    syscalls::change_directory(c"/")?;
    Ok(namespace)
}

/// See "pivot_root(".", ".")" in pivot_root(2): the old root is stacked on the new one until it is unmounted.
fn change_root(path: &CStr, entered_from: Option<Descriptor>) -> Result<(), Errno> {
    if let Some(namespace) = entered_from {
        syscalls::join_namespaces(namespace, libc::CLONE_NEWNS)?;
    }
    syscalls::change_directory(path)?;
    let current_dir = c".".as_ptr();
    // SAFETY: the paths are C strings.
    unsafe {
        check(libc::syscall(libc::SYS_pivot_root, current_dir, current_dir))?;
        check(libc::umount2(current_dir, libc::MNT_DETACH))?;
    }
    syscalls::change_directory(c"/")
}

fn clone_mount_tree(path: &CStr) -> Result<Descriptor, Errno> {
    clone_mount(Descriptor(libc::AT_FDCWD), path, libc::AT_RECURSIVE)
}

/// Returns a detached clone of a mount.
fn clone_mount(directory: Descriptor, path: &CStr, flags: libc::c_int) -> Result<Descriptor, Errno> {
    let flags = libc::OPEN_TREE_CLONE | libc::OPEN_TREE_CLOEXEC | flags as libc::c_uint;
    // SAFETY: the path is a C string.
    let tree = check(unsafe { libc::syscall(libc::SYS_open_tree, directory.0, path.as_ptr(), flags) })?;
    Ok(Descriptor(tree as libc::c_int))
}

fn attach(tree: Descriptor, path: &CStr) -> Result<(), Errno> {
    let (current_dir, flags) = (libc::AT_FDCWD, libc::MOVE_MOUNT_F_EMPTY_PATH);
    // SAFETY: both paths are C strings.
    check(unsafe {
        libc::syscall(
            libc::SYS_move_mount,
            tree.0,
            c"".as_ptr(),
            current_dir,
            path.as_ptr(),
            flags,
        )
    })
    .map(drop)
}

fn join_network(path: &CStr) -> Result<(), Errno> {
    let network = syscalls::open(path, libc::O_RDONLY, 0)?;
    let joined = syscalls::join_namespaces(network, libc::CLONE_NEWNET);
    syscalls::close(network);
    joined
}

fn detach(path: &CStr) -> Result<(), Errno> {
    // SAFETY: the path is a C string.
    match check(unsafe { libc::umount2(path.as_ptr(), libc::MNT_DETACH) }) {
        Err(libc::EINVAL | libc::ENOENT) => Ok(()),
        result => result.map(drop),
    }
}

fn switch_user(uid: u32, gid: u32, groups: &[u8]) -> Result<(), Errno> {
    // SAFETY: the kernel copies `groups.len() / 4` numbers from within the slice, at any alignment; the rest are
    // numbers. Raw system calls suffice: the libc wrappers only add synchronization between threads, and there is one
    // thread.
    unsafe {
        check(libc::syscall(libc::SYS_setgroups, groups.len() / 4, groups.as_ptr()))?;
        check(libc::syscall(libc::SYS_setresgid, gid, gid, gid))?;
        check(libc::syscall(libc::SYS_setresuid, uid, uid, uid)).map(drop)
    }
}

/// Opens a file as a standard stream. Does not block if the path is a FIFO.
fn redirect(descriptor: u32, path: &CStr) -> Result<(), Errno> {
    let flags = if descriptor == 0 {
        libc::O_RDONLY
    } else {
        libc::O_WRONLY | libc::O_CREAT | libc::O_APPEND
    };
    let file = open_stream(path, flags)?;
    syscalls::duplicate(file, Descriptor(descriptor as libc::c_int))?;
    // SAFETY: a plain system call with numbers.
    unsafe { libc::umask(0o022) };
    syscalls::close(file);
    Ok(())
}

fn open_stream(path: &CStr, flags: libc::c_int) -> Result<Descriptor, Errno> {
    let file = syscalls::open(
        path,
        flags | libc::O_NOFOLLOW | libc::O_NONBLOCK | libc::O_NOCTTY,
        0o640,
    )?;
    // SAFETY: plain system calls with numbers.
    unsafe {
        let flags = check(libc::fcntl(file.0, libc::F_GETFL))?;
        check(libc::fcntl(file.0, libc::F_SETFL, flags & !libc::O_NONBLOCK))?;
    }
    Ok(file)
}

/// Creates a pseudo-terminal. It runs as the task's user, who then owns the terminal. The supervisor copies its output
/// to `log`.
fn create_terminal(console: Descriptor, rows: u16, columns: u16, log: &CStr) -> Result<(), Errno> {
    let master = syscalls::open(c"/dev/ptmx", libc::O_RDWR | libc::O_NOCTTY | libc::O_NONBLOCK, 0)?;
    let flags = libc::O_RDWR | libc::O_NOCTTY | libc::O_CLOEXEC;
    let size = libc::winsize {
        ws_row: rows,
        ws_col: columns,
        ws_xpixel: 0,
        ws_ypixel: 0,
    };
    // SAFETY: the numbers and the size outlive the calls that read them.
    let terminal = unsafe {
        check(libc::ioctl(master.0, libc::TIOCSPTLCK, &0 as *const libc::c_int))?;
        check(libc::ioctl(master.0, libc::TIOCSWINSZ, &size))?;
        Descriptor(check(libc::ioctl(master.0, libc::TIOCGPTPEER, flags))?)
    };
    let log = open_stream(log, libc::O_WRONLY | libc::O_CREAT | libc::O_APPEND)?;
    syscalls::send(console, [master, log])?;
    for stream in 0..3 {
        syscalls::duplicate(terminal, Descriptor(stream))?;
    }
    // SAFETY: plain system calls with numbers.
    unsafe {
        libc::umask(0o022);
        check(libc::ioctl(0, libc::TIOCSCTTY, 0)).map(drop)
    }
}

/// Calls `execve`. A name without a slash is searched in `PATH`, as shells do.
fn execute(task: &ChildLaunch<'_>) -> Result<(), Errno> {
    let name = task.program.to_bytes();
    if name.contains(&b'/') {
        return Err(execute_file(task, task.program));
    }
    let mut result = libc::ENOENT;
    for directory in task.search_path.split(|byte| *byte == b':') {
        let mut file = Text::<PATH_BYTES>::default();
        let directory = if directory.is_empty() { b"." } else { directory };
        file.push(directory).push(b"/").push(name).push(b"\0");
        // The path is too long.
        let Ok(file) = CStr::from_bytes_with_nul(file.as_bytes()) else {
            continue;
        };
        match execute_file(task, file) {
            libc::ENOENT | libc::ENOTDIR => {}
            libc::EACCES => result = libc::EACCES,
            errno => return Err(errno),
        }
    }
    Err(result)
}

fn execute_file(task: &ChildLaunch<'_>, file: &CStr) -> Errno {
    // SAFETY: both lists end with a null pointer, and they and their strings are never unmapped.
    unsafe { libc::execve(file.as_ptr(), task.argv, task.environment) };
    syscalls::errno()
}
