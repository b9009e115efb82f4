//! The settings files that a set-up writes.

use std::net::SocketAddr;
use std::path::PathBuf;

use proffer_proto::permissions::DEFAULT_USER;
use proffer_sdk::CREDENTIAL_VARIABLE;

use super::goal::Goal;
use super::machine::Machine;
use super::programs::{BACKUP_DIRECTORY, DNS_PORT, JOIN_TOKEN_FILE, Program, STREAM_STORE};

/// The settings that connect a program to its cluster. An edited file may have its own values for all others.
const FIXED: [&str; 4] = ["master", "join", "join_token", "proffer_credential"];

#[derive(Debug)]
pub(super) struct SettingsFile {
    pub(super) path: PathBuf,
    pub(super) lines: Vec<String>,
    /// The example that the package installs at this path.
    pub(super) example: &'static str,
}

impl SettingsFile {
    /// Returns the lines that an edited version of this file still needs.
    pub(super) fn lines_missing_in(&self, edited: &str) -> Vec<&str> {
        let has = |line: &str| {
            let wanted = Setting::parse(line);
            let found = edited
                .lines()
                .map(Setting::parse)
                .rfind(|found| found.name == wanted.name);
            found.is_some_and(|found| !FIXED.contains(&&*found.name) || found.value.contains(wanted.value))
        };
        self.lines
            .iter()
            .map(String::as_str)
            .filter(|line| !has(line))
            .collect()
    }
}

struct Setting<'a> {
    name: String,
    value: &'a str,
}

impl<'a> Setting<'a> {
    fn parse(line: &'a str) -> Self {
        let (name, value) = line.split_once('=').unwrap_or_default();
        Self {
            name: name.trim().to_lowercase().replace('-', "_"),
            value: value.trim_matches([' ', '[', ']', '"']),
        }
    }
}

pub(super) fn files(program: Program, goal: &Goal, machine: &Machine) -> Vec<SettingsFile> {
    let mut files = vec![SettingsFile {
        path: program.settings_file(),
        lines: lines(program, goal, machine),
        example: example(program),
    }];
    if program.is_scheduler() {
        files.push(SettingsFile {
            path: program.settings_file().with_extension("env"),
            lines: vec![credential_variable(program)],
            example: "",
        });
    }
    files
}

pub(super) fn credential_variable(scheduler: Program) -> String {
    format!("{CREDENTIAL_VARIABLE}=@{}", scheduler.credential_file().display())
}

fn lines(program: Program, goal: &Goal, machine: &Machine) -> Vec<String> {
    let listen = machine.listen_address(program);
    // These addresses serve only for the first contact. Each program then learns the current masters.
    let seeds = match goal {
        Goal::Join { masters, .. } if !goal.is_server() => masters.addresses().to_vec(),
        _ => vec![machine.master_address()],
    };
    let mut lines = match program {
        Program::Master => vec![
            format!("listen = \"{listen}\""),
            format!("advertise = \"{}\"", machine.master_address()),
            format!("backup_dir = \"{BACKUP_DIRECTORY}\""),
        ],
        Program::Agent => vec![
            format!("master = {seeds:?}"),
            format!("join_token = \"@{JOIN_TOKEN_FILE}\""),
            format!("listen = \"{listen}\""),
            format!("hostname = \"{}\"", machine.host),
            "service_dns = [\"auto\"]".to_owned(),
            format!("writable = [\"{STREAM_STORE}\"]"),
        ],
        _ => vec![
            format!("master = {seeds:?}"),
            format!("control = \"{listen}\""),
            format!("user = \"{DEFAULT_USER}\""),
        ],
    };
    match (program, goal) {
        (Program::Master, Goal::Join { masters, .. }) => lines.push(format!("join = {:?}", masters.addresses())),
        (Program::Services, _) => {
            lines.push(format!("dns = \"{}\"", SocketAddr::new(listen.ip(), DNS_PORT)));
            // The default role `*` cannot have persistent volumes.
            lines.push("role = \"services\"".to_owned());
        }
        (Program::Streaming, _) => {
            lines.push(format!("store = \"{STREAM_STORE}\""));
            // Agents search their `PATH`, because the package and the tarball install to different directories.
            lines.push("worker = \"proffer\"".to_owned());
        }
        _ => {}
    }
    lines
}

fn example(program: Program) -> &'static str {
    match program {
        Program::Master => include_str!("../../../packaging/settings/master.toml"),
        Program::Agent => include_str!("../../../packaging/settings/agent.toml"),
        Program::Services => include_str!("../../../packaging/settings/services.toml"),
        Program::Jobs => include_str!("../../../packaging/settings/jobs.toml"),
        Program::Streaming => include_str!("../../../packaging/settings/streaming.toml"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_edited_file_needs_every_setting_and_the_right_masters() {
        let lines = ["master = [\"n1:5050\"]", "service_dns = [\"auto\"]"];
        let file = SettingsFile {
            path: PathBuf::new(),
            lines: lines.map(str::to_owned).into(),
            example: "",
        };
        assert_eq!(
            file.lines_missing_in("master = [\"127.0.0.1:5050\"]\n# service_dns = []"),
            lines
        );
        assert!(
            file.lines_missing_in("master=n2:5050,n1:5050\nservice-dns = []")
                .is_empty()
        );
    }
}
