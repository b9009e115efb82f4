//! Installs the Debian package on a systemd host, runs a cluster, and upgrades and purges the package. Runs the OCI
//! image with podman.

use anyhow::{Context as _, ensure};
use proffer_tests::cluster::released;
use proffer_tests::images::{ImageRegistry, has};
use proffer_tests::system::{self, Systems};
use proffer_tests::{Cluster, credential, require_isolation};

const HOST: &str = "host";
const SERVICE: &str = "{id: web, command: exec sleep 1000, instances: 1, cpus: 0.1, mem: 32, user: nobody}";
const TASK: &str = "pgrep --full '^sleep 1000'";
/// Root on the master's machine is the administrator.
const GIVE_TOKENS: &str = r#"umask 077
proffer access join --token > /etc/proffer/join-token
echo 'join_token = "@/etc/proffer/join-token"' >> /etc/proffer/agent.toml
for scheduler in services streaming; do
    echo "PROFFER_CREDENTIAL=$(proffer access add $scheduler --role all --user nobody)" > /etc/proffer/$scheduler.env
done"#;
/// The last release has dynamic users, and no unit for tasks. Without `blkio`, systemd would
/// delete the agent's empty cgroup on a hybrid host.
const AS_RELEASED: &str =
    "sed -i '/^Requires=/d; /^Delegate=/a Delegate=blkio' /lib/systemd/system/proffer-agent.service
sed -i '/^Requires=/d; s/^User=.*/DynamicUser=yes/; s: proffer/backups::' /lib/systemd/system/proffer-master.service
systemctl daemon-reload";
/// Cleans `/var/tmp` as systemd's own configuration does, but without waiting 30 days.
const CLEAN_UP: &str = "mkdir -p /var/tmp/{proffer-streams,other}; touch /var/tmp/{proffer-streams,other}/file
echo 'q /var/tmp 1777 root root 0' > /etc/tmpfiles.d/tmp.conf
systemd-tmpfiles --clean --prefix /var/tmp
test -e /var/tmp/proffer-streams/file -a ! -e /var/tmp/other/file";
/// Lists Proffer's files in the system directories.
const FILES: &str = "find /etc /lib /run /usr /var/lib -xdev -name '*proffer*' -not -path '/usr/src/*' \
                     -not -path '/run/systemd/*' | sort";

#[test]
#[ignore = "run by .ci/run systemd"]
fn the_package_makes_a_cluster_and_leaves_nothing_when_purged() -> anyhow::Result<()> {
    require_isolation!();
    if let Some(missing) = system::missing() {
        proffer_skip::skip!("{missing}");
        return Ok(());
    }
    Systems::boot("package", &[HOST])?.with_journals(|systems| {
        let run = |script: &str| systems.run(HOST, script);
        let install = format!("dpkg --install {}", systems.build_package()?);
        let before = run(FILES)?;
        run(&install)?;
        run("test -s /usr/share/proffer/monitoring/alerts.yml")?;
        run(CLEAN_UP)?;
        start_as_released(systems)?;
        upgrade(systems, &install)?;
        run(&system::script("check-tasks-unit")?)?;

        // The manual's commands add only what is missing, so they can be repeated.
        let issue_tokens = manual_block("for scheduler in")?;
        run(issue_tokens)?;
        let settings = run("cat /etc/proffer/*")?;
        run(issue_tokens)?;
        assert_eq!(run("cat /etc/proffer/*")?, settings);
        systems.until(HOST, "proffer job ls")?;
        run("proffer job run --cpus 0.1 --wait -- true; pgrep --uid proffer-jobs proffer")?;

        run("proffer service scale web 1")?;
        systems.until(HOST, TASK)?;
        run("dpkg --remove proffer")?;
        assert_eq!(run("pgrep --exact 'sleep|proffer' || true")?, "", "still running");
        run("grep '# mine' /etc/proffer/agent.toml; test -e /var/lib/proffer/agent/journal")?;
        run("test -d /var/lib/proffer/master/log")?;

        run("mkdir /var/lib/proffer/disk; mount -t tmpfs disk /var/lib/proffer/disk")?;
        ensure!(run("dpkg --purge proffer 2>&1")?.contains("unmounted /var/lib/proffer/disk"));
        assert_eq!(run(FILES)?, before);
        Ok(())
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run systemd"]
async fn the_image_can_be_pushed_and_its_client_reaches_a_cluster() -> anyhow::Result<()> {
    require_isolation!();
    if !has(&["podman", "runc", "strip"]) {
        return Ok(());
    }
    let registry = ImageRegistry::open()?;
    let archive = format!("oci-archive:{}", system::package("image", &registry.path(""))?);
    let image = format!("{}/proffer:1", registry.registry_address);
    let destination = format!("docker://{image}");
    registry.tool("skopeo", &["copy", "--dest-tls-verify=false", &archive, &destination])?;

    let mut cluster = Cluster::builder("image").start().await?;
    let masters = cluster.masters().to_string();
    let token = format!(
        "--env=PROFFER_CREDENTIAL={}",
        credential::token(&masters).context("no token")?
    );
    let command = ["run", "--master", &masters, "--cpus", "0.1", "--", "echo", "hello"];
    assert_eq!(registry.podman(&image, &[&token], &command)?, "hello\n");
    cluster.stop().await
}

/// Returns the commands on the page about the manual set-up that contain `text`.
fn manual_block(text: &str) -> anyhow::Result<&'static str> {
    let blocks = include_str!("../../../docs/reference/cluster/manual-setup.md").split("```");
    let mut blocks = blocks.filter_map(|block| block.strip_prefix("sh\n"));
    blocks.find(|block| block.contains(text)).context("no such commands")
}

/// Starts all units and a service. The program is that of the last release if `PROFFER_RELEASED` names one.
fn start_as_released(systems: &Systems) -> anyhow::Result<()> {
    let run = |script: &str| systems.run(HOST, script);
    let states = run("systemctl is-active proffer-{master,agent,tasks} || true")?;
    ensure!(
        states == "inactive\n".repeat(3),
        "it starts before it is set up: {states}"
    );
    run(AS_RELEASED)?;
    if let Some(program) = released() {
        std::fs::copy(program, systems.directory().join("released"))?;
        run("cp /mnt/released /usr/bin/proffer")?;
    }
    run("systemctl enable --now proffer-master")?;
    systems.until(HOST, "proffer masters ls")?;
    run(GIVE_TOKENS)?;
    run("systemctl enable --now proffer-agent proffer-services proffer-streaming")?;
    let users = run("ps -C proffer -o user:32=,args= | sort")?;
    assert_eq!(
        users.split_whitespace().collect::<Vec<_>>().join(" "),
        "proffer-master /usr/bin/proffer master proffer-services /usr/bin/proffer services \
         proffer-streaming /usr/bin/proffer streaming root /usr/bin/proffer agent"
    );
    systems.until(HOST, "proffer service ls")?;
    run(&format!("echo '{SERVICE}' > web.yaml; proffer service run web.yaml"))?;
    systems
        .until(HOST, &format!("grep '^0::/proffer/' /proc/$({TASK})/cgroup"))
        .map(drop)
}

/// Reinstalling the same version also counts as an upgrade.
fn upgrade(systems: &Systems, install: &str) -> anyhow::Result<()> {
    let run = |script: &str| systems.run(HOST, script);
    let agent = "systemctl show --property MainPID proffer-agent";
    let (old_agent, task) = (run(agent)?, run(TASK)?);
    run("echo '# mine' >> /etc/proffer/agent.toml")?;
    run(install)?;
    assert_ne!(run(agent)?, old_agent, "the agent is the old one");
    // The new agent finds the task's cgroups: it enters them, and later removes them.
    let id = "$(proffer tasks | awk '/web.*RUNNING/ { print $1 }')";
    systems.until(HOST, &format!("proffer exec {id} -- true"))?;
    assert_eq!(run(TASK)?, task, "the task outlives the upgrade");
    systems.until(HOST, "proffer service scale web 0")?;
    systems.until(
        HOST,
        "test -z \"$(find /sys/fs/cgroup -path '*/proffer/agent-*/*' -type d)\"",
    )?;
    // Its first start without tasks changes to the unit of tasks.
    run("systemctl restart proffer-agent").map(drop)
}
