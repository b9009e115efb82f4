//! File operations that differ between Unix and Windows.
//!
//! Windows has no modes or user ids. A new file or directory there inherits the access control list of its parent,
//! whatever mode it is created with. Reading or changing a mode fails with [`std::io::ErrorKind::Unsupported`].

pub use self::native::*;

#[cfg(unix)]
mod native {
    use std::fs::{File, Metadata, Permissions};
    use std::io;
    pub use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt, symlink};
    use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
    use std::path::Path;

    /// Returns the mode of a file.
    pub fn mode(metadata: &Metadata) -> io::Result<u32> {
        Ok(metadata.mode())
    }

    /// Converts a mode to permissions.
    pub fn permissions(mode: u32) -> io::Result<Permissions> {
        Ok(Permissions::from_mode(mode))
    }

    /// Returns the user id of a file's owner.
    pub fn owner(metadata: &Metadata) -> Option<u32> {
        Some(metadata.uid())
    }

    /// Returns the device and inode numbers of the file at `path`, whose metadata the caller has read.
    pub fn device_and_inode(_path: &Path, metadata: &Metadata) -> Option<(u64, u64)> {
        Some((metadata.dev(), metadata.ino()))
    }

    /// Makes the entries of a directory durable.
    pub fn sync_directory(path: &Path) -> io::Result<()> {
        File::open(path)?.sync_all()
    }
}

#[cfg(windows)]
mod native {
    use std::fs::{DirBuilder, File, Metadata, OpenOptions, Permissions};
    use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
    use std::os::windows::fs::OpenOptionsExt as _;
    pub use std::os::windows::fs::symlink_file as symlink;
    use std::path::Path;

    /// The flag of `CreateFileW` without which a directory cannot be opened.
    const FILE_FLAG_BACKUP_SEMANTICS: u32 = 0x0200_0000;

    /// The mode of a new directory.
    pub trait DirBuilderExt {
        /// Has no effect: the directory inherits the access control list of its parent.
        fn mode(&mut self, _mode: u32) -> &mut Self {
            self
        }
    }

    impl DirBuilderExt for DirBuilder {}

    /// The mode of a new file.
    pub trait OpenOptionsExt {
        /// Has no effect: the file inherits the access control list of its directory.
        fn mode(&mut self, _mode: u32) -> &mut Self {
            self
        }
    }

    impl OpenOptionsExt for OpenOptions {}

    /// Positional reads and writes. They leave the file's position unchanged.
    pub trait FileExt {
        /// Reads some bytes. Threads may call this concurrently, if none of them uses the file's position.
        fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;
        /// Fills the buffer.
        fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;
        /// Writes all bytes.
        fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;
    }

    impl FileExt for File {
        fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
            with_position(self, offset, |file| {
                std::os::windows::fs::FileExt::seek_read(file, buffer, offset)
            })
        }

        fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
            with_position(self, offset, |mut file| file.read_exact(buffer))
        }

        fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
            with_position(self, offset, |mut file| file.write_all(bytes))
        }
    }

    fn with_position<T>(mut file: &File, offset: u64, operation: impl FnOnce(&File) -> io::Result<T>) -> io::Result<T> {
        let position = file.stream_position()?;
        file.seek(SeekFrom::Start(offset))?;
        let result = operation(file);
        file.seek(SeekFrom::Start(position))?;
        result
    }

    /// Fails, because files have no mode.
    pub fn mode(_metadata: &Metadata) -> io::Result<u32> {
        Err(no_modes())
    }

    /// Fails, because files have no mode.
    pub fn permissions(_mode: u32) -> io::Result<Permissions> {
        Err(no_modes())
    }

    fn no_modes() -> io::Error {
        io::Error::new(io::ErrorKind::Unsupported, "files have no mode on Windows")
    }

    /// Returns `None`, because users have no numeric id.
    pub fn owner(_metadata: &Metadata) -> Option<u32> {
        None
    }

    /// Returns the volume serial number and the file index of the file at `path`, unless it is gone.
    pub fn device_and_inode(path: &Path, _metadata: &Metadata) -> Option<(u64, u64)> {
        let file = File::options()
            .access_mode(0)
            .custom_flags(FILE_FLAG_BACKUP_SEMANTICS)
            .open(path);
        let information = winapi_util::file::information(file.ok()?).ok()?;
        Some((information.volume_serial_number(), information.file_index()))
    }

    /// Only checks that the directory exists. Windows documents no way to sync one, so a power loss may undo a rename.
    pub fn sync_directory(path: &Path) -> io::Result<()> {
        path.metadata().map(drop)
    }
}
