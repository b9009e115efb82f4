//! The task bounds of `proffer quota`: their flags, their fields in files, and the bounds that a limit implies.

use std::collections::BTreeMap;
use std::fmt;

use proffer_proto::permissions::shell_word;
use proffer_proto::roles;
use proffer_sdk::operator::TaskBounds;
use serde::{Deserialize, Serialize};

/// The version that all agents without default disks report.
pub(super) const OLDER_AGENT_VERSION: &str = "0.1.0";

/// The names of the bounds, in the order of [`Values`].
const NAMES: [&str; 4] = ["disk_default", "disk_max", "cpus_limit_max", "mem_limit_max"];
const DISK_DEFAULT: usize = 0;
const DISK_MAX: usize = 1;
const MEM_LIMIT_MAX: usize = 3;

type Values = [Option<f64>; 4];

/// The value of a flag: an amount, or `none`.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Setting(Option<f64>);

fn setting(text: &str) -> Result<Setting, &'static str> {
    match text.parse() {
        Ok(amount) => Ok(Setting(Some(amount))),
        Err(_) if text == "none" => Ok(Setting(None)),
        Err(_) => Err("expected a number, or `none`"),
    }
}

/// The flags of task bounds.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct BoundArgs {
    /// Sandbox limit of each task without `disk`; 0 refuses such tasks, and `none` removes the bound.
    #[arg(long, value_name = "MIB", value_parser = setting, conflicts_with = "file")]
    disk_default: Option<Setting>,
    /// Most `disk` of one task; `none` removes the bound.
    #[arg(long, value_name = "MIB", value_parser = setting, conflicts_with = "file")]
    disk_max: Option<Setting>,
    /// Ceiling for a task's `limits.cpus` above its request; `none` removes the bound.
    #[arg(long, value_name = "CPUS", value_parser = setting, conflicts_with = "file")]
    cpus_limit_max: Option<Setting>,
    /// Ceiling for a task's `limits.mem` above its request; `none` removes the bound.
    #[arg(long, value_name = "MIB", value_parser = setting, conflicts_with = "file")]
    mem_limit_max: Option<Setting>,
}

impl BoundArgs {
    pub(super) fn requested(&self) -> Requested {
        Requested::Settings([
            self.disk_default,
            self.disk_max,
            self.cpus_limit_max,
            self.mem_limit_max,
        ])
    }
}

/// The bounds of a role in lists and files.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct BoundsFields {
    disk_default: Option<f64>,
    disk_max: Option<f64>,
    cpus_limit_max: Option<f64>,
    mem_limit_max: Option<f64>,
}

impl BoundsFields {
    fn values(self) -> Values {
        [
            self.disk_default,
            self.disk_max,
            self.cpus_limit_max,
            self.mem_limit_max,
        ]
    }
}

impl From<TaskBounds> for BoundsFields {
    fn from(bounds: TaskBounds) -> Self {
        BoundsFields {
            disk_default: bounds.disk_default,
            disk_max: bounds.disk_max,
            cpus_limit_max: bounds.cpus_limit_max,
            mem_limit_max: bounds.mem_limit_max,
        }
    }
}

impl fmt::Display for BoundsFields {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = NAMES.into_iter().zip(self.values());
        let parts: Vec<String> = parts
            .filter_map(|(name, value)| Some(format!("{name}:{}", value?)))
            .collect();
        formatter.write_str(&parts.join(";"))
    }
}

fn to_bounds(values: Values) -> TaskBounds {
    let mut bounds = TaskBounds::default();
    [
        bounds.disk_default,
        bounds.disk_max,
        bounds.cpus_limit_max,
        bounds.mem_limit_max,
    ] = values;
    bounds
}

/// The bounds that a command asks for.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Requested {
    /// The bounds that it names.
    Settings([Option<Setting>; 4]),
    /// The removal of all bounds, if the caller may change them.
    Removal,
}

impl Requested {
    pub(super) const NOTHING: Self = Requested::Settings([None; 4]);
}

impl From<BoundsFields> for Requested {
    fn from(fields: BoundsFields) -> Self {
        Requested::Settings(fields.values().map(|value| Some(Setting(value))))
    }
}

/// The change of one role, with the limits of its quota.
pub(super) struct BoundsChange {
    pub(super) role: String,
    pub(super) requested: Requested,
    pub(super) limits_before: BTreeMap<String, f64>,
    pub(super) limits: BTreeMap<String, f64>,
}

/// The bounds to replace, and the notes for the user.
pub(super) struct Plan {
    pub(super) changed: BTreeMap<String, TaskBounds>,
    pub(super) notes: Vec<String>,
}

/// The resources whose limit needs a bound, with that bound and the tasks that could otherwise exceed the limit.
const IMPLIED: [(&str, usize, &str); 2] = [
    ("disk", DISK_DEFAULT, "tasks without `disk`"),
    ("mem", MEM_LIMIT_MAX, "tasks with `limits.mem`"),
];

/// Returns true if the bound `index` is in effect for a role. A maximum is also a default.
fn is_bounded(all: &BTreeMap<String, Values>, role: &str, index: usize) -> bool {
    let mut lineage = all.iter().filter(|(ancestor, _)| roles::is_within(role, ancestor));
    lineage.any(|(_, values)| values[index].is_some() || (index == DISK_DEFAULT && values[DISK_MAX].is_some()))
}

/// Applies the requested bounds, and the implied ones: a new limit of disk or memory also bounds each task to that
/// amount, and a bound that equals its limit follows it.
pub(super) fn plan(
    current: &BTreeMap<String, TaskBounds>,
    mut changes: Vec<BoundsChange>,
    read_only_reason: Option<&str>,
    has_older_agents: bool,
) -> Plan {
    let values = |(role, bounds): (&String, &TaskBounds)| (role.clone(), BoundsFields::from(*bounds).values());
    let mut all: BTreeMap<String, Values> = current.iter().map(values).collect();
    let mut notes = Vec::new();
    // A role is planned after its ancestors, from which it inherits.
    changes.sort_by(|first, second| first.role.cmp(&second.role));
    for change in &changes {
        let role = &change.role;
        let values = all.entry(role.clone()).or_default();
        let settings = match (change.requested, read_only_reason) {
            (Requested::Settings(settings), _) => settings,
            (Requested::Removal, None) => [Some(Setting(None)); 4],
            (Requested::Removal, Some(reason)) => {
                notes.extend(
                    current
                        .get(role)
                        .map(|_| format!("the task bounds of {role} stay: {reason}")),
                );
                continue;
            }
        };
        for (value, setting) in values.iter_mut().zip(settings) {
            *value = setting.map_or(*value, |setting| setting.0);
        }
        for (resource, index, tasks) in IMPLIED {
            let flag = format!("--{}", NAMES[index].replace('_', "-"));
            let (before, limit) = (change.limits_before.get(resource), change.limits.get(resource));
            let (before, limit, own) = (before.copied(), limit.copied(), all[role]);
            let obstacle = match read_only_reason {
                None if index == DISK_DEFAULT && has_older_agents => Some("upgrade the agents first"),
                reason => reason,
            };
            let is_implied = match before {
                Some(_) => own[index] == before,
                None => !is_bounded(&all, role, index),
            };
            let fits = |limit: f64| index != DISK_DEFAULT || (1.0..=own[DISK_MAX].unwrap_or(f64::MAX)).contains(&limit);
            if is_implied
                && before != limit
                && settings[index].is_none()
                && obstacle.is_none()
                && limit.is_none_or(fits)
            {
                all.entry(role.clone()).or_default()[index] = limit;
                notes.push(match limit {
                    Some(limit) => format!(
                        "the {resource} limit of {role} implies {flag} {limit} for {tasks}; `{flag} none` removes it"
                    ),
                    None => format!("{flag} of {role} goes with its {resource} limit"),
                });
            }
            if limit.is_some() && !is_bounded(&all, role, index) {
                let obstacle = obstacle.map(|obstacle| format!(" ({obstacle})")).unwrap_or_default();
                notes.push(format!(
                    "warning: {tasks} can exceed the {resource} limit of {role}; \
                     bound them with `proffer quota set {} {flag} MIB`{obstacle}",
                    shell_word(role)
                ));
            }
        }
    }
    let all = all.into_iter().map(|(role, values)| (role, to_bounds(values)));
    let changed = all.filter(|(role, bounds)| *bounds != current.get(role).copied().unwrap_or_default());
    Plan {
        changed: changed.collect(),
        notes,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(role: &str, before: Option<f64>, limit: Option<f64>) -> BoundsChange {
        let limits = |limit: Option<f64>| {
            ["disk", "mem"]
                .into_iter()
                .filter_map(move |name| Some((name.into(), limit?)))
        };
        BoundsChange {
            role: role.to_owned(),
            requested: Requested::NOTHING,
            limits_before: limits(before).collect(),
            limits: limits(limit).collect(),
        }
    }

    fn implied(role: &str, amount: Option<f64>) -> BTreeMap<String, TaskBounds> {
        BTreeMap::from([(role.to_owned(), to_bounds([amount, None, None, amount]))])
    }

    fn warnings(plan: &Plan) -> usize {
        plan.notes.iter().filter(|note| note.starts_with("warning")).count()
    }

    #[test]
    fn a_new_limit_implies_bounds_that_follow_it() {
        let changes = vec![change("b/x", None, Some(5.0)), change("b", None, Some(10.0))];
        let first = plan(&BTreeMap::new(), changes, None, false);
        assert_eq!((&first.changed, warnings(&first)), (&implied("b", Some(10.0)), 0));
        for limit in [Some(20.0), None] {
            let next = plan(&first.changed, vec![change("b", Some(10.0), limit)], None, false);
            assert_eq!(next.changed, implied("b", limit));
        }
        let chosen = plan(
            &implied("b", Some(3.0)),
            vec![change("b", Some(10.0), None)],
            None,
            false,
        );
        assert!(chosen.changed.is_empty() && chosen.notes.is_empty());
    }

    #[test]
    fn a_limit_without_bounds_gets_a_warning() {
        let none = BTreeMap::new();
        let new = || change("b", None, Some(10.0));
        let declined = BoundsChange {
            requested: Requested::Settings([Some(Setting(None)); 4]),
            ..new()
        };
        for plan in [
            plan(&none, vec![change("b", Some(5.0), Some(10.0))], None, false),
            plan(&none, vec![declined], None, false),
            plan(&none, vec![new()], Some("an older master"), false),
        ] {
            assert_eq!((plan.changed.len(), warnings(&plan)), (0, 2));
        }
        let mixed = plan(&none, vec![new()], None, true);
        assert_eq!((mixed.changed["b"].disk_default, warnings(&mixed)), (None, 1));
    }

    #[test]
    fn a_removal_reports_the_bounds_that_stay() {
        let removal = || BoundsChange {
            requested: Requested::Removal,
            ..change("b", Some(10.0), None)
        };
        let current = implied("b", Some(3.0));
        assert_eq!(plan(&current, vec![removal()], None, false).changed, implied("b", None));
        let refused = plan(&current, vec![removal()], Some("no permission"), false);
        assert!(refused.changed.is_empty());
        assert_eq!(refused.notes, ["the task bounds of b stay: no permission"]);
    }
}
