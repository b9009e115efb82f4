//! The procedures of `docs/reference/cluster/backup.md`: restore from a backup, and recover from a single surviving master.

mod drains;
mod lost_schedulers;

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use anyhow::ensure;
use proffer_proto::v1::TaskState;
use proffer_tests::{Cluster, DEADLINE, require_isolation, scheduler};

use crate::masters::command;
use crate::{proffer, shell, succeed, until};

/// Replaces a master's work directory with one restored from a backup. Returns the command's messages.
pub(crate) async fn restore(work: &Path, backup: &str) -> anyhow::Result<String> {
    let old = work.with_extension("old");
    std::fs::rename(work, &old)?;
    let (_, messages) = succeed(
        "",
        &["masters", "restore", backup, "--work-dir", &work.display().to_string()],
    )
    .await?;
    for (name, mode) in [(".", 0o700), ("log", 0o700), ("identity", 0o600)] {
        let found = work.join(name).metadata()?.permissions().mode() & 0o777;
        ensure!(found == mode, "{name} has mode {found:o}");
    }
    // Backups never contain the key.
    std::fs::copy(old.join("cluster.key"), work.join("cluster.key"))?;
    Ok(messages)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_a_running_master_is_restored_and_all_goes_on() -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder("backup").as_administrator().start().await?;
    let masters = cluster.masters().to_string();
    let [directory, agent] = [
        cluster.local().directory().join("saved").display().to_string(),
        cluster.local().agent_addresses()[0]
            .split(':')
            .next()
            .unwrap_or_default()
            .to_owned(),
    ];
    let mut framework = cluster.framework("backup").await?;
    let offer = framework.next_offer().await?;
    let task = framework.launch(offer, shell("sleep 1000")).await?;
    framework.wait_for(&task, TaskState::TaskRunning).await?;
    succeed(&masters, &["state", "put", "notes", "now", "before"]).await?;
    succeed(&masters, &["quota", "set", "bounded", "--disk-max=7"]).await?;

    let (said, _) = succeed(&masters, &["masters", "backup", &directory, "-o", "json"]).await?;
    let told: serde_json::Value = serde_json::from_str(&said)?;
    ensure!(told[0]["agents"] == 1 && told[0]["state_keys"] == 1, "{told}");

    // Only later changes are lost, and a later volume is adopted.
    succeed(&masters, &["state", "put", "notes", "now", "after"]).await?;
    let volume = ["--role", "db", "--size", "8"];
    succeed(&masters, &["reserve", &agent, "disk:64", "--role", "db"]).await?;
    succeed(
        &masters,
        &[&["volumes", "create", &agent, "younger"], &volume[..]].concat(),
    )
    .await?;
    let catalog = cluster.local().agent_work_directory(0).join("volume-catalog");
    until("the volume", async || Ok(catalog.exists())).await?;
    let work = cluster.local().directory().join("master/work");
    let occupied = proffer(
        "",
        &[
            "masters",
            "restore",
            &directory,
            "--work-dir",
            &work.display().to_string(),
        ],
    )
    .await?;
    ensure!(
        !occupied.status.success(),
        "a running master's directory was restored into"
    );
    cluster.master().kill();
    restore(&work, &directory).await?;
    cluster.master().restart()?;
    cluster.master().address(DEADLINE).await?;
    let (quotas, _) = succeed(&masters, &["quota", "ls"]).await?;
    ensure!(quotas.contains("disk_max:7"), "{quotas}");

    let framework = framework.fail_over().await?;
    framework
        .calls()
        .reconcile(vec![(task.task_id.clone(), Some(task.agent_id.clone()))])
        .await?;
    let is_back = async || {
        let tasks = cluster.operator().get_tasks().await?.tasks;
        Ok(tasks.iter().any(|known| known.task_id == task.task_id))
    };
    until("the agent with its task", is_back).await?;
    let (value, _) = succeed(&masters, &["state", "get", "notes", "now"]).await?;
    ensure!(value.trim_end() == "before", "{value}");
    let (volumes, _) = succeed(&masters, &["volumes", "ls"]).await?;
    ensure!(volumes.contains("younger"), "{volumes}");
    // The agent has seen newer volume layouts, but must still apply this one.
    succeed(&masters, &["reserve", &agent, "disk:64", "--role", "db"]).await?;
    succeed(&masters, &[&["volumes", "create", &agent, "new"], &volume[..]].concat()).await?;
    let made = cluster.local().agent_work_directory(0).join("volumes");
    until("the new volume", async || {
        Ok(walk(&made).iter().any(|name| name == "new"))
    })
    .await?;
    cluster.stop().await
}

/// A backup names the schedulers that were active at the time. Schedulers that started later must also rewrite the lost
/// state.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run master"]
async fn schedulers_that_started_after_the_backup_write_again_what_was_lost() -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder("lost").as_administrator().start().await?;
    let masters = cluster.masters().to_string();
    let directory = cluster.local().directory().to_owned();
    let file = |name: &str, text: &str| {
        let path = directory.join(name);
        std::fs::write(&path, text).map(|()| path.display().to_string())
    };
    let service = |id: &str| {
        format!("{{id: {id}, command: exec sleep 1000, cpus: 0.1, mem: 32, update: {{min_ready_seconds: 0}}}}")
    };
    let (early, late) = (
        file("early.yaml", &service("early"))?,
        file("late.yaml", &service("late"))?,
    );
    let job = file(
        "job.sql",
        "CREATE SOURCE numbers (n BIGINT) WITH (connector = 'generator', kind = 'sequence', rate = 10);
         CREATE SINK nowhere WITH (connector = 'blackhole') AS SELECT n FROM numbers;",
    )?;
    let store = directory.join("streams").display().to_string();
    let mut schedulers = Vec::new();
    for (name, more) in [("services", &[][..]), ("streaming", &["--store", &store])] {
        let mut spec = scheduler::spec(&mut cluster, &masters, name, &[&[name], more].concat());
        spec.environment.clear();
        schedulers.push(scheduler::start(spec).await?.0);
    }
    let run = async |args: &[&str]| {
        until("a scheduler that answers", async || {
            Ok(proffer(&masters, args).await?.status.success())
        })
        .await
    };
    run(&["service", "run", &early, "--wait", "30"]).await?;
    run(&["stream", "ls"]).await?;
    let backup = directory.join("saved").display().to_string();
    succeed(&masters, &["masters", "backup", &backup]).await?;
    for scheduler in &mut schedulers {
        scheduler.kill();
        scheduler.restart()?;
        scheduler.address(DEADLINE).await?;
    }
    run(&["service", "run", &late, "--wait", "30"]).await?;
    run(&["stream", "run", &job, "--detach"]).await?;

    let work = directory.join("master/work");
    cluster.master().kill();
    restore(&work, &backup).await?;
    cluster.master().restart()?;
    cluster.master().address(DEADLINE).await?;
    for (namespace, key) in [
        ("services/services", "service/late"),
        ("streaming/streaming", "job/job"),
    ] {
        until(key, async || {
            let kept = proffer(&masters, &["state", "get", namespace, key]).await?;
            Ok(kept.status.success())
        })
        .await?;
    }
    // The next scheduler finds it in the store.
    for scheduler in &mut schedulers {
        scheduler.kill();
        scheduler.restart()?;
        scheduler.address(DEADLINE).await?;
    }
    for id in ["early", "late"] {
        until(&format!("the instance of {id}"), async || {
            let shown = proffer(&masters, &["service", "show", id, "-o", "json"]).await?;
            let shown: serde_json::Value = serde_json::from_slice(&shown.stdout).unwrap_or_default();
            Ok(shown.to_string().contains("\"running\""))
        })
        .await?;
    }
    run(&["stream", "show", "job"]).await?;
    for scheduler in &mut schedulers {
        scheduler.kill();
    }
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn daily_backups_can_be_restored_and_status_reports_their_failure() -> anyhow::Result<()> {
    let root = tempfile::tempdir()?;
    let backups = root.path().join("backups");
    std::fs::write(&backups, "a file in place of the directory")?;
    let builder = Cluster::builder("daily_backups").as_administrator().agents(0);
    let mut cluster = builder
        .master_arg(format!("--backup-dir={}", backups.display()))
        .start()
        .await?;
    let masters = cluster.addresses();
    until("the finding", async || {
        let status = proffer(&masters, &["status", "--strict"]).await?;
        Ok(!status.status.success() && String::from_utf8_lossy(&status.stdout).contains("There is no backup"))
    })
    .await?;

    succeed(&masters, &["state", "put", "notes", "key", "kept"]).await?;
    std::fs::remove_file(&backups)?;
    cluster.restart_master().await?;
    let is_backup = |name: &String| name.ends_with(".backup");
    until("a backup", async || Ok(walk(&backups).iter().any(is_backup))).await?;
    succeed(&masters, &["status", "--strict"]).await?;

    cluster.master().kill();
    let file = backups.join(&walk(&backups)[0]);
    ensure!(file.metadata()?.permissions().mode() & 0o777 == 0o600);
    restore(
        &cluster.local().directory().join("master/work"),
        &file.display().to_string(),
    )
    .await?;
    cluster.restart_master().await?;
    let (value, _) = succeed(&masters, &["state", "get", "notes", "key"]).await?;
    ensure!(value.trim_end() == "kept", "{value}");
    cluster.stop().await
}

/// The names of all files under a directory.
fn walk(directory: &Path) -> Vec<String> {
    let mut names = Vec::new();
    for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
        names.push(entry.file_name().to_string_lossy().into_owned());
        names.extend(walk(&entry.path()));
    }
    names
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run master"]
async fn a_cluster_goes_on_from_one_master_of_three() -> anyhow::Result<()> {
    let mut cluster = Cluster::builder("survivor")
        .as_administrator()
        .masters(3)
        .agents(0)
        .start()
        .await?;
    let masters = cluster.masters().to_string();
    for number in 0..20 {
        succeed(&masters, &["state", "put", "notes", &number.to_string(), "kept"]).await?;
    }
    cluster.caught_up().await?;
    let leader = cluster.leader().await?;
    let left = (leader + 1) % 3;
    for master in 0..3 {
        cluster.local().kill_master(master);
    }
    let directory = cluster.local().directory().to_owned();
    let name = |master| {
        if master == 0 {
            "master".to_owned()
        } else {
            format!("master-{master}")
        }
    };
    let work = directory.join(name(left)).join("work");
    let backup = directory.join("saved").display().to_string();
    let from = ["masters", "backup", "--work-dir", &work.display().to_string(), &backup];
    succeed(&masters, &from).await?;
    restore(&work, &backup).await?;
    cluster.local().restart_master(left).await?;
    let address = cluster.local().master_addresses()[left].clone();
    for number in 0..20 {
        let (value, _) = succeed(&address, &["state", "get", "notes", &number.to_string()]).await?;
        ensure!(value.trim_end() == "kept", "{number}: {value}");
    }

    // The other masters join with empty disks.
    for master in (0..3).filter(|master| *master != left) {
        let old = directory.join(name(master)).join("work");
        std::fs::remove_dir_all(&old)?;
        std::fs::create_dir(&old)?;
        std::fs::copy(work.join("cluster.key"), old.join("cluster.key"))?;
        let spec = cluster.local().master_at(master).spec_mut();
        spec.args.retain(|arg| !arg.starts_with("--peers="));
        spec.args.push(format!("--join={address}"));
        cluster.local().restart_master(master).await?;
        let joined = cluster.local().master_addresses()[master].clone();
        until("the newcomer", async || {
            let group = proffer_tests::cluster::group_at(&address).await?;
            Ok(group.masters.iter().any(|master| master.address == joined))
        })
        .await?;
        command(&address, &["add", &joined]).await?;
    }
    let killed = cluster.kill_leader().await?;
    let (value, _) = succeed(&masters, &["state", "get", "notes", "7"]).await?;
    ensure!(value.trim_end() == "kept", "{value}");
    cluster.local().restart_master(killed).await?;
    cluster.stop().await
}
