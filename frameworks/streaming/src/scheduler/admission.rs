//! The admission of a change, while the old version runs. A plan and the change itself get the same checks.

use proffer_sdk::internal::{Admission, RequestError, never_fits};
use proffer_sdk::offers::Placement;
use proffer_sdk::proto::Rejection;
use proffer_sdk::wait_reason::{ClusterSnapshot, WaitCause};
use proffer_task_spec::bounds::Bounds;

use super::connector_changes::ConnectorChanges;
use super::draft::{Current, Draft};
use super::placement::WorkerRequest;
use super::record::StartPoint;
use super::request::{Action, Request};
use super::script::{self, Plans};
use super::state_size;
use super::wait_reasons::{explain_in_place, waiting_workers};
use super::worker::WorkerClient;
use crate::probes::{ProbeRequest, Probes};

/// A change that awaits admission.
pub(super) struct Candidate<'a> {
    pub(super) request: &'a Request,
    pub(super) current: Option<&'a Current>,
    pub(super) draft: &'a Draft,
    /// The resources of the running workers.
    pub(super) placements: &'a [Placement],
    pub(super) coordinator: Option<&'a WorkerClient>,
    pub(super) default_role: &'a str,
}

#[derive(Debug, Default)]
pub(super) struct Findings {
    /// The reasons to refuse the change.
    pub(super) problems: Vec<Rejection>,
    pub(super) warnings: Vec<String>,
    /// True if the change would have to wait for resources.
    pub(super) lacks_room: bool,
    /// The probes that an update leaves to its new workers.
    pub(super) probes: Option<Probes>,
}

impl Candidate<'_> {
    pub(super) async fn check(&self, admission: &Admission, plans: &mut Plans) -> Result<Findings, RequestError> {
        let mut findings = Findings::default();
        if self.draft.response.unchanged {
            return Ok(findings);
        }
        let job = &self.draft.job;
        let spec = job.record.spec();
        let role = spec.role_or(self.default_role);
        let secrets = spec.secrets().map(str::to_owned).collect();
        let (secrets, cluster, ()) = tokio::join!(
            admission.unusable_secrets(role, secrets),
            admission.cluster(),
            admission.refresh_bounds()
        );

        findings.problems.extend(secrets?.into_values());
        if let Some(cluster) = cluster? {
            self.check_fit(&cluster, &mut findings);
        }
        let current = self.current.filter(|current| {
            current.has_workers
                || current.entry.manifest.is_some() && job.record.begin != Some(StartPoint::WITHOUT_STATE)
        });
        if current.is_none() {
            // A job without workers or state has nothing to lose, and may wait for its secrets and agents.
            let problems = findings.problems.drain(..);
            findings
                .warnings
                .extend(problems.map(|problem| format!("the job cannot start yet: {problem}")));
        }

        let bounds = Bounds((*admission.bounds()).clone());
        // No other problem has a remedy that helps against this one, so it comes first.
        findings
            .problems
            .splice(..0, bounds.check(role, &job.options.resources(spec)).err());
        let Some(current) = current else { return Ok(findings) };
        if job.record.begin.is_none() && !self.draft.response.review.frees_state() {
            findings.problems.extend(state_size::check(&current.job, job).err());
        }
        if matches!(self.request.action, Action::Update(_)) {
            self.check_connectors(current, plans, &mut findings).await;
        }
        Ok(findings)
    }

    fn check_fit(&self, cluster: &ClusterSnapshot, findings: &mut Findings) {
        let workers = WorkerRequest::smallest(&self.draft.job, self.default_role);
        let needs_no_more = self.current.is_some_and(|Current { job, .. }| {
            job.record.spec().same_shape(self.draft.job.record.spec())
                && job.options.same_shape(&self.draft.job.options)
                && workers.least <= WorkerRequest::smallest(job, self.default_role).least
        });
        if needs_no_more {
            return;
        }
        let refusal = |problem| Rejection::new("workers", problem, "workers that fit the agents and the role's quota");
        if let Some(reason) = never_fits(cluster, &waiting_workers(&workers, None)) {
            return findings
                .problems
                .push(refusal(format!("would not fit even into an idle cluster: {reason}")));
        }
        let Some(current) = self.current.filter(|current| current.has_workers) else {
            return;
        };

        let reason = explain_in_place(cluster, &workers, self.placements);
        if reason.cause == WaitCause::Quota && self.draft.changes_program(current) {
            findings
                .problems
                .push(refusal(format!("would exceed a quota: {reason}")));
        } else if reason.cause != WaitCause::Offer {
            findings.lacks_room = true;
            findings
                .warnings
                .push(format!("the change waits for resources: {reason}"));
        }
    }

    async fn check_connectors(&self, current: &Current, plans: &mut Plans, findings: &mut Findings) {
        let mut changes = ConnectorChanges::between(current, &self.draft.job, plans);
        findings.problems.append(&mut changes.dropped_variables);
        if self.request.skips_probes || !findings.problems.is_empty() {
            findings.probes = Some(Probes::new());
            return;
        }

        let mut request = ProbeRequest {
            program: script::program(&self.draft.job.record.versions),
            probes: changes.for_running_workers,
        };
        // A worker that is unreachable, or of an older release, leaves its probes to the new ones.
        if let Some(coordinator) = self.coordinator.filter(|_| !request.probes.is_empty())
            && let Ok(response) = coordinator.probe(&request).await
        {
            request.probes.clear();
            findings.problems.extend(response.problem.map(|problem| {
                let problem = format!("has a connector that does not work: {problem}");
                Rejection::new("sql", problem, "connectors that pass their probes")
            }));
        }
        request.probes.extend(changes.for_new_workers);
        if self.request.is_dry_run && !request.probes.is_empty() {
            let names = Vec::from_iter(request.probes.keys().map(String::as_str)).join(", ");
            findings
                .warnings
                .push(format!("only the new workers can probe {names}"));
        }
        findings.probes = Some(request.probes);
    }
}
