//! The steps of a set-up: their descriptions and their effects.

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use proffer_files::atomic::write_durably;
use proffer_files::modes;
use proffer_identity::Token;
use proffer_sdk::Masters;

use super::machine::Machine;
use super::programs::{JOIN_TOKEN_FILE, KEY_FILE, Program, STREAM_STORE};
use super::systemd::LOCAL_EXECUTABLE;
use super::{cluster, files, systemd};
use crate::exit::Failure;
use crate::local::copy_for_all;
use crate::platform::work_directory;

/// Every user can create a job's directory in the store, but only root can list them.
const STREAM_STORE_MODE: u32 = 0o1733;

#[derive(Debug)]
pub(super) enum Step<'a> {
    CopyExecutable(PathBuf),
    /// Writes a file that has no secret.
    Write(PathBuf, String),
    CreateStreamStore,
    ReloadUnits,
    FetchKey {
        masters: &'a Masters,
        token: &'a Token,
    },
    Restore {
        backup: &'a Path,
        key: &'a Path,
    },
    StoreJoinToken(&'a Token),
    IssueJoinToken,
    IssueCredential(Program),
    Stop(Program),
    Start(Program),
    Wait(Program),
}

impl fmt::Display for Step<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::CopyExecutable(path) => write!(f, "copy {} to {LOCAL_EXECUTABLE}", path.display()),
            Self::Write(path, _) => write!(f, "write {}", path.display()),
            Self::CreateStreamStore => write!(f, "create {STREAM_STORE}"),
            Self::ReloadUnits => write!(f, "reload the units of systemd"),
            Self::FetchKey { masters, .. } => write!(f, "fetch {KEY_FILE} from {masters}"),
            Self::Restore { backup, key } => write!(f, "restore {} with the key {}", backup.display(), key.display()),
            Self::StoreJoinToken(_) | Self::IssueJoinToken => write!(f, "write {JOIN_TOKEN_FILE}"),
            Self::IssueCredential(program) => {
                write!(f, "provide a valid token in {}", program.credential_file().display())
            }
            Self::Stop(program) => write!(f, "stop {}", program.unit()),
            Self::Start(program) => write!(f, "enable and start {}", program.unit()),
            Self::Wait(Program::Master) => write!(f, "make the master a voter"),
            Self::Wait(program) => write!(f, "wait for {}", program.unit()),
        }
    }
}

impl Step<'_> {
    pub(super) async fn execute(&self, machine: &Machine, timeout: Duration) -> Result<(), Failure> {
        match self {
            Self::CopyExecutable(path) => copy_for_all(path, Path::new(LOCAL_EXECUTABLE))?,
            Self::Write(path, text) => {
                modes::create_directory(path.parent().unwrap_or(path), modes::PUBLIC_DIRECTORY)?;
                write_durably(path, text)?;
            }
            Self::CreateStreamStore => modes::create_directory(Path::new(STREAM_STORE), STREAM_STORE_MODE)?,
            Self::ReloadUnits => systemctl(&["daemon-reload"])?,
            Self::FetchKey { masters, token } => {
                let key = cluster::fetch_key(masters, token, timeout).await?;
                files::write_secret(KEY_FILE, &key.to_pem())?;
            }
            Self::Restore { backup, key } => restore(backup, key)?,
            Self::StoreJoinToken(token) => files::write_secret(JOIN_TOKEN_FILE, &format!("{token}\n"))?,
            Self::IssueJoinToken => files::write_secret(JOIN_TOKEN_FILE, &format!("{}\n", cluster::agent_token()?))?,
            Self::IssueCredential(program) => {
                if let Some(token) = cluster::token_if_needed(machine, *program, timeout).await? {
                    if machine.has_systemd {
                        systemctl(&["stop", &program.unit()])?;
                    }
                    files::write_secret(program.credential_file(), &format!("{token}\n"))?;
                }
            }
            Self::Stop(program) => systemctl(&["stop", &program.unit()])?,
            Self::Start(program) => systemctl(&["enable", "--now", &program.unit()])?,
            Self::Wait(program) => cluster::wait_until_ready(machine, *program, timeout).await?,
        }
        Ok(())
    }
}

fn systemctl(arguments: &[&str]) -> Result<(), Failure> {
    systemd::run("systemctl", arguments).map(drop)
}

fn restore(backup: &Path, key: &Path) -> Result<(), Failure> {
    let backup = work_directory::read_backup(backup)?;
    // The previous key decrypts the secrets in a backup from before a rotation.
    if let Some(previous) = files::read(key.with_added_extension("old"))? {
        files::write_secret(format!("{KEY_FILE}.old"), &previous)?;
    }
    files::write_secret(KEY_FILE, &std::fs::read_to_string(key)?)?;
    work_directory::create_from(backup, &Program::Master.directory())
}
