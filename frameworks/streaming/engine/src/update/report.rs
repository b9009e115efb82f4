//! The description of an update for users.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::analysis::{Analysis, Class, changed_options};
use super::is_captured;
use super::sinks::Removal;
use crate::options::Impact;
use crate::plan::SourceSpec;

/// The effects of an update on the sources, the steps with state, and the sinks of a job.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Update {
    /// The steps of the new plan in their order, and then the dropped ones.
    pub steps: Vec<StepChange>,
}

/// The effect of an update on one step.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StepChange {
    /// The name of the step.
    pub name: String,
    /// The action.
    pub action: Action,
    /// The reason for the action, and its consequences.
    pub reason: String,
    /// True if the action loses something that cannot be computed again, and so needs consent.
    pub loses_state: bool,
}

/// The effect of an update on the state of a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Action {
    /// The step continues.
    Keep,
    /// The step gets all rows of its tables again.
    Rebuild,
    /// The step sees only later rows of its streams.
    StartEmpty,
    /// The new script has no such step.
    Drop,
}

impl Update {
    /// Returns true if the update needs consent.
    pub fn loses_state(&self) -> bool {
        self.steps.iter().any(|step| step.loses_state)
    }

    /// The steps that lose state, in one line.
    pub(super) fn losses(&self) -> String {
        let steps = self.steps.iter().filter(|step| step.loses_state);
        let losses: Vec<String> = steps.map(|step| format!("{} ({})", step.name, step.reason)).collect();
        losses.join(", ")
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Action::Keep => "keep",
            Action::Rebuild => "rebuild",
            Action::StartEmpty => "start empty",
            Action::Drop => "drop",
        })
    }
}

/// A table with a line for each step.
impl fmt::Display for Update {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let width = self
            .steps
            .iter()
            .map(|step| step.name.chars().count())
            .fold(4, usize::max);
        writeln!(f, "{:width$}  {:11}  REASON", "STEP", "ACTION")?;
        self.steps.iter().try_for_each(|step| {
            let warning = if step.loses_state { "LOSES STATE: " } else { "" };
            writeln!(f, "{:width$}  {:11}  {warning}{}", step.name, step.action, step.reason)
        })
    }
}

/// The action, the reason, and whether state is lost.
type Verdict = (Action, String, bool);

impl Analysis<'_> {
    pub(super) fn report(&self) -> Update {
        let new = self.new.nodes.iter().enumerate();
        let new = new.filter_map(|(index, node)| Some((node, self.verdict(index)?)));
        let old = self.old.nodes.iter().enumerate();
        let dropped = old.filter_map(|(index, node)| Some((node, self.verdict_if_dropped(index)?)));
        let steps = new
            .chain(dropped)
            .map(|(node, (action, reason, loses_state))| StepChange {
                name: node.name.clone(),
                action,
                reason,
                loses_state,
            });
        Update { steps: steps.collect() }
    }

    fn verdict(&self, index: usize) -> Option<Verdict> {
        let fate = &self.fates[index];
        let Some(reason) = &fate.restart else {
            return self.verdict_if_continued(index);
        };
        Some(match self.new.classes[index] {
            Class::Stateless => return None,
            Class::Source if fate.old.is_none() => (Action::StartEmpty, reason.clone(), false),
            Class::Source if self.new.source(index).is_some_and(can_be_read_again) => {
                (Action::Rebuild, format!("{reason}; it is read again"), false)
            }
            Class::Source => {
                let reason = format!("{reason}; it is read again, without the rows that its input no longer has");
                (Action::Rebuild, reason, true)
            }
            Class::Table { source, .. } if self.fates[source].old.is_none() => {
                (Action::StartEmpty, "it is new".to_owned(), false)
            }
            Class::Table { .. } => (Action::Rebuild, reason.clone(), false),
            Class::Stateful => {
                let loses_state = fate.old.is_some_and(|old| !self.old.is_replayable[old]);
                match self.new.is_replayable[index] {
                    true => (Action::Rebuild, reason.clone(), loses_state),
                    false => (
                        Action::StartEmpty,
                        format!("{reason}; earlier input cannot be replayed"),
                        loses_state,
                    ),
                }
            }
            Class::Sink => self.sink_verdict(index, reason),
        })
    }

    fn verdict_if_continued(&self, index: usize) -> Option<Verdict> {
        let (action, reason) = match self.new.classes[index] {
            Class::Stateless => return None,
            Class::Source => return self.source_verdict(index),
            _ if self.truncated_port(index).is_some() => {
                (Action::Rebuild, "its table is reloaded; only changes pass on")
            }
            Class::Table { .. } => (Action::Keep, "it has all needed columns"),
            Class::Stateful | Class::Sink => (Action::Keep, "it is unchanged"),
        };
        Some((action, reason.to_owned(), false))
    }

    /// A stream cannot be read again, so a changed option that affects its rows needs consent.
    fn source_verdict(&self, index: usize) -> Option<Verdict> {
        let (before, spec) = self.source_specs(index)?;
        if before.options.get("connector") != spec.options.get("connector") {
            let reason = "its connector has changed, so its read positions are dropped";
            return Some((Action::StartEmpty, reason.to_owned(), true));
        }

        let mut reasons = Vec::new();
        for (option, impact) in changed_options(before, spec) {
            let effect = match impact {
                Impact::Start => "its read positions are dropped, and rows may be repeated or skipped",
                Impact::Location | Impact::Address => "input that has moved is read again, and earlier rows stay",
                Impact::End => "input that has ended may not be continued",
                Impact::Rows | Impact::Keys | Impact::Harmless => "earlier rows stay as they were read",
            };
            reasons.push(format!("the option `{option}` has changed: {effect}"));
        }
        if reasons.is_empty() {
            return Some((Action::Keep, "it continues at its position".to_owned(), false));
        }
        let action = if self.has_positions(index) {
            Action::Keep
        } else {
            Action::StartEmpty
        };
        Some((action, reasons.join("; "), true))
    }

    fn sink_verdict(&self, index: usize, reason: &str) -> Verdict {
        let is_rebuilt = !self.new.replayable_inputs(index).is_empty();
        let removal = self.removal(index);
        let action = match self.fates[index].old {
            _ if is_rebuilt || matches!(removal, Removal::Keys { .. } | Removal::Difference) => Action::Rebuild,
            Some(_) => Action::Keep,
            None => Action::StartEmpty,
        };
        let loss = self.sink_loss(index);
        let effect = loss.unwrap_or(match removal {
            Removal::Keys { .. } => "it gets all rows, and deletes of the rows that only the old query has",
            Removal::Difference => "it gets the difference between the old rows and the new ones",
            _ if is_rebuilt => "it gets all rows",
            _ => "this applies to later rows",
        });
        (action, format!("{reason}; {effect}"), loss.is_some())
    }

    fn uses_slot_of(&self, old: &SourceSpec) -> bool {
        let mut sources = (0..self.new.nodes.len()).filter_map(|index| self.new.source(index));
        sources.any(|spec| spec.options.get("slot") == old.options.get("slot"))
    }

    fn verdict_if_dropped(&self, old: usize) -> Option<Verdict> {
        let (name, class) = (&self.old.nodes[old].name, &self.old.classes[old]);
        let is_table = |class: &Class| matches!(class, Class::Table { .. });
        let mut new = self.new.nodes.iter().zip(&self.new.classes).zip(&self.fates);
        if new.any(|((node, new_class), fate)| {
            fate.old == Some(old) || node.name == *name && is_table(class) && is_table(new_class)
        }) {
            return None;
        }
        let (effect, loses_state) = match (class, self.old.source(old)) {
            (Class::Stateless, _) => return None,
            (_, Some(spec)) if is_captured(spec) && self.uses_slot_of(spec) => ("", false),
            (_, Some(spec)) if is_captured(spec) => ("; its replication slot retains WAL until you drop it", false),
            (_, Some(spec)) if !spec.primary_key.is_empty() && can_be_read_again(spec) => ("", false),
            (Class::Source, _) => ("; its read positions are dropped", true),
            (Class::Stateful, _) if !self.old.is_replayable[old] => ("; its state cannot be computed again", true),
            (Class::Sink, _) => ("; its rows stay in the target", false),
            (Class::Table { .. } | Class::Stateful, _) => ("", false),
        };
        Some((
            Action::Drop,
            format!("the new script does not need it{effect}"),
            loses_state,
        ))
    }
}

/// Returns true if reading a source again gives all its current rows.
fn can_be_read_again(spec: &SourceSpec) -> bool {
    is_captured(spec) || crate::capabilities::has_end(&spec.options)
}
