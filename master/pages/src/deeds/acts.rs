//! What can be changed of services and jobs. Their schedulers do it, at the masters' request.

use proffer_proto::v1::master::Call;
use proffer_proto::v1::master::call::{self, Type};
use serde_json::{Value, json};

use super::whole;
use crate::model::{JOB, SERVICE, Subject};
use crate::parts::{Field, Question};
use crate::query::Query;
use crate::text::{count, name, things};

/// A change of a service or a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Act {
    /// Another number of instances.
    Scale,
    /// All instances anew.
    Restart,
    /// An earlier version.
    RollBack,
    /// A service is no more.
    Remove,
    /// Another number of workers.
    Rescale,
    /// New workers.
    RestartJob,
    /// A job ends with a savepoint.
    StopJob,
    /// A job ends at once.
    CancelJob,
}

/// Each with its verb in addresses.
const ACTS: [(Act, &str); 8] = [
    (Act::Scale, "scale"),
    (Act::Restart, "restart"),
    (Act::RollBack, "roll-back"),
    (Act::Remove, "remove-service"),
    (Act::Rescale, "change-workers"),
    (Act::RestartJob, "restart-job"),
    (Act::StopJob, "stop-job"),
    (Act::CancelJob, "cancel-job"),
];

impl Act {
    /// By its verb.
    pub(super) fn read(verb: &str) -> Option<Self> {
        let act = ACTS.iter().find(|(_, known)| *known == verb);
        act.map(|(act, _)| *act)
    }

    pub(super) fn verb(self) -> &'static str {
        let act = ACTS.iter().find(|(act, _)| *act == self);
        act.map_or("", |(_, verb)| verb)
    }

    /// The kind of what it changes.
    pub(crate) fn kind(self) -> &'static str {
        match self {
            Self::Scale | Self::Restart | Self::RollBack | Self::Remove => SERVICE,
            Self::Rescale | Self::RestartJob | Self::StopJob | Self::CancelJob => JOB,
        }
    }

    /// The request that does it, with what the form says.
    pub(super) fn call(self, subject: &Subject, form: &Query) -> Result<Call, String> {
        let wanted = |field: &str| whole(form, field)?.ok_or_else(|| "nothing was changed: say how many".to_owned());
        let (method, below, body) = match self {
            Self::Scale => ("POST", "/scale", json!({ "instances": wanted("instances")? })),
            Self::Restart => ("POST", "/restart", Value::Null),
            Self::RollBack => match whole(form, "to")? {
                Some(version) => ("POST", "/rollback", json!({ "version": version })),
                None => ("POST", "/rollback", Value::Null),
            },
            Self::Remove => ("DELETE", "", Value::Null),
            Self::Rescale => ("POST", "/rescale", json!({ "workers": wanted("workers")? })),
            Self::RestartJob => ("POST", "/restart", Value::Null),
            Self::StopJob => ("POST", "/stop", Value::Null),
            Self::CancelJob => ("POST", "/cancel", Value::Null),
        };
        // Who has seen another version is told so.
        let version = form
            .get("version")
            .filter(|_| self.kind() == SERVICE && method == "POST");
        let version = version.map_or_else(String::new, |version| {
            format!("?version={}", crate::text::encoded(version, ""))
        });
        let ask = call::Ask {
            framework_id: subject.framework_id.as_str().into(),
            method: method.to_owned(),
            path: format!("{}{below}{version}", subject.path),
            body: (!body.is_null()).then(|| body.to_string().into_bytes()),
            ..call::Ask::default()
        };
        Ok(Call {
            r#type: Some(Type::Ask.into()),
            ask: Some(ask),
            ..Call::default()
        })
    }

    /// What is asked before, and how the page is headed.
    pub(super) fn question(self, subject: &Subject, question: Question) -> (String, Question) {
        let (shown, id) = (name(&subject.name), subject.arguments());
        let field = |field, label: &str, value: String, hint: &str| Field {
            name: field,
            label: label.to_owned(),
            value,
            hint: hint.to_owned(),
            must_be: String::new(),
        };
        let wanted = subject.number("wanted");
        let instances = things(wanted, "instance");
        let (title, verb, follows, undo, command, fields) = match self {
            Self::Scale => (
                format!("How many instances of {shown}?"),
                "Scale",
                vec![
                    format!(
                        "It is to have {} now, and {} are ready.",
                        instances,
                        count(subject.number("ready"))
                    ),
                    "New ones start where there is room. Of too many, some end after their grace period.".to_owned(),
                ],
                "Scale it back.".to_owned(),
                format!("proffer service scale {id} …"),
                vec![field("instances", "Instances", wanted.to_string(), "")],
            ),
            Self::Restart => (
                format!("Restart {shown}?"),
                "Restart",
                vec![
                    format!("All {instances} are replaced, step by step."),
                    "As many stay ready as the service says.".to_owned(),
                ],
                "It need not be undone.".to_owned(),
                format!("proffer service restart {id}"),
                Vec::new(),
            ),
            Self::RollBack => (
                format!("Go back to an earlier version of {shown}?"),
                "Go back with",
                vec![
                    format!(
                        "The instances of version {} are replaced, step by step.",
                        subject.number("version")
                    ),
                    "The earlier version gets a new number.".to_owned(),
                ],
                "Go back to the present version.".to_owned(),
                format!("proffer service rollback {id}"),
                vec![field(
                    "to",
                    "Version",
                    String::new(),
                    "empty for the latest one that differs",
                )],
            ),
            Self::Remove => (
                format!("Stop {shown} for good?"),
                "Stop",
                vec![
                    format!("All {instances} end."),
                    "The service and its versions are forgotten.".to_owned(),
                ],
                "Run it again from its file.".to_owned(),
                format!("proffer service stop {id}"),
                vec![Field {
                    must_be: subject.name.clone(),
                    ..field("name", &format!("Type {shown} to confirm"), String::new(), "")
                }],
            ),
            Self::Rescale => (
                format!("How many workers for {shown}?"),
                "Change the workers of",
                vec![format!(
                    "It has {} now. It stops for a moment, and goes on from a savepoint.",
                    things(wanted, "worker")
                )],
                "Change the number back.".to_owned(),
                format!("proffer stream rescale {id} …"),
                vec![field("workers", "Workers", wanted.to_string(), "")],
            ),
            Self::RestartJob => (
                format!("Restart {shown}?"),
                "Restart",
                vec!["It goes on from its latest snapshot with new workers.".to_owned()],
                "It need not be undone.".to_owned(),
                format!("proffer stream restart {id}"),
                Vec::new(),
            ),
            Self::StopJob => (
                format!("Stop {shown}?"),
                "Stop",
                vec!["It writes a savepoint, and its workers end.".to_owned()],
                "Restart it: it goes on from there.".to_owned(),
                format!("proffer stream stop {id}"),
                Vec::new(),
            ),
            Self::CancelJob => (
                format!("Cancel {shown}?"),
                "Cancel",
                vec![
                    "Its workers end at once. What was not committed is computed again if it is restarted.".to_owned(),
                ],
                "Restart it: it goes on from its latest snapshot.".to_owned(),
                format!("proffer stream cancel {id}"),
                Vec::new(),
            ),
        };
        let mut kept = question.kept.clone();
        if self.kind() == SERVICE {
            kept.push(("version".to_owned(), subject.number("version").to_string()));
        }
        let question = Question {
            kept,
            follows,
            undo,
            command,
            fields,
            button: format!("{verb} {shown}"),
            is_final: self == Self::Remove,
            ..question
        };
        (title, question)
    }
}
