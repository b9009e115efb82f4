//! Full disks and power failures.

use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::mount::{UnmountFlags, unmount};

use super::fixture::*;
use crate::Reclaim;

const DISK_BYTES: u64 = 16 << 20;

/// A small ext4 file system in a file.
struct Disk {
    directory: tempfile::TempDir,
}

impl Disk {
    /// Returns `None` if this machine cannot mount one.
    fn new() -> Option<Self> {
        let can = is_root() && Path::new("/dev/loop-control").exists();
        if !can
            || ["mkfs.ext4", "xfs_io"]
                .iter()
                .any(|tool| Command::new(tool).arg("-V").output().is_err())
        {
            proffer_skip::skip!("no loop devices, mkfs.ext4 or xfs_io");
            return None;
        }
        Some(Disk::of(|file| {
            std::fs::File::create(file).unwrap().set_len(DISK_BYTES).unwrap();
            run(Command::new("mkfs.ext4").args(["-q", "-m0"]).arg(file));
        }))
    }

    fn of(make: impl FnOnce(&Path)) -> Self {
        let disk = Disk {
            directory: tempfile::tempdir().unwrap(),
        };
        make(&disk.file());
        std::fs::create_dir(disk.root()).unwrap();
        run(Command::new("mount").arg("-oloop").arg(disk.file()).arg(disk.root()));
        disk
    }

    fn file(&self) -> PathBuf {
        self.directory.path().join("file")
    }

    fn root(&self) -> PathBuf {
        self.directory.path().join("root")
    }

    fn store(&self, boot: &str) -> TestStore {
        TestStore::with(|settings| (settings.directory, settings.boot_id) = (self.root().join("store"), boot.into()))
    }

    /// Simulates a power failure: the journal preserves all names, but file contents may be lost.
    fn after_power_cut(&self) -> Self {
        run(Command::new("xfs_io")
            .args(["-x", "-c", "shutdown -f"])
            .arg(self.root()));
        Disk::of(|file| run(Command::new("cp").arg(self.file()).arg(file)))
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = unmount(self.root(), UnmountFlags::DETACH);
    }
}

fn run(command: &mut Command) {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
}

/// Adds a two-layer image whose file `data` has the given size and compresses well.
fn image(content: &mut Content, tag: &str, bytes: u64) {
    let data = Entry {
        content: vec![b'x'; bytes as usize],
        ..file("data", "")
    };
    content.image(tag, &[tar(&[file("tag", tag)]), tar(&[data])], "{}");
}

#[test]
fn a_pull_that_fills_the_disk_fails_and_leaves_the_room_to_others() {
    let Some(disk) = Disk::new() else { return };
    let mut content = Content::default();
    image(&mut content, "large", 2 * DISK_BYTES);
    image(&mut content, "half", DISK_BYTES / 2);
    let (server, test) = (Server::of(content), disk.store("boot"));
    let error = test.get(&format!("{}/test:large", server.address)).unwrap_err();
    assert!(error.contains("No space left"), "{error}");
    // Freed blocks are only reused after their removal is committed to the journal.
    rustix::fs::syncfs(std::fs::File::open(disk.root()).unwrap()).unwrap();
    let half = test.get(&format!("{}/test:half", server.address)).unwrap();
    assert_eq!(Mounted::new(&half.image).read("data").len() as u64, DISK_BYTES / 2);
}

/// A file that can be reclaimed to make room for images.
#[derive(Debug)]
struct Ballast(PathBuf);

impl Reclaim for Ballast {
    fn reclaim(&self, _has_space: &dyn Fn() -> bool) -> u64 {
        std::fs::remove_file(&self.0).is_ok().into()
    }
}

#[test]
fn unused_images_and_then_other_data_yield_to_a_pull() {
    let Some(disk) = Disk::new() else { return };
    let mut content = Content::default();
    let base = tar(&[file("base", "base")]);
    // Uncompressed, so a pull asks for three times the size. The disk holds 14 MB.
    for (tag, bytes) in [("1", 2), ("2", 2), ("3", 2), ("4", 2), ("5", 3), ("huge", 6)] {
        let own = tar(&[file(tag, &"x".repeat(bytes * 1_000_000))]);
        content.image_of(tag, &[(base.clone(), base.clone()), (own.clone(), own)], "{}");
    }
    image(&mut content, "compressed", 10_000_000);
    let (server, test) = (Server::of(content), disk.store("boot"));
    let name = |tag: &str| format!("{}/test:{tag}", server.address);
    let ballast = disk.root().join("ballast");
    std::fs::write(&ballast, vec![1; 3_000_000]).unwrap();
    test.store.reclaim_from(Box::new(Ballast(ballast.clone())));
    let kept = || {
        let names = std::cell::RefCell::new(Vec::new());
        let list = |_, own: &[&str]| {
            names.borrow_mut().push(own[0].rsplit(':').next().unwrap().to_owned());
            true
        };
        test.store.sweep(&list).unwrap();
        let mut names = names.into_inner();
        names.sort();
        names
    };

    let used = test.get(&name("1")).unwrap();
    for (tag, hours) in [("2", 1), ("3", 2)] {
        let id = test.get(&name(tag)).unwrap().image.id().to_owned();
        let note = std::fs::File::open(disk.root().join(format!("store/images/{id}.json"))).unwrap();
        let last_use = std::time::SystemTime::now() - std::time::Duration::from_secs(3600 * hours);
        note.set_modified(last_use).unwrap();
    }
    assert!(test.get(&name("huge")).unwrap_err().contains("needs 17.1 MiB"));
    assert_eq!(kept(), ["2", "3"], "nothing is evicted in vain");
    test.get(&name("4")).unwrap();
    assert_eq!(kept(), ["2", "4"], "the least recently used one is evicted");
    assert!(ballast.exists());
    assert_eq!(Mounted::new(&used.image).read("1").len(), 2_000_000);
    drop(used);
    test.get(&name("5")).unwrap();
    assert_eq!(
        server.count(&crate::checksum::of(&base).to_string()),
        1,
        "a shared layer stays"
    );
    // This one passes the estimate, and fills the disk while it is unpacked.
    std::fs::write(&ballast, vec![1; 5_000_000]).unwrap();
    test.get(&name("compressed")).unwrap();
    assert_eq!((kept(), ballast.exists()), (vec!["compressed".to_owned()], false));
}

#[test]
fn no_file_of_an_image_is_empty_after_a_power_cut() {
    let Some(disk) = Disk::new() else { return };
    let mut content = Content::default();
    image(&mut content, "1", 1 << 20);
    let (server, test) = (Server::of(content), disk.store("boot"));
    let name = format!("{}/test:1", server.address);
    test.get(&name).unwrap();
    let disk = disk.after_power_cut();
    let pulled = disk.store("the next boot").get(&name).unwrap();
    let files = Mounted::new(&pulled.image);
    assert_eq!(
        (files.read("tag"), files.read("data")),
        ("1".into(), "x".repeat(1 << 20))
    );
}
