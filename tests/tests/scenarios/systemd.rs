//! The unit files in `packaging/systemd` pass `systemd-analyze verify`, and use only commands and settings that exist.

mod guide;
pub(crate) mod page;
mod procedures;
mod setup;
mod tasks_unit;

use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};
use proffer_tests::cluster::built;

const BINARY: &str = "/usr/local/bin/proffer";

/// The programs that have a unit and a file of settings.
const PROGRAMS: [&str; 5] = ["agent", "master", "services", "jobs", "streaming"];

/// Reads a file of the repository.
fn read(path: &str) -> anyhow::Result<String> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path);
    std::fs::read_to_string(&path).with_context(|| path.display().to_string())
}

/// Reads a file under `docs`.
fn doc(path: &str) -> anyhow::Result<String> {
    read(&format!("docs/{path}"))
}

fn unit(name: &str) -> anyhow::Result<String> {
    read(&format!("packaging/systemd/proffer-{name}.service"))
}

/// The values of a setting.
fn values<'a>(unit: &'a str, key: &str) -> Vec<&'a str> {
    let pairs = unit.lines().filter_map(|line| line.split_once('='));
    pairs.filter(|(name, _)| *name == key).map(|(_, value)| value).collect()
}

#[test]
fn systemd_reads_the_units_without_a_complaint() -> anyhow::Result<()> {
    if Command::new("systemd-analyze").arg("--version").output().is_err() {
        proffer_skip::skip!("systemd-analyze is not installed (apt-get install systemd)");
        return Ok(());
    }
    let directory = tempfile::tempdir()?;
    let binary = built("proffer-under-test")?;
    let binary = binary.to_str().context("the path of the binary is text")?;
    let mut verify = Command::new("systemd-analyze");
    verify.arg("verify");
    for name in PROGRAMS.into_iter().chain(["tasks", "nginx", "prepare@"]) {
        let path = directory.path().join(format!("proffer-{name}.service"));
        std::fs::write(&path, unit(name)?.replace(BINARY, binary))?;
        verify.arg(path);
    }
    // An unknown setting is only a warning.
    let output = verify.output()?;
    let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success() && text.trim().is_empty(), "{text}");
    Ok(())
}

#[test]
fn the_programs_know_the_commands_and_settings_of_the_units() -> anyhow::Result<()> {
    let proffer = built("proffer-under-test")?;
    for program in PROGRAMS {
        let unit = unit(program)?;
        assert_eq!(values(&unit, "ExecStart"), [format!("{BINARY} {program}")]);
        let variable = format!("PROFFER_{}_CONFIG", program.to_uppercase());
        assert_eq!(
            values(&unit, "Environment"),
            [format!("{variable}=/etc/proffer/{program}.toml")]
        );
        assert_eq!(
            values(&unit, "EnvironmentFile"),
            [format!("-/etc/proffer/{program}.env")]
        );
        // The examples in its comments must be valid too.
        let text = read(&format!("packaging/settings/{program}.toml"))?;
        let directory = tempfile::tempdir()?;
        let file = directory.path().join("settings.toml");
        let lines = text.lines().map(|line| match line.strip_prefix("# ") {
            Some(example) if example.contains(" = ") => example,
            _ => line,
        });
        std::fs::write(&file, lines.collect::<Vec<_>>().join("\n"))?;
        let checked = Command::new(&proffer)
            .args(["config", "check", "--for", program])
            .arg(&file)
            .output()?;
        ensure!(
            checked.status.success(),
            "{program}: {}",
            String::from_utf8_lossy(&checked.stderr)
        );
    }
    Ok(())
}

#[test]
fn a_stop_of_the_agents_unit_spares_its_tasks() -> anyhow::Result<()> {
    let agent = &unit("agent")?;
    for (key, value) in [
        ("KillMode", "process"),
        ("Delegate", "yes"),
        ("OOMPolicy", "continue"),
        ("TasksMax", "infinity"),
        ("Restart", "always"),
    ] {
        assert_eq!(values(agent, key), [value], "{key}");
    }
    // Tasks would inherit each of these, or it would hide from the agent what the agent changes.
    let harmful = [
        "RuntimeDirectory",
        "PrivateTmp",
        "PrivateMounts",
        "PrivateDevices",
        "DevicePolicy",
    ];
    let harmful = harmful
        .into_iter()
        .chain(["ProtectControlGroups", "ProtectSystem", "OOMScoreAdjust", "Nice"]);
    for key in harmful {
        assert!(values(agent, key).is_empty(), "{key}");
    }
    Ok(())
}
