//! Backups, restores, standbys and failovers.

use std::fs;
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

use crate::{Postgres, output};

/// A copy of a server's files, including its replication slots.
#[derive(Debug)]
pub struct Backup(TempDir);

impl Postgres {
    /// Kills the server, copies its files, and starts it again.
    pub fn back_up(&mut self) -> Backup {
        let backup = Backup(TempDir::with_prefix_in("postgres-", "/tmp").unwrap());
        self.run("CHECKPOINT");
        self.kill();
        copy_data(self.directory.path(), backup.0.path());
        self.restart();
        backup
    }

    /// Kills the server, and starts it from the files of a backup.
    pub fn restore(&mut self, backup: &Backup) {
        self.kill();
        fs::remove_dir_all(self.directory.path().join("data")).unwrap();
        copy_data(backup.0.path(), self.directory.path());
        self.restart();
    }

    /// Starts a standby that streams from the new physical slot `standby`.
    pub fn standby(&self) -> Postgres {
        let builder = Postgres::builder().setting("hot_standby_feedback=on");
        let mut standby = builder.create(self.programs.clone());
        let (socket, port) = (self.directory.path().display(), self.port);
        let mut backup = standby.unprivileged("pg_basebackup");
        backup.args([
            "--pgdata=data",
            "--write-recovery-conf",
            "--create-slot",
            "--slot=standby",
        ]);
        backup.args(["--no-sync", "--checkpoint=fast"]);
        output(backup.arg(format!(
            "--dbname=host={socket} port={port} user=postgres dbname=postgres"
        )));
        standby.restart();
        standby
    }

    /// Kills the server, and starts its standby at the same address. The standby is not promoted yet.
    pub fn replace_by(&mut self, mut standby: Postgres) {
        self.kill();
        (standby.host, standby.port) = (self.host, self.port);
        *self = standby;
        self.restart();
    }
}

fn copy_data(from: &Path, to: &Path) {
    output(Command::new("cp").arg("-a").arg(from.join("data")).arg(to));
}
