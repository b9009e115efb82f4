//! The units of the agent and its tasks on a kernel with only cgroup v2. `package` has the same check with this machine's cgroups.

use std::path::PathBuf;

use anyhow::Context as _;
use proffer_tests::cluster::built;
use proffer_tests::system;
use proffer_tests::vm::{self, Machine};

use super::{BINARY, unit};

#[test]
#[ignore = "run by .ci/run long"]
fn tasks_survive_the_agent_on_pure_cgroup_v2() -> anyhow::Result<()> {
    if let Some(reason) = vm::missing() {
        proffer_skip::skip!("{reason}");
        return Ok(());
    }
    let this = std::env::current_exe()?;
    let kernel = vm::kernel(this.ancestors().nth(3).context("the test binary is below `target`")?)?;
    let file = |name: &str, text: &str| format!("cat > {name} <<'END_OF_FILE'\n{text}\nEND_OF_FILE\n");
    let mut script = String::new();
    for name in ["agent", "tasks"] {
        script += &file(
            &format!("proffer-{name}.service"),
            &unit(name)?.replace(BINARY, "/bin/proffer"),
        );
    }
    for name in ["check-tasks-unit", "in-vm"] {
        script += &file(name, &system::script(name)?);
    }
    let machine = Machine {
        directory: PathBuf::from(format!("/var/tmp/proffer-vm-systemd-{}", std::process::id())),
        files: vec![(built("proffer-under-test")?, "proffer".to_owned())],
        programs: vec![
            ("bash", "bin/bash"),
            ("sleep", "bin/sleep"),
            ("pgrep", "bin/pgrep"),
            ("systemctl", "bin/systemctl"),
            ("/lib/systemd/systemd", "bin/systemd"),
        ],
        directories: Vec::new(),
        script: script + "sh in-vm\n",
    };
    machine.run(&kernel).map(drop)
}
