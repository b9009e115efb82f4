use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Command;

use rustix::fs::XattrFlags;
use tar::EntryType;
use tempfile::TempDir;

use super::*;

/// Creates files of every kind. Only root can change the owners.
const FILES: &str = r#"
    mkdir -p empty read-only lost+found shared; echo data > read-only/file; : > nothing
    long=$(printf 'n%.0s' $(seq 200)); mkdir -p $long/$long; echo deep > $long/$long/file
    ln $long/$long/file other-name; ln -s $long/$long/file long-link; ln -s /etc outside; ln -P outside outside-too
    printf x > "$(printf 'caf\351\n=')"; printf y > "$long/$(printf '\377')"; mkfifo pipe
    head -c 700000 /dev/urandom > large
    truncate -s 1G sparse hole; printf middle | dd of=sparse bs=1 seek=5000000 conv=notrunc status=none
    printf end | dd of=$long/sparse bs=1 seek=9000000 status=none
    touch -d @-1.25 nothing; touch -h -d @1000000000.5 outside; touch -d @1500000000 empty
    if [ $(id -u) = 0 ]; then chown -h 3000000:70 large outside; chown 999:998 . read-only; fi
    chmod 3770 shared; chmod 555 read-only; chmod 710 ."#;

/// Lists what an archive must preserve.
const LISTING: &str = r#"find . -path ./lost+found -prune -o -type d -printf '%p %m %U:%G %T@\n' \
    -o -printf '%p %y %m %U:%G %T@ %s %n %l\n' | LC_ALL=C sort; cksum large other-name */sparse"#;

fn shell(directory: &Path, script: &str) -> String {
    let output = Command::new("sh")
        .args(["-ec", script])
        .current_dir(directory)
        .output()
        .unwrap();
    assert!(
        output.status.success() && output.stderr.is_empty(),
        "{script}: {output:?}"
    );
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn volume(script: &str) -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    shell(directory.path(), script);
    directory
}

fn export(volume: &Path) -> Vec<u8> {
    let mut archive = Vec::new();
    write_entries(volume, &mut archive).unwrap();
    assert_eq!(entries_bytes(volume).unwrap(), archive.len() as u64);
    archive.extend(END_MARKER);
    archive
}

fn import(archive: &[u8], volume: &Path) -> io::Result<Imported> {
    Import::open(archive)?.replace(volume, None)
}

fn digest_of(volume: &TempDir) -> String {
    digest(volume.path(), || true).unwrap().to_string()
}

/// Builds an archive of empty entries, each with a type, a name and a link target.
fn archive_of(entries: &[(EntryType, &str, &str)]) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    for (kind, name, link) in entries {
        let mut header = tar::Header::new_ustar();
        header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
        header.as_old_mut().linkname[..link.len()].copy_from_slice(link.as_bytes());
        header.set_entry_type(*kind);
        header.set_mode(0o6755);
        header.set_size(0);
        header.set_cksum();
        builder.append(&header, io::empty()).unwrap();
    }
    builder.into_inner().unwrap()
}

#[test]
fn an_import_of_an_export_replaces_a_volume_with_an_equal_one() {
    let (source, target) = (volume(FILES), volume("mkdir -p old/deep; touch old/deep/file large"));
    let archive = export(source.path());
    assert!(archive.len() < 1 << 20, "holes are not stored");
    import(&archive, target.path()).unwrap();
    assert_eq!(shell(target.path(), LISTING), shell(source.path(), LISTING));
    assert_eq!(digest_of(&target), digest_of(&source));
    assert!(target.path().join("sparse").metadata().unwrap().blocks() < 1000);
}

#[test]
fn gnu_tar_reads_an_export_and_writes_what_an_import_reads() {
    let (source, scratch) = (volume(FILES), volume("mkdir extracted"));
    let (scratch, expected) = (scratch.path(), shell(source.path(), LISTING));
    std::fs::write(scratch.join("export.tar"), export(source.path())).unwrap();
    shell(
        scratch,
        "tar -xpf export.tar -C extracted --warning=no-timestamp --delay-directory-restore",
    );
    assert_eq!(shell(&scratch.join("extracted"), LISTING), expected);
    for format in ["pax", "gnu"] {
        shell(
            scratch,
            &format!("tar -cSf gnu.tar --format={format} -C extracted --exclude=nothing ."),
        );
        let target = volume("");
        import(&std::fs::read(scratch.join("gnu.tar")).unwrap(), target.path()).unwrap();
        let restore = format!("touch -d @-1.25 nothing; touch -r {} .", source.path().display());
        shell(target.path(), &restore);
        assert_eq!(digest_of(&target), digest_of(&source), "{format}");
    }
}

#[test]
fn user_attributes_and_acls_are_kept_and_not_inherited() {
    let (source, target) = (volume("mkdir directory; touch directory/file"), volume(""));
    let set = |volume: &TempDir, path: &str, name: &str, value: &[u8]| {
        rustix::fs::setxattr(volume.path().join(path), name, value, XattrFlags::empty())
    };
    // Version 2, and entries for the owner, user 7, the group, the mask and others.
    let entries = [(1, u32::MAX), (2, 7), (4, u32::MAX), (16, u32::MAX), (32, u32::MAX)];
    let entries = entries.map(|(tag, id)| [[tag, 0, 7, 0], id.to_le_bytes()].concat());
    let acl = [vec![2, 0, 0, 0], entries.concat()].concat();
    if set(&source, "directory/file", "user.a=%3D", b"b\n\0").is_err() {
        proffer_skip::skip!("the temporary directory has no extended attributes");
        return;
    }
    set(&source, "directory", "system.posix_acl_default", &acl).unwrap();
    set(&target, "", "user.old", b"").unwrap();
    import(&export(source.path()), target.path()).unwrap();
    assert_eq!(digest_of(&target), digest_of(&source));
    set(&target, "directory/file", "user.a=%3D", b"c").unwrap();
    assert_ne!(digest_of(&target), digest_of(&source));
}

#[test]
fn the_digest_changes_with_the_data_but_not_with_the_holes() {
    let with = |change: &str| {
        let files = "printf a > file; truncate -s 20000 file; chmod 644 file; chmod 700 .; cp -p file twin";
        digest_of(&volume(&format!(
            "{files}; {change}; find . -exec touch -h -d @1 {{}} +"
        )))
    };
    let original = with(":");
    assert_eq!(with("cp --sparse=never twin file; mkdir lost+found"), original);
    for change in [
        "printf b | dd of=file bs=1 seek=9000 conv=notrunc status=none",
        "truncate -s 20001 file",
        "chmod 600 file",
        "chmod 750 .",
        "mv file other",
        "ln -f file twin",
        "mkdir -p lost+found/1",
    ] {
        assert_ne!(with(change), original, "{change}");
    }
}

#[test]
fn an_empty_lost_and_found_and_sockets_are_not_exported() {
    let source = volume("mkdir lost+found");
    assert!(is_empty(source.path()).unwrap());
    let _socket = std::os::unix::net::UnixListener::bind(source.path().join("socket")).unwrap();
    assert_eq!(import(&export(source.path()), volume("").path()).unwrap().entries, 1);
    assert!(!is_empty(volume("mkdir -p lost+found/12").path()).unwrap());
}

#[test]
fn a_truncated_or_damaged_archive_fails() {
    let (archive, target) = (export(volume("echo a > a; echo b > b").path()), volume(""));
    for length in (0..archive.len()).step_by(128) {
        assert!(import(&archive[..length], target.path()).is_err(), "{length}");
    }
    let mut zeroed = archive.clone();
    let header = zeroed.windows(4).position(|name| name == b"./a\0").unwrap();
    zeroed[header..header + 1024].fill(0);
    assert!(import(&zeroed, target.path()).is_err());
    for other in [&[0; 10240][..], &[0x1f; 2000], b"text"] {
        assert!(Import::open(other).is_err());
    }
    import(&archive, target.path()).unwrap();
}

#[test]
fn an_import_stays_in_the_volume_and_grants_no_privilege() {
    use EntryType::{Block, Char, Directory, Link, Regular, Symlink};
    let parent = volume("mkdir volume outside; echo kept > outside/file");
    let (target, outside) = (parent.path().join("volume"), parent.path().join("outside"));
    let state = || shell(&outside, "find . -printf '%p %m %U %n %T@\n'; cat file");
    let (before, absolute) = (state(), format!("{}/new", outside.display()));
    let link = (Symlink, "link", "../outside");
    for entries in [
        &[(Regular, "../outside/new", "")][..],
        &[(Regular, &absolute, "")],
        &[link, (Regular, "link/new", "")],
        &[link, (Directory, "link/new/deep", "")],
        &[link, (Link, "name", "link/file")],
        &[(Link, "name", "../outside/file")],
        &[(Directory, "link", ""), link],
        &[(Symlink, ".", "../outside")],
        &[(Char, "device", "")],
        &[(Block, "device", "")],
    ] {
        assert!(import(&archive_of(entries), &target).is_err(), "{entries:?}");
    }
    let replaced = [
        link,
        (Directory, "link", ""),
        (Symlink, "program", "../outside/file"),
        (Regular, "program", ""),
        (Link, "program", "program"),
        (Regular, "implicit/parent/file", ""),
    ];
    assert_eq!(import(&archive_of(&replaced), &target).unwrap().setuid_removed, 2);
    assert_eq!(target.join("program").metadata().unwrap().mode() & 0o7777, 0o755);
    assert_eq!(state(), before);
    assert!(!files::is_restorable(b"security.capability") && !files::is_restorable(b"trusted.overlay.opaque"));
}

#[test]
fn an_import_stops_at_a_size_that_the_file_system_does_not_enforce() {
    let archive = export(volume("head -c 100000 /dev/urandom > file; truncate -s 1G hole").path());
    let import = |bytes_max| Import::open(&archive[..])?.replace(volume("").path(), Some(bytes_max));
    assert_eq!(import(90_000).unwrap_err().kind(), io::ErrorKind::StorageFull);
    import(110_000).unwrap();
}
