//! Work that the driver hands over and does not wait for: limits of executors, volumes, and containers that ended. Each kind has a
//! thread of its own and is done in order.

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

/// How long after a change that could only be made in part the rest is tried; twice as long each further time, up to the second.
const RESIZE_PAUSES: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(300));

/// Changes what executors' containers may use, one after the other on a thread of its own.
#[derive(Debug)]
pub(crate) struct Resizes(threads::Sender<ResizeRequest>);

impl Resizes {
    /// Starts the thread, which ends with the sender, and tells the driver of each order that it was tried.
    pub(crate) fn start(launcher: Arc<Launcher>, events: mpsc::Sender<Event>) -> Self {
        let (orders, incoming) = threads::channel::<ResizeRequest>();
        tokio::task::spawn_blocking(move || {
            // The newest order of each container that uses more than it is to have.
            let mut unfinished: Vec<ResizeRequest> = Vec::new();
            let mut pause = RESIZE_PAUSES.0;
            loop {
                let patience = if unfinished.is_empty() { Duration::MAX } else { pause };
                match incoming.recv_timeout(patience) {
                    Ok(order) => {
                        unfinished.retain(|other| other.container != order.container);
                        unfinished.extend(launcher.try_resize(order));
                        pause = RESIZE_PAUSES.0;
                        if events.blocking_send(Event::Resized).is_err() {
                            return;
                        }
                    }
                    Err(threads::RecvTimeoutError::Timeout) => {
                        let again = std::mem::take(&mut unfinished).into_iter();
                        unfinished.extend(again.filter_map(|order| launcher.try_resize(order)));
                        pause = (pause * 2).min(RESIZE_PAUSES.1);
                    }
                    Err(threads::RecvTimeoutError::Disconnected) => return,
                }
            }
        });
        Self(orders)
    }

    /// Adds one.
    pub(crate) fn push(&self, order: ResizeRequest) {
        let _ = self.0.send(order);
    }
}

/// What is let go of.
#[derive(Debug)]
pub(crate) enum Ended {
    Container(ContainerId),
    /// After the containers in it.
    Pod(ContainerId),
}

/// Lets go of containers that ended, one at a time on a thread of its own: nobody waits for it.
#[derive(Debug)]
pub(crate) struct Releases {
    ended: threads::Sender<(Ended, Option<PathBuf>)>,
    /// Closed when the thread has ended.
    done: oneshot::Receiver<()>,
}

impl Releases {
    /// Starts the thread.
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

    /// Adds one, with the sandbox whose age counts from now.
    pub(crate) fn push(&self, ended: Ended, sandbox: Option<PathBuf>) {
        let _ = self.ended.send((ended, sandbox));
    }

    /// Returns when all are let go.
    pub(crate) async fn finish(self) {
        drop(self.ended);
        let _ = self.done.await;
    }
}

fn release(launcher: &Launcher, ended: &Ended, sandbox: Option<PathBuf>) {
    let (Ended::Container(container) | Ended::Pod(container)) = ended;
    launcher.networks.disconnect_soon(container.as_str());
    let (container, result) = match ended {
        Ended::Container(container) => (container, launcher.containerizer.forget_blocking(container)),
        Ended::Pod(pod) => (pod, launcher.containerizer.forget_pod_blocking(pod)),
    };
    launcher.images.release(container);
    if let Err(error) = result {
        tracing::warn!(container_id = %container, %error, "the container's traces cannot be removed");
    }
    if let Some(sandbox) = sandbox {
        match ended {
            Ended::Container(_) => launcher.disk.ended(&sandbox),
            Ended::Pod(_) => launcher.disk.ended(&sandbox.join(SHARED)),
        }
        gc::ended(&sandbox);
    }
}

/// Carries layouts out, one after the other. What is removed takes its time and holds nobody else up: it has a thread of its own.
#[derive(Debug)]
pub(crate) struct Layouts(threads::Sender<Volumes>);

impl Layouts {
    /// Starts the threads, which end with the sender.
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

    /// Adds one.
    pub(crate) fn push(&self, wanted: Volumes) {
        let _ = self.0.send(wanted);
    }
}
