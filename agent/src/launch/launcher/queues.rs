//! Background queues of the driver: executor resizes, container cleanup and volume changes. Each runs in order on its
//! own thread.

use std::path::PathBuf;
use std::sync::{Arc, mpsc as threads};
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};

use super::Launcher;
use crate::core::{Input, ResizeRequest, VolumesApplied};
use crate::event::Event;
use crate::spec::ContainerId;
use crate::storage::checkpoint::layout::SHARED;
use crate::storage::checkpoint::record::{VolumeFailure, Volumes};
use crate::storage::sandbox::gc;

/// The first and the maximum delay of the exponential backoff after a partial resize.
const RESIZE_BACKOFF: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(300));

/// Resizes the containers of executors.
#[derive(Debug)]
pub(crate) struct ResizeQueue(threads::Sender<ResizeRequest>);

impl ResizeQueue {
    /// Starts the thread, which reports each attempt to the driver and stops when the queue is dropped.
    pub(crate) fn start(launcher: Arc<Launcher>, events: mpsc::Sender<Event>) -> Self {
        let (orders, incoming) = threads::channel::<ResizeRequest>();
        tokio::task::spawn_blocking(move || {
            // The latest request of each container that still exceeds its new limits.
            let mut unfinished: Vec<ResizeRequest> = Vec::new();
            let mut pause = RESIZE_BACKOFF.0;
            loop {
                let timeout = if unfinished.is_empty() { Duration::MAX } else { pause };
                match incoming.recv_timeout(timeout) {
                    Ok(order) => {
                        unfinished.retain(|other| other.container != order.container);
                        unfinished.extend(launcher.try_resize(order));
                        pause = RESIZE_BACKOFF.0;
                        if events.blocking_send(Event::Resized).is_err() {
                            return;
                        }
                    }
                    Err(threads::RecvTimeoutError::Timeout) => {
                        let again = std::mem::take(&mut unfinished).into_iter();
                        unfinished.extend(again.filter_map(|order| launcher.try_resize(order)));
                        pause = (pause * 2).min(RESIZE_BACKOFF.1);
                    }
                    Err(threads::RecvTimeoutError::Disconnected) => return,
                }
            }
        });
        Self(orders)
    }

    pub(crate) fn push(&self, order: ResizeRequest) {
        let _ = self.0.send(order);
    }
}

/// A container or pod to clean up.
#[derive(Debug)]
pub(crate) enum Cleanup {
    Container(ContainerId),
    /// Must be queued after its containers.
    Pod(ContainerId),
}

/// Cleans up exited containers and pods.
#[derive(Debug)]
pub(crate) struct CleanupQueue {
    ended: threads::Sender<(Cleanup, Option<PathBuf>)>,
    /// Closed when the thread has exited.
    done: oneshot::Receiver<()>,
}

impl CleanupQueue {
    pub(crate) fn start(launcher: Arc<Launcher>) -> Self {
        let (ended, incoming) = threads::channel();
        let (end, done) = oneshot::channel();
        tokio::task::spawn_blocking(move || {
            let _end: oneshot::Sender<()> = end;
            for (ended, sandbox) in incoming {
                release(&launcher, &ended, sandbox);
            }
        });
        Self { ended, done }
    }

    /// Queues a cleanup. The sandbox's age for garbage collection starts then.
    pub(crate) fn push(&self, ended: Cleanup, sandbox: Option<PathBuf>) {
        let _ = self.ended.send((ended, sandbox));
    }

    /// Waits until the queue is empty.
    pub(crate) async fn finish(self) {
        drop(self.ended);
        let _ = self.done.await;
    }
}

fn release(launcher: &Launcher, ended: &Cleanup, sandbox: Option<PathBuf>) {
    let (Cleanup::Container(container) | Cleanup::Pod(container)) = ended;
    launcher.networks.disconnect_soon(container.as_str());
    let (container, result) = match ended {
        Cleanup::Container(container) => (container, launcher.containerizer.forget_blocking(container)),
        Cleanup::Pod(pod) => (pod, launcher.containerizer.forget_pod_blocking(pod)),
    };
    launcher.images.release(container);
    if let Err(error) = result {
        tracing::warn!(container_id = %container, %error, "failed to clean up the container");
    }
    if let Some(sandbox) = sandbox {
        match ended {
            Cleanup::Container(_) => launcher.disk.ended(&sandbox),
            Cleanup::Pod(_) => launcher.disk.ended(&sandbox.join(SHARED)),
        }
        gc::ended(&sandbox);
    }
}

/// Applies volume layouts. Removals are slow, so they run on a second thread.
#[derive(Debug)]
pub(crate) struct VolumeQueue(threads::Sender<Volumes>);

impl VolumeQueue {
    /// Starts the threads, which stop when the queue is dropped.
    pub(crate) fn start(launcher: Arc<Launcher>, events: mpsc::Sender<Event>) -> Self {
        let (orders, incoming) = threads::channel::<Volumes>();
        let (made, to_remove) = threads::channel::<(Volumes, Vec<VolumeFailure>)>();
        let maker = Arc::clone(&launcher);
        tokio::task::spawn_blocking(move || {
            for wanted in incoming {
                let failures = maker.persistent.make_all(&maker.layout, &wanted);
                if made.send((wanted, failures)).is_err() {
                    return;
                }
            }
        });
        tokio::task::spawn_blocking(move || {
            for (wanted, mut failures) in to_remove {
                let gone = launcher.persistent.remove_all(&launcher.layout, &wanted, &mut failures);
                let done = VolumesApplied { wanted, failures, gone };
                if events.blocking_send(Event::Input(Input::VolumesApplied(done))).is_err() {
                    return;
                }
            }
        });
        Self(orders)
    }

    pub(crate) fn push(&self, wanted: Volumes) {
        let _ = self.0.send(wanted);
    }
}
