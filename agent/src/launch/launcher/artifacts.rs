//! Has the image and the artifacts of a task there before it is launched, on a thread of its own: a slow server holds nobody else up.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use proffer_proto::v1::command_info::Uri;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc, oneshot, watch};

use super::{Launcher, failed, invalid};
use crate::container::images;
use crate::core::{Input, LaunchFailure, LaunchOrder};
use crate::event::Event;
use crate::spec::ContainerSpec;
use crate::storage::fetcher;
use crate::storage::sandbox;

/// After how long a framework hears that an image is on its way, and how often from then on.
const NEWS: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(15));

/// What a task wants to have in its sandbox.
pub(super) fn of(order: &LaunchOrder) -> impl Iterator<Item = &Uri> {
    order.task.command.iter().flat_map(|command| &command.uris)
}

impl Launcher {
    /// Fetches all that is missing, and then launches.
    pub(super) fn fetch(
        self: Arc<Self>,
        order: Box<LaunchOrder>,
        gate: oneshot::Receiver<()>,
        events: mpsc::Sender<Event>,
    ) {
        let (cancel, cancelled) = watch::channel(false);
        self.preparing().insert(order.container.clone(), cancel);
        let runtime = Handle::current();
        tokio::spawn(async move {
            // Those who wait for an image do nothing themselves, and keep nobody from fetching.
            let permits = match self.images.is_missing(&order.task) {
                true => self.images.permits(),
                false => self.fetcher.permits(),
            };
            let permit = permitted(permits, cancelled.clone()).await;
            let (container, refused) = (order.container.clone(), events.clone());
            let work = move || {
                let fetched = self.bring(&order, &runtime, &cancelled, &events);
                drop(permit);
                self.preparing().remove(&order.container);
                let _runtime = runtime.enter();
                match fetched {
                    Ok(spec) => self.start(order, Some(spec), gate, events),
                    Err(failure) => {
                        let launched = Input::Launched(order.container, Err(failure));
                        let _ = events.blocking_send(Event::Input(launched));
                    }
                }
            };
            if let Err(error) = std::thread::Builder::new()
                .name("fetch".into())
                .stack_size(1 << 20)
                .spawn(work)
            {
                let failure = failed(format!("no thread can be started to fetch with: {error}"));
                let _ = refused
                    .send(Event::Input(Input::Launched(container, Err(failure))))
                    .await;
            }
        });
    }

    /// What the container is made from, when all that it needs is there.
    fn bring(
        &self,
        order: &LaunchOrder,
        runtime: &Handle,
        cancelled: &watch::Receiver<bool>,
        events: &mpsc::Sender<Event>,
    ) -> Result<ContainerSpec, LaunchFailure> {
        let (mut log, mut permit) = (None, None);
        let spec = match self.images.is_missing(&order.task) {
            true => {
                let (spec, own) = self.wait_for_image(order, cancelled, events)?;
                log = own;
                if of(order).next().is_some() {
                    permit = runtime.block_on(permitted(self.fetcher.permits(), cancelled.clone()));
                }
                spec
            }
            false => self.prepare(order)?,
        };
        let uris = order.task.command.as_ref().map_or(&[][..], |command| &command.uris);
        if !uris.is_empty() {
            let task = fetcher::Task {
                uris,
                sandbox: &spec.sandbox,
                user: &spec.user,
                disk_bytes: spec.resources.disk_bytes,
                cancelled: cancelled.clone(),
                log,
            };
            self.fetcher.fetch(&task, runtime).map_err(failed)?;
        }
        drop(permit);
        Ok(spec)
    }

    /// The sandbox is there before the image, of which its log tells, and is given to the user that the image names when it has come.
    fn wait_for_image(
        &self,
        order: &LaunchOrder,
        cancelled: &watch::Receiver<bool>,
        events: &mpsc::Sender<Event>,
    ) -> Result<(ContainerSpec, Option<std::fs::File>), LaunchFailure> {
        let early = self.describe_order(order)?;
        self.join_pod(order, &early)?;
        self.make_sandbox(order, &early)?;
        let log = fetcher::open_log(&early.sandbox, &early.user).ok();
        let mut progress = fetcher::Progress::new(log.as_ref().and_then(|log| log.try_clone().ok()));
        progress.of("image");
        let mut next_news = Instant::now() + NEWS.0;
        let mut tell = |text: &str| {
            progress.say(text);
            if Instant::now() >= next_news {
                next_news = Instant::now() + NEWS.1;
                let news = Input::Preparing(order.container.clone(), format!("image: {text}"));
                let _ = events.blocking_send(Event::Input(news));
            }
        };
        let wanted = || !*cancelled.borrow();
        let prepared = self.images.prepare(&order.container, &order.task, &wanted, &mut tell);
        prepared.map_err(|problem| {
            progress.say(&problem);
            failed(problem)
        })?;
        progress.say("is there");
        let spec = self.specify(order)?;
        let given = sandbox::give(&spec.sandbox, Path::new(fetcher::LOG_FILE), &spec.user);
        given.map_err(|error| failed(error.to_string()))?;
        Ok((spec, log))
    }

    /// Has the image that is here in use for a container; nothing where it has none, or has it already.
    pub(super) fn use_image(&self, order: &LaunchOrder) -> Result<(), LaunchFailure> {
        let container = order.task.container.as_deref();
        if !images::is_one(container) {
            return Ok(());
        }
        images::request(container.unwrap_or(&Default::default())).map_err(invalid)?;
        let prepared = self
            .images
            .prepare(&order.container, &order.task, &|| true, &mut |_| {});
        prepared.map_err(failed)
    }
}

async fn permitted(
    permits: Arc<Semaphore>,
    mut cancelled: watch::Receiver<bool>,
) -> Option<tokio::sync::OwnedSemaphorePermit> {
    tokio::select! {
        permit = permits.acquire_owned() => permit.ok(),
        _ = cancelled.wait_for(|cancelled| *cancelled) => None,
    }
}
