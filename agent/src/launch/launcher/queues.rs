//! The background queues of the agent's event loop: resizing the containers of executors, cleaning up exited
//! containers, and changing persistent volumes. Each queue runs in order on its own thread.

use std::path::PathBuf;
use std::sync::{Arc, mpsc as sync_mpsc};
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};

use super::Launcher;
use crate::core::{Input, ResizeRequest, VolumesApplied};
use crate::event::Event;
use crate::spec::ContainerId;
use crate::storage::checkpoint::layout::SHARED;
use crate::storage::checkpoint::record::{VolumeFailure, Volumes};
use crate::storage::results::FinishedTask;
use crate::storage::sandbox::gc;

/// The first and the maximum delay between retries of a resize that was only partially applied, because the container
/// still uses more than its new limits.
const RESIZE_BACKOFF: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(300));

#[derive(Debug)]
pub(crate) struct ResizeQueue(sync_mpsc::Sender<ResizeRequest>);

impl ResizeQueue {
    /// Starts the thread, which reports each attempt to the event loop and stops when the queue is dropped.
    pub(crate) fn start(launcher: Arc<Launcher>, events: mpsc::Sender<Event>) -> Self {
        let (sender, incoming) = sync_mpsc::channel::<ResizeRequest>();
        tokio::task::spawn_blocking(move || {
            // The latest request of each container that still exceeds its new limits.
            let mut unfinished: Vec<ResizeRequest> = Vec::new();
            let mut backoff = RESIZE_BACKOFF.0;
            loop {
                let timeout = if unfinished.is_empty() { Duration::MAX } else { backoff };
                match incoming.recv_timeout(timeout) {
                    Ok(request) => {
                        unfinished.retain(|other| other.container != request.container);
                        unfinished.extend(launcher.try_resize(request));
                        backoff = RESIZE_BACKOFF.0;
                        if events.blocking_send(Event::Resized).is_err() {
                            return;
                        }
                    }
                    Err(sync_mpsc::RecvTimeoutError::Timeout) => {
                        let retries = std::mem::take(&mut unfinished).into_iter();
                        unfinished.extend(retries.filter_map(|request| launcher.try_resize(request)));
                        backoff = (backoff * 2).min(RESIZE_BACKOFF.1);
                    }
                    Err(sync_mpsc::RecvTimeoutError::Disconnected) => return,
                }
            }
        });
        Self(sender)
    }

    pub(crate) fn push(&self, request: ResizeRequest) {
        let _ = self.0.send(request);
    }
}

#[derive(Debug)]
pub(crate) enum Cleanup {
    /// A container, with its task if the logs of that must be kept.
    Container(ContainerId, Option<Box<FinishedTask>>),
    /// A pod, the parent of a group of containers. It must be queued after its containers.
    Pod(ContainerId),
}

#[derive(Debug)]
pub(crate) struct CleanupQueue {
    cleanup: sync_mpsc::Sender<(Cleanup, Option<PathBuf>)>,
    /// Closed when the thread has exited.
    done: oneshot::Receiver<()>,
}

impl CleanupQueue {
    pub(crate) fn start(launcher: Arc<Launcher>) -> Self {
        let (cleanup, incoming) = sync_mpsc::channel();
        let (done_sender, done) = oneshot::channel();
        tokio::task::spawn_blocking(move || {
            let _done_sender: oneshot::Sender<()> = done_sender;
            for (cleanup, sandbox) in incoming {
                release(&launcher, &cleanup, sandbox);
            }
        });
        Self { cleanup, done }
    }

    /// Queues a cleanup. The sandbox's age for garbage collection counts from when the cleanup runs.
    pub(crate) fn push(&self, cleanup: Cleanup, sandbox: Option<PathBuf>) {
        let _ = self.cleanup.send((cleanup, sandbox));
    }

    /// Waits until the queue is empty.
    pub(crate) async fn finish(self) {
        drop(self.cleanup);
        let _ = self.done.await;
    }
}

fn release(launcher: &Launcher, cleanup: &Cleanup, sandbox: Option<PathBuf>) {
    let (Cleanup::Container(container, _) | Cleanup::Pod(container)) = cleanup;
    launcher.private_ports.release(container);
    launcher.persistent.inspect_released();
    launcher.networks.disconnect_soon(container.as_str());
    let result = match cleanup {
        Cleanup::Container(..) => launcher.containerizer.forget_blocking(container),
        Cleanup::Pod(_) => launcher.containerizer.forget_pod_blocking(container),
    };
    launcher.images.release(container);
    if let Err(error) = result {
        tracing::warn!(container_id = %container, %error, "failed to clean up the container");
    }
    if let Err(error) = launcher.results.remove_copies(container.as_str()) {
        tracing::info!(container_id = %container, %error, "failed to remove the fetched files from the sandbox");
    }
    if let Cleanup::Container(_, Some(failed)) = cleanup
        && let Err(error) = launcher.results.keep_logs(&launcher.disk, failed)
    {
        tracing::warn!(container_id = %container, %error, "failed to keep the logs of a failed task");
    }
    if let Some(sandbox) = sandbox {
        match cleanup {
            Cleanup::Container(..) => launcher.disk.container_exited(&sandbox),
            Cleanup::Pod(_) => launcher.disk.container_exited(&sandbox.join(SHARED)),
        }
        gc::mark_finished(&sandbox);
    }
}

/// Creates, resizes and removes persistent volumes to match the master's list. Removals are slow, so they run on a
/// second thread.
#[derive(Debug)]
pub(crate) struct VolumeQueue(sync_mpsc::Sender<Volumes>);

impl VolumeQueue {
    /// Starts the threads, which stop when the queue is dropped.
    pub(crate) fn start(launcher: Arc<Launcher>, events: mpsc::Sender<Event>) -> Self {
        let (sender, incoming) = sync_mpsc::channel::<Volumes>();
        let (created_sender, to_remove) = sync_mpsc::channel::<(Volumes, Vec<VolumeFailure>)>();
        let creator = Arc::clone(&launcher);
        tokio::task::spawn_blocking(move || {
            for desired in incoming {
                let failures = creator.persistent.create_all(&desired);
                if created_sender.send((desired, failures)).is_err() {
                    return;
                }
            }
        });
        tokio::task::spawn_blocking(move || {
            for (desired, mut failures) in to_remove {
                let removed = launcher.persistent.remove_all(&desired, &mut failures);
                let done = VolumesApplied {
                    desired,
                    failures,
                    removed,
                };
                if events.blocking_send(Event::Input(Input::VolumesApplied(done))).is_err() {
                    return;
                }
            }
        });
        Self(sender)
    }

    pub(crate) fn push(&self, desired: Volumes) {
        let _ = self.0.send(desired);
    }
}
