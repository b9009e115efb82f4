//! Layer unpacking, checked through a mounted image.

use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileTypeExt, MetadataExt};

use ::tar::EntryType;
use ruzstd::encoding::{CompressionLevel, compress_to_vec};

use super::fixture::*;

/// Pulls an image with these layer archives.
fn pulled(archives: &[Vec<u8>]) -> (TestStore, crate::Pulled) {
    let mut content = Content::default();
    content.image("1", archives, "{}");
    let server = Server::of(content);
    let test = TestStore::new();
    let pulled = test.get(&format!("{}/test:1", server.address)).unwrap();
    (test, pulled)
}

#[test]
fn upper_layers_delete_and_replace() {
    if !is_root() {
        return;
    }
    let below = [
        directory("etc/", 0o755),
        file("etc/motd", "hello"),
        file("etc/passwd", "root:x:0:0::/root:/bin/sh"),
        directory("d/", 0o755),
        file("d/old", "old"),
        directory("opaque/", 0o755),
        file("opaque/old", "old"),
        directory("again/", 0o755),
        file("again/old", "old"),
        file("becomes-directory", "file"),
    ];
    let above = [
        directory("./etc/", 0o755),
        file("./etc/.wh.motd", ""),
        file(".wh.d", ""),
        file("d", "is a file now"),
        directory("opaque", 0o755),
        file("opaque/new", "new"),
        file("opaque/.wh..wh..opq", ""),
        file(".wh.again", ""),
        directory("again", 0o700),
        file("again/new", "new"),
        directory("becomes-directory", 0o755),
        file("becomes-directory/x", "x"),
        file("etc/.wh..wh.plnk", ""),
    ];
    let (_place, pulled) = pulled(&[tar(&below), tar(&above), tar(&[])]);
    let image = Mounted::new(&pulled.image);
    assert_eq!(image.names("etc"), ["passwd"]);
    assert_eq!(image.read("d"), "is a file now");
    assert_eq!(image.names("opaque"), ["new"]);
    assert_eq!(image.names("again"), ["new"]);
    assert_eq!(image.names("becomes-directory"), ["x"]);
    // Lookups without a mount agree.
    let has = |path: &str| pulled.image.has(path.as_ref()).unwrap();
    assert!(has("/etc/passwd") && has("opaque/new") && has("again/new") && has("d"));
    assert!(!has("etc/motd") && !has("opaque/old") && !has("again/old") && !has("d/old"));
}

#[test]
fn a_directory_that_a_layer_does_not_list_stays_as_it_was() {
    if !is_root() {
        return;
    }
    let below = [
        directory("var/", 0o755),
        directory("var/spool/", 0o1777).owned(8, 12),
        file("var/own", "of below"),
    ];
    let above = [
        file("var/spool/job", "job"),
        link("var/spool/same", EntryType::Link, "var/own"),
        link("var/spool/twice", EntryType::Link, "var/spool/same"),
        file("new/deep/file", "x"),
    ];
    let (test, pulled) = pulled(&[tar(&below), tar(&above)]);
    let image = Mounted::new(&pulled.image);
    let spool = image.path("var/spool").metadata().unwrap();
    let (uid, gid) = (IDS.first + 8, IDS.first + 12);
    assert_eq!((spool.mode() & 0o7777, spool.uid(), spool.gid()), (0o1777, uid, gid));
    assert_eq!(image.read("var/spool/same"), "of below");
    assert_eq!(image.read("var/spool/twice"), "of below");
    assert_eq!(image.path("new/deep").metadata().unwrap().mode() & 0o7777, 0o755);
    let chained = test.layers().into_iter().filter(|name| name.starts_with("chain-"));
    assert_eq!(chained.count(), 1, "it is for images with the same layers below only");
}

#[test]
fn owners_modes_times_and_attributes_are_kept() {
    if !is_root() {
        return;
    }
    let long = "n".repeat(255);
    let mut odd = file("odd", "odd");
    odd.name = b"odd-\xff\xfe".to_vec();
    let setuid = crate::tests::fixture::Entry {
        mode: 0o4755,
        ..file("su", "x")
    };
    let null = crate::tests::fixture::Entry {
        device: (1, 3),
        ..entry("null", EntryType::Char)
    };
    let disk = crate::tests::fixture::Entry {
        device: (8, 0),
        ..entry("disk", EntryType::Block)
    };
    let entries = [
        setuid.with("SCHILY.xattr.security.capability", b"x"),
        file("x", "x")
            .with("SCHILY.xattr.user.color", b"blue")
            .with("mtime", b"1000000000.5")
            .with("uid", b"33"),
        file("x", "long").with("path", long.as_bytes()),
        odd,
        null,
        disk,
        entry("pipe", EntryType::Fifo),
        link("link", EntryType::Symlink, "/etc/nowhere"),
        link("hard", EntryType::Link, "su"),
    ];
    let (_place, pulled) = pulled(&[tar(&entries)]);
    let image = Mounted::new(&pulled.image);
    let su = image.path("su").metadata().unwrap();
    assert_eq!((su.mode() & 0o7777, su.uid(), su.nlink()), (0o4755, IDS.first, 2));
    let x = image.path("x").metadata().unwrap();
    assert_eq!(
        (x.uid(), x.mtime(), x.mtime_nsec()),
        (IDS.first + 33, 1_000_000_000, 500_000_000)
    );
    let mut value = [0; 8];
    assert_eq!(
        rustix::fs::getxattr(image.path("x"), "user.color", &mut value[..]),
        Ok(4)
    );
    assert!(rustix::fs::getxattr(image.path("su"), "security.capability", &mut value[..]).is_err());
    assert_eq!(image.read(&long), "long");
    assert!(image.path(std::ffi::OsStr::from_bytes(b"odd-\xff\xfe")).exists());
    assert!(image.path("null").metadata().unwrap().file_type().is_char_device());
    assert!(image.path("pipe").metadata().unwrap().file_type().is_fifo());
    assert!(!image.path("disk").exists());
    assert_eq!(
        std::fs::read_link(image.path("link")).unwrap().to_str(),
        Some("/etc/nowhere")
    );
}

#[test]
fn an_owner_beyond_the_range_becomes_nobody() {
    if !is_root() {
        return;
    }
    let entries = [
        directory("d", 0o755).owned(7, 70_000),
        file("d/f", "f").owned(1 << 40, 7),
    ];
    let (_place, pulled) = pulled(&[tar(&entries)]);
    let image = Mounted::new(&pulled.image);
    for (name, owner) in [("d", (7, 65534)), ("d/f", (65534, 7))] {
        let metadata = image.path(name).metadata().unwrap();
        assert_eq!((metadata.uid() - IDS.first, metadata.gid() - IDS.first), owner);
    }
}

#[test]
fn paths_lead_through_links_of_the_same_layer() {
    if !is_root() {
        return;
    }
    let below = [file("usr/lib/old", "old")];
    let above = [
        link("lib", EntryType::Symlink, "usr/lib"),
        link("opt/lib64", EntryType::Symlink, "../lib"),
        file("lib/a", "a"),
        directory("opt/lib64/d", 0o755),
        file("opt/lib64/d/../b", "b"),
        link("hard", EntryType::Link, "lib/a"),
        file("lib/.wh.old", ""),
    ];
    let (_place, pulled) = pulled(&[tar(&below), tar(&above)]);
    let image = Mounted::new(&pulled.image);
    assert_eq!(image.names("usr/lib"), ["a", "b", "d"]);
    assert_eq!(image.read("hard"), "a");
    assert!(image.path("lib").is_symlink());
}

#[test]
fn archives_that_go_reads_are_read() {
    if !is_root() {
        return;
    }
    // A directory entry has no content, whatever its size field says.
    let mut sized = tar(&[Entry {
        content: vec![0; 4096],
        ..directory("d", 0o755)
    }]);
    sized.truncate(512);
    sized.extend(tar(&[file("d/a", "a").with("SCHILY.xattr.user.lines", b"1\n2")]));
    let unpadded = tar(&[file("b", "bb")])[..512 + 2].to_vec();
    let (_place, pulled) = pulled(&[sized, unpadded.clone()]);
    let image = Mounted::new(&pulled.image);
    assert_eq!((image.read("d/a"), image.read("b")), ("a".into(), "bb".into()));

    let second = |mut archive: crate::tar::Reader<&[u8]>| {
        archive.next_entry()?;
        archive.next_entry()
    };
    assert!(
        second(crate::tar::Reader::new(&unpadded)).is_err(),
        "no digest vouches for it"
    );
    assert!(second(crate::tar::Reader::with_optional_padding(&unpadded[..513])).is_err());
}

#[test]
fn holes_stay_holes() {
    if !is_root() {
        return;
    }
    const SIZE: u64 = 9 << 30;
    let size = SIZE.to_string();
    let parts = |entry: Entry| entry.with("GNU.sparse.realsize", size.as_bytes());
    let listed = format!("1\n{}\n3\n", SIZE - 3);
    let mut content = listed.into_bytes();
    content.resize(512, 0);
    content.extend(b"end");
    let newest = Entry {
        content,
        ..file("GNUSparseFile.0/newest", "")
    };
    let newest = parts(newest)
        .with("GNU.sparse.major", b"1")
        .with("GNU.sparse.minor", b"0")
        .with("GNU.sparse.name", b"newest");
    let map = format!("0,2,{},1", SIZE - 1);
    let older = file("older", "abc")
        .with("GNU.sparse.size", size.as_bytes())
        .with("GNU.sparse.numblocks", b"2")
        .with("GNU.sparse.map", map.as_bytes());
    let (_place, pulled) = pulled(&[tar(&[newest, older, file("after", "x")])]);
    let image = Mounted::new(&pulled.image);
    for name in ["newest", "older"] {
        let metadata = image.path(name).metadata().unwrap();
        assert_eq!(metadata.len(), SIZE, "{name}");
        assert!(metadata.blocks() < 100, "{name}");
    }
    let mut end = [0; 3];
    let file = std::fs::File::open(image.path("newest")).unwrap();
    std::os::unix::fs::FileExt::read_exact_at(&file, &mut end, SIZE - 3).unwrap();
    assert_eq!(&end, b"end");
    assert_eq!(image.read("after"), "x");
}

/// The media type claims gzip for all of them.
#[test]
fn layer_compression_is_detected_from_the_content() {
    if !is_root() {
        return;
    }
    let archives: Vec<_> = ["plain", "gzip", "members", "zstd"]
        .map(|name| tar(&[file(name, &name.repeat(1000))]))
        .into();
    let (first, second) = archives[2].split_at(700);
    let blobs = [
        archives[0].clone(),
        gzip(&archives[1]),
        [gzip(first), gzip(second)].concat(),
        compress_to_vec(archives[3].as_slice(), CompressionLevel::Fastest),
    ];
    let blobs: Vec<_> = blobs.into_iter().zip(archives).collect();
    let mut content = Content::default();
    content.image_of("1", &blobs, "{}");
    let (server, test) = (Server::of(content), TestStore::new());
    let pulled = test.get(&format!("{}/test:1", server.address)).unwrap();
    let image = Mounted::new(&pulled.image);
    for name in ["plain", "gzip", "members", "zstd"] {
        assert_eq!(image.read(name), name.repeat(1000));
    }
}

#[test]
fn many_layers_and_the_same_one_twice() {
    if !is_root() {
        return;
    }
    let mut archives: Vec<_> = (0..120)
        .map(|n| tar(&[file(&format!("f{n}"), &n.to_string())]))
        .collect();
    archives.push(archives[0].clone());
    archives.push(tar(&[file(".wh.f1", "")]));
    let (test, pulled) = pulled(&archives);
    let image = Mounted::new(&pulled.image);
    assert_eq!((image.read("f0"), image.read("f119")), ("0".into(), "119".into()));
    assert_eq!(image.names("").len(), 119);
    assert_eq!(test.layers().len(), 121);
}

#[test]
fn nothing_leaves_the_directory_of_a_layer() {
    if !is_root() {
        return;
    }
    let outside = tempfile::tempdir().unwrap();
    let target = outside.path().join("x").display().to_string();
    let to_outside = outside.path().display().to_string();
    let through = |to: &str| vec![link("a", EntryType::Symlink, to), file("a/x", "inside")];
    let upwards = format!("../../../../../../../..{to_outside}");
    for entries in [vec![file(&target, "inside")], through(&to_outside), through(&upwards)] {
        let (_place, pulled) = pulled(&[tar(&entries)]);
        assert_eq!(
            Mounted::new(&pulled.image).read(target.trim_start_matches('/')),
            "inside"
        );
    }
    for (entries, says) in [
        (vec![file("../x", "evil")], "`..`"),
        (vec![file("a/../../x", "evil")], "`..`"),
        (vec![file("a", ""), file("a/x", "")], "is not a directory in this layer"),
        (
            vec![link("a", EntryType::Symlink, "a"), file("a/x", "")],
            "too many levels of symbolic links",
        ),
        (vec![link("x", EntryType::Link, "../../x")], "`..`"),
        (vec![link("x", EntryType::Link, "nowhere")], "does not exist"),
        (vec![file(".wh.", "")], "does not name a file"),
        (vec![file("d/.wh...", "")], "does not name a file"),
    ] {
        let mut content = Content::default();
        content.image("1", &[tar(&entries)], "{}");
        let (server, test) = (Server::of(content), TestStore::new());
        let error = test.get(&format!("{}/test:1", server.address)).unwrap_err();
        assert!(error.contains(says) && error.contains("layer 1 of 1"), "{error}");
        assert_eq!(test.layers(), [""; 0]);
    }
    assert_eq!(std::fs::read_dir(outside.path()).unwrap().count(), 0);
}
