//! `proffer init` and `proffer join` beyond the guide: other installations, refusals and their remedies, and
//! interruptions.

use std::path::Path;

use anyhow::{Context as _, ensure};
use proffer_tests::require_isolation;
use proffer_tests::system::{self, Systems};

use super::guide::RUN_WORKLOADS;
use super::unit;

const AS_WITH_CARGO: &str = "install -D -t .cargo/bin /mnt/proffer; chmod 700 .";
/// Changes if a setting or a credential is rewritten, or a program restarts.
const FINGERPRINT: &str = "stat -c '%n %i %y' /etc/proffer/* /var/lib/proffer/*/{credential,cluster.key}
    systemctl show --property MainPID proffer-{master,agent,services,jobs,streaming}";

fn with_systems(
    root: &Path,
    name: &str,
    hosts: &[&str],
    test: fn(&Systems) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    require_isolation!();
    if let Some(missing) = system::missing_for(root) {
        proffer_skip::skip!("{missing}");
        return Ok(());
    }
    Systems::boot_from(root, name, hosts)?.with_journals(test)
}

/// Runs a command that must fail with this code and this text. Returns its output.
fn refused(systems: &Systems, host: &str, command: &str, code: u8, text: &str) -> anyhow::Result<String> {
    let output = systems.run(host, &format!("{command} 2>&1 && exit 1; test $? = {code}"))?;
    ensure!(output.contains(text), "{command}: {output}");
    Ok(output)
}

#[test]
#[ignore = "run by .ci/run systemd"]
fn a_set_up_can_be_repeated_and_overwrites_nothing() -> anyhow::Result<()> {
    with_systems(Path::new("/"), "setup", &["n1", "n2"], |systems| {
        systems.run("n2", &format!("dpkg --install {}", systems.build_package()?))?;
        systems.run("n1", AS_WITH_CARGO)?;
        follow_the_remedies_of_the_checks(systems)?;
        interrupt(
            systems,
            "n1",
            "proffer init --advertise $(hostname -I | cut -d ' ' -f 1)",
        )?;

        systems.run("n1", "echo 'log_level = \"info\"' >> /etc/proffer/agent.toml")?;
        let before = systems.run("n1", FINGERPRINT)?;
        systems.run(
            "n1",
            "proffer init > printed; for kind in agent master; do grep -o pfr_$kind.* printed > /mnt/$kind; done",
        )?;
        assert_eq!(systems.run("n1", FINGERPRINT)?, before);

        refuse_bad_tokens(systems)?;
        join_with_an_edited_file(systems)?;
        // The scheduler and the only active agent have the program at different paths.
        systems.run("n1", "proffer agents deactivate $(cat /etc/proffer/host)")?;
        systems.run("n1", &format!("NAME=mixed{RUN_WORKLOADS}"))?;

        interrupt(systems, "n2", "proffer join n1 --server --token @/mnt/master")?;
        systems.run("n2", "test $(proffer masters ls | grep -c voter) = 2")?;
        systems.run("n2", "proffer init; grep ^join /etc/proffer/master.toml")?;

        systems.run("n1", "proffer access renew jobs --grace 0; proffer init")?;
        systems.run(
            "n1",
            "PROFFER_CREDENTIAL=@/var/lib/proffer/jobs/credential proffer whoami",
        )?;
        systems.run("n1", "proffer masters backup backup")?;
        let restore = "proffer init --restore backup --key /var/lib/proffer/master/cluster.key";
        refused(systems, "n1", restore, 5, "has the state of a master").map(drop)
    })
}

fn follow_the_remedies_of_the_checks(systems: &Systems) -> anyhow::Result<()> {
    let run = |script: &str| systems.run("n1", script);
    run("sed -i 's/.* n1$/127.0.1.1 n1/' /etc/hosts; mkdir /var/lib/proffer; mount -t tmpfs disk /var/lib/proffer")?;
    run("systemd-run --unit other systemd-socket-activate --listen 0.0.0.0:8090 true")?;
    systems.until("n1", "ss -lnt | grep :8090")?;
    let report = refused(systems, "n1", "proffer init", 6, "disk: /var/lib/proffer is on tmpfs")?;
    ensure!(report.contains("names: n1 does not resolve"), "{report}");
    ensure!(run(quoted(&report, "ss ")?)?.contains("systemd-socket"));
    run("systemctl stop other; umount /var/lib/proffer")?;

    systems.mount_disk("n1")?;
    run("chmod 700 /var/lib/proffer")?;
    let dry_run = "proffer init --dry-run --skip-check names";
    run(quoted(&refused(systems, "n1", dry_run, 6, "disk: ")?, "chmod ")?)?;
    let steps = run(dry_run)?;
    ensure!(
        steps.contains("write /etc/proffer/master.toml\n    listen = "),
        "{steps}"
    );
    run("test ! -e /etc/proffer -a ! -e /usr/local/bin/proffer -a -z \"$(ls /var/lib/proffer)\"").map(drop)
}

/// Returns the command in a message that begins with `start`.
fn quoted<'a>(message: &'a str, start: &str) -> anyhow::Result<&'a str> {
    let command = message.split('`').find(|part| part.starts_with(start));
    command.with_context(|| format!("no `{start}` in {message}"))
}

/// Kills a command at ever later steps, and then lets it finish.
fn interrupt(systems: &Systems, host: &str, command: &str) -> anyhow::Result<()> {
    let script = format!(
        "umask 077
        for step in reload 'start proffer-master' voter 'start proffer-agent' services/credential 'start proffer-jobs'; do
            rm -f progress; mkfifo progress
            {command} 2> progress &
            grep --max-count 1 \"$step\" progress
            kill -KILL $! || true; wait
        done
        {command}"
    );
    systems.run(host, &script).map(drop)
}

fn refuse_bad_tokens(systems: &Systems) -> anyhow::Result<()> {
    systems.run(
        "n1",
        "proffer access key > key; proffer access join --key key --token > /mnt/foreign",
    )?;
    systems.run("n1", "proffer access join --ttl 1ms --token > /mnt/expired")?;
    for (arguments, code, text) in [
        ("n1 --server --token @/mnt/agent", 5, "cannot add a server"),
        ("n1 --token @/mnt/master", 5, "needs --server"),
        ("n1 --token @/mnt/foreign", 5, "not a master of the token's cluster"),
        ("n1 --token @/mnt/expired", 5, "has expired"),
        ("n1:5051 --token @/mnt/agent", 5, "5050 by default"),
        ("n1 --token /mnt/agent", 2, "--token @/mnt/agent"),
        ("n1 --token -", 2, "empty"),
        ("n1:5999 --token @/mnt/agent", 3, "failed to reach"),
    ] {
        refused(systems, "n2", &format!("proffer join {arguments}"), code, text)?;
    }
    systems.run("n2", "test ! -e /etc/proffer/host")?;
    refused(systems, "n1", "proffer join n2 --token @/mnt/foreign", 5, "another key").map(drop)
}

fn join_with_an_edited_file(systems: &Systems) -> anyhow::Result<()> {
    let join = "proffer join n1 --token - < /mnt/agent";
    systems.mount_disk("n2")?;
    systems.run("n2", "echo 'attributes = \"rack:r7\"' > /etc/proffer/agent.toml")?;
    let message = refused(systems, "n2", join, 5, "was edited")?;
    let (_, settings) = message.split_once('\n').context("no settings")?;
    systems.run("n2", &format!("echo '{settings}' >> /etc/proffer/agent.toml; {join}"))?;
    systems.run("n1", "proffer agents -o json | grep r7")?;
    refused(systems, "n2", "proffer init", 5, "cannot found").map(drop)
}

#[test]
#[ignore = "run by .ci/run systemd"]
fn hosts_with_only_ipv6_join_from_the_tarball_and_without_systemd() -> anyhow::Result<()> {
    with_systems(Path::new("/"), "ipv6", &["n1", "n2", "n3"], |systems| {
        let tarball = system::package("tarball", systems.directory())?;
        for number in 1..=3 {
            let script = format!(
                "ip -4 address flush dev eth0; ip address add fd66::{number}/64 dev eth0 nodad
                sed -i -E 's/.* n(.)$/fd66::\\1 n\\1/' /etc/hosts
                tar -xzf /mnt/{tarball} -C /usr/local --strip-components 1 --keep-directory-symlink --no-overwrite-dir"
            );
            systems.run(&format!("n{number}"), &script)?;
        }
        let printed = systems.run("n1", "proffer init")?;
        let join = printed
            .lines()
            .find(|line| line.contains("--server"))
            .context("no join command")?;
        systems.run("n2", &format!("{join} --advertise fd66::2"))?;

        // Commands take this directory as the sign of systemd.
        systems.run("n3", "mv /run/systemd/system /run/systemd/hidden")?;
        let start = |line: &str| systems.run("n3", &format!("setsid env {line} >> log 2>&1 &")).map(drop);
        let first = systems.run("n3", join)?;
        start(commands_to_start(&first).next().context("no command")?)?;
        let second = systems.until("n3", quoted(&first, "proffer init")?)?;
        ensure!(commands_to_start(&second).count() == 4, "{second}");
        commands_to_start(&second).try_for_each(start)?;
        systems.until("n3", &format!("{join} | grep 'has joined as a server'"))?;

        // The first master loses its directory, and returns under its old address.
        systems.run("n1", "systemctl stop proffer-master; rm -r /var/lib/proffer/master")?;
        refused(systems, "n1", "proffer init", 5, "cannot found")?;
        systems.run("n1", &join.replace(" n1:", " n3:"))?;
        systems.run("n1", "test $(proffer masters ls | grep -c :5050) = 3")?;
        systems.run("n1", &format!("NAME=six{RUN_WORKLOADS}")).map(drop)
    })
}

fn commands_to_start(output: &str) -> impl Iterator<Item = &str> {
    output.lines().filter_map(|line| line.strip_prefix("  start: "))
}

#[test]
#[ignore = "run by .ci/run systemd"]
fn the_data_of_a_dynamic_user_survives_the_upgrade() -> anyhow::Result<()> {
    with_systems(
        &system::debian_13(),
        "dynamic",
        &["plain", "outer", "inner"],
        |systems| {
            let package = systems.build_package()?;
            let released = unit("master")?
                .replace("User=proffer-master", "DynamicUser=yes")
                .replace("Requires=", "#")
                .replace(" proffer/backups", "")
                .replace("/usr/local", "/usr");
            std::fs::write(systems.directory().join("proffer-master.service"), released)?;

            for (host, disk) in [
                ("plain", "/var/lib"),
                ("outer", "/var/lib/proffer"),
                ("inner", "/var/lib/private/proffer/master"),
            ] {
                let run = |script: &str| systems.run(host, script);
                // As with the tarball, no script creates the users.
                run(&format!("dpkg --unpack {package}; touch /etc/proffer/master.toml"))?;
                run(&format!(
                    "mkdir -p /mnt/{host}.disk {disk}; mount --bind /mnt/{host}.disk {disk}"
                ))?;
                run(
                    "cp /mnt/proffer-master.service /etc/systemd/system; systemctl daemon-reload; systemctl start proffer-master",
                )?;
                systems.until(
                    host,
                    "test -L /var/lib/proffer/master; proffer state put notes data kept",
                )?;
                refused(systems, host, "proffer init", 5, "set up by hand")?;

                run("rm /etc/systemd/system/proffer-master.service; systemctl daemon-reload")?;
                for _ in 0..2 {
                    run("systemctl restart proffer-master")?;
                    systems.until(host, "test $(proffer state get notes data) = kept")?;
                    assert_eq!(
                        run("stat --format %U /var/lib/proffer/master/cluster.key")?,
                        "proffer-master\n"
                    );
                }
            }
            Ok(())
        },
    )
}
