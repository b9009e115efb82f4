//! Tests of persistent volumes: size limits per back end, and the agent's handling of layouts.

use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use proffer_agent::storage::disk::{BackEndChoice, Disk};
use proffer_proto::internal::link;
use proffer_proto::lifecycle::{GROWS_VOLUME_LABEL, Reply, Request};
use proffer_proto::v1::TaskState::{TaskError, TaskFailed, TaskFinished, TaskRunning};
use proffer_proto::v1::resource::disk_info::Persistence;
use proffer_proto::v1::resource::{DiskInfo, ReservationInfo, reservation_info};
use proffer_proto::v1::task_status::Reason;
use proffer_proto::v1::volume::Mode;
use proffer_proto::v1::{self};
use rustix::mount::UnmountFlags;

use super::back_ends::{Host, MIB, UID, assert_exact, write};
use crate::support::{AgentProcess, FakeMaster, can_contain, shell, until};

/// Returns `None` if this kernel lacks the back end.
fn open(host: &Host, name: &str) -> Option<Disk> {
    let choice = BackEndChoice::parse(name).expect("a back end");
    match Disk::open_for_volumes(&host.volumes(), host.path("volume-images"), choice) {
        Ok(disk) => Some(disk),
        Err(error) => {
            proffer_skip::skip!("{name}: {error}");
            None
        }
    }
}

fn ensure_volume(disk: &Disk, volume: &Path, bytes: u64) {
    fs::create_dir_all(volume.parent().expect("a parent")).unwrap();
    let is_new = !volume.exists();
    disk.ensure(volume, bytes).unwrap();
    if is_new {
        chown(volume, Some(UID), Some(UID)).unwrap();
    }
}

/// Checks the volume behaviour common to all kernel-enforced back ends.
pub(super) fn volumes_are_kept(host: &Host, name: &str) {
    let Some(disk) = open(host, name) else { return };
    let volume = host.volumes().join("web/data/1-1");
    let file = volume.join("file");
    ensure_volume(&disk, &volume, 8 * MIB);
    fs::write(volume.join("kept"), "kept").unwrap();
    assert_exact(write(&file, u64::MAX), 8 * MIB);

    // A restarted agent finds it unchanged, and grows it.
    drop(disk);
    let disk = open(host, name).unwrap();
    ensure_volume(&disk, &volume, 8 * MIB);
    assert_exact(fs::metadata(&file).unwrap().len(), 8 * MIB);
    ensure_volume(&disk, &volume, 20 * MIB);
    // Removed data counts until the removal is synced.
    fs::remove_file(&file).unwrap();
    rustix::fs::syncfs(File::open(&volume).unwrap()).unwrap();
    assert_exact(write(&file, u64::MAX), 20 * MIB);

    // Shrinking below the usage keeps the data, and writes fail until something is removed.
    ensure_volume(&disk, &volume, 4 * MIB);
    assert_exact(fs::metadata(&file).unwrap().len(), 20 * MIB);
    assert_eq!(write(&volume.join("more"), MIB), 0);
    fs::remove_file(&file).unwrap();
    let _ = fs::remove_file(volume.join("more"));
    rustix::fs::syncfs(File::open(&volume).unwrap()).unwrap();
    assert_exact(write(&file, u64::MAX), 4 * MIB);
    assert_eq!(fs::read_to_string(volume.join("kept")).unwrap(), "kept");

    disk.remove(&volume).unwrap();
    assert!(!volume.exists());
    let left = fs::read_dir(host.path("volume-images")).map_or(0, Iterator::count);
    assert_eq!(left, 0, "an image is left");
}

#[test]
fn a_volume_in_an_image_is_the_same_after_the_machine_was_started_again() {
    let Some(host) = Host::new("volume", None) else { return };
    volumes_are_kept(&host, "image");
    let Some(disk) = open(&host, "image") else { return };
    let volume = host.volumes().join("web/data/1-2");
    ensure_volume(&disk, &volume, 8 * MIB);
    fs::write(volume.join("kept"), "kept").unwrap();
    rustix::mount::unmount(&volume, UnmountFlags::empty()).unwrap();
    drop(disk);
    let disk = open(&host, "image").unwrap();
    assert_eq!(fs::read_dir(&volume).unwrap().count(), 0, "it is not mounted");
    ensure_volume(&disk, &volume, 8 * MIB);
    assert_eq!(fs::read_to_string(volume.join("kept")).unwrap(), "kept");
    assert_exact(write(&volume.join("file"), u64::MAX), 8 * MIB);

    // After a crash, an interrupted creation starts over and an interrupted removal continues.
    let other = host.volumes().join("web/other/1-3");
    let image = host.path("volume-images/web/other");
    fs::create_dir_all(&image).unwrap();
    fs::write(image.join("1-3.making"), "half of it").unwrap();
    ensure_volume(&disk, &other, MIB);
    assert_exact(write(&other.join("file"), u64::MAX), MIB);
    rustix::mount::unmount(&other, UnmountFlags::empty()).unwrap();
    fs::remove_dir(&other).unwrap();
    disk.remove(&other).unwrap();
    disk.remove(&volume).unwrap();
    let left = fs::read_dir(host.path("volume-images")).map_or(0, Iterator::count);
    assert_eq!(left, 0, "an image is left");
}

/// Returns true if the kernel lets this process resize a mounted ext4. It does in the test VM.
fn can_grow_online() -> bool {
    let capabilities = rustix::thread::capabilities(None).unwrap();
    capabilities
        .effective
        .contains(rustix::thread::CapabilitySet::SYS_RESOURCE)
}

#[test]
fn an_open_volume_grows_online_or_keeps_its_size() {
    let Some(host) = Host::new("busy", None) else { return };
    let Some(disk) = open(&host, "image") else { return };
    let volume = host.volumes().join("web/data/1-1");
    let (file, image) = (volume.join("file"), host.path("volume-images/web/data/1-1.ext4"));
    ensure_volume(&disk, &volume, 4 * MIB);
    fs::write(volume.join("kept"), "kept").unwrap();
    let open_file = File::open(volume.join("kept")).unwrap();
    let grown = disk.ensure(&volume, 12 * MIB);
    if can_grow_online() {
        grown.unwrap();
        assert_exact(write(&file, u64::MAX), 12 * MIB);
        // Adds a block group.
        disk.resize_online(&volume, 150 * MIB).unwrap();
        assert_exact(write(&file, u64::MAX), 150 * MIB);
        let status = fs::metadata(&image).unwrap();
        assert!(status.blocks() * 512 >= status.len(), "the image has holes");
    } else {
        let error = grown.unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::ResourceBusy);
        assert!(error.to_string().starts_with("a process on the host"), "{error}");
        assert_exact(write(&file, u64::MAX), 4 * MIB);
    }
    drop(open_file);
    fs::remove_file(&file).unwrap();
    ensure_volume(&disk, &volume, 20 * MIB);
    assert!(fs::metadata(&image).unwrap().len() < 64 * MIB);
    assert_exact(write(&file, u64::MAX), 20 * MIB);
    assert_eq!(fs::read_to_string(volume.join("kept")).unwrap(), "kept");
    disk.remove(&volume).unwrap();
}

#[test]
fn another_mount_namespace_does_not_hold_up_a_resize_or_a_removal() {
    let Some(host) = Host::new("copied", None) else { return };
    let Some(disk) = open(&host, "image") else { return };
    let volume = host.volumes().join("web/data/1-1");
    let length = || {
        fs::metadata(host.path("volume-images/web/data/1-1.ext4"))
            .unwrap()
            .len()
    };
    ensure_volume(&disk, &volume, 4 * MIB);
    fs::write(volume.join("kept"), "kept").unwrap();
    // The new namespace has private copies of all mounts, and lives until the process's input is closed.
    let with_copy = |change: &dyn Fn()| {
        let mut unshare = Command::new("unshare");
        unshare.args(["--mount", "sh", "-c", "echo; read line"]);
        let mut child = unshare.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        child.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
        change();
        child.wait().unwrap();
    };
    with_copy(&|| ensure_volume(&disk, &volume, 120 * MIB));
    assert!(length() > 120 * MIB);
    with_copy(&|| ensure_volume(&disk, &volume, 20 * MIB));
    assert!(length() < 64 * MIB);

    // A crash during the next growth leaves the image without its mount point.
    rustix::mount::unmount(&volume, UnmountFlags::empty()).unwrap();
    fs::remove_dir(&volume).unwrap();
    disk.ensure(&volume, 80 * MIB).unwrap();
    assert!(length() > 80 * MIB);
    assert_eq!(fs::read_to_string(volume.join("kept")).unwrap(), "kept");
    with_copy(&|| disk.remove(&volume).unwrap());
    assert!(!volume.exists());
}

#[test]
fn what_is_written_to_a_volume_is_there_though_others_filled_the_disk() {
    let flags = &["-q", "-b", "4096", "-m", "0"];
    let Some(host) = Host::new("full", Some(("mkfs.ext4", flags, 128 * MIB, ""))) else {
        return;
    };
    let images = host.path("mount/images");
    let Ok(disk) = Disk::open_for_volumes(&host.volumes(), images.clone(), BackEndChoice::parse("image").unwrap())
    else {
        proffer_skip::skip!("no file systems in files here");
        return;
    };
    let path = |name: &str| host.volumes().join("web").join(name).join("1-1");
    let ensure = |name: &str, bytes| {
        fs::create_dir_all(path(name).parent().expect("a parent")).unwrap();
        disk.ensure(&path(name), bytes)
    };
    // A volume cannot be larger than the free disk space.
    let refused = ensure("large", 200 * MIB).unwrap_err();
    assert_eq!(refused.kind(), std::io::ErrorKind::StorageFull, "{refused}");
    ensure("kept", 24 * MIB).expect("what was refused has left nothing");
    let refused = ensure("kept", 200 * MIB).unwrap_err();
    assert_eq!(refused.kind(), std::io::ErrorKind::StorageFull, "{refused}");

    // An older agent's volume stays sparse until there is space to preallocate it.
    ensure("sparse", 8 * MIB).unwrap();
    let image = images.join("web/sparse/1-1.ext4");
    let taken = || fs::metadata(&image).unwrap().blocks() * 512;
    let whole = taken();
    let hole = rustix::fs::FallocateFlags::PUNCH_HOLE | rustix::fs::FallocateFlags::KEEP_SIZE;
    let file = fs::OpenOptions::new().write(true).open(&image).unwrap();
    rustix::fs::fallocate(&file, hole, 10 * MIB, 2 * MIB).unwrap();
    assert!(taken() < whole);
    ensure("sparse", 8 * MIB).unwrap();
    assert!(taken() >= whole, "{} of {whole}", taken());

    let mut filler = File::create(host.path("mount/filler")).unwrap();
    while std::io::Write::write_all(&mut filler, &[1; 4096]).is_ok() {}
    let written: Vec<u8> = (0..20 * MIB).map(|at| (at / 4096) as u8).collect();
    fs::write(path("kept").join("file"), &written).unwrap();
    fs::write(path("kept").join("again"), b"more").unwrap();
    rustix::fs::syncfs(File::open(path("kept")).unwrap()).expect("nothing is lost");
    rustix::mount::unmount(path("kept"), UnmountFlags::empty()).unwrap();
    ensure("kept", 24 * MIB).unwrap();
    assert!(fs::read(path("kept").join("file")).unwrap() == written);
    for name in ["kept", "sparse"] {
        disk.remove(&path(name)).unwrap();
    }
}

#[test]
fn a_volume_that_shrinks_gives_its_room_back() {
    let Some(host) = Host::new("shrinks", None) else { return };
    let Some(disk) = open(&host, "image") else { return };
    let volume = host.volumes().join("web/data/1-1");
    ensure_volume(&disk, &volume, 300 * MIB);
    fs::write(volume.join("kept"), "kept").unwrap();
    let image = host.path("volume-images/web/data/1-1.ext4");
    let taken = || fs::metadata(&image).unwrap().blocks() * 512;
    assert!(taken() > 300 * MIB);
    // It does not shrink if that would lose data.
    write(&volume.join("file"), 100 * MIB);
    ensure_volume(&disk, &volume, 50 * MIB);
    assert!(taken() > 300 * MIB);
    fs::remove_file(volume.join("file")).unwrap();
    rustix::fs::syncfs(File::open(&volume).unwrap()).unwrap();
    ensure_volume(&disk, &volume, 50 * MIB);
    assert!(taken() < 100 * MIB, "{} MiB", taken() / MIB);
    assert_eq!(fs::read_to_string(volume.join("kept")).unwrap(), "kept");
    assert_exact(write(&volume.join("file"), u64::MAX), 50 * MIB);
    ensure_volume(&disk, &volume, 120 * MIB);
    fs::remove_file(volume.join("file")).unwrap();
    rustix::fs::syncfs(File::open(&volume).unwrap()).unwrap();
    assert_exact(write(&volume.join("file"), u64::MAX), 120 * MIB);
    disk.remove(&volume).unwrap();
}

pub(super) fn volume(id: &str, mebibytes: f64, mode: Mode) -> v1::Resource {
    v1::Resource {
        name: "disk".into(),
        r#type: v1::value::Type::Scalar.into(),
        scalar: Some(v1::value::Scalar { value: mebibytes }),
        reservations: vec![ReservationInfo {
            role: Some("web/etl".into()),
            r#type: Some(reservation_info::Type::Dynamic.into()),
            ..ReservationInfo::default()
        }],
        disk: Some(Box::new(DiskInfo {
            persistence: Some(Persistence {
                id: id.into(),
                principal: None,
            }),
            volume: Some(v1::Volume {
                container_path: "data".into(),
                mode: mode.into(),
                ..v1::Volume::default()
            }),
            source: None,
        })),
        ..v1::Resource::default()
    }
}

pub(super) fn layout(version: u64, volumes: &[(&str, f64)], destroyed: &[(&str, u64)]) -> link::Layout {
    let one = |(id, size): &(&str, f64)| volume(id, *size, Mode::Rw);
    let destroyed = destroyed.iter().map(|(id, version)| link::DestroyedVolume {
        volume: volume(id, 1.0, Mode::Rw),
        version: *version,
    });
    link::Layout {
        lineage: 7,
        version,
        resources: volumes.iter().map(one).collect(),
        destroyed: destroyed.collect(),
        created: Vec::new(),
    }
}

pub(super) fn with_volume(id: &str, command: &str, volume: v1::Resource) -> v1::TaskInfo {
    let mut task = shell(id, command);
    task.resources.push(volume);
    task
}

/// Returns the directory of the only volume with this ID.
pub(super) fn place(agent: &AgentProcess, id: &str) -> anyhow::Result<PathBuf> {
    let above = agent.path("work/volumes/web%2Fetl").join(id);
    let entry = fs::read_dir(&above)?.next().context("there is none")?;
    Ok(entry?.path())
}

/// Fills the volume, prints the size, and empties it.
const FILL: &str = "dd if=/dev/zero of=data/big bs=65536 2>/dev/null; stat -c %s data/big; rm data/big; sync data";

#[tokio::test]
async fn an_agent_makes_grows_shrinks_and_destroys_volumes_and_their_data_outlives_it() -> anyhow::Result<()> {
    if !can_contain()? {
        return Ok(());
    }
    let master = FakeMaster::start().await?;
    let mut agent = AgentProcess::start(&master)?;
    master.registered(1).await?;
    let enforced = !fs::read_to_string(agent.path("log"))?.contains("isolation is not enforced isolator=\"disk\"");
    if !enforced {
        proffer_skip::skip!("no kernel enforcement of disk here; the sizes are not looked at");
    }
    let fits = |text: &str, mebibytes: u64| {
        let written: u64 = text
            .lines()
            .last()
            .unwrap_or_default()
            .trim()
            .parse()
            .context(text.to_owned())?;
        let most = mebibytes * MIB;
        let exact = written <= most && written + MIB > most;
        ensure!(!enforced || exact, "{written} bytes were written of {most}");
        anyhow::Ok(())
    };
    let command = if enforced { FILL } else { "echo 0" };
    let applied = master.lay_out(layout(1, &[("v", 8.0), ("other", 2.0)], &[])).await?;
    ensure!(applied.lineage == 7 && applied.failures.is_empty(), "{applied:?}");
    let run =
        |id: &str, command: String, size: f64| master.launch(with_volume(id, &command, volume("v", size, Mode::Rw)));
    run("write", format!("echo kept > data/file; {command}"), 8.0).await?;
    master.update("write", TaskFinished).await?;
    fits(&agent.output("write").await?, 8)?;

    // A task keeps using its volume while the agent is down, and the agent recovers the volume.
    let wait = "while [ ! -e go ]; do sleep 0.05; done; echo more >> data/file";
    run("wait", wait.to_owned(), 8.0).await?;
    master.update("wait", TaskRunning).await?;
    agent.kill().await?;
    agent.restart()?;
    master.registered(2).await?;
    let applied = master.lay_out(layout(1, &[("v", 8.0), ("other", 2.0)], &[])).await?;
    ensure!(applied.failures.is_empty(), "{applied:?}");
    let sandboxes = agent.path("work/sandboxes/framework-1/wait");
    let sandbox = fs::read_dir(sandboxes)?.next().context("its sandbox")??.path();
    fs::write(sandbox.join("go"), "")?;
    master.update("wait", TaskFinished).await?;
    let read = "test \"$(cat data/file | tr '\\n' ' ')\" = 'kept more ' && ! touch data/new";
    let read_only = volume("v", 8.0, Mode::Ro);
    master.launch(with_volume("read", read, read_only)).await?;
    master.update("read", TaskFinished).await?;

    // Larger, then smaller than at first.
    for (version, size) in [(2, 16), (3, 4)] {
        let applied = master
            .lay_out(layout(version, &[("v", size as f64), ("other", 2.0)], &[]))
            .await?;
        ensure!(applied.failures.is_empty(), "{applied:?}");
        let id = format!("resized-{size}");
        run(&id, format!("grep -q kept data/file && {command}"), size as f64).await?;
        master.update(&id, TaskFinished).await?;
        fits(&agent.output(&id).await?, size)?;
    }

    // Only destroyed volumes are removed, and a recreated volume starts empty.
    let old = place(&agent, "v")?;
    let applied = master
        .lay_out(layout(4, &[("v", 4.0), ("other", 2.0)], &[("v", 4)]))
        .await?;
    ensure!(applied.failures.is_empty(), "{applied:?}");
    ensure!(!old.exists() && place(&agent, "v")? != old && place(&agent, "other")?.exists());
    run("new", "ls data/file 2>&1; ls -A data | wc -l".into(), 4.0).await?;
    master.update("new", TaskFinished).await?;
    ensure!(
        agent.output("new").await?.ends_with("\n0\n"),
        "{}",
        agent.output("new").await?
    );
    let applied = master.lay_out(layout(5, &[("other", 2.0)], &[("v", 5)])).await?;
    ensure!(applied.failures.is_empty(), "{applied:?}");
    ensure!(
        !agent.path("work/volumes/web%2Fetl/v").exists(),
        "something of it is left"
    );
    ensure!(
        !agent.path("work/volume-images/web%2Fetl/v").exists(),
        "an image is left"
    );
    run("none", "true".into(), 4.0).await?;
    let refused = master.update("none", TaskError).await?;
    ensure!(
        refused.message().contains("the role `web/etl` has no volume `v`"),
        "{refused:?}"
    );

    // Unlisted volumes are left alone, and outdated layouts are ignored.
    master.lay_out(layout(6, &[], &[])).await?;
    ensure!(place(&agent, "other")?.exists());
    let kept = place(&agent, "other")?;
    agent.signal(rustix::process::Signal::USR1)?;
    ensure!(agent.ended().await?.success());
    let mounts = fs::read_to_string("/proc/self/mountinfo")?;
    ensure!(
        !mounts.contains(&format!(" {}", agent.path("work/volumes").display())),
        "it has left"
    );
    ensure!(kept.exists());
    Ok(())
}

#[tokio::test]
async fn a_labelled_reservation_grows_a_volume_in_use_or_at_the_next_launch() -> anyhow::Result<()> {
    if !can_contain()? {
        return Ok(());
    }
    let master = FakeMaster::start().await?;
    let agent = AgentProcess::start_as(&master.address, &["--disk-isolation", "image"])?;
    master.registered(1).await?;
    master.lay_out(layout(1, &[("v", 4.0)], &[])).await?;
    let command = format!("touch data/kept; until [ -e data/go ]; do sleep 0.05; done; {FILL}");
    let launch = |id: &str| master.launch(with_volume(id, &command, volume("v", 4.0, Mode::Rw)));
    let size = async |task: &str| {
        let (task_id, volume_id) = (task.into(), "v".into());
        match master.request(&Request::GetVolumeSize { task_id, volume_id }).await? {
            Reply::VolumeSize { bytes, pending, .. } => Ok((bytes, pending)),
            other => anyhow::bail!("{other:?}"),
        }
    };
    let fill = async |task: &str| {
        let go = place(&agent, "v")?.join("go");
        fs::write(&go, "")?;
        master.update(task, TaskFinished).await?;
        fs::remove_file(go)?;
        anyhow::Ok(agent.output(task).await?.trim().parse::<u64>()?)
    };
    launch("first").await?;
    master.update("first", TaskRunning).await?;

    let mut addition = volume("v", 12.0, Mode::Rw);
    addition.disk = None;
    addition.reservations[0]
        .labels
        .get_or_insert_default()
        .labels
        .push(v1::Label {
            key: GROWS_VOLUME_LABEL.into(),
            value: Some("v".into()),
        });
    let mut reserved = layout(2, &[("v", 4.0)], &[]);
    reserved.resources.push(addition.clone());
    master.lay_out(reserved).await?;
    if can_grow_online() {
        assert_eq!(size("first").await?, (16 * MIB, None));
        assert_exact(fill("first").await?, 16 * MIB);
    } else {
        let pending = size("first").await?.1.context("growth is pending")?;
        ensure!(pending.ends_with("the agent lacks CAP_SYS_RESOURCE"), "{pending}");
        assert_exact(fill("first").await?, 4 * MIB);
    }

    launch("second").await?;
    master.update("second", TaskRunning).await?;
    let deadline = std::time::Instant::now() + crate::support::PATIENCE;
    while size("second").await? != (16 * MIB, None) {
        ensure!(std::time::Instant::now() < deadline, "growth stays pending");
    }
    assert_exact(fill("second").await?, 16 * MIB);

    master.launch(with_volume("twice", "true", addition)).await?;
    let refused = master.update("twice", TaskError).await?;
    ensure!(refused.message().contains("is part of a volume"), "{refused:?}");
    Ok(())
}

#[tokio::test]
#[ignore = "run by .ci/run agent"]
async fn where_no_kernel_keeps_it_a_task_beyond_its_volume_is_ended() -> anyhow::Result<()> {
    if !can_contain()? {
        return Ok(());
    }
    let master = FakeMaster::start().await?;
    let agent = AgentProcess::start_as(&master.address, &["--disk-isolation", "du"])?;
    master.registered(1).await?;
    master.lay_out(layout(1, &[("v", 2.0)], &[])).await?;
    let command = "dd if=/dev/zero of=data/big bs=65536 count=64; while :; do sleep 0.1; done";
    master
        .launch(with_volume("greedy", command, volume("v", 2.0, Mode::Rw)))
        .await?;
    let failed = master.update("greedy", TaskFailed).await?;
    ensure!(failed.reason() == Reason::ContainerLimitationDisk, "{failed:?}");
    let kept = place(&agent, "v")?.join("big");
    until("what it wrote is left", || kept.exists().then_some(())).await
}
