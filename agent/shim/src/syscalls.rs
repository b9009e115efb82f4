//! Thin wrappers around system calls, which return an errno on failure.
//!
//! Every wrapper is safe: descriptors are plain numbers that the kernel checks, strings are NUL-terminated by their
//! type, and buffers are slices.
//!
//! The shim does not use `rustix`, whose safety rests on owned descriptors. The shim moves descriptors to fixed numbers
//! and closes whole ranges, so it would have to borrow them with `unsafe`, and to keep these wrappers.

use std::ffi::CStr;
use std::ptr;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use proffer_shim::record::{self, Process};

pub(crate) type Errno = libc::c_int;

/// A raw file descriptor. It is not closed on drop.
#[derive(Clone, Copy)]
pub(crate) struct Descriptor(pub(crate) libc::c_int);

/// The calling thread's error number.
pub(crate) fn errno() -> Errno {
    // SAFETY: the location is valid for as long as the thread lives.
    unsafe { *libc::__errno_location() }
}

/// Converts a negative return value into the errno.
pub(crate) fn check<N: PartialOrd + Default>(result: N) -> Result<N, Errno> {
    if result < N::default() {
        Err(errno())
    } else {
        Ok(result)
    }
}

pub(crate) fn exit(code: libc::c_int) -> ! {
    // SAFETY: `_exit` terminates the process without running any handlers.
    unsafe { libc::_exit(code) }
}

/// Blocks every signal and resets its disposition, so that a task's program does not inherit the signals that the agent
/// ignores.
pub(crate) fn reset_signals() {
    // SAFETY: the set is initialised before it is used. The raw system call is needed because libc hides two signals.
    // It reads the kernel's `struct sigaction`, for which four zeroes mean `SIG_DFL`; the kernel rejects signals that
    // cannot be set.
    unsafe {
        let mut all: libc::sigset_t = std::mem::zeroed();
        libc::sigfillset(&mut all);
        libc::sigprocmask(libc::SIG_SETMASK, &all, ptr::null_mut());
        let default = [0u64; 4];
        for signal in 1..=64 {
            libc::syscall(
                libc::SYS_rt_sigaction,
                signal,
                default.as_ptr(),
                ptr::null_mut::<u64>(),
                8,
            );
        }
    }
}

/// Returns true if the process group has any member.
pub(crate) fn process_group_exists(group: i32) -> bool {
    // SAFETY: signal 0 only checks for existence.
    group > 1 && unsafe { libc::kill(-group, 0) } == 0
}

pub(crate) fn unblock_signals() -> Result<(), Errno> {
    // SAFETY: an empty set of signals is all zeroes.
    unsafe {
        let none: libc::sigset_t = std::mem::zeroed();
        check(libc::sigprocmask(libc::SIG_SETMASK, &none, ptr::null_mut())).map(drop)
    }
}

pub(crate) fn close_from(first: u32) {
    // SAFETY: nothing in this process owns a descriptor from `first` on.
    unsafe { libc::syscall(libc::SYS_close_range, first, u32::MAX, 0) };
}

fn length(file: Descriptor) -> Result<usize, Errno> {
    // SAFETY: all zeroes is a valid `stat`, and it outlives the call.
    let status = unsafe {
        let mut status: libc::stat = std::mem::zeroed();
        check(libc::fstat(file.0, &mut status))?;
        status
    };
    usize::try_from(status.st_size).map_err(|_| libc::EINVAL)
}

/// Limits the capability bounding set. Each capability costs a system call, so those already dropped are skipped.
pub(crate) fn bound_capabilities(mask: u64) -> Result<(), Errno> {
    let current = BOUNDING_SET.load(Relaxed);
    for capability in (0..64).filter(|capability| (current & !mask) >> capability & 1 == 1) {
        // SAFETY: a plain system call with numbers.
        match check(unsafe { libc::prctl(libc::PR_CAPBSET_DROP, capability, 0, 0, 0) }) {
            Ok(_) => {}
            // The capability number is above the highest one that this kernel supports.
            Err(libc::EINVAL) if capability > 0 => break,
            Err(errno) => return Err(errno),
        }
    }
    BOUNDING_SET.store(current & mask, Relaxed);
    Ok(())
}

/// The capabilities that may still be in the bounding set. Forked processes inherit it.
static BOUNDING_SET: AtomicU64 = AtomicU64::new(u64::MAX);

/// Maps a whole file. Fails if it is empty or larger than `bytes_max`.
pub(crate) fn map_file(file: Descriptor, bytes_max: usize) -> Result<&'static [u8], Errno> {
    // SAFETY: the mapping is private and never unmapped, and the agent does not write to the file once the shim has it.
    unsafe {
        let length = length(file)?;
        if length == 0 || length > bytes_max {
            return Err(libc::EINVAL);
        }
        let address = libc::mmap(ptr::null_mut(), length, libc::PROT_READ, libc::MAP_PRIVATE, file.0, 0);
        if address == libc::MAP_FAILED {
            return Err(errno());
        }
        Ok(std::slice::from_raw_parts(address.cast(), length))
    }
}

/// Zeroed memory for `count` pointers.
pub(crate) fn allocate_pointers(count: usize) -> Result<&'static mut [*const libc::c_char], Errno> {
    let bytes = count
        .checked_mul(size_of::<*const libc::c_char>())
        .ok_or(libc::ENOMEM)?;
    let address = map_anonymous(bytes, libc::MAP_PRIVATE)?;
    // SAFETY: a fresh anonymous mapping is zeroed, page-aligned, exclusively ours and never unmapped; zero is a null pointer.
    Ok(unsafe { std::slice::from_raw_parts_mut(address.cast(), count) })
}

/// Maps a zeroed buffer. Its pages use no memory until they are written.
pub(crate) fn allocate_buffer(bytes: usize) -> Result<&'static mut [u8], Errno> {
    let address = map_anonymous(bytes, libc::MAP_PRIVATE)?;
    // SAFETY: a fresh anonymous mapping is zeroed, exclusively ours and never unmapped.
    Ok(unsafe { std::slice::from_raw_parts_mut(address.cast(), bytes) })
}

fn map_anonymous(bytes: usize, sharing: libc::c_int) -> Result<*mut libc::c_void, Errno> {
    let protection = libc::PROT_READ | libc::PROT_WRITE;
    // SAFETY: the kernel chooses the address, so no existing mapping is affected.
    let address = unsafe { libc::mmap(ptr::null_mut(), bytes, protection, sharing | libc::MAP_ANONYMOUS, -1, 0) };
    if address == libc::MAP_FAILED {
        return Err(errno());
    }
    Ok(address)
}

/// Moves a value to memory that stays shared with children.
pub(crate) fn shared<T>(value: T) -> Result<&'static T, Errno> {
    let address = map_anonymous(size_of::<T>(), libc::MAP_SHARED)?;
    // SAFETY: a fresh anonymous mapping of at least a page is large enough and aligned for what fits a page, exclusively ours
    // before it is lent out, and never unmapped.
    unsafe {
        let pointer = address.cast::<T>();
        pointer.write(value);
        Ok(&*pointer)
    }
}

pub(crate) fn open(path: &CStr, flags: libc::c_int, mode: libc::mode_t) -> Result<Descriptor, Errno> {
    open_at(Descriptor(libc::AT_FDCWD), path, flags, mode)
}

/// Opens a file, closed on `execve`.
pub(crate) fn open_at(
    directory: Descriptor,
    path: &CStr,
    flags: libc::c_int,
    mode: libc::mode_t,
) -> Result<Descriptor, Errno> {
    // SAFETY: the path is a C string.
    check(unsafe { libc::openat(directory.0, path.as_ptr(), flags | libc::O_CLOEXEC, mode) }).map(Descriptor)
}

pub(crate) fn close(file: Descriptor) {
    // SAFETY: callers close what they opened.
    unsafe { libc::close(file.0) };
}

/// Writes all bytes in one call. A short write is an error.
pub(crate) fn write(file: Descriptor, bytes: &[u8]) -> Result<(), Errno> {
    if write_some(file, bytes)? == bytes.len() {
        Ok(())
    } else {
        Err(libc::EIO)
    }
}

/// The maximum number of descriptors in one message.
const DESCRIPTORS_MAX: usize = 6;

/// The descriptors that came with a message.
#[derive(Clone, Copy)]
pub(crate) struct Descriptors {
    list: [Descriptor; DESCRIPTORS_MAX],
    count: usize,
}

impl Descriptors {
    pub(crate) fn as_slice(&self) -> &[Descriptor] {
        &self.list[..self.count]
    }
}

/// Writes once, and returns the number of bytes written.
pub(crate) fn write_some(file: Descriptor, bytes: &[u8]) -> Result<usize, Errno> {
    // SAFETY: the pointer and the length are a slice's.
    check(unsafe { libc::write(file.0, bytes.as_ptr().cast(), bytes.len()) }).map(|length| length as usize)
}

/// Writes once at an offset, and returns the number of bytes written.
pub(crate) fn write_at(file: Descriptor, bytes: &[u8], offset: usize) -> Result<usize, Errno> {
    // SAFETY: the pointer and the length are a slice's.
    let written = unsafe { libc::pwrite(file.0, bytes.as_ptr().cast(), bytes.len(), offset as libc::off_t) };
    check(written).map(|length| length as usize)
}

/// Reads once at an offset, and returns the number of bytes read.
pub(crate) fn read_at(file: Descriptor, buffer: &mut [u8], offset: usize) -> Result<usize, Errno> {
    // SAFETY: the pointer and the length are a slice's.
    let read = unsafe { libc::pread(file.0, buffer.as_mut_ptr().cast(), buffer.len(), offset as libc::off_t) };
    check(read).map(|length| length as usize)
}

/// Returns the Unix time in milliseconds.
pub(crate) fn unix_milliseconds() -> u64 {
    let elapsed = std::time::SystemTime::UNIX_EPOCH.elapsed();
    elapsed.map_or(0, |elapsed| elapsed.as_millis() as u64)
}

/// Creates a pipe, and returns its read and write ends.
pub(crate) fn pipe() -> Result<(Descriptor, Descriptor), Errno> {
    pipe_or_socket_pair(true).map(Into::into)
}

pub(crate) fn set_nonblocking(file: Descriptor) -> Result<(), Errno> {
    // SAFETY: a plain system call with numbers.
    check(unsafe { libc::fcntl(file.0, libc::F_SETFL, libc::O_NONBLOCK) }).map(drop)
}

pub(crate) fn change_owner(file: Descriptor, uid: u32, gid: u32) -> Result<(), Errno> {
    // SAFETY: a plain system call with numbers.
    check(unsafe { libc::fchown(file.0, uid, gid) }).map(drop)
}

pub(crate) fn set_attribute(file: Descriptor, name: &CStr, value: &[u8]) -> Result<(), Errno> {
    // SAFETY: the name is a C string; the pointer and the length are a slice's.
    check(unsafe { libc::fsetxattr(file.0, name.as_ptr(), value.as_ptr().cast(), value.len(), 0) }).map(drop)
}

pub(crate) fn rename(directory: Descriptor, from: &CStr, to: &CStr) -> Result<(), Errno> {
    // SAFETY: both names are C strings.
    check(unsafe { libc::renameat(directory.0, from.as_ptr(), directory.0, to.as_ptr()) }).map(drop)
}

pub(crate) fn unlink(directory: Descriptor, name: &CStr) -> Result<(), Errno> {
    // SAFETY: the name is a C string.
    check(unsafe { libc::unlinkat(directory.0, name.as_ptr(), 0) }).map(drop)
}

/// Receives the next message that carries descriptors, and skips others. The data is truncated to the buffer. Returns
/// `None` when the peer has closed the socket.
pub(crate) fn receive(socket: Descriptor, buffer: &mut [u8]) -> Result<Option<Descriptors>, Errno> {
    loop {
        // `u64` gives the alignment that control messages need.
        let mut control = [0u64; 8];
        // SAFETY: all zeroes is valid for a message header. The pointers and lengths are those of the buffers, which outlive the
        // call; the header of a control message is read only where the kernel says that a whole one is, and its data have
        // `cmsg_len` bytes less the header's, of which whole numbers are read.
        unsafe {
            let mut iovec = libc::iovec {
                iov_base: buffer.as_mut_ptr().cast(),
                iov_len: buffer.len(),
            };
            let mut message: libc::msghdr = std::mem::zeroed();
            (message.msg_iov, message.msg_iovlen) = (&mut iovec, 1);
            message.msg_control = control.as_mut_ptr().cast();
            message.msg_controllen = size_of_val(&control) as _;
            if check(libc::recvmsg(socket.0, &mut message, libc::MSG_CMSG_CLOEXEC))? == 0 {
                return Ok(None);
            }
            let header = libc::CMSG_FIRSTHDR(&message);
            if header.is_null() || ((*header).cmsg_level, (*header).cmsg_type) != (libc::SOL_SOCKET, libc::SCM_RIGHTS) {
                continue;
            }
            let bytes = ((*header).cmsg_len as usize).saturating_sub(libc::CMSG_LEN(0) as usize);
            let mut files = Descriptors {
                list: [Descriptor(-1); DESCRIPTORS_MAX],
                count: (bytes / size_of::<libc::c_int>()).min(DESCRIPTORS_MAX),
            };
            let data = libc::CMSG_DATA(header).cast::<libc::c_int>();
            for index in 0..files.count {
                files.list[index] = Descriptor(data.add(index).read_unaligned());
            }
            return Ok(Some(files));
        }
    }
}

/// Sends descriptors over a socket.
pub(crate) fn send(socket: Descriptor, files: [Descriptor; 2]) -> Result<(), Errno> {
    const BYTES: libc::c_uint = size_of::<[libc::c_int; 2]>() as libc::c_uint;
    // `u64` gives the alignment that control messages need.
    let mut control = [0u64; 8];
    let mut byte = 0u8;
    // SAFETY: all zeroes is valid for a message header. The pointers and lengths are those of the buffers, which outlive the call;
    // the buffer has room for a control message of two numbers, which is where the header's macros say.
    unsafe {
        let mut iovec = libc::iovec {
            iov_base: ptr::from_mut(&mut byte).cast(),
            iov_len: 1,
        };
        let mut message: libc::msghdr = std::mem::zeroed();
        (message.msg_iov, message.msg_iovlen) = (&mut iovec, 1);
        message.msg_control = control.as_mut_ptr().cast();
        message.msg_controllen = libc::CMSG_SPACE(BYTES) as _;
        let header = libc::CMSG_FIRSTHDR(&message);
        if header.is_null() {
            return Err(libc::EINVAL);
        }
        (*header).cmsg_level = libc::SOL_SOCKET;
        (*header).cmsg_type = libc::SCM_RIGHTS;
        (*header).cmsg_len = libc::CMSG_LEN(BYTES) as _;
        libc::CMSG_DATA(header)
            .cast::<[libc::c_int; 2]>()
            .write_unaligned(files.map(|file| file.0));
        check(libc::sendmsg(socket.0, &message, libc::MSG_NOSIGNAL)).map(drop)
    }
}

/// Creates a socket pair, or a pipe with its read end first.
pub(crate) fn pipe_or_socket_pair(pipe: bool) -> Result<[Descriptor; 2], Errno> {
    let mut ends = [-1; 2];
    // SAFETY: the array has room for the two descriptors.
    check(unsafe {
        if pipe {
            libc::pipe2(ends.as_mut_ptr(), libc::O_CLOEXEC)
        } else {
            let kind = libc::SOCK_SEQPACKET | libc::SOCK_CLOEXEC;
            libc::socketpair(libc::AF_UNIX, kind, 0, ends.as_mut_ptr())
        }
    })?;
    Ok(ends.map(Descriptor))
}

/// Moves a descriptor to another number, with close-on-exec.
pub(crate) fn move_descriptor(file: Descriptor, to: Descriptor) -> Result<(), Errno> {
    // SAFETY: a plain system call with numbers.
    check(unsafe { libc::dup3(file.0, to.0, libc::O_CLOEXEC) })?;
    close(file);
    Ok(())
}

/// Calls `setns` with a pidfd or a file in `/proc/PID/ns`. `kinds` are `CLONE_NEW*` flags.
pub(crate) fn join_namespaces(namespaces: Descriptor, kinds: libc::c_int) -> Result<(), Errno> {
    // SAFETY: a plain system call with numbers.
    check(unsafe { libc::setns(namespaces.0, kinds) }).map(drop)
}

/// Joins a user namespace, which resets the bounding set to all capabilities.
pub(crate) fn join_user_namespace(namespace: Descriptor) -> Result<(), Errno> {
    join_namespaces(namespace, libc::CLONE_NEWUSER)?;
    BOUNDING_SET.store(u64::MAX, Relaxed);
    Ok(())
}

/// Moves the process into a new user namespace.
pub(crate) fn unshare_user_namespace() -> Result<(), Errno> {
    // SAFETY: a plain system call with numbers.
    check(unsafe { libc::unshare(libc::CLONE_NEWUSER) }).map(drop)
}

/// Kills a process through its `/proc` directory, which works across pid namespaces.
pub(crate) fn kill(process: Descriptor) {
    let none = ptr::null::<libc::siginfo_t>();
    // SAFETY: a null `siginfo` is allowed; the rest are numbers.
    unsafe { libc::syscall(libc::SYS_pidfd_send_signal, process.0, libc::SIGKILL, none, 0) };
}

/// Duplicates a descriptor to `to`, without close-on-exec.
pub(crate) fn duplicate(file: Descriptor, to: Descriptor) -> Result<(), Errno> {
    // SAFETY: a plain system call with numbers.
    check(unsafe { libc::dup2(file.0, to.0) }).map(drop)
}

pub(crate) fn read(file: Descriptor, buffer: &mut [u8]) -> Result<usize, Errno> {
    // SAFETY: the pointer and the length are a slice's.
    check(unsafe { libc::read(file.0, buffer.as_mut_ptr().cast(), buffer.len()) }).map(|length| length as usize)
}

/// Writes to a file that exists.
pub(crate) fn write_file(path: &CStr, bytes: &[u8]) -> Result<(), Errno> {
    let file = open(path, libc::O_WRONLY, 0)?;
    let result = write(file, bytes);
    close(file);
    result
}

/// Reads the start of a small kernel file.
pub(crate) fn read_file<'a>(path: &CStr, buffer: &'a mut [u8]) -> Result<&'a [u8], Errno> {
    let file = open(path, libc::O_RDONLY, 0)?;
    let result = read(file, buffer);
    close(file);
    Ok(&buffer[..result?])
}

pub(crate) fn change_directory(path: &CStr) -> Result<(), Errno> {
    // SAFETY: the path is a C string.
    check(unsafe { libc::chdir(path.as_ptr()) }).map(drop)
}

/// Forks with additional clone flags, bypassing libc.
pub(crate) fn fork(flags: libc::c_int) -> Result<i64, Errno> {
    let null = ptr::null::<libc::c_void>();
    // SAFETY: without `CLONE_VM` the child runs on a copy of this stack; this process has one thread.
    check(unsafe { libc::syscall(libc::SYS_clone, flags | libc::SIGCHLD, null, null, null, null) })
}

/// The constant in `libc` is truncated to 32 bits.
const CLONE_INTO_CGROUP: u64 = 1 << 33;

/// Forks with `clone3(2)`, optionally directly into a cgroup.
pub(crate) fn clone(flags: u64, cgroup: Option<Descriptor>) -> Result<i64, Errno> {
    // SAFETY: all zeroes is valid and means "none" for every argument.
    let mut arguments: libc::clone_args = unsafe { std::mem::zeroed() };
    arguments.flags = flags;
    arguments.exit_signal = libc::SIGCHLD as u64;
    if let Some(cgroup) = cgroup {
        arguments.flags |= CLONE_INTO_CGROUP;
        arguments.cgroup = cgroup.0 as u64;
    }
    // SAFETY: the arguments and their size belong together. Without `CLONE_VM` the child runs on a copy of this stack; this
    // process has one thread.
    match check(unsafe { libc::syscall(libc::SYS_clone3, &arguments, size_of::<libc::clone_args>()) }) {
        // The seccomp filters of container runtimes hide `clone3`, whose arguments they cannot read.
        Err(libc::ENOSYS) if cgroup.is_none() => fork(flags as libc::c_int),
        result => result,
    }
}

/// Returns the caller's identity in the host's pid namespace. `/proc` is still the host's.
pub(crate) fn current_process() -> Result<Process, Errno> {
    let mut buffer = [0; 1024];
    // SAFETY: the pointer and the length are an array's.
    let length = unsafe { libc::readlink(c"/proc/self".as_ptr(), buffer.as_mut_ptr().cast(), buffer.len()) };
    let pid = record::number(&buffer[..check(length)? as usize]).ok_or(libc::ESRCH)?;
    let stat = read_file(c"/proc/self/stat", &mut buffer)?;
    let start_time = record::start_time(stat).ok_or(libc::ESRCH)?;
    Ok(Process {
        pid: pid as u32,
        start_time,
    })
}

/// Writes a record atomically through a temporary file.
pub(crate) fn write_record(
    directory: Descriptor,
    (temporary, name): (&CStr, &CStr),
    bytes: &[u8],
    (durable, replace): (bool, bool),
) -> Result<(), Errno> {
    let file = open_at(directory, temporary, libc::O_WRONLY | libc::O_CREAT, 0o644)?;
    write(file, bytes)?;
    // A file under the temporary name may already exist, with longer content. Truncate after writing: some file systems
    // flush a file on close if it was truncated to zero.
    if length(file)? != bytes.len() {
        // SAFETY: a plain system call with numbers.
        check(unsafe { libc::ftruncate(file.0, bytes.len() as libc::off_t) })?;
    }
    let flags = if replace { 0 } else { libc::RENAME_NOREPLACE };
    // SAFETY: the names are C strings; the rest are numbers.
    unsafe {
        if durable {
            check(libc::fsync(file.0))?;
        }
        let (from, to) = (temporary.as_ptr(), name.as_ptr());
        check(libc::syscall(
            libc::SYS_renameat2,
            directory.0,
            from,
            directory.0,
            to,
            flags,
        ))?;
        if durable {
            check(libc::fsync(directory.0))?;
        }
    }
    close(file);
    Ok(())
}
