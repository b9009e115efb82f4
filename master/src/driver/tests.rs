use proffer_master_core::{Answer, Caller, Config, Dialect, Effect};
use proffer_proto::internal::raft::{Introduction as Handshake, JoinAnswer, join_answer};
use proffer_proto::internal::registry::RaiseLevel;
use proffer_proto::internal::registry::change::Body;
use proffer_proto::masters::master::Role;
use proffer_proto::v1;
use proffer_proto::v1::scheduler::{Call, call};
use proffer_replication::eraftpb::{ConfChange, ConfChangeType, ConfChangeV2, Entry, EntryType};
use protobuf::Message as _;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::StreamExt as _;

use super::*;
use crate::applied::AppliedRegistry;
use crate::log::snapshots::Snapshots;
use crate::log::{self, Batch, LogStore, Position, WriteError};
use crate::reply_queue::reply_queue;
use crate::work_directory::Storage;
use proffer_http::internal::stream_queue::{QueueLimits, outbox};

fn subscribe() -> Call {
    Call {
        r#type: Some(call::Type::Subscribe as i32),
        subscribe: Some(Box::new(call::Subscribe {
            framework_info: v1::FrameworkInfo {
                user: "nobody".to_owned(),
                name: "first".to_owned(),
                failover_timeout: Some(60.0),
                ..v1::FrameworkInfo::default()
            },
            ..call::Subscribe::default()
        })),
        ..Call::default()
    }
}

/// Subscribes a framework. Returns the reader that keeps its stream open, and the receiver of the answer.
fn add_framework(driver: &mut Driver, stream: StreamId) -> (impl Sized + use<>, oneshot::Receiver<Answer>) {
    let (outbox, reader) = outbox(QueueLimits::default(), || {});
    let (reply, answer) = oneshot::channel();
    driver.accept(Request::Subscribe {
        caller: Caller::default(),
        stream,
        stream_id: "text".to_owned(),
        dialect: Dialect::Proffer,
        call: Box::new(subscribe()),
        subscriber: Box::new(outbox),
        reply,
    });
    (reader, answer)
}

fn settings(level: u32) -> Settings {
    Settings {
        snapshot_entries: 1000,
        advertise: "here:5050".to_owned(),
        level,
        dial: Dial::default(),
        authorities: Vec::new(),
        audit_log: None,
        is_leader: watch::Sender::default(),
    }
}

/// Returns the driver of a single-master group, which the test steps.
async fn driver(directory: &std::path::Path, level: u32) -> Result<Driver, Error> {
    let mut driver = unsettled(directory, level)?;
    driver.initialize().await?;
    settled(&mut driver).await?;
    Ok(driver)
}

/// Returns a driver whose group may have other members, without waiting for them.
async fn driver_of_several(directory: &std::path::Path) -> Result<Driver, Error> {
    let mut driver = unsettled(directory, 2)?;
    driver.run_until_idle()?;
    Ok(driver)
}

fn unsettled(directory: &std::path::Path, level: u32) -> Result<Driver, Error> {
    let home = Storage::open(directory, "test").unwrap();
    let (events, _) = mpsc::channel(1);
    let (leader, _) = watch::channel(None);
    let (access, _) = watch::channel(Arc::default());
    let me = LocalMember {
        cluster_id: home.identity.cluster_id.clone(),
        cluster: home.identity.cluster.clone(),
        member: home.identity.member,
        address: "here:5050".to_owned(),
        level,
        version: "1.2.3".to_owned(),
    };
    let peers = Peers::start(me.clone(), events, Dial::default()).map_err(Error::Thread)?;
    let told = Publishers {
        leader,
        latest: watch::Sender::default(),
        access,
        has_registry: watch::Sender::default(),
    };
    Driver::new(home, Config::default(), settings(level), me, peers, told)
}

/// Runs the driver until no disk writes are pending.
async fn settled(driver: &mut Driver) -> Result<(), Error> {
    driver.run_until_idle()?;
    while driver.member.status().committed < driver.member.status().last {
        driver.notify.notified().await;
        driver.poll_writer()?;
        driver.run_until_idle()?;
    }
    Ok(())
}

#[tokio::test]
async fn an_applied_registry_that_fails_is_made_anew_and_the_master_goes_on() {
    let directory = tempfile::tempdir().unwrap();
    let mut driver = driver(directory.path(), 2).await.unwrap();
    let path = directory.path().join("registry");

    let stream = StreamId(1);
    let (_reader, mut answer) = add_framework(&mut driver, stream);
    settled(&mut driver).await.unwrap();
    assert_eq!(answer.try_recv(), Ok(Answer::Accepted));
    let registry = driver.master.registry();
    let id = registry.frameworks[0].info.id.clone().unwrap();
    driver
        .registry_writer
        .inspect(move |registry| registry.unwrap().damage(&id));

    // The framework's next change reads the record.
    driver.handle_closed_stream(ClosedStream::Scheduler(stream));
    settled(&mut driver).await.unwrap();
    assert!(driver.registry_writer.inspect(|registry| registry.is_none()));
    driver.run_until_idle().unwrap();
    assert!(driver.registry_writer.inspect(|registry| registry.is_some()));
    let (applied, registry) = (driver.member.applied(), driver.master.registry());
    assert!(registry.frameworks[0].failover_deadline_ms.is_some());
    driver.stop().unwrap();
    drop(driver);
    let (_, on_disk, index) = AppliedRegistry::open(&path).unwrap();
    assert_eq!((on_disk, index), (registry, applied));
}

#[tokio::test]
async fn a_snapshot_rebuilds_the_registry_cache_only_if_it_is_oversized() {
    for (leaked_bytes, is_rebuilt) in [(32 << 20, false), (65 << 20, true)] {
        let directory = tempfile::tempdir().unwrap();
        let mut driver = driver(directory.path(), 2).await.unwrap();
        let path = directory.path().join("registry");
        assert!(driver.registry_writer.inspect(|registry| registry.is_some()));
        let leaked = path.join("blobs/1");
        std::fs::File::create(&leaked).unwrap().set_len(leaked_bytes).unwrap();

        driver.snapshots.is_requested = true;
        driver.take_snapshot();
        // This change must reach the new cache.
        let (_reader, _answer) = add_framework(&mut driver, StreamId(1));
        settled(&mut driver).await.unwrap();
        assert!(driver.registry_writer.inspect(|registry| registry.is_some()));
        assert_eq!(leaked.exists(), !is_rebuilt);

        let applied = driver.member.applied();
        let registry = driver.master.registry();
        assert_eq!(registry.frameworks.len(), 1);
        driver.stop().unwrap();
        drop(driver);
        let (_, on_disk, index) = AppliedRegistry::open(&path).unwrap();
        assert_eq!((on_disk, index), (registry, applied));
    }
}

/// A log store that fails with the given I/O error.
struct Failing(std::io::ErrorKind);

impl LogStore for Failing {
    fn append(&mut self, _: &[Batch<'_>]) -> Result<(), log::Error> {
        Err(log::Error::Io {
            action: "write",
            name: "a segment".to_owned(),
            source: self.0.into(),
        })
    }

    fn compact(&mut self, _: Position, _: u64) -> Result<(), log::Error> {
        Ok(())
    }
}

/// raft-rs panics on unexpected storage errors, so it must never see one: a disk error stops the driver, and nothing is
/// acknowledged afterwards.
#[tokio::test]
async fn p13_an_error_of_the_disk_ends_the_master_and_nothing_is_acknowledged_after() {
    use std::io::ErrorKind;
    for kind in [
        ErrorKind::StorageFull,
        ErrorKind::PermissionDenied,
        ErrorKind::ReadOnlyFilesystem,
        ErrorKind::Other,
    ] {
        let directory = tempfile::tempdir().unwrap();
        let mut driver = driver(directory.path(), 2).await.unwrap();
        let snapshots = Snapshots::create(directory.path().join("other")).unwrap();
        let log = Box::new(Failing(kind));
        driver.writer = Writer::start(log, snapshots, Position::default(), driver.notify.clone()).unwrap();
        let (_reader, mut answer) = add_framework(&mut driver, StreamId(1));
        let failure = settled(&mut driver).await.unwrap_err();
        assert!(matches!(failure, Error::Write(WriteError::Log(_))), "{failure:?}");
        assert!(failure.to_string().contains("has free space"), "{failure}");
        assert!(answer.try_recv().is_err());
        drop(driver);
        assert!(answer.try_recv().is_err());
    }
}

/// If no stored snapshot includes a new member, the driver takes a new snapshot and continues.
#[tokio::test]
async fn p13_a_snapshot_that_is_wanted_is_taken_and_has_the_newcomer() {
    let directory = tempfile::tempdir().unwrap();
    let mut driver = driver(directory.path(), 2).await.unwrap();
    join(&mut driver, newcomer(2)).await;
    let (entries, _) = driver.member.since_snapshot();
    assert!(entries > 0);
    driver.handle_raft_outcome(Outcome::SnapshotWanted).unwrap();
    settled(&mut driver).await.unwrap();
    while driver.snapshots.is_pending() {
        driver.notify.notified().await;
        settled(&mut driver).await.unwrap();
    }
    let (entries, _) = driver.member.since_snapshot();
    assert_eq!(entries, 0, "it is taken though none was due");
    driver.stop().unwrap();
    drop(driver);
    let home = Storage::open(directory.path(), "test").unwrap();
    assert_eq!(home.snapshot.get_metadata().get_conf_state().learners, [77]);
}

/// Applies a log with another leader's empty entry, every kind of configuration change (including invalid ones), and
/// then a registry change.
#[tokio::test]
async fn p14_empty_entries_and_every_kind_of_change_are_applied_and_counted() {
    let directory = tempfile::tempdir().unwrap();
    let mut first = driver(directory.path(), 2).await.unwrap();
    let (last, term) = (first.member.status().last, first.member.status().term);
    first.stop().unwrap();
    drop(first);

    let mut home = Storage::open(directory.path(), "test").unwrap();
    let entry = |after: u64, kind: EntryType, data: Vec<u8>| Entry {
        index: last + after,
        term,
        entry_type: kind,
        data: data.into(),
        ..Entry::default()
    };
    let mut old = ConfChange::default();
    old.set_change_type(ConfChangeType::AddLearnerNode);
    old.node_id = 5;
    // There is no joint configuration to leave.
    let leave = ConfChangeV2::default();
    let change = proffer_proto::internal::registry::Change {
        body: Some(Body::RaiseLevel(RaiseLevel { level: 2 })),
        event: None,
    };
    let entries = [
        entry(1, EntryType::EntryNormal, Vec::new()),
        entry(2, EntryType::EntryConfChange, old.write_to_bytes().unwrap()),
        entry(3, EntryType::EntryConfChangeV2, leave.write_to_bytes().unwrap()),
        entry(4, EntryType::EntryConfChangeV2, b"\x7fnot a change".to_vec()),
        entry(5, EntryType::EntryNormal, log_entry::encode(&change)),
    ];
    let mut state = home.recovered.hard_state.clone();
    state.commit = last + 5;
    let batch = Batch {
        entries: &entries,
        hard_state: Some(&state),
        ..Batch::default()
    };
    home.wal.append(&[batch]).unwrap();
    drop(home);

    let mut again = driver_of_several(directory.path()).await.unwrap();
    assert_eq!(again.member.applied(), last + 5);
    assert_eq!(again.member.status().learners, [5]);
    assert_eq!(again.master.level(), 2);
    assert!(again.registry_writer.inspect(|registry| registry.is_some()));
    again.stop().unwrap();
    drop(again);
    let (_, _, index) = AppliedRegistry::open(&directory.path().join("registry")).unwrap();
    assert_eq!(index, last + 5);
}

/// An undecodable entry causes an error that names its index. It is not skipped, and does not panic.
#[tokio::test]
async fn p14_an_entry_that_is_not_understood_ends_the_master() {
    let directory = tempfile::tempdir().unwrap();
    let mut first = driver(directory.path(), 2).await.unwrap();
    let (last, term) = (first.member.status().last, first.member.status().term);
    first.stop().unwrap();
    drop(first);
    let mut home = Storage::open(directory.path(), "test").unwrap();
    let strange = Entry {
        index: last + 1,
        term,
        data: b"\x09something".to_vec().into(),
        ..Entry::default()
    };
    let mut state = home.recovered.hard_state.clone();
    state.commit = last + 1;
    let batch = Batch {
        entries: &[strange],
        hard_state: Some(&state),
        ..Batch::default()
    };
    home.wal.append(&[batch]).unwrap();
    drop(home);
    let refusal = driver(directory.path(), 2).await.map(drop).unwrap_err();
    assert!(
        matches!(refusal, Error::UnknownEntry { index, kind: 9 } if index == last + 1),
        "{refusal}"
    );
}

#[tokio::test]
async fn a_group_of_one_records_itself_and_raises_the_level() {
    let directory = tempfile::tempdir().unwrap();
    let mut held_back = driver(directory.path(), 1).await.unwrap();
    assert_eq!((held_back.master.level(), held_back.master.members().len()), (1, 0));
    held_back.stop().unwrap();
    drop(held_back);

    let driver = driver(directory.path(), 2).await.unwrap();
    assert_eq!(driver.master.level(), 2);
    let list = driver.masters_list();
    let [master] = list.masters.as_slice() else {
        panic!("not one master: {list:?}");
    };
    assert_eq!(
        (master.address.as_str(), master.version.as_str()),
        ("here:5050", "1.2.3")
    );
    assert!(master.leads && master.role() == Role::Voter && list.leader == Some(master.id));
}

#[tokio::test]
async fn a_registry_beyond_the_masters_level_is_refused_at_once_and_at_the_next_start() {
    let directory = tempfile::tempdir().unwrap();
    let mut driver_of_two = driver(directory.path(), 2).await.unwrap();
    driver_of_two
        .propose_change(Body::RaiseLevel(RaiseLevel { level: 3 }))
        .unwrap();
    let refusal = settled(&mut driver_of_two).await.unwrap_err();
    assert!(matches!(refusal, Error::Level { level: 3, supported: 2 }), "{refusal}");
    driver_of_two.stop().unwrap();
    drop(driver_of_two);
    let refusal = driver(directory.path(), 2).await.map(drop).unwrap_err();
    assert!(refusal.to_string().contains("upgrade this master"), "{refusal}");
}

fn newcomer(level: u32) -> Handshake {
    Handshake {
        pin: None,
        protocol: 1,
        member: 77,
        address: "there:5050".to_owned(),
        level,
        version: "1.2.3".to_owned(),
        ..Handshake::default()
    }
}

async fn join(driver: &mut Driver, newcomer: Handshake) -> JoinAnswer {
    let (reply, mut answer) = oneshot::channel();
    driver.accept(Request::Join {
        new_member: newcomer,
        reply,
    });
    settled(driver).await.unwrap();
    answer.try_recv().unwrap()
}

fn refusal_of(answer: JoinAnswer) -> String {
    match answer.body {
        Some(join_answer::Body::Refusal(reason)) => reason,
        other => panic!("not refused: {other:?}"),
    }
}

#[tokio::test]
async fn who_must_not_join_is_told_why() {
    let directory = tempfile::tempdir().unwrap();
    let mut driver = driver(directory.path(), 2).await.unwrap();
    let old = join(&mut driver, newcomer(1)).await;
    assert!(refusal_of(old).contains("upgrade the new master, or give it the cluster key"));
    let foreign = Handshake {
        cluster_id: Some("another".to_owned()),
        ..newcomer(2)
    };
    let foreign = join(&mut driver, foreign).await;
    assert!(refusal_of(foreign).contains("another cluster"));
}

#[tokio::test]
async fn a_newcomer_becomes_a_learner_and_leaves_again() {
    let directory = tempfile::tempdir().unwrap();
    let mut driver = driver(directory.path(), 2).await.unwrap();
    for _ in 0..2 {
        // The second time it is already a member.
        match join(&mut driver, newcomer(2)).await.body {
            Some(join_answer::Body::Joined(joined)) => assert_eq!(joined.members.len(), 2),
            other => panic!("did not join: {other:?}"),
        }
    }
    let list = driver.masters_list();
    let learner = list.masters.iter().find(|master| master.id == 77).unwrap();
    assert_eq!(
        (learner.role(), learner.address.as_str()),
        (Role::Learner, "there:5050")
    );

    let (reply, mut answer) = oneshot::channel();
    let remove = proffer_proto::masters::RemoveMaster {
        master: "there:5050".to_owned(),
    };
    let call = MastersCall::Remove(remove);
    driver.accept(Request::Masters { call, reply });
    settled(&mut driver).await.unwrap();
    let list = answer.try_recv().unwrap().unwrap();
    assert_eq!(list.masters.len(), 1);
    let refusal = refusal_of(join(&mut driver, newcomer(2)).await);
    assert!(refusal.contains("was removed"), "{refusal}");
}

#[tokio::test]
async fn a_member_that_comes_back_elsewhere_is_recorded() {
    let directory = tempfile::tempdir().unwrap();
    let mut driver = driver(directory.path(), 2).await.unwrap();
    join(&mut driver, newcomer(2)).await;
    let moved = Handshake {
        address: "elsewhere:5050".to_owned(),
        cluster_id: Some(driver.me.cluster_id.clone()),
        ..newcomer(2)
    };
    let (reply, mut answer) = oneshot::channel();
    driver.accept(Request::Handshake { peer: moved, reply });
    settled(&mut driver).await.unwrap();
    assert_eq!(answer.try_recv().unwrap().leader.as_deref(), Some("here:5050"));
    assert_eq!(driver.master.members()[&77].address, "elsewhere:5050");
}

#[tokio::test]
async fn names_of_masters_that_are_not_there_are_answered_with_those_that_are() {
    let directory = tempfile::tempdir().unwrap();
    let mut driver = driver(directory.path(), 2).await.unwrap();
    let (reply, mut answer) = oneshot::channel();
    let remove = proffer_proto::masters::RemoveMaster {
        master: "nowhere:1".to_owned(),
    };
    let call = MastersCall::Remove(remove);
    driver.accept(Request::Masters { call, reply });
    let refusal = answer.try_recv().unwrap().unwrap_err();
    assert!(
        matches!(&refusal, MastersError::Invalid(text) if text.contains("here:5050")),
        "{refusal}"
    );
    // The last master cannot be removed.
    let (reply, mut answer) = oneshot::channel();
    let remove = proffer_proto::masters::RemoveMaster {
        master: "here:5050".to_owned(),
    };
    let call = MastersCall::Remove(remove);
    driver.accept(Request::Masters { call, reply });
    let refusal = answer.try_recv().unwrap().unwrap_err();
    assert!(matches!(refusal, MastersError::Refused(_)), "{refusal}");
}

#[tokio::test]
async fn calls_that_came_together_share_a_sync_and_are_answered_together() {
    let directory = tempfile::tempdir().unwrap();
    let mut driver = driver(directory.path(), 2).await.unwrap();
    let before = driver.writer.progress().totals();
    let (intake, mut output) = reply_queue();
    let calls = [("a", 1), ("", 2), ("b", 3), ("c", 4)].map(|(key, number)| {
        let put = state::Put {
            key: key.to_owned(),
            value: vec![7; 256].into(),
            expected_version: None,
        };
        let call = state::Call {
            namespace: "test".to_owned(),
            body: Some(state::call::Body::Put(put)),
        };
        (intake.ticket(number), call)
    });
    driver.accept(Request::StateCalls {
        caller: Caller::default(),
        calls: calls.into(),
    });
    settled(&mut driver).await.unwrap();
    let refused = output.next().await.unwrap().unwrap();
    assert!(
        matches!(&refused[..], [(2, Some(Answer::Rejected(_))), ..]),
        "{refused:?}"
    );
    let written = match refused.len() {
        1 => output.next().await.unwrap().unwrap(),
        _ => refused[1..].to_vec(),
    };
    let numbers: Vec<u64> = written.iter().map(|(number, _)| *number).collect();
    assert_eq!(numbers, [1, 3, 4]);
    let after = driver.writer.progress().totals();
    assert_eq!((after.syncs, after.entries), (before.syncs + 1, before.entries + 3));
    // After a stop, the caller gets an error instead of a response.
    drop(intake.ticket(5));
    assert!(matches!(&output.next().await.unwrap().unwrap()[..], [(5, None)]));
}

#[tokio::test]
async fn a_scheduler_that_does_not_keep_up_is_offered_nothing_until_it_has() {
    let directory = tempfile::tempdir().unwrap();
    let mut driver = driver(directory.path(), 2).await.unwrap();
    let stream = StreamId(1);
    let (outbox, mut reader) = outbox(QueueLimits::default(), || {});
    driver
        .streams
        .open
        .insert(stream, Stream::Scheduler(Box::new(outbox), "text".to_owned()));
    let mut hears_after = |count: usize| {
        for _ in 0..count {
            let event = Box::default();
            driver.execute_effect(Effect::SendEvent { stream, event });
        }
        driver.resume_drained_streams();
        Vec::from(std::mem::take(&mut driver.inputs))
    };
    assert!(hears_after(9_999).is_empty());
    let behind = hears_after(2);
    assert!(matches!(behind[..], [Input::Behind { .. }]), "{behind:?}");
    for _ in 0..9_000 {
        reader.next().await.unwrap().unwrap();
    }
    assert!(hears_after(0).is_empty());
    reader.next().await.unwrap().unwrap();
    let caught_up = hears_after(0);
    assert!(matches!(caught_up[..], [Input::Continue { .. }]), "{caught_up:?}");
    assert!(hears_after(1).is_empty());
}
