//! Extraction of archives, with checks of the files that it leaves.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use proffer_agent::spec::User;

/// The size limit of an archive's content.
pub const BYTES_MAX: u64 = 64 << 10;

/// An empty directory `root` beside a file `canary`. Dropping it checks that nothing outside `root` has changed.
#[derive(Debug)]
pub struct Destination {
    pub root: PathBuf,
    parent: PathBuf,
    before: [Status; 2],
}

/// The mode, link count, size and modification time of a file.
type Status = (u32, u64, u64, i64, i64);

impl Destination {
    pub fn create() -> Destination {
        let parent = crate::scratch().join("destination");
        let root = parent.join("root");
        fs::create_dir_all(&root).unwrap();
        fs::write(parent.join("canary"), "canary").unwrap();
        let before = outside(&parent);
        Destination { root, parent, before }
    }

    /// Extracts an archive with the fetcher, and checks the size limit and the types and modes of the files.
    pub fn extract(&self, archive: &[u8], is_zip: bool) -> io::Result<()> {
        let path = crate::scratch().join("archive");
        fs::write(&path, archive).unwrap();
        let user = User {
            uid: 0,
            gid: 0,
            groups: Vec::new(),
        };
        let mut file = File::open(path).unwrap();
        let result = proffer_agent::fuzzing::extract(&mut file, is_zip, &self.root, &user, BYTES_MAX);
        let bytes = check_files(&self.root);
        assert!(bytes <= BYTES_MAX, "{bytes} bytes were extracted");
        result
    }
}

impl Drop for Destination {
    fn drop(&mut self) {
        assert_eq!(outside(&self.parent), self.before, "a file outside has changed");
        fs::remove_dir_all(&self.root).unwrap();
    }
}

fn outside(parent: &Path) -> [Status; 2] {
    [parent.to_owned(), parent.join("canary")].map(|path| {
        let file = path.symlink_metadata().unwrap();
        (file.mode(), file.nlink(), file.size(), file.mtime(), file.mtime_nsec())
    })
}

/// Checks the files below a directory, and returns their size. Hard links share the size of their file.
fn check_files(directory: &Path) -> u64 {
    let entries = match fs::read_dir(directory) {
        // The path is longer than `PATH_MAX`.
        Err(error) if error.kind() == io::ErrorKind::InvalidFilename => return 0,
        entries => entries.unwrap(),
    };
    let mut bytes = 0;
    for entry in entries.map(Result::unwrap) {
        let (path, file) = (entry.path(), entry.metadata().unwrap());
        assert_eq!(file.mode() & 0o7000, 0, "{path:?} is setuid, setgid or sticky");
        if file.is_dir() {
            bytes += check_files(&path);
        } else if file.is_file() {
            bytes += file.size() / file.nlink();
        } else {
            assert!(file.is_symlink(), "{path:?} is a special file");
        }
    }
    bytes
}
