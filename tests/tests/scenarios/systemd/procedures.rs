//! The procedures of `docs/reference/cluster/manual-setup.md` and `docs/reference/cluster/backup.md`, with the Debian package on three hosts under systemd.

use anyhow::ensure;
use proffer_tests::require_isolation;
use proffer_tests::system::{self, Systems};

use super::doc;
use super::page::Page;

const HOSTS: [&str; 3] = ["n1", "n2", "n3"];

const DATABASE: &str = "{id: db, command: 'echo kept > data/file; exec sleep 1000', cpus: 0.1, mem: 32, \
                        volumes: [{persistent: {size: 16}, path: data}], update: {min_ready_seconds: 0}}";
const JOB: &str = "CREATE SOURCE numbers (n INT) WITH (connector = 'generator', rate = 10); \
                   CREATE SINK total WITH (connector = 'blackhole') AS SELECT COUNT(*) AS n FROM numbers;";
/// Finds files with secrets that are readable by group or others.
const EXPOSED: &str = "find /root /etc/proffer /var/backups -type f -perm /077 \
                       \\( -name '*.key' -o -name '*token' -o -name 's*.env' -o -name 'proffer-*' \\)";
const SERVICE_PIDS: &str = "pgrep --full '^(python3 -m http.server|sleep 1000)' || true";

#[test]
#[ignore = "run by .ci/run systemd"]
fn the_first_cluster_is_set_up_and_restored_as_documented() -> anyhow::Result<()> {
    require_isolation!();
    if let Some(missing) = system::missing() {
        proffer_skip::skip!("{missing}");
        return Ok(());
    }
    Systems::boot("procedures", &HOSTS)?.with_journals(|systems| {
        set_up(systems)?;
        let tasks = on_all(systems, SERVICE_PIDS)?;
        ensure!(tasks.lines().count() == 4, "the instances of web and db are {tasks}");
        let mut page = Page::parse(systems, &doc("reference/cluster/backup.md")?);
        return_to_a_backup(systems, &mut page)?;
        go_on_with_one_master(systems, &mut page)?;
        page.finish()?;
        ensure!(on_all(systems, SERVICE_PIDS)? == tasks, "instances were replaced");
        let exposed = on_all(systems, EXPOSED)?;
        ensure!(exposed.is_empty(), "others can read {exposed}");
        empty_work_directories(systems)
    })
}

fn set_up(systems: &Systems) -> anyhow::Result<()> {
    systems.start_ssh()?;
    systems.run("n1", &format!("cp {} .", systems.build_package()?))?;
    on_all(
        systems,
        "mkdir -p /mnt/shared /srv/proffer; mount --bind /mnt/shared /srv/proffer",
    )?;
    let mut page = Page::parse(systems, &doc("reference/cluster/manual-setup.md")?);
    page.run("From three empty machines")?;
    systems.run(
        "n1",
        &format!("echo \"{JOB}\" > job.sql; proffer stream run job.sql --detach"),
    )?;
    systems.run(
        "n1",
        &format!("echo \"{DATABASE}\" > db.yaml; proffer service run db.yaml --wait 60"),
    )?;
    wait_until_healthy(systems)
}

fn return_to_a_backup(systems: &Systems, page: &mut Page<'_>) -> anyhow::Result<()> {
    systems.run(
        "n1",
        "proffer access add anna > anna; proffer state put notes version old",
    )?;
    page.run("Take a backup")?;
    let as_anna = "PROFFER_CREDENTIAL=@anna proffer agents";
    systems.run("n1", "proffer access rm anna; proffer state put notes version new")?;
    ensure!(systems.run("n1", as_anna).is_err(), "a removed person has access");

    restore(systems, page)?;
    systems.run("n1", "test $(proffer state get notes version) = old")?;
    systems.run("n1", as_anna).map(drop)
}

fn go_on_with_one_master(systems: &Systems, page: &mut Page<'_>) -> anyhow::Result<()> {
    systems.run("n1", "proffer state put notes version last")?;
    for host in ["n2", "n3"] {
        systems.run(host, "systemctl stop proffer-master; rm -r /var/lib/proffer/master")?;
    }
    page.run("Continue with one master")?;
    restore(systems, page)?;
    systems
        .run("n1", "test $(proffer state get notes version) = last")
        .map(drop)
}

fn restore(systems: &Systems, page: &mut Page<'_>) -> anyhow::Result<()> {
    page.run("1. Stop")?;
    for scheduler in ["services", "streaming"] {
        let states = on_all(systems, &format!("systemctl is-active proffer-{scheduler} || true"))?;
        let running = states.lines().filter(|state| *state == "active").count();
        ensure!(running == 1, "{running} schedulers of {scheduler} run");
    }
    for step in ["2.", "3.", "4.", "5."] {
        page.run(step)?;
    }
    let directories = on_all(systems, "stat --dereference --format '%U %a' /var/lib/proffer/master")?;
    ensure!(directories == "proffer-master 700\n".repeat(3), "{directories}");
    wait_until_healthy(systems)
}

fn empty_work_directories(systems: &Systems) -> anyhow::Result<()> {
    let mut page = Page::parse(systems, &doc("reference/cluster/systemd.md")?);
    let id_of = |list: &str| systems.run("n1", &format!("proffer {list} | awk '/ n3[: ]/ {{ print $1 }}'"));
    let (master, agent) = (id_of("masters ls")?, id_of("agents")?);
    page.run("Of a master")?;
    // The outcome of the command is unknown if an election interrupts it, so the list decides.
    let master_id = master.trim();
    let add = format!("proffer masters add n3:5050 --replaces {master_id}");
    let is_replaced = format!("list=$(proffer masters ls) && ! grep {master_id} <<< \"$list\"");
    systems.until("n1", &format!("{add} || {{ {is_replaced}; }}"))?;
    page.run("Of an agent")?;
    systems.run("n1", &format!("proffer agents gone {agent}"))?;
    wait_for_machines(systems)?;
    ensure!(id_of("masters ls")? != master, "the master has its old state");
    ensure!(id_of("agents")? != agent, "the agent has its old state");
    Ok(())
}

fn wait_for_machines(systems: &Systems) -> anyhow::Result<()> {
    systems.until("n1", "proffer masters ls | tee /dev/stderr | grep -c voter | grep -x 3")?;
    systems.until("n1", "proffer agents | tee /dev/stderr | grep -cw active | grep -x 3")?;
    Ok(())
}

/// All machines are in the cluster, nginx serves, and the job writes new snapshots.
fn wait_until_healthy(systems: &Systems) -> anyhow::Result<()> {
    wait_for_machines(systems)?;
    systems.until("n1", "curl --fail --silent http://n1:8080/")?;
    systems.run("n1", "touch /run/now")?;
    systems.until("n1", "find /srv/proffer/streams -type f -newer /run/now | grep .")?;
    systems.until("n1", "proffer stream ls | tee /dev/stderr | grep -w running")?;
    Ok(())
}

fn on_all(systems: &Systems, script: &str) -> anyhow::Result<String> {
    HOSTS.iter().map(|host| systems.run(host, script)).collect()
}
