//! The update loop of a proxy's configuration, which quarantines services with bad labels.
//!
//! A proxy accepts or rejects a configuration file as a whole, and that file is generated from the labels of all
//! services. After a rejection, the services at fault are *quarantined*: they are rendered with their last accepted
//! labels, but with their current instances. If the check command fails, those services are found by bisection. If the
//! check passes but the reload fails, the services with new listen addresses are quarantined, because the check does
//! not bind addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::Instant;

use super::{Installed, Output, OutputError, Rendered, Template, TemplateError, Workers, listener};

/// The time that a proxy may take to start new workers.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(10);

/// The initial and maximum delay before quarantined labels are retried.
const BACKOFF: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(600));

/// Keeps one configuration file in sync with the list of services and their instances.
#[derive(Debug)]
pub struct Renderer {
    template: Template,
    output: Output,
    workers: Option<Workers>,
    /// The configuration that the proxy is believed to run.
    loaded: String,
    /// The listeners of a reload that seemed to fail. A slow proxy may have bound them afterwards.
    unconfirmed_listeners: BTreeSet<SocketAddr>,
    has_reloaded: bool,
    needs_reload: bool,
    /// The labels from which `loaded` was generated, by service id.
    accepted: BTreeMap<String, Labels>,
    quarantined: BTreeMap<String, Quarantine>,
    warnings: Vec<String>,
    /// True if a listen address was skipped because it could not be bound. A later attempt may succeed.
    awaits_listener: bool,
}

/// A failure to update the proxy's configuration.
#[derive(Debug, thiserror::Error)]
pub enum RenderError {
    #[error(transparent)]
    Template(#[from] TemplateError),
    /// The file cannot be written, or a command fails.
    #[error(transparent)]
    Output(#[from] OutputError),
    /// The reload command succeeded without an effect.
    #[error("the reload failed: the proxy with the PID file {} started no new workers; see its log", .0.display())]
    NoNewWorkers(PathBuf),
}

/// The JSON fields `labels` and `claimed` of a service. Labels can request host names and listen addresses.
/// `claimed` has the sequence numbers of those requests, which resolve conflicts between services.
#[derive(Clone, Debug, PartialEq)]
struct Labels(Value, Value);

impl Labels {
    fn of(service: &Value) -> Self {
        Self(service["labels"].clone(), service["claimed"].clone())
    }

    fn none() -> Self {
        Self(json!({}), Value::Null)
    }
}

#[derive(Debug)]
struct Quarantine {
    labels: Labels,
    reason: String,
    backoff: Duration,
    retry_at: Instant,
}

impl Renderer {
    /// With `workers`, a reload succeeds only if the proxy starts new worker processes.
    pub fn new(template: Template, output: Output, workers: Option<Workers>) -> Self {
        Self {
            loaded: std::fs::read_to_string(&output.path).unwrap_or_default(),
            template,
            output,
            workers,
            unconfirmed_listeners: BTreeSet::new(),
            has_reloaded: false,
            needs_reload: false,
            accepted: BTreeMap::new(),
            quarantined: BTreeMap::new(),
            warnings: Vec::new(),
            awaits_listener: false,
        }
    }

    /// Makes the next update reload the proxy even if the file does not change.
    pub fn require_reload(&mut self) {
        self.needs_reload = true;
    }

    /// Warnings about everything that the last update skipped.
    pub fn warnings(&self) -> Vec<String> {
        self.warnings.iter().cloned().chain(self.rejections()).collect()
    }

    /// The warnings about labels that the proxy has rejected.
    pub fn rejections(&self) -> impl Iterator<Item = String> {
        let quarantined = self.quarantined.iter();
        quarantined.map(|(id, entry)| format!("{id}: ignoring its new labels: {}", entry.reason))
    }

    /// Returns true if another update may succeed even though no service has changed.
    pub fn wants_retry(&self) -> bool {
        self.awaits_listener || !self.quarantined.is_empty()
    }

    /// Renders a response of `GET /v1/discovery`, checks and installs the file, and reloads the proxy.
    ///
    /// # Errors
    /// The file cannot be rendered, checked or loaded even when the services' new labels are left out.
    pub async fn update(&mut self, directory: &Value) -> Result<Installed, RenderError> {
        let current = |id: &str| Labels::of(&directory["services"][id]);
        self.quarantined.retain(|id, entry| entry.labels == current(id));
        let mut quarantined_ids = self.ids_to_keep_quarantined();
        let (rendered, installed) = self.install_or_quarantine(directory, &mut quarantined_ids).await?;
        self.reload_or_quarantine(directory, &mut quarantined_ids, &rendered)
            .await?;
        self.accept_labels(directory, &quarantined_ids);
        if self.quarantined.is_empty() {
            self.unconfirmed_listeners.clear();
        }
        Ok(installed)
    }

    /// Returns the quarantined services, except the one whose retry is most overdue. Only one service is retried at a
    /// time, so that a failure identifies it.
    fn ids_to_keep_quarantined(&self) -> Vec<String> {
        let due = self
            .quarantined
            .iter()
            .filter(|(_, entry)| entry.retry_at <= Instant::now());
        let retried = due.min_by_key(|(_, entry)| entry.retry_at).map(|(id, _)| id);
        let kept = self.quarantined.keys().filter(|id| Some(*id) != retried);
        kept.cloned().collect()
    }

    /// Installs the file. If the check fails, quarantines the services at fault and tries again.
    async fn install_or_quarantine(
        &mut self,
        directory: &Value,
        quarantined_ids: &mut Vec<String>,
    ) -> Result<(Rendered, Installed), RenderError> {
        match self.install(directory, quarantined_ids).await {
            Err(RenderError::Output(error @ OutputError::Check { .. })) => {
                if !self.bisect(directory, quarantined_ids).await? {
                    return Err(error.into());
                }
                self.install(directory, quarantined_ids).await
            }
            result => result,
        }
    }

    /// Reloads the proxy. If that fails, but succeeds without the new labels of the services that have new listen
    /// addresses, quarantines those services.
    async fn reload_or_quarantine(
        &mut self,
        directory: &Value,
        quarantined_ids: &mut Vec<String>,
        rendered: &Rendered,
    ) -> Result<(), RenderError> {
        let is_running = self.has_reloaded || self.workers.as_ref().and_then(Workers::now).is_some();
        let Err(error) = self.reload(rendered).await else {
            return Ok(());
        };
        self.unconfirmed_listeners
            .extend(rendered.listeners.iter().map(|(_, address)| *address));
        let new = rendered
            .listeners
            .iter()
            .filter(|(_, address)| !listener::is_in(&self.loaded, *address));
        let suspects: Vec<String> = new
            .map(|(id, _)| id.clone())
            .filter(|id| !quarantined_ids.contains(id))
            .collect();
        if suspects.is_empty() || !is_running {
            return Err(error);
        }
        let (fallback, _) = self
            .install(directory, &[quarantined_ids.as_slice(), &suspects].concat())
            .await?;
        if self.reload(&fallback).await.is_err() {
            self.install(directory, quarantined_ids).await?;
            return Err(error);
        }
        for id in suspects {
            self.quarantine(directory, quarantined_ids, id, &error.to_string());
        }
        Ok(())
    }

    /// Records the labels of all services outside `quarantined_ids` as accepted, and lifts their quarantine.
    fn accept_labels(&mut self, directory: &Value, quarantined_ids: &[String]) {
        self.quarantined.retain(|id, _| quarantined_ids.contains(id));
        let services = directory["services"].as_object().into_iter().flatten();
        let accepted = services.map(|(id, service)| match quarantined_ids.contains(id) {
            true => (id.clone(), self.accepted_labels(id)),
            false => (id.clone(), Labels::of(service)),
        });
        self.accepted = accepted.collect();
    }

    fn accepted_labels(&self, id: &str) -> Labels {
        self.accepted.get(id).cloned().unwrap_or_else(Labels::none)
    }

    /// Renders the directory, with the last accepted labels for the services in `quarantined_ids`.
    fn render(&mut self, directory: &Value, quarantined_ids: &[String]) -> Result<Rendered, TemplateError> {
        let mut directory = directory.clone();
        for id in quarantined_ids {
            let service = &mut directory["services"][id];
            Labels(service["labels"], service["claimed"]) = self.accepted_labels(id);
        }
        let installed = std::fs::read_to_string(&self.output.path).unwrap_or_default();
        let is_held_by_proxy = |address| {
            listener::is_in(&installed, address)
                || listener::is_in(&self.loaded, address)
                || self.unconfirmed_listeners.contains(&address)
        };
        let (probes, mut awaits_listener) = (self.template.probes_listeners(), false);
        let mut probe = |address| match probes.then(|| listener::probe(address)) {
            Some(Err(error)) if error.kind() != ErrorKind::AddrInUse || !is_held_by_proxy(address) => {
                awaits_listener = true;
                Err(format!("failed to bind the address on this host: {error}"))
            }
            _ => Ok(()),
        };
        let rendered = self.template.render_with_probe(&directory, &mut probe)?;
        self.awaits_listener = awaits_listener;
        self.warnings.clone_from(&rendered.warnings);
        Ok(rendered)
    }

    async fn install(
        &mut self,
        directory: &Value,
        quarantined_ids: &[String],
    ) -> Result<(Rendered, Installed), RenderError> {
        let rendered = self.render(directory, quarantined_ids)?;
        let installed = self.output.install(&rendered.text).await?;
        self.needs_reload |= installed == Installed::Changed;
        Ok((rendered, installed))
    }

    /// Quarantines the services whose new labels fail the check. Returns false if the old labels fail it too.
    async fn bisect(&mut self, directory: &Value, quarantined_ids: &mut Vec<String>) -> Result<bool, RenderError> {
        let services = directory["services"].as_object().into_iter().flatten();
        let changed = services
            .filter(|(id, service)| !quarantined_ids.contains(id) && Labels::of(service) != self.accepted_labels(id));
        let mut changed: Vec<_> = changed.collect();
        changed.sort_by_key(|(_, service)| service["created"].as_u64());
        let mut untested: Vec<String> = changed.into_iter().map(|(id, _)| id.clone()).collect();
        if untested.is_empty()
            || self
                .rejection_reason(directory, &[quarantined_ids.as_slice(), &untested].concat())
                .await?
                .is_some()
        {
            return Ok(false);
        }
        let mut batch = untested.len();
        while !untested.is_empty() {
            batch = batch.min(untested.len());
            match self
                .rejection_reason(directory, &[quarantined_ids.as_slice(), &untested[batch..]].concat())
                .await?
            {
                None => drop(untested.drain(..batch)),
                Some(_) if batch > 1 => batch /= 2,
                Some(reason) => {
                    self.quarantine(directory, quarantined_ids, untested.remove(0), &reason);
                    batch = untested.len();
                }
            }
        }
        Ok(true)
    }

    /// Returns the reason if the check rejects the rendered file.
    async fn rejection_reason(
        &mut self,
        directory: &Value,
        quarantined_ids: &[String],
    ) -> Result<Option<String>, RenderError> {
        let text = match self.render(directory, quarantined_ids) {
            Ok(rendered) => rendered.text,
            // A template may require labels.
            Err(error) => return Ok(Some(error.to_string())),
        };
        match self.output.dry_run(&text).await {
            Ok(()) => Ok(None),
            Err(OutputError::Check { output, .. }) => {
                Ok(Some(format!("the check command rejected the labels: {output:?}")))
            }
            Err(error) => Err(error.into()),
        }
    }

    fn quarantine(&mut self, directory: &Value, quarantined_ids: &mut Vec<String>, id: String, reason: &str) {
        let backoff = self
            .quarantined
            .get(&id)
            .map_or(BACKOFF.0, |previous| BACKOFF.1.min(previous.backoff * 2));
        let quarantine = Quarantine {
            labels: Labels::of(&directory["services"][&id]),
            reason: reason.to_owned(),
            backoff,
            retry_at: Instant::now() + backoff,
        };
        quarantined_ids.push(id.clone());
        self.quarantined.insert(id, quarantine);
    }

    /// Reloads the proxy if needed, and verifies that it starts new workers.
    async fn reload(&mut self, rendered: &Rendered) -> Result<(), RenderError> {
        if !self.needs_reload {
            return Ok(());
        }
        let before = self.workers.as_ref().and_then(Workers::now);
        self.output.reload().await?;
        if let (Some(workers), Some(before)) = (&self.workers, before)
            && !workers.updated(&before, RELOAD_TIMEOUT).await
        {
            return Err(RenderError::NoNewWorkers(workers.pid_file().to_owned()));
        }
        (self.needs_reload, self.has_reloaded) = (false, true);
        self.loaded.clone_from(&rendered.text);
        Ok(())
    }
}

#[cfg(test)]
mod tests;
