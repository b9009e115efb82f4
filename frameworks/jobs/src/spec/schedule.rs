//! The `schedule` field.

use proffer_proto::Rejection;
use proffer_task_spec::fields::FieldReader;
use proffer_task_spec::problems::Problems;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::cron::Cron;

#[derive(Clone, Debug, Serialize)]
pub(crate) struct ScheduleSpec {
    pub(crate) cron: String,
    pub(crate) time_zone: String,
    pub(crate) overlap: Overlap,
    pub(crate) missed: MissedRunPolicy,
    #[serde(skip)]
    pub(crate) times: Cron,
}

/// The rule for a run that is due while an earlier one is unfinished.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Overlap {
    #[default]
    Skip,
    /// Start it after the earlier runs.
    Queue,
    /// Cancel the earlier runs, and start it when they have stopped.
    Replace,
    Allow,
}

/// The rule for runs that were due while no scheduler was active.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum MissedRunPolicy {
    /// Start the most recent one.
    #[default]
    Latest,
    All,
    Skip,
}

impl ScheduleSpec {
    /// Reads a map, or a plain cron expression.
    pub(super) fn read(value: Value) -> Result<Self, Problems> {
        let mut fields = FieldReader::new(if value.is_string() {
            json!({ "cron": value })
        } else {
            value
        })?;
        let cron: String = fields.required("cron", "a cron expression");
        let time_zone = fields.optional("time_zone", "the name of a time zone");
        let time_zone = time_zone.unwrap_or_else(|| "UTC".to_owned());
        let overlap = fields
            .optional("overlap", "skip, queue, replace or allow")
            .unwrap_or_default();
        let missed = fields.optional("missed", "latest, all or skip").unwrap_or_default();
        if missed == MissedRunPolicy::All && matches!(overlap, Overlap::Skip | Overlap::Replace) {
            let accepted = "`all` only with `overlap: queue` or `overlap: allow`";
            fields.reject(Rejection::new(
                "missed",
                "is `all`, but `overlap` would discard those runs",
                accepted,
            ));
        }
        fields.finish(())?;
        let times = Cron::parse(&cron, &time_zone)?;
        Ok(Self {
            cron,
            time_zone,
            overlap,
            missed,
            times,
        })
    }
}
