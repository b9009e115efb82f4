use super::*;

fn id(role: &str, content: &str) -> UploadId {
    UploadId {
        role: role.to_owned(),
        checksum: format!("sha256:{}", hex(&Sha256::digest(content))),
    }
}

fn store() -> (tempfile::TempDir, Uploads) {
    let directory = tempfile::tempdir().unwrap();
    let uploads = Uploads::new(directory.path().join("uploads"));
    (directory, uploads)
}

#[test]
fn an_archive_is_stored_only_if_complete_and_verified() {
    let (_directory, uploads) = store();
    let archive = id("a", "abcd");
    let append = |offset, chunk: &str| uploads.append(&archive, offset, 4, chunk.as_bytes());
    for (offset, chunk, stored) in [(2, "cd", 0), (0, "ab", 2), (0, "ab", 2)] {
        assert_eq!((append(offset, chunk).unwrap(), uploads.size(&archive)), (stored, None));
    }
    assert!(append(2, "xx").unwrap_err().to_string().contains("checksum"));
    assert!(append(2, "cde").is_err() && append(u64::MAX, "a").is_err());
    assert_eq!([append(0, "abcd").unwrap(), append(0, "xx").unwrap()], [4, 4]);
    assert_eq!(uploads.read_chunk(&archive, 1).unwrap(), b"bcd");
    assert_eq!(uploads.size(&id("a/b", "abcd")), None);
    let error = uploads.append(&archive, 0, BYTES_MAX + 1, b"a").unwrap_err();
    assert!(error.to_string().contains("256 MiB"), "{error}");
}

#[test]
fn only_unused_archives_of_the_same_team_make_room_or_expire() {
    let (_directory, uploads) = store();
    let put = |role: &str, content: &str| uploads.append(&id(role, content), 0, 1, content.as_bytes());
    let has = |role: &str, content: &str| uploads.size(&id(role, content)).is_some();
    for role in ["a/full", "b"] {
        put(role, "1").unwrap();
        let file = File::options().write(true).open(uploads.path(&id(role, "1")));
        file.unwrap().set_len(TEAM_BYTES_MAX).unwrap();
    }
    uploads.set_in_use([id("a/full", "1")].into());
    assert!(put("a", "2").unwrap_err().to_string().contains("does not fit"));
    uploads.set_in_use([id("a", "2")].into());
    put("a", "2").unwrap();
    uploads.prune(SystemTime::now()).unwrap();
    assert!(!has("a/full", "1") && has("b", "1"));
    uploads.prune(SystemTime::now() + 2 * RETENTION).unwrap();
    assert!(has("a", "2") && !has("b", "1"));
}

#[test]
#[cfg(target_os = "linux")]
fn a_full_disk_evicts_unused_archives_and_keeps_no_part() {
    let (_directory, uploads) = store();
    let archives = ["used", "unused", "new"].map(|role| id(role, "1"));
    for archive in &archives {
        uploads.append(archive, 0, 1, b"1").unwrap();
    }
    for archive in &archives[..2] {
        File::open(uploads.path(archive))
            .unwrap()
            .set_modified(SystemTime::UNIX_EPOCH)
            .unwrap();
    }
    uploads.set_in_use([archives[0].clone()].into());

    let part = uploads.path(&id("a", "2")).with_extension("part");
    std::os::unix::fs::symlink("/dev/full", &part).unwrap();
    assert!(uploads.append(&id("a", "2"), 0, 1, b"2").is_err() && !part.exists());
    assert_eq!(archives.map(|archive| uploads.size(&archive)), [Some(1), None, Some(1)]);
}
