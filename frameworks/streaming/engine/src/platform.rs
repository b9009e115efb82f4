//! The differences between Linux, macOS and Windows. Outside Linux, the engine only plans jobs and runs them locally.

pub(crate) use self::native::*;

/// Sets `TCP_USER_TIMEOUT` where it exists. Elsewhere only keepalive detects a dead peer.
#[cfg(feature = "postgres")]
#[allow(unused_variables)]
pub(crate) fn limit_unacknowledged_time(stream: &tokio::net::TcpStream, timeout_ms: u32) -> std::io::Result<()> {
    #[cfg(target_os = "linux")]
    rustix::net::sockopt::set_tcp_user_timeout(stream, timeout_ms)?;
    Ok(())
}

#[cfg(unix)]
mod native {
    use std::fs::{DirEntry, File, Metadata};
    use std::io;
    use std::os::unix::fs::{DirEntryExt as _, MetadataExt as _, OpenOptionsExt as _};
    use std::path::Path;

    use rustix::fs::{Access, OFlags, access};
    pub(crate) use tokio::net::{UnixListener, UnixStream};

    pub(crate) async fn connect_unix(path: impl AsRef<Path>) -> io::Result<UnixStream> {
        UnixStream::connect(path).await
    }

    /// Opens a file for reading, without blocking if it is a pipe.
    pub(crate) fn open_without_blocking(path: &Path) -> io::Result<File> {
        let flags = OFlags::NONBLOCK.bits().cast_signed();
        File::options().read(true).custom_flags(flags).open(path)
    }

    /// Returns false if the directory entry is known to have a different inode. Makes no system call.
    pub(crate) fn may_have_inode(entry: &DirEntry, inode: u64) -> bool {
        entry.ino() == inode
    }

    /// Returns true if ctime is later than mtime, as after a rename. Misses a rename in the same clock tick as the last
    /// write.
    pub(crate) fn was_renamed(metadata: &Metadata) -> bool {
        (metadata.ctime(), metadata.ctime_nsec()) > (metadata.mtime(), metadata.mtime_nsec())
    }

    /// Fails if a job's snapshot directory belongs to another user, and this process cannot write to it.
    pub(crate) fn check_owner(directory: &Path, metadata: &Metadata) -> io::Result<()> {
        let (owner, user) = (metadata.uid(), rustix::process::geteuid().as_raw());
        if owner != user && access(directory, Access::WRITE_OK) == Err(rustix::io::Errno::ACCESS) {
            let text = format!(
                "the snapshot directory belongs to user id {owner}, but this job runs as {user}; run the job as \
                 its former user, change the owner of the directory, or remove the job and submit it again"
            );
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, text));
        }
        Ok(())
    }

    /// Fails unless this process can create files in a directory.
    pub(crate) fn check_writable(directory: &Path) -> io::Result<()> {
        Ok(access(directory.join("."), Access::WRITE_OK | Access::EXEC_OK)?)
    }

    /// Reads a clock that all processes of this host share.
    pub(crate) fn monotonic_ns() -> i64 {
        let now = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
        now.tv_sec * 1_000_000_000 + now.tv_nsec
    }
}

#[cfg(windows)]
mod native {
    use std::fs::{DirEntry, File, Metadata};
    use std::io;
    use std::path::Path;
    use std::sync::LazyLock;
    use std::time::Instant;

    use tokio::net::TcpStream;

    /// A listener that cannot be created.
    pub(crate) enum UnixListener {}

    impl UnixListener {
        pub(crate) fn bind(_path: &Path) -> io::Result<Self> {
            Err(no_unix_sockets())
        }

        pub(crate) async fn accept(&self) -> io::Result<(TcpStream, ())> {
            match *self {}
        }
    }

    pub(crate) async fn connect_unix(_path: impl AsRef<Path>) -> io::Result<TcpStream> {
        Err(no_unix_sockets())
    }

    fn no_unix_sockets() -> io::Error {
        io::Error::new(io::ErrorKind::Unsupported, "Unix sockets are not supported on Windows")
    }

    /// A plain open cannot block here, because Windows has no named pipes in ordinary directories.
    pub(crate) fn open_without_blocking(path: &Path) -> io::Result<File> {
        File::open(path)
    }

    /// A directory entry has no file index.
    pub(crate) fn may_have_inode(_entry: &DirEntry, _inode: u64) -> bool {
        true
    }

    /// Always false, because Windows metadata shows no renames. A file source then waits longer for more rows.
    pub(crate) fn was_renamed(_metadata: &Metadata) -> bool {
        false
    }

    /// Files have no user id. If the directory is not writable, the first snapshot reports it.
    pub(crate) fn check_owner(_directory: &Path, _metadata: &Metadata) -> io::Result<()> {
        Ok(())
    }

    /// Only a write shows what the access control list allows.
    pub(crate) fn check_writable(directory: &Path) -> io::Result<()> {
        directory.read_dir().map(drop)
    }

    /// Reads a clock that starts with its first use in this process.
    pub(crate) fn monotonic_ns() -> i64 {
        static START: LazyLock<Instant> = LazyLock::new(Instant::now);
        i64::try_from(START.elapsed().as_nanos()).unwrap_or(i64::MAX)
    }
}
