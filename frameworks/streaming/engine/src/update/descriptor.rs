//! The *descriptor* of a snapshot says what its state is: the columns of each step, and which script wrote it. It is
//! one part of the snapshot, as JSON. Releases before 0.1.3 neither write nor read it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::analysis::Analysis;
use super::{Resume, is_captured, tables};
use crate::connect::BuiltinConnectors;
use crate::dataflow::{DESCRIPTOR, Graph, Layouts};
use crate::expr::compat::{self, PlanVersion};
use crate::expr::legacy;
use crate::key;
use crate::plan::{Plan, SourceSpec};
use crate::planner::{Mode, PlanOrigin, with_version};
use crate::state::{Restore, Writer};

const VERSION: u32 = 1;
/// The version for state with the [`legacy`] functions. Release 0.1.3 lacks them, and refuses it.
const LEGACY_FUNCTIONS_VERSION: u32 = 2;
const REMEDY: &str = "go back to the old script, or add --allow-state-loss";
const UNKNOWN_SCRIPT: &str =
    "the snapshot was written by another script, which is unknown; go back to that script, or add --allow-state-loss";

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
struct Descriptor {
    version: u32,
    /// The script without credentials. A Rust job has none, and neither has a job whose scheduler records its scripts.
    origin: Option<PlanOrigin>,
    /// Hashes of the script and of the plan's text, which identify an omitted script. The first survives an upgrade, and
    /// the second a change of comments or options.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    hashes: Vec<u64>,
    steps: Layouts,
    /// The last reload request that was served for each table.
    reloads: BTreeMap<String, u64>,
    /// The stored positions of the captured tables that updates have removed, by replication slot. They show that the
    /// slot belongs to this job, if a later script uses it again.
    former_slots: BTreeMap<String, Vec<u8>>,
}

impl Descriptor {
    fn read(restore: &Restore) -> Result<Option<Descriptor>, String> {
        let bytes = common_bytes(restore, DESCRIPTOR)?;
        if bytes.is_empty() {
            return Ok(None);
        }
        match serde_json::from_slice::<Descriptor>(&bytes) {
            Ok(descriptor) if matches!(descriptor.version, VERSION | LEGACY_FUNCTIONS_VERSION) => Ok(Some(descriptor)),
            _ => Err("the snapshot was written by a newer release; upgrade Proffer on all agents".to_owned()),
        }
    }

    /// Returns true if the snapshot is known to be that of another script.
    fn rules_out(&self, origin: &PlanOrigin) -> bool {
        let hash = origin.clone().without_credentials();
        let hash = hash.map(|origin| key::hash_bytes(origin.script.as_bytes()));
        self.hashes.first().is_some_and(|stored| Some(*stored) != hash)
    }
}

/// The planner version and the functions with which a job's state was built.
#[derive(Debug, Clone, Copy)]
pub struct StateRules {
    version: Option<PlanVersion>,
    has_legacy_functions: bool,
}

impl StateRules {
    /// Reads the rules of a snapshot. `version` is that of its manifest, or `None` for a job without state.
    pub fn of(restore: &Restore, version: Option<PlanVersion>) -> Result<StateRules, String> {
        let has_legacy_functions = version.is_some_and(|version| !compat::CURRENT_FUNCTIONS.applies_to(version))
            && Descriptor::read(restore)?.is_none_or(|stored| stored.version == LEGACY_FUNCTIONS_VERSION);
        Ok(StateRules {
            version,
            has_legacy_functions,
        })
    }

    /// Builds a graph under these rules. Also returns the planner version for the job's next snapshots.
    pub fn build(self, build: impl FnOnce() -> Result<Graph, String>) -> Result<(Graph, PlanVersion), String> {
        let _functions = legacy::scope(self.has_legacy_functions);
        let (graph, version) = with_version(self.version, build).map_err(|conflict| conflict.to_string())?;
        let mut graph = graph?;
        graph.migration.has_legacy_functions = self.has_legacy_functions;
        Ok((graph, version))
    }
}

/// The plan that wrote a snapshot.
enum Writing {
    Same,
    Other(Plan),
    Unknown,
}

impl Graph {
    /// Sets the options of [`Graph::migrate`].
    pub fn resume_with(&mut self, resume: Resume) {
        self.resume = resume;
    }

    /// Adapts the graph and the snapshot to each other, if the job's script has changed or a reload is due. Every worker
    /// calls this before [`crate::dataflow::run`]. Does no I/O.
    ///
    /// # Errors
    /// The job would lose state without consent, or the snapshot is unreadable.
    pub fn migrate(mut self, restore: &mut Restore) -> Result<Graph, String> {
        let (plan, resume) = (self.plan.take(), std::mem::take(&mut self.resume));
        let has_legacy_functions = self.migration.has_legacy_functions;
        let stored = Descriptor::read(restore)?;
        let origin = plan.as_ref().and_then(PlanOrigin::of);
        let scripts = resume.previous.as_ref().zip(origin.as_ref());
        let is_update = scripts.is_some_and(|(previous, origin)| previous.text != origin.script);
        let origin = origin.and_then(PlanOrigin::without_credentials);
        let texts = origin.as_ref().zip(plan.as_ref());
        let texts = texts.map(|(origin, plan)| [origin.script.clone(), plan.explain()]);
        let mut descriptor = Descriptor {
            version: if has_legacy_functions {
                LEGACY_FUNCTIONS_VERSION
            } else {
                VERSION
            },
            hashes: texts
                .iter()
                .flatten()
                .map(|text| key::hash_bytes(text.as_bytes()))
                .collect(),
            origin,
            steps: std::mem::take(&mut self.layouts),
            ..stored.clone().unwrap_or_default()
        };
        let requests = resume.reloads.iter();
        let due = requests.filter(|(table, request)| descriptor.reloads.get(*table) != Some(request));
        let due: Vec<&str> = due.map(|(table, _)| table.as_str()).collect();
        descriptor.reloads.extend(resume.reloads.clone());
        let stored_steps = stored.as_ref().map(|stored| &stored.steps);
        match (&plan, &descriptor.origin) {
            // Only the sinks of a finished job have work left.
            _ if restore.is_finished() && stored_steps.is_some_and(|steps| *steps != descriptor.steps) => {
                descriptor.steps.keys().for_each(|step| restore.redirect(step, None));
            }
            _ if restore.epoch() == 0 => {}
            (Some(plan), Some(origin)) => {
                let writing = writing_plan(stored.as_ref(), &descriptor, origin, &resume);
                let old = match &writing {
                    Writing::Same => Some(plan),
                    Writing::Other(old) => Some(old),
                    Writing::Unknown => None,
                };
                if !matches!(writing, Writing::Same) || !due.is_empty() || !resume.resets.is_empty() {
                    check_consent(old, plan, &resume)?;
                    let returning = descriptor.track_slots(old, plan, restore)?;
                    let graph = Analysis::new(old, plan, &due)
                        .with_resets(plan, &resume.resets)
                        .graph(restore);
                    self = graph.map_err(|error| error.to_string())?;
                    self.migration.resets.extend(resume.resets.iter().cloned());
                    for (table, writer) in returning {
                        restore.redirect(&table, Some(&writer));
                        self.migration.reloads.insert(table);
                    }
                }
            }
            _ if !resume.resets.is_empty() => {
                return Err("only a job that is a SQL script can reset a source".to_owned());
            }
            _ if !due.is_empty() => return Err("only a job that is a SQL script can reload a table".to_owned()),
            _ => check_layouts(
                stored_steps.unwrap_or(&Layouts::new()),
                &descriptor.steps,
                &resume,
                restore,
            )?,
        }
        if descriptor.origin.is_some() || !descriptor.steps.is_empty() {
            descriptor.origin.take_if(|_| resume.omit_script);
            self.migration.descriptor = serde_json::to_vec(&descriptor).ok();
        }
        self.migration.needs_proof = is_update || resume.early_snapshot;
        self.migration.has_legacy_functions = has_legacy_functions;
        self.migration.allow_state_loss = resume.allow_state_loss;
        Ok(self)
    }
}

fn writing_plan(stored: Option<&Descriptor>, current: &Descriptor, origin: &PlanOrigin, resume: &Resume) -> Writing {
    // It keeps its credentials, with which a dropped sink commits its last output.
    let previous = resume.previous.as_ref().map(|script| PlanOrigin {
        script: script.text.clone(),
        mode: if script.at_end { Mode::AtEnd } else { Mode::Accepted },
        ..*origin
    });
    // The scheduler finds the script by the number of an attempt, and numbers can repeat after a restore of the masters.
    let previous = previous.filter(|previous| !stored.is_some_and(|stored| stored.rules_out(previous)));
    let fits = |steps: &Layouts| stored.is_none_or(|stored| stored.steps == *steps);
    let Some(old) = stored.and_then(|stored| stored.origin.clone()).or(previous) else {
        let is_same = stored.map_or(!resume.allow_state_loss, |stored| {
            stored.hashes.iter().any(|hash| current.hashes.contains(hash))
        });
        return match is_same && fits(&current.steps) {
            true => Writing::Same,
            false => Writing::Unknown,
        };
    };
    if old.clone().without_credentials().as_ref() == Some(origin) && fits(&current.steps) {
        return Writing::Same;
    }
    // Other columns mean that this release plans the script differently, or that a program modified the plan.
    let old = old.replan(&BuiltinConnectors).filter(|old| fits(&old.layouts()));
    old.map_or(Writing::Unknown, Writing::Other)
}

/// A requested reload was checked when it was requested.
fn check_consent(old: Option<&Plan>, new: &Plan, resume: &Resume) -> Result<(), String> {
    if resume.allow_state_loss {
        return Ok(());
    }
    match old.map(|old| super::compare(old, new)) {
        Some(update) if update.loses_state() => {
            Err(format!("the new script loses state: {}; {REMEDY}", update.losses()))
        }
        Some(_) => Ok(()),
        None => Err(UNKNOWN_SCRIPT.to_owned()),
    }
}

/// For SQL queries in a Rust job: refuses state with other columns, or with consent discards it.
fn check_layouts(stored: &Layouts, current: &Layouts, resume: &Resume, restore: &mut Restore) -> Result<(), String> {
    let list = |columns: &[(String, String)]| {
        let columns: Vec<String> = columns
            .iter()
            .map(|(name, type_name)| format!("{name} {type_name}"))
            .collect();
        columns.join(", ")
    };
    for (step, columns) in current {
        match stored.get(step).filter(|stored| *stored != columns) {
            Some(_) if resume.allow_state_loss => restore.redirect(step, None),
            Some(stored) => {
                let (stored, columns) = (list(stored), list(columns));
                return Err(format!(
                    "{step}: its state has the columns {stored}, but it needs {columns}; {REMEDY}"
                ));
            }
            None => {}
        }
    }
    Ok(())
}

impl Descriptor {
    /// Remembers the positions of removed captured tables. Returns each new table whose slot the job has used before,
    /// with the participant in `restore` that has its position.
    fn track_slots(
        &mut self,
        old: Option<&Plan>,
        new: &Plan,
        restore: &mut Restore,
    ) -> Result<Vec<(String, String)>, String> {
        let Some(old) = old else { return Ok(Vec::new()) };
        for (slot, table) in slots(old).filter(|slot| slots(new).all(|other| other != *slot)) {
            self.former_slots.insert(slot.to_owned(), common_bytes(restore, table)?);
        }
        let mut returning = Vec::new();
        for (slot, table) in slots(new) {
            if let Some(positions) = self.former_slots.remove(slot) {
                let mut writer = Writer::new(true, restore.epoch(), 0..0);
                writer.common(|bytes| bytes.extend(positions));
                let participant = format!("/slot {slot}");
                restore.add(&participant, true, writer.finish().0);
                returning.push((table.to_owned(), participant));
            }
        }
        Ok(returning)
    }
}

/// The replication slot and the name of each captured table.
fn slots(plan: &Plan) -> impl Iterator<Item = (&str, &str)> {
    let captured = tables(plan).filter(|spec| is_captured(spec));
    captured.filter_map(|spec: &SourceSpec| Some((spec.options.get("slot")?.as_str(), spec.name.as_str())))
}

/// Concatenates the common blocks of a participant.
fn common_bytes(restore: &Restore, participant: &str) -> Result<Vec<u8>, String> {
    let parts = restore.parts(participant).map(|part| Ok(part?.common.concat()));
    Ok(parts.collect::<Result<Vec<_>, String>>()?.concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn restore(descriptor: &str) -> Restore {
        let (mut restore, mut writer) = (Restore::new(7, 0..1), Writer::new(true, 1, 0..1));
        writer.common(|bytes| bytes.extend(descriptor.trim_end().bytes()));
        restore.add(DESCRIPTOR, true, writer.finish().0);
        restore
    }

    #[test]
    fn only_state_from_before_descriptors_has_the_legacy_functions() {
        let is_legacy = |descriptor, version| {
            StateRules::of(&restore(descriptor), version)
                .unwrap()
                .has_legacy_functions
        };
        let old = Some(PlanVersion::V2);
        assert!(is_legacy("", old));
        assert!(is_legacy(
            include_str!("../../tests/fixtures/state/descriptor-2.json"),
            old
        ));
        assert!(!is_legacy(
            include_str!("../../tests/fixtures/state/descriptor-1.json"),
            old
        ));
        assert!(!is_legacy("", Some(PlanVersion::V3)));
        assert!(!is_legacy("", None));
    }

    /// With another hash, no job could be updated from a snapshot of an earlier release.
    #[test]
    fn the_hash_of_a_script_is_that_of_earlier_releases() {
        let text = include_str!("../../tests/fixtures/state/descriptor-1.json");
        let mut descriptor = Descriptor::read(&restore(text)).unwrap().unwrap();
        let mut origin = descriptor.origin.take().unwrap();
        assert!(!descriptor.rules_out(&origin));

        descriptor.hashes = vec![0x3718_2b91_0c70_33c2];
        assert!(descriptor.rules_out(&origin));
        origin.script =
            "CREATE SOURCE s (n BIGINT) WITH (connector = 'kafka', password = 'x'); -- a comment".to_owned();
        assert!(!descriptor.rules_out(&origin));
    }

    #[test]
    fn version_1_is_read_and_written_and_a_later_one_is_refused() {
        let text = include_str!("../../tests/fixtures/state/descriptor-1.json");
        let descriptor = Descriptor::read(&restore(text)).unwrap().unwrap();
        assert_eq!(serde_json::to_string(&descriptor).unwrap(), text.trim_end());
        let plan = descriptor.origin.unwrap().replan(&BuiltinConnectors).unwrap();
        assert_eq!(plan.layouts(), descriptor.steps);
        let newer = restore(&text.replacen(r#""version":1"#, r#""version":3"#, 1));
        assert!(Descriptor::read(&newer).unwrap_err().contains("newer release"));
    }
}
