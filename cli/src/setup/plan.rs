//! The choice of the steps that take a machine to its goal. Planning changes nothing.

use std::path::Path;

use proffer_settings::version;

use super::goal::Goal;
use super::machine::Machine;
use super::programs::{HOST_FILE, Program, STREAM_STORE};
use super::settings::{self, SettingsFile};
use super::steps::Step;
use super::systemd::LOCAL_EXECUTABLE;
use super::{files, systemd};
use crate::exit::Failure;

#[derive(Debug)]
pub(super) struct Plan<'a> {
    pub(super) steps: Vec<Step<'a>>,
    /// What the operator must do afterwards, on a machine without systemd.
    pub(super) manual_steps: Vec<String>,
    goal: &'a Goal,
    machine: &'a Machine,
}

impl<'a> Plan<'a> {
    pub(super) fn new(goal: &'a Goal, machine: &'a Machine) -> Result<Self, Failure> {
        let mut plan = Self {
            steps: Vec::new(),
            manual_steps: Vec::new(),
            goal,
            machine,
        };
        if machine.recorded_host.as_ref() != Some(&machine.host) {
            plan.steps
                .push(Step::Write(HOST_FILE.into(), format!("{}\n", machine.host)));
        }
        let executable = plan.install_executable()?;
        if machine.has_systemd {
            plan.install_units(executable)?;
        }
        if !Path::new(STREAM_STORE).exists() {
            plan.steps.push(Step::CreateStreamStore);
        }
        for program in goal.programs() {
            plan.configure(program)?;
            plan.start(program, executable);
        }
        Ok(plan)
    }

    /// Returns the path from which the programs run. Their users cannot enter the home directory in which Cargo installs.
    fn install_executable(&mut self) -> Result<&'static str, Failure> {
        let current = std::env::current_exe()?;
        let installed = [LOCAL_EXECUTABLE, "/usr/bin/proffer"]
            .into_iter()
            .filter(|path| Path::new(path).exists());
        let Some(installed) = installed.max_by_key(|path| current == Path::new(path)) else {
            self.steps.push(Step::CopyExecutable(current));
            return Ok(LOCAL_EXECUTABLE);
        };
        if !systemd::run(installed, &["--version"]).is_ok_and(|text| text.ends_with(version::full())) {
            return Err(Failure::rejected(format!(
                "{installed} is another version of Proffer; run that one, or replace it: `install {} {installed}`",
                current.display()
            )));
        }
        Ok(installed)
    }

    fn install_units(&mut self, executable: &str) -> Result<(), Failure> {
        for (name, text) in systemd::FILES {
            let is_packaged = ["/lib", "/usr/lib"]
                .iter()
                .any(|prefix| Path::new(prefix).join(name).exists());
            let path = Path::new("/usr/local/lib").join(name);
            let text = files::with_header(&text.replace(LOCAL_EXECUTABLE, executable));
            if !is_packaged && files::read(&path)?.is_none_or(|old| old != text && files::is_generated(&old)) {
                self.steps.push(Step::Write(path, text));
            }
        }
        self.steps.push(Step::ReloadUnits);
        Ok(())
    }

    /// Adds the steps that give a program its settings and its credential.
    fn configure(&mut self, program: Program) -> Result<(), Failure> {
        let has_joined = self.machine.has_joined(program);
        let mut changes = Vec::new();
        for file in settings::files(program, self.goal, self.machine) {
            // `init` on a server that has joined must not remove the setting `join`.
            let is_final = program == Program::Master && has_joined && file.path.exists();
            if !is_final {
                changes.extend(write_unless_edited(file, has_joined)?);
            }
        }
        if !has_joined {
            changes.extend(self.join_step(program));
        }

        // A stop before the change, unlike a restart after it, cannot be lost to an interruption.
        if !changes.is_empty() && self.machine.has_systemd && self.machine.is_running(program) {
            self.steps.push(Step::Stop(program));
        }
        self.steps.extend(changes);
        if program.is_scheduler() && self.has_master() {
            self.steps.push(Step::IssueCredential(program));
        }
        Ok(())
    }

    fn join_step(&self, program: Program) -> Option<Step<'a>> {
        match (program, self.goal) {
            (Program::Master, Goal::Restore { backup, key, .. }) => Some(Step::Restore { backup, key }),
            (Program::Master, Goal::Join { masters, token }) if self.machine.key_pin.is_none() => {
                Some(Step::FetchKey { masters, token })
            }
            (Program::Agent, Goal::Join { token, .. }) if !self.goal.is_server() => Some(Step::StoreJoinToken(token)),
            (Program::Agent, _) if self.has_master() => Some(Step::IssueJoinToken),
            _ => None,
        }
    }

    /// Returns true if this machine's master will run during the set-up.
    fn has_master(&self) -> bool {
        self.machine.has_systemd || self.machine.is_running(Program::Master)
    }

    fn start(&mut self, program: Program, executable: &str) {
        if self.machine.has_systemd {
            self.steps.extend([Step::Start(program), Step::Wait(program)]);
            return;
        }
        if self.machine.is_running(program) {
            self.steps.push(Step::Wait(program));
            return;
        }

        let mut command = format!(
            "{executable} {} --config {}",
            program.name(),
            program.settings_file().display()
        );
        if program.is_scheduler() {
            let credential = settings::credential_variable(program);
            command = format!(
                "STATE_DIRECTORY={} {credential} {command}",
                program.directory().display()
            );
        }
        self.manual_steps.push(format!("start: {command}"));
        if program == Program::Master {
            let reason = "which makes the master a voter, and issues the credentials of the other programs";
            self.manual_steps.push(format!(
                "run `proffer init` once the master has joined or founded its cluster, {reason}"
            ));
        }
    }
}

/// Returns the step that writes a file, if it is outdated. Fails if an edited file would keep its program from joining.
fn write_unless_edited<'a>(file: SettingsFile, has_joined: bool) -> Result<Option<Step<'a>>, Failure> {
    let text = files::with_header(&(file.lines.join("\n") + "\n"));
    let edited = match files::read(&file.path)? {
        Some(old) if old == text => return Ok(None),
        Some(old) if old != file.example && !files::is_generated(&old) => old,
        _ => return Ok(Some(Step::Write(file.path, text))),
    };
    let path = file.path.display();
    let missing = file.lines_missing_in(&edited);
    if !has_joined && !missing.is_empty() {
        return Err(Failure::rejected(format!(
            "{path} was edited, so it is not overwritten. Move it away, or give it these settings:\n  {}",
            missing.join("\n  ")
        )));
    }
    eprintln!("keeping {path}, which was edited");
    Ok(None)
}
