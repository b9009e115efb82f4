//! The host that has a job's snapshots, while its store may be a local directory.
//!
//! No host can see whether the others share a directory, so the scheduler learns it from the job's attempts. An attempt
//! on another host is a safe test: it either finds the snapshot, or fails before it reads or writes anything.

use std::net::IpAddr;

use proffer_stream_engine::state::location::StoreLocation;
use serde::{Deserialize, Serialize};

use super::STORE;
use super::record::Millis;

/// The stores that the packages and `proffer init` create on each host.
const LOCAL_STORES: [&str; 2] = [STORE, "/srv/proffer/streams"];

/// How long a job with such a store waits for its host, before it tests another one.
const HOST_TIMEOUT_MS: Millis = 10_000;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct StateHost {
    pub(super) store: String,
    pub(super) host: String,
    pub(super) sharing: Sharing,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Sharing {
    Unknown,
    /// Unknown, and it cannot be tested until the next commit, because the masters have lost the name of the snapshot.
    Untestable,
    /// A worker on another host has not found the files.
    Local,
    Shared,
}

impl StateHost {
    /// Returns `None` for a bucket, and for a cluster on one machine.
    pub(super) fn new(store: &str, host: &str) -> Option<Self> {
        let is_directory = matches!(store.parse(), Ok(StoreLocation::Directory(_)));
        let is_loopback = host == "localhost" || host.parse().is_ok_and(|address: IpAddr| address.is_loopback());
        (is_directory && !is_loopback).then(|| Self {
            store: store.to_owned(),
            host: host.to_owned(),
            sharing: Sharing::Unknown,
        })
    }

    /// Returns true if all workers must run on the host. The job has had no workers for `down_ms`.
    pub(super) fn is_required(&self, down_ms: Millis) -> bool {
        match self.sharing {
            Sharing::Unknown => LOCAL_STORES.contains(&self.store.as_str()) && down_ms < HOST_TIMEOUT_MS,
            Sharing::Local | Sharing::Untestable => true,
            Sharing::Shared => false,
        }
    }

    pub(super) fn warning(&self) -> Option<String> {
        let Self { store, host, sharing } = self;
        let risk = match sharing {
            Sharing::Shared => return None,
            Sharing::Local => "which other hosts do not share, so",
            Sharing::Unknown | Sharing::Untestable => "and unless other hosts share that directory,",
        };
        Some(format!(
            "its state is in {store} on {host}, {risk} the job stays on {host} and would not survive its loss; a \
             `store` on NFS or S3 lets a job move"
        ))
    }
}
