//! Disconnecting containers and cleaning up their networks.
//!
//! To find a container's conntrack entries, the kernel scans its whole table. That takes 10 ms of CPU or more, and
//! blocks the launches of other containers. So the entries of all containers that terminate within one second are
//! deleted in one batch.

use std::io;
use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;

use super::{Inner, Networks, ipv4};
use crate::cni::{AttachTarget, Chain, Configuration};
use crate::default_network::ConntrackState;
use crate::record::{Attachment, Plugins, Record};
use crate::{faults, namespace};

const BATCH_WINDOW: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct DisconnectBatch {
    /// A thread is waiting to run the next batch.
    is_scheduled: AtomicBool,
    /// Held while a batch runs.
    running: Mutex<()>,
}

impl Networks {
    /// Disconnects a terminated container. CNI plugins run in the background, and are retried until they succeed.
    pub fn disconnect(&self, container: &str) {
        if let Some((record, _)) = self.0.begin_disconnect(container, false) {
            self.disconnect_unbatched(record);
        }
    }

    /// A cheaper, batched [`disconnect`](Self::disconnect). Host ports of the default network are freed immediately.
    /// The remaining cleanup follows within a second.
    pub fn disconnect_soon(&self, container: &str) {
        let Some((record, is_batched)) = self.0.begin_disconnect(container, true) else {
            return;
        };
        if !is_batched {
            return self.disconnect_unbatched(record);
        }
        // A failure can be ignored: the batch tries again to remove the port forwards, and logs any error.
        let _ = addresses(&record).try_for_each(|address| self.0.default.remove_forwards(address));
        if !self.0.batch.is_scheduled.swap(true, Ordering::SeqCst) {
            let this = self.clone();
            thread::spawn(move || {
                thread::sleep(BATCH_WINDOW);
                this.0.batch.is_scheduled.store(false, Ordering::SeqCst);
                this.0.run_batch();
            });
        }
    }

    fn disconnect_unbatched(&self, record: Record) {
        let (this, has_plugins) = (self.clone(), has_plugins(&record));
        let undo_attachments = move || this.0.undo_attachments(&record, ConntrackState::Tracked);
        match has_plugins {
            false => undo_attachments(),
            true => drop(thread::spawn(undo_attachments)),
        }
    }
}

fn has_plugins(record: &Record) -> bool {
    record.networks.iter().any(|network| network.plugins.is_some())
}

fn addresses(record: &Record) -> impl Iterator<Item = Ipv4Addr> {
    record.networks.iter().flat_map(ipv4)
}

impl Inner {
    /// Marks a container as disconnecting. Returns its record, and true if the next batch will disconnect it. Returns
    /// `None` if the container is unknown or already marked.
    fn begin_disconnect(&self, container: &str, may_batch: bool) -> Option<(Record, bool)> {
        let mut containers = self.containers.lock();
        let entry = containers.get_mut(container).filter(|entry| !entry.is_disconnecting)?;
        entry.is_disconnecting = true;
        entry.is_batched = may_batch && !has_plugins(&entry.record);
        entry.namespace = None;
        Some((entry.record.clone(), entry.is_batched))
    }

    /// Disconnects all containers of the batch.
    pub(super) fn run_batch(&self) {
        let _guard = self.batch.running.lock();
        let containers = self.containers.lock();
        let waiting = containers.values().filter(|entry| entry.is_batched);
        let records: Vec<Record> = waiting.map(|entry| entry.record.clone()).collect();
        drop(containers);
        let all: Vec<Ipv4Addr> = records.iter().flat_map(addresses).collect();
        let forwards_removed = all
            .iter()
            .try_for_each(|address| self.default.remove_forwards(*address));
        let conntrack_state = match forwards_removed.and_then(|()| self.default.flush_conntrack(&all)) {
            Ok(()) => ConntrackState::Flushed,
            // `undo_attachments` then tries again for each container, and logs any failure.
            Err(_) => ConntrackState::Tracked,
        };
        for record in records {
            self.undo_attachments(&record, conntrack_state);
            if let Some(entry) = self.containers.lock().get_mut(&record.container) {
                entry.is_batched = false;
            }
        }
    }

    /// Disconnects a container from each network in its record. [`Networks::reconcile`] retries failures.
    pub(super) fn undo_attachments(&self, record: &Record, conntrack_state: ConntrackState) {
        let container = &record.container;
        let mut is_done = true;
        faults::DISCONNECTING.pass();
        for network in record.networks.iter().rev() {
            let disconnected = match &network.plugins {
                Some(plugins) => self.disconnect_cni(container, network, plugins),
                None => ipv4(network)
                    .try_for_each(|address| self.default.disconnect(address, conntrack_state))
                    .map_err(|error| error.to_string()),
            };
            if let Err(problem) = disconnected {
                tracing::warn!(
                    container_id = container,
                    network = network.name,
                    problem,
                    "failed to disconnect a terminated container from its network; will retry"
                );
                is_done = false;
            }
            faults::DISCONNECTED.pass();
        }
        if !is_done {
            return;
        }
        let removed = namespace::unpin(&self.namespace_path(container)).and_then(|()| self.remove_files(container));
        faults::FILES_REMOVED.pass();
        if let Err(error) = removed.and_then(|()| self.records.remove(container)) {
            tracing::warn!(container_id = container, %error, "failed to remove the network files of a container");
        }
        self.containers.lock().remove(container);
        self.changed.notify_all();
    }

    fn disconnect_cni(&self, container: &str, network: &Attachment, plugins: &Plugins) -> Result<(), String> {
        self.default
            .revoke_exemption(container)
            .map_err(|error| error.to_string())?;
        let configuration = Configuration::parse(&plugins.configuration)?;
        let chain = Chain::open(&configuration, &self.settings.cni_plugins, Some(&plugins.version))?;
        let namespace_path = self.namespace_path(container);
        let target = AttachTarget {
            records: &self.settings.records,
            container,
            namespace: Some(namespace_path.as_path()).filter(|path| namespace::is_mounted(path)),
            interface: &network.interface,
        };
        chain.delete(&target, &plugins.runtime, &plugins.arguments, plugins.result.as_ref())
    }

    fn remove_files(&self, container: &str) -> io::Result<()> {
        crate::ignore_not_found(std::fs::remove_dir_all(self.directory(container)))
    }

    /// Removes directories of containers without a record, which were never connected.
    pub(super) fn remove_orphaned_directories(&self) {
        let containers = self.containers.lock();
        let entries = std::fs::read_dir(&self.settings.runtime)
            .into_iter()
            .flatten()
            .flatten();
        let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
        for name in names.filter(|name| !containers.contains_key(name)) {
            let removed = namespace::unpin(&self.namespace_path(&name)).and_then(|()| self.remove_files(&name));
            if let Err(error) = removed {
                tracing::warn!(container_id = name, %error, "failed to remove the network files of a container");
            }
        }
    }
}
