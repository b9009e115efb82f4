//! The download steps of a launch: the image pull and the artifact fetch.

use std::cell::Cell;
use std::fs::File;
use std::path::Path;
use std::time::{Duration, Instant};

use proffer_proto::v1::command_info::Uri;

use super::{Launch, Launcher, failed, invalid};
use crate::container::images;
use crate::core::{Input, LaunchFailure, LaunchRequest};
use crate::launch::task_spec;
use crate::spec::ContainerSpec;
use crate::storage::results::copies;
use crate::storage::{fetcher, sandbox};

/// The delay before the framework gets the first progress update of a pull.
const PROGRESS_DELAY: Duration = Duration::from_secs(5);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(15);

pub(super) fn uris(request: &LaunchRequest) -> &[Uri] {
    request.task.command.as_ref().map_or(&[], |command| &command.uris)
}

/// Makes the image's user the owner of the sandbox. [`Launcher::pull_image`] creates the sandbox before that user is
/// known.
pub(super) fn chown_sandbox(spec: &ContainerSpec) -> Result<(), LaunchFailure> {
    sandbox::change_owner(&spec.sandbox, Path::new(fetcher::LOG_FILE), &spec.user)
        .map_err(|error| failed(error.to_string()))
}

impl Launcher {
    /// Pulls the task's image, writes the progress to `fetch.log`, and returns that open file. The file is in the
    /// sandbox, so the sandbox is created first, from a spec with a placeholder for the image.
    pub(super) fn pull_image(&self, launch: &Launch) -> Result<Option<File>, LaunchFailure> {
        let request = &*launch.request;
        let provisional = self.container_spec(request.into())?;
        self.join_pod(request, &provisional)?;
        self.create_sandbox(request, &provisional)?;
        let log = fetcher::open_log(&provisional.sandbox, &provisional.user).ok();
        let mut progress = fetcher::Progress::new(log.as_ref().and_then(|log| log.try_clone().ok()));
        progress.set_subject("image");
        let next_update = Cell::new(Instant::now() + PROGRESS_DELAY);
        let unreported = Cell::new(None);
        let mut on_progress = |text: &str| {
            progress.log(text);
            unreported.set(Some(format!("image: {text}")));
        };
        // The pull polls this even while it is stalled, so its last message is not lost to the rate limit.
        let is_wanted = || {
            if Instant::now() >= next_update.get()
                && let Some(text) = unreported.take()
            {
                next_update.set(Instant::now() + PROGRESS_INTERVAL);
                launch.report(Input::Preparing(request.container.clone(), text));
            }
            !*launch.cancelled.borrow()
        };
        let pulled = self
            .images
            .prepare(&request.container, &request.task, &is_wanted, &mut on_progress);
        pulled.map_err(|problem| {
            progress.log(&problem);
            failed(problem)
        })?;
        progress.log("ready");
        Ok(log)
    }

    /// Protects the task's cached image from garbage collection while its container exists. Idempotent; does nothing
    /// for a task without an image.
    pub(super) fn acquire_image(&self, request: &LaunchRequest) -> Result<(), LaunchFailure> {
        let container = request.task.container.as_deref();
        if !images::has_image(container) {
            return Ok(());
        }
        images::request(container.unwrap_or(&Default::default())).map_err(invalid)?;
        let prepared = self
            .images
            .prepare(&request.container, &request.task, &|| true, &mut |_| {});
        prepared.map_err(failed)
    }

    /// Fetches the task's URIs into its sandbox. `log` is the fetch log, if the image pull has opened it.
    pub(super) fn fetch_artifacts(
        &self,
        launch: &Launch,
        spec: &ContainerSpec,
        log: Option<File>,
    ) -> Result<(), LaunchFailure> {
        let uris = uris(&launch.request);
        if uris.is_empty() {
            return Ok(());
        }
        let request = &*launch.request;
        let framework = request.framework.id.as_ref().map_or("", |id| id.value.as_str());
        let report_progress = |text: &str| launch.report(Input::Preparing(request.container.clone(), text.to_owned()));
        let task = fetcher::FetchRequest {
            uris,
            sandbox: &spec.sandbox,
            user: &spec.user,
            disk_bytes: spec.resources.disk_bytes,
            cancelled: launch.cancelled.clone(),
            log,
            owner: (framework, task_spec::role(&request.task.resources, &request.framework)),
            report_progress: &report_progress,
        };
        let fetched = self.fetcher.fetch(&task, &launch.runtime);
        if let Err(error) = copies::record(&self.layout, spec.id.as_str(), &spec.sandbox) {
            tracing::warn!(container_id = %spec.id, %error, "failed to list the fetched files; they stay in the sandbox");
        }
        fetched.map_err(failed)
    }
}
