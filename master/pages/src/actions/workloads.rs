//! Actions on services and jobs, which the master proxies to their schedulers.

use proffer_proto::v1::master::Call;
use proffer_proto::v1::master::call::{self, Type};
use serde_json::{Value, json};

use super::parse_number;
use crate::components::{Confirmation, Field};
use crate::model::{BATCH_JOB, SERVICE, STREAMING_JOB, Workload};
use crate::query::Query;
use crate::text::{count, name, pluralize, quoted};

/// An action on a service or a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WorkloadAction {
    /// Change the number of instances.
    Scale,
    /// Replace all instances.
    Restart,
    /// Roll back to an earlier version.
    RollBack,
    /// Remove a service.
    Remove,
    /// Change the number of workers.
    Rescale,
    /// Restart a job with new workers.
    RestartJob,
    /// Take a savepoint and stop a job.
    StopJob,
    /// Stop a job immediately.
    CancelJob,
    /// Cancel a run of a batch job.
    CancelRun,
    /// Resume a finished run of a batch job.
    RetryRun,
    /// Delete a batch job's schedule, and cancel its runs.
    DeleteSchedule,
}

/// The URL verb of each action.
const VERBS: [(WorkloadAction, &str); 11] = [
    (WorkloadAction::Scale, "scale"),
    (WorkloadAction::Restart, "restart"),
    (WorkloadAction::RollBack, "roll-back"),
    (WorkloadAction::Remove, "remove-service"),
    (WorkloadAction::Rescale, "change-workers"),
    (WorkloadAction::RestartJob, "restart-job"),
    (WorkloadAction::StopJob, "stop-job"),
    (WorkloadAction::CancelJob, "cancel-job"),
    (WorkloadAction::CancelRun, "cancel-run"),
    (WorkloadAction::RetryRun, "retry-run"),
    (WorkloadAction::DeleteSchedule, "delete-schedule"),
];

impl WorkloadAction {
    /// Parses a URL verb.
    pub(super) fn read(verb: &str) -> Option<Self> {
        let action = VERBS.iter().find(|(_, candidate)| *candidate == verb);
        action.map(|(action, _)| *action)
    }

    pub(super) fn verb(self) -> &'static str {
        let action = VERBS.iter().find(|(action, _)| *action == self);
        action.map_or("", |(_, verb)| verb)
    }

    /// Returns the kind of workload that the action applies to.
    pub(crate) fn kind(self) -> &'static str {
        match self {
            Self::Scale | Self::Restart | Self::RollBack | Self::Remove => SERVICE,
            Self::Rescale | Self::RestartJob | Self::StopJob | Self::CancelJob => STREAMING_JOB,
            Self::CancelRun | Self::RetryRun | Self::DeleteSchedule => BATCH_JOB,
        }
    }

    /// Builds the proxied request from the submitted form.
    pub(super) fn call(self, workload: &Workload, form: &Query) -> Result<Call, String> {
        let required_number = |field: &str| {
            parse_number(form, field)?.ok_or_else(|| format!("nothing was changed: the field `{field}` needs a number"))
        };
        let (method, suffix, body) = match self {
            Self::Scale => ("POST", "/scale", json!({ "instances": required_number("instances")? })),
            Self::Restart | Self::RestartJob => ("POST", "/restart", Value::Null),
            Self::RollBack => match parse_number(form, "to")? {
                Some(version) => ("POST", "/rollback", json!({ "version": version })),
                None => ("POST", "/rollback", Value::Null),
            },
            Self::Remove => ("DELETE", "", Value::Null),
            Self::Rescale => ("POST", "/rescale", json!({ "workers": required_number("workers")? })),
            Self::StopJob => ("POST", "/stop", Value::Null),
            Self::CancelJob | Self::CancelRun | Self::DeleteSchedule => ("POST", "/cancel", Value::Null),
            Self::RetryRun => ("POST", "/retry", Value::Null),
        };
        let run = match self {
            Self::CancelRun | Self::RetryRun => format!(".{}", required_number("run")?),
            _ => String::new(),
        };
        // The scheduler rejects the request if the service's version has changed since the form was shown.
        let version = form
            .get("version")
            .filter(|_| self.kind() == SERVICE && method == "POST");
        let version = version.map_or_else(String::new, |version| {
            format!("?version={}", crate::text::encoded(version, ""))
        });
        let body = Some(&body).filter(|body| !body.is_null());
        Ok(scheduler_request(
            workload,
            method,
            &format!("{run}{suffix}{version}"),
            body,
        ))
    }

    /// Returns the title and the form of the confirmation page.
    pub(super) fn confirmation(self, workload: &Workload, confirmation: Confirmation) -> (String, Confirmation) {
        let (display_name, id) = (name(&workload.name), workload.arguments());
        let desired = workload.number("wanted");
        let (instances, ready) = (pluralize(desired, "instance"), count(workload.number("ready")));
        let run_field = || vec![Field::new("run", "Run", workload.number("run"), "")];
        let run_id = format!("{}.RUN{}", quoted(&workload.name), workload.framework_flag());
        let (title, verb, consequences, undo, command, fields) = match self {
            Self::Scale => (
                format!("Scale {display_name}?"),
                "Scale",
                vec![
                    format!("It is configured for {instances}, and {ready} are ready."),
                    "New instances start where there is capacity. Surplus ones stop after their grace period."
                        .to_owned(),
                ],
                "Scale it back.".to_owned(),
                format!("proffer service scale {id} …"),
                vec![Field::new("instances", "Instances", desired, "")],
            ),
            Self::Restart => (
                format!("Restart {display_name}?"),
                "Restart",
                vec![
                    format!("A rolling update replaces {instances}."),
                    "An instance with volumes stops before its successor starts, so a service with only one is down meanwhile.".to_owned(),
                ],
                "Not needed.".to_owned(),
                format!("proffer service restart {id}"),
                Vec::new(),
            ),
            Self::RollBack => (
                format!("Roll back {display_name}?"),
                "Roll back",
                vec![
                    format!(
                        "The instances of version {} are replaced in a rolling update.",
                        workload.number("version")
                    ),
                    "The earlier version gets a new number.".to_owned(),
                ],
                "Roll back to the current version.".to_owned(),
                format!("proffer service rollback {id}"),
                vec![Field::new(
                    "to",
                    "Version",
                    "",
                    "leave empty for the latest different version",
                )],
            ),
            Self::Remove => (
                format!("Stop and remove {display_name}?"),
                "Stop",
                vec![
                    format!("This stops {instances}."),
                    "The service and its version history are deleted.".to_owned(),
                ],
                "Run it again from its file.".to_owned(),
                format!("proffer service rm {id}"),
                confirmation.fields.clone(),
            ),
            Self::Rescale => (
                format!("Rescale {display_name}?"),
                "Rescale",
                vec![format!(
                    "It has {} now. It pauses briefly and resumes from a savepoint.",
                    pluralize(desired, "worker")
                )],
                "Rescale it to the previous number.".to_owned(),
                format!("proffer stream rescale {id} …"),
                vec![Field::new("workers", "Workers", desired, "")],
            ),
            Self::RestartJob => (
                format!("Restart {display_name}?"),
                "Restart",
                vec!["It resumes from its latest snapshot with new workers.".to_owned()],
                "Not needed.".to_owned(),
                format!("proffer stream restart {id}"),
                Vec::new(),
            ),
            Self::StopJob => (
                format!("Stop {display_name}?"),
                "Stop",
                vec!["It takes a savepoint, and its workers stop.".to_owned()],
                "Restart it: it resumes from the savepoint.".to_owned(),
                format!("proffer stream stop {id}"),
                Vec::new(),
            ),
            Self::CancelJob => (
                format!("Cancel {display_name}?"),
                "Cancel",
                vec!["Its workers stop immediately. Uncommitted output is recomputed if it is restarted.".to_owned()],
                "Restart it: it resumes from its latest snapshot.".to_owned(),
                format!("proffer stream cancel {id}"),
                Vec::new(),
            ),
            Self::CancelRun => (
                format!("Cancel a run of {display_name}?"),
                "Cancel",
                vec!["Its tasks are killed, and no further step starts. A schedule is kept.".to_owned()],
                "Retry it: tasks that succeeded do not run again.".to_owned(),
                format!("proffer job cancel {run_id}"),
                run_field(),
            ),
            Self::RetryRun => (
                format!("Retry a run of {display_name}?"),
                "Retry",
                vec!["Its failed, cancelled and skipped tasks run, as far as `at_most_once` allows.".to_owned()],
                "Cancel it.".to_owned(),
                format!("proffer job retry {run_id}"),
                run_field(),
            ),
            Self::DeleteSchedule => (
                format!("Delete the schedule of {display_name}?"),
                "Unschedule",
                vec!["No further run starts, and unfinished runs are cancelled.".to_owned()],
                "Submit the job again from its file.".to_owned(),
                format!("proffer job cancel {id}"),
                Vec::new(),
            ),
        };
        let mut hidden_fields = confirmation.hidden_fields.clone();
        if self.kind() == SERVICE {
            hidden_fields.push(("version".to_owned(), workload.number("version").to_string()));
        }
        let confirmation = Confirmation {
            hidden_fields,
            consequences,
            undo_hint: undo,
            command,
            fields,
            button: format!("{verb} {display_name}"),
            is_irreversible: matches!(self, Self::Remove | Self::DeleteSchedule),
            ..confirmation
        };
        (title, confirmation)
    }
}

/// Builds the `Ask` call with which the master proxies an HTTP request to a scheduler. `suffix` extends the
/// workload's path.
pub(super) fn scheduler_request(workload: &Workload, method: &str, suffix: &str, body: Option<&Value>) -> Call {
    let request = call::Ask {
        framework_id: workload.framework_id.as_str().into(),
        method: method.to_owned(),
        path: format!("{}{suffix}", workload.path),
        body: body.map(|body| body.to_string().into_bytes()),
        ..call::Ask::default()
    };
    Call {
        r#type: Some(Type::Ask.into()),
        ask: Some(request),
        ..Call::default()
    }
}
