//! On-disk records of the networks of containers. An attachment, which is one network of one container, is recorded
//! before it is set up, with everything needed to undo it.

use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use proffer_files::atomic;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::ports::PortMapping;

/// The container's networks, in the order of their interfaces.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) container: String,
    pub(crate) hostname: String,
    /// True if the network namespace is bind-mounted on a file, so that it outlives its processes.
    #[serde(rename = "is_kept")]
    pub(crate) is_pinned: bool,
    pub(crate) networks: Vec<Attachment>,
}

/// One network of a container.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Attachment {
    pub(crate) name: String,
    pub(crate) interface: String,
    pub(crate) ports: Vec<PortMapping>,
    pub(crate) addresses: Vec<Address>,
    /// The state of the CNI plugins. `None` for the built-in default network, which has none.
    pub(crate) plugins: Option<Plugins>,
}

/// An IP address. The family is redundant, and is stored only for other readers of the file.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Address {
    family: Family,
    pub(crate) address: IpAddr,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Family {
    Ipv4,
    Ipv6,
}

impl From<IpAddr> for Address {
    fn from(address: IpAddr) -> Self {
        let family = if address.is_ipv4() { Family::Ipv4 } else { Family::Ipv6 };
        Address { family, address }
    }
}

/// The input for the CNI command DEL, which undoes an attachment.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Plugins {
    /// The network configuration at the time of ADD.
    pub(crate) configuration: String,
    pub(crate) version: String,
    pub(crate) runtime: Map<String, Value>,
    pub(crate) arguments: Value,
    /// The result of ADD, once it has returned.
    pub(crate) result: Option<Value>,
}

/// The record directory, with one file per container.
#[derive(Debug)]
pub(crate) struct Records(pub(crate) PathBuf);

impl Records {
    fn path(&self, container: &str) -> PathBuf {
        self.0.join(format!("{container}.json"))
    }

    /// Replaces a record atomically. It is synced if it has CNI attachments, whose effects can survive a reboot.
    pub(crate) fn write(&self, record: &Record) -> io::Result<()> {
        let path = self.path(&record.container);
        let bytes = serde_json::to_vec(record)?;
        if !self.0.exists() {
            crate::create_private(&self.0)?;
        }
        match record.networks.iter().any(|network| network.plugins.is_some()) {
            true => atomic::write_durably(&path, bytes),
            false => atomic::write_atomically(&path, bytes),
        }
    }

    /// Removes a record. Idempotent.
    pub(crate) fn remove(&self, container: &str) -> io::Result<()> {
        crate::ignore_not_found(std::fs::remove_file(self.path(container)))
    }

    /// Reads all records, and deletes unreadable ones. That is safe: a record is written completely before its
    /// container is connected, so a container with an unreadable record has nothing to undo.
    pub(crate) fn read_all(&self) -> io::Result<Vec<Record>> {
        let entries = match std::fs::read_dir(&self.0) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };
        let mut records = Vec::new();
        for entry in entries {
            let path = entry?.path();
            match read(&path) {
                Ok(record) if path == self.path(&record.container) => records.push(record),
                _ => {
                    tracing::debug!(file = %path.display(), "removing an incomplete network record");
                    std::fs::remove_file(&path)?;
                }
            }
        }
        Ok(records)
    }
}

fn read(path: &Path) -> io::Result<Record> {
    Ok(serde_json::from_slice(&std::fs::read(path)?)?)
}
