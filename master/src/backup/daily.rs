//! The daily backups that a master writes to its `--backup-dir`.
//!
//! Each day has one file, which is rewritten during that day. Its name has the master's id, which is new after a restore
//! or with an empty work directory. So such a master never replaces or deletes the backups that an operator still needs.

use std::io;
use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime};

use proffer_files::{atomic, modes};
use proffer_units::{format_timestamp, unix_time};
use tokio::task::spawn_blocking;

use crate::driver::{Handle, RegistryBackup, Request};
use crate::peers::LocalMember;

const FILES_MAX: usize = 7;
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The age at which today's file is rewritten. A master that has just started does it sooner, because a new cluster
/// gets its agents and schedulers in its first minutes.
const REFRESH_INTERVAL: Duration = Duration::from_secs(3600);
const LEADER_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Writes backups until the master stops.
pub(crate) async fn run(path: PathBuf, handle: Handle, me: LocalMember) {
    let started = Instant::now();
    let mut pause = Duration::ZERO;
    while tokio::time::timeout(pause, handle.stopped()).await.is_err() {
        let Ok(Some(backup)) = handle.call(|reply| Request::LocalBackup { reply }).await else {
            pause = LEADER_POLL_INTERVAL;
            continue;
        };
        pause = CHECK_INTERVAL;

        let directory = Directory {
            path: path.clone(),
            member: me.member,
        };
        let me = me.clone();
        let age_max = REFRESH_INTERVAL.min(started.elapsed() / 2);
        if let Ok(newest) = spawn_blocking(move || refresh(&directory, &me, &backup, age_max)).await {
            handle.record_backup(newest.map_or(Duration::ZERO, unix_time::from_system_time));
        }
    }
}

/// Writes a backup unless a recent one exists. Returns the time of the newest.
fn refresh(directory: &Directory, me: &LocalMember, backup: &RegistryBackup, age_max: Duration) -> Option<SystemTime> {
    let age = directory.newest().and_then(|time| time.elapsed().ok());
    if age.is_none_or(|age| age >= age_max) {
        let content = super::encode(&me.cluster_id, &me.cluster, &me.version, backup);
        if let Err(error) = directory.write(unix_time::now(), &content) {
            tracing::warn!(%error, directory = %directory.path.display(), "failed to write the daily backup; retrying");
        }
    }
    directory.newest()
}

/// The backups of one master.
struct Directory {
    path: PathBuf,
    member: u64,
}

impl Directory {
    fn write(&self, now: Duration, content: &[u8]) -> io::Result<()> {
        if !self.path.exists() {
            modes::create_directory(&self.path, 0o700)?;
        }
        let date = &format_timestamp(now.as_secs().cast_signed())[.."YYYY-MM-DD".len()];
        let today = self.path.join(format!("proffer-{date}{}", self.suffix()));
        atomic::write_private(&today, content)?;

        let others = self.files().into_iter().rev().filter(|file| *file != today);
        others.skip(FILES_MAX - 1).try_for_each(std::fs::remove_file)
    }

    fn newest(&self) -> Option<SystemTime> {
        self.files()
            .iter()
            .filter_map(|file| file.metadata().ok()?.modified().ok())
            .max()
    }

    /// Lists the files, oldest first.
    fn files(&self) -> Vec<PathBuf> {
        let entries = self.path.read_dir().into_iter().flatten().flatten();
        let own = entries.filter(|entry| entry.file_name().to_string_lossy().ends_with(&self.suffix()));
        let mut files: Vec<PathBuf> = own.map(|entry| entry.path()).collect();
        files.sort();
        files
    }

    fn suffix(&self) -> String {
        format!("-{}.backup", self.member)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_master_keeps_a_week_of_its_backups_and_all_of_its_predecessor() -> io::Result<()> {
        let root = tempfile::tempdir()?;
        let [former, current] = [11, 1].map(|member| Directory {
            path: root.path().join("backups"),
            member,
        });
        former.write(Duration::ZERO, b"former")?;
        assert_eq!(current.newest(), None);

        for half_days in 0..20 {
            current.write(Duration::from_secs(half_days * 12 * 3600), b"current")?;
        }
        assert_eq!(current.files().len(), FILES_MAX);
        assert!(current.files()[0].ends_with("proffer-1970-01-04-1.backup"));
        assert_eq!(std::fs::read(&former.files()[0])?, b"former");
        Ok(())
    }
}
