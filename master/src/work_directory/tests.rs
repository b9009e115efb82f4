use proffer_proto::internal::registry::Registry;

use super::*;

fn member(id: u64) -> Member {
    Member {
        id,
        address: format!("host-{id}:5050"),
        level: 2,
        version: "test".to_owned(),
    }
}

fn open(path: &Path) -> WorkDirectory {
    WorkDirectory::open(path).unwrap()
}

#[test]
fn a_master_keeps_its_id_unless_it_is_to_find_its_cluster_another_way() {
    let directory = tempfile::tempdir().unwrap();
    let first = open(directory.path()).member(BootstrapMethod::Peers).unwrap();
    assert!(first > 1 && first < 1 << 63, "{first}");
    assert_eq!(open(directory.path()).member(BootstrapMethod::Peers).unwrap(), first);
    let joining = open(directory.path()).member(BootstrapMethod::Join).unwrap();
    assert_ne!(joining, first);
    let refused = open(directory.path()).into_storage().unwrap_err().to_string();
    assert!(refused.contains("has no cluster yet"), "{refused}");
    let refused = Storage::open(directory.path(), "blue").unwrap_err().to_string();
    assert!(refused.contains("has no cluster yet"), "{refused}");

    let mut joined = open(directory.path());
    joined.join("the-cluster", "blue").unwrap();
    let refused = joined.member(BootstrapMethod::Join).unwrap_err().to_string();
    assert!(refused.contains("already belongs to cluster the-cluster"), "{refused}");
    assert!(joined.join("another", "blue").is_err());
    let home = joined.into_storage().unwrap();
    assert_eq!(
        (home.identity.member, home.identity.cluster_id.as_str()),
        (joining, "the-cluster")
    );
    // Lower than the founders' position, so that the leader must send a snapshot.
    assert_eq!(home.recovered.snapshot, Position::default());
    assert_eq!(home.recovered.hard_state, HardState::default());
    assert!(home.recovered.entries.is_empty());
}

#[test]
fn all_founders_begin_with_the_same_snapshot() {
    let (one, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let ids = [&one, &other].map(|directory| open(directory.path()).member(BootstrapMethod::Peers).unwrap());
    let members = ids.map(member);
    let homes = [&one, &other].map(|directory| {
        let mut directory = open(directory.path());
        directory.bootstrap("the-cluster", "blue", &members).unwrap();
        directory.into_storage().unwrap()
    });
    assert_eq!(homes[0].snapshot, homes[1].snapshot);
    assert_eq!(homes[0].identity.founders, members);
    let registry = Registry::decode_from(&homes[0].snapshot.data).unwrap();
    assert_eq!((registry.level, registry.members.len()), (Some(2), 2));
    let mut sorted = ids;
    sorted.sort_unstable();
    assert_eq!(homes[0].snapshot.get_metadata().get_conf_state().voters, sorted);
}

#[test]
fn what_an_interrupted_founding_left_is_made_anew_and_a_used_log_is_not() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let id = open(path).member(BootstrapMethod::Peers).unwrap();
    let waiting = fs::read(path.join("identity")).unwrap();
    open(path).bootstrap("first", "blue", &[member(id)]).unwrap();
    // As after a crash just before the identity was written.
    fs::write(path.join("identity"), &waiting).unwrap();
    assert_eq!(open(path).member(BootstrapMethod::Peers).unwrap(), id);
    let mut second = open(path);
    second
        .bootstrap("second", "blue", &[member(id), member(id + 1)])
        .unwrap();
    let home = second.into_storage().unwrap();
    assert_eq!(home.identity.cluster_id, "second");
    assert_eq!(home.snapshot.get_metadata().get_conf_state().voters, [id, id + 1]);
    drop(home);

    // A log that has been written to must not be removed.
    let mut home = open(path).into_storage().unwrap();
    let mut entry = proffer_replication::eraftpb::Entry::default();
    (entry.index, entry.term) = (2, 2);
    let batch = log::Batch {
        entries: &[entry],
        ..log::Batch::default()
    };
    log::LogStore::append(&mut home.wal, &[batch]).unwrap();
    drop(home);
    for identity in [Some(waiting), None] {
        match identity {
            Some(waiting) => fs::write(path.join("identity"), waiting).unwrap(),
            None => fs::remove_file(path.join("identity")).unwrap(),
        }
        let begun = (|| {
            let mut directory = WorkDirectory::open(path)?;
            let id = directory.member(BootstrapMethod::Peers)?;
            directory.bootstrap("third", "blue", &[member(id)])
        })();
        let refused = begun.unwrap_err().to_string();
        assert!(refused.contains("names no cluster"), "{refused}");
    }
}

#[test]
fn a_directory_that_an_earlier_release_left_open_becomes_private() {
    use std::os::unix::fs::MetadataExt as _;
    let directory = tempfile::tempdir().unwrap();
    drop(Storage::open(directory.path(), "blue").unwrap());
    fs::create_dir(directory.path().join("registry.values")).unwrap();
    fs::write(directory.path().join("registry.values/1"), "").unwrap();
    let mut all = vec![directory.path().to_owned()];
    let mut next = 0;
    while let Some(path) = all.get(next).cloned() {
        all.extend(
            fs::read_dir(&path)
                .into_iter()
                .flatten()
                .map(|entry| entry.unwrap().path()),
        );
        modes::set(&path, if path.is_dir() { 0o755 } else { 0o644 }).unwrap();
        next += 1;
    }
    assert!(all.len() >= 9, "{all:?}");
    drop(Storage::open(directory.path(), "blue").unwrap());
    for path in all {
        assert_eq!(path.metadata().unwrap().mode() & 0o077, 0, "{}", path.display());
    }
}

#[test]
fn the_identity_of_an_older_release_gets_a_checksum() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("identity");
    fs::write(
        &path,
        include_str!("../../../tests/fixtures/registry-level-4/work/identity"),
    )
    .unwrap();
    open(directory.path()).add_checksum().unwrap();
    let expected = include_str!("../../../tests/fixtures/identity/with-checksum");
    assert_eq!(fs::read_to_string(&path).unwrap(), expected);
}
