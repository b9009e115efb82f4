//! The programs of a machine, with the ports and paths that the packaged units give them.

use std::path::{Path, PathBuf};

use crate::multicall::PROGRAMS;

pub(super) const SETTINGS_DIRECTORY: &str = "/etc/proffer";
pub(super) const STATE_DIRECTORY: &str = "/var/lib/proffer";
pub(super) const BACKUP_DIRECTORY: &str = "/var/lib/proffer/backups";
pub(super) const STREAM_STORE: &str = "/srv/proffer/streams";
pub(super) const KEY_FILE: &str = "/var/lib/proffer/master/cluster.key";
pub(super) const JOIN_TOKEN_FILE: &str = "/etc/proffer/join-token";
/// The advertised host. The file also distinguishes this set-up from a manual one.
pub(super) const HOST_FILE: &str = "/etc/proffer/host";
pub(super) const DNS_PORT: u16 = 8053;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Program {
    Master,
    Agent,
    Services,
    Jobs,
    Streaming,
}

impl Program {
    /// Returns the programs of this build, in the order in which a server starts them.
    pub(super) fn all() -> Vec<Self> {
        let mut all = vec![Self::Master, Self::Agent, Self::Services, Self::Jobs, Self::Streaming];
        all.retain(|program| PROGRAMS.contains(&program.name()));
        all
    }

    /// Returns the subcommand. A scheduler's framework and principal have the same name.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Master => "master",
            Self::Agent => "agent",
            Self::Services => "services",
            Self::Jobs => "jobs",
            Self::Streaming => "streaming",
        }
    }

    pub(super) fn port(self) -> u16 {
        match self {
            Self::Master => 5050,
            Self::Agent => 5051,
            Self::Services => 8090,
            Self::Jobs => 5054,
            Self::Streaming => 5053,
        }
    }

    pub(super) fn is_scheduler(self) -> bool {
        !matches!(self, Self::Master | Self::Agent)
    }

    pub(super) fn unit(self) -> String {
        format!("proffer-{}", self.name())
    }

    pub(super) fn settings_file(self) -> PathBuf {
        Path::new(SETTINGS_DIRECTORY).join(format!("{}.toml", self.name()))
    }

    pub(super) fn directory(self) -> PathBuf {
        Path::new(STATE_DIRECTORY).join(self.name())
    }

    /// Returns the file with a scheduler's token, which the scheduler can rewrite.
    pub(super) fn credential_file(self) -> PathBuf {
        self.directory().join("credential")
    }
}
