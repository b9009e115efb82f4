//! The part of admission that runs outside the event loop: task bounds, secrets, references, quota and fit.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use proffer_proto::Rejection;
use proffer_proto::permissions::shell_word;
use proffer_sdk::internal::{Admission, RequestError, never_fits};
use proffer_sdk::wait_reason::ClusterSnapshot;
use proffer_sdk::{Caller, Masters};
use proffer_task_spec::bounds::Bounds;

use super::demand;
use super::service_values::check_references;
use super::wait_reasons::waiting_tasks;
use crate::spec::JobSpec;

/// How long a list of agents may show that a job fits. A workflow engine submits many jobs in that time.
const CLUSTER_TTL: Duration = Duration::from_secs(2);

const WARNINGS_MAX: usize = 5;

#[derive(Debug)]
pub(crate) struct Preflight {
    masters: Masters,
    admission: Admission,
    cluster: Mutex<Option<(Instant, Arc<ClusterSnapshot>)>>,
}

impl Preflight {
    pub(crate) fn new(masters: Masters) -> Self {
        Self {
            admission: Admission::new(masters.clone()),
            masters,
            cluster: Mutex::default(),
        }
    }

    /// Returns the warnings for a job. One that cannot start is refused if it would replace a schedule that can.
    pub(crate) async fn check(
        &self,
        caller: &Caller,
        spec: &JobSpec,
        replaced: Option<&JobSpec>,
    ) -> Result<Vec<String>, RequestError> {
        self.check_bounds(spec).await?;
        if replaced.is_some() {
            *self.cluster.lock() = None;
        }

        let mut problems = self.problems(caller, spec).await?;
        if let Some(replaced) = replaced
            && !problems.is_empty()
            && self.problems(caller, replaced).await?.is_empty()
        {
            let mut refusal = problems.remove(0);
            let job = shell_word(&spec.job_id().to_string());
            refusal.accepted +=
                &format!(". The schedule is unchanged; to replace it anyway, first run `proffer job cancel {job}`");
            return Err(refusal.into());
        }
        let warnings = problems.iter().take(WARNINGS_MAX).map(Rejection::to_string);
        let in_command = spec.steps.iter().find_map(|step| step.task.secret_in_command());
        Ok(warnings.chain(in_command).collect())
    }

    async fn check_bounds(&self, spec: &JobSpec) -> Result<(), Rejection> {
        self.admission.refresh_bounds().await;
        let bounds = Bounds(Arc::unwrap_or_clone(self.admission.bounds()));
        for (index, step) in spec.steps.iter().enumerate() {
            let checked = bounds.check(spec.role(), &step.task.resources);
            checked.map_err(|rejection| in_step(spec, index, rejection))?;
        }
        Ok(())
    }

    async fn problems(&self, caller: &Caller, spec: &JobSpec) -> Result<Vec<Rejection>, RequestError> {
        let secrets = spec.secrets().map(str::to_owned).collect();
        let unusable = self.admission.unusable_secrets(spec.role(), secrets).await?;
        let mut problems = proffer_task_spec::secret_text::explain_unusable(unusable);
        problems.extend(check_references(&self.masters, spec).await.err());

        let cached = self.cluster.lock().clone().filter(|(at, _)| at.elapsed() < CLUSTER_TTL);
        let fits = cached.is_some_and(|(_, cluster)| check_fit(&cluster, caller, spec).is_ok());
        if !fits && let Some(cluster) = self.admission.cluster().await? {
            problems.extend(check_fit(&cluster, caller, spec).err());
            *self.cluster.lock() = Some((Instant::now(), Arc::new(cluster)));
        }
        Ok(problems)
    }
}

fn check_fit(cluster: &ClusterSnapshot, caller: &Caller, spec: &JobSpec) -> Result<(), Rejection> {
    // Revocable resources depend on the load, so an idle cluster proves nothing about them.
    for (index, step) in spec.steps.iter().enumerate().filter(|(_, step)| !step.revocable) {
        let shape = demand::shape(step);
        if let Some(reason) = never_fits(cluster, &waiting_tasks(caller, spec.role(), step, &shape, Vec::new())) {
            let problem = format!("do not fit even into an idle cluster: {reason}");
            let rejection = Rejection::new("resources", problem, "what the agents and the quota allow");
            return Err(in_step(spec, index, rejection));
        }
    }
    Ok(())
}

fn in_step(spec: &JobSpec, index: usize, rejection: Rejection) -> Rejection {
    match spec.steps.len() {
        1 => rejection,
        _ => rejection.at(index).within("steps"),
    }
}
