//! `docs/guides/install-a-cluster.md` and the procedures of `docs/reference/cluster/setup.md`, under systemd.

use std::cell::RefCell;
use std::path::Path;

use anyhow::ensure;
use proffer_tests::require_isolation;
use proffer_tests::system::{self, Systems};

use super::doc;
use super::page::{Page, Shell};

const GUIDE: &str = "guides/install-a-cluster.md";
const HOSTS: [&str; 4] = ["n1", "n2", "n3", "n4"];
const SURVIVORS: [&str; 3] = ["n2", "n3", "n4"];
const UNITS: &str = "proffer-{master,agent,services,jobs,streaming}";

/// Runs a service, a batch job that resolves its name, and a streaming job. `NAME` names them.
pub(super) const RUN_WORKLOADS: &str = r#"
echo "{id: $NAME, command: exec sleep 1000, cpus: 0.1, mem: 32, ports: [{name: http}], update: {min_ready_seconds: 0}}" > service.yaml
proffer service run service.yaml --wait 60
proffer job run --cpus 0.1 --wait=60 -- sh -c "for try in \$(seq 50); do getent hosts $NAME.services.proffer && exit; sleep 1; done; false"
echo "CREATE SOURCE numbers (n INT) WITH (connector = 'generator', rate = 10);
      CREATE SINK total WITH (connector = 'blackhole') AS SELECT COUNT(*) AS n FROM numbers;" > $NAME.sql
proffer stream run $NAME.sql --cpus 0.1 --detach
proffer stream wait $NAME"#;

/// An operator who pastes the tokens that `proffer init` has printed last.
struct Operator<'a> {
    systems: &'a Systems,
    variables: RefCell<String>,
}

impl Shell for Operator<'_> {
    fn run(&self, host: &str, script: &str) -> anyhow::Result<String> {
        let mut variables = self.variables.borrow_mut();
        let output = self.systems.run(host, &format!("{variables}{script}"))?;
        for (name, prefix) in [("SERVER_TOKEN", "pfr_master_"), ("AGENT_TOKEN", "pfr_agent_")] {
            if let Some(token) = output.split_whitespace().find(|word| word.starts_with(prefix)) {
                variables.push_str(&format!("{name}={token}\n"));
            }
        }
        Ok(output)
    }

    fn until(&self, _: &str, script: &str) -> anyhow::Result<String> {
        anyhow::bail!("these commands must succeed at their first attempt: {script}")
    }
}

#[test]
fn the_guide_has_400_words_and_two_commands_for_each_machine() -> anyhow::Result<()> {
    let guide = doc(GUIDE)?;
    let words = guide.split_whitespace().count();
    ensure!(words <= 400, "{words} words");
    for host in HOSTS {
        let blocks = guide
            .split("```")
            .filter_map(|block| block.strip_prefix("sh\n")?.split_once('\n'));
        let own = blocks.filter(|(hosts, _)| hosts.contains(host));
        let commands: Vec<&str> = own
            .flat_map(|(_, script)| script.split_terminator(['\n', ';', '&', '|', '>']))
            .collect();
        ensure!(commands.len() == 2, "{host}: {commands:?}");
    }
    Ok(())
}

#[test]
#[ignore = "run by .ci/run systemd"]
fn the_guide_works_on_debian_12() -> anyhow::Result<()> {
    follow("guide-12", Path::new("/"))
}

#[test]
#[ignore = "run by .ci/run systemd"]
fn the_guide_works_on_debian_13() -> anyhow::Result<()> {
    follow("guide-13", &system::debian_13())
}

fn follow(name: &str, root: &Path) -> anyhow::Result<()> {
    require_isolation!();
    if let Some(missing) = system::missing_for(root) {
        proffer_skip::skip!("{missing}");
        return Ok(());
    }
    Systems::boot_from(root, name, &HOSTS)?.with_journals(|systems| {
        let package = systems.build_package()?;
        for host in HOSTS {
            systems.mount_disk(host)?;
            systems.run(host, &format!("ln -s {package} ."))?;
        }
        let operator = Operator {
            systems,
            variables: RefCell::default(),
        };
        let mut guide = Page::parse(&operator, &doc(GUIDE)?);
        guide.run("Install a cluster")?;
        check_first_cluster(systems)?;

        systems.power_off("n1")?;
        let mut reference = Page::parse(&operator, &doc("reference/cluster/setup.md")?);
        systems.until("n2", "proffer masters ls | grep -E 'n[23]:5050 +voter +yes'")?;
        reference.run("Replace a server")?;
        restart_everything(systems)?;
        systems.run("n4", &format!("NAME=second{RUN_WORKLOADS}"))?;

        restore(systems, &mut reference)?;
        systems.run("n3", &format!("NAME=third{RUN_WORKLOADS}"))?;
        reference.finish()
    })
}

fn check_first_cluster(systems: &Systems) -> anyhow::Result<()> {
    systems.run("n3", "test $(proffer masters ls | grep -c voter) = 3")?;
    systems.run("n3", "test $(proffer agents | grep -cw active) = 4")?;
    systems.until("n3", "proffer status --strict")?;
    systems.run("n4", "proffer agents --master n1 && exit 1; test $? = 5")?;
    for host in ["n1", "n2", "n3"] {
        let owner = systems.run(host, "stat --format '%U %a' /var/lib/proffer/master/cluster.key")?;
        ensure!(owner == "proffer-master 600\n", "{host}: {owner}");
        systems.until(host, "ls /var/lib/proffer/backups/*.backup")?;
    }
    systems.run("n1", &format!("NAME=first{RUN_WORKLOADS}"))?;
    // Its state may be on the machine that is lost next.
    systems.run("n1", "proffer stream cancel first").map(drop)
}

fn restart_everything(systems: &Systems) -> anyhow::Result<()> {
    on_survivors(systems, &format!("systemctl stop {UNITS}"))?;
    // As at a boot, only enabled units start.
    on_survivors(
        systems,
        "cd /etc/systemd/system/multi-user.target.wants; systemctl start proffer-*",
    )?;
    wait_until_healthy(systems)
}

fn restore(systems: &Systems, reference: &mut Page<'_>) -> anyhow::Result<()> {
    let instances = || on_survivors(systems, "pgrep --full '^sleep 1000' || true");
    systems.run(
        "n2",
        "proffer state put notes version old; proffer masters backup proffer.backup",
    )?;
    systems.run("n2", "proffer state put notes version new")?;
    let before = instances()?;
    ensure!(before.lines().count() == 2, "the instances are {before}");

    reference.run("Restore a cluster")?;
    wait_until_healthy(systems)?;
    systems.run(
        "n4",
        "test $(proffer state get notes version) = old; proffer stream wait second",
    )?;
    ensure!(instances()? == before, "instances were replaced");
    Ok(())
}

fn wait_until_healthy(systems: &Systems) -> anyhow::Result<()> {
    systems.until("n2", "proffer masters ls | tee /dev/stderr | grep -c voter | grep -x 3")?;
    systems.until("n2", "proffer agents | tee /dev/stderr | grep -cw active | grep -x 3")?;
    systems.until(
        "n2",
        "proffer service wait first; proffer job ls; proffer stream ls; proffer status",
    )?;
    Ok(())
}

fn on_survivors(systems: &Systems, script: &str) -> anyhow::Result<String> {
    SURVIVORS.iter().map(|host| systems.run(host, script)).collect()
}
