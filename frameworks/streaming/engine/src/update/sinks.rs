//! Decides how an update affects a sink, and how the rows of its old query are removed from it.

use super::analysis::{Analysis, Class, Fate, Side};
use super::meaning::Id;
use crate::capabilities::{self, ChangelogMode};
use crate::dataflow::FormerSink;
use crate::expr::is_widening;
use crate::key;
use crate::options::{self, Impact, Role};
use crate::plan::{Kind, Node, SinkSpec, UpdateMode};

/// The options that name a sink's target.
const TARGET: &[Impact] = &[Impact::Location];
/// The options that determine a sink's records.
const RECORDS: &[Impact] = &[Impact::Rows, Impact::Keys];
/// The options that may or may not lead to another target.
const ADDRESS: &[Impact] = &[Impact::Address];

/// The way in which the rows of the old query leave a sink.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Removal {
    /// The old query wrote no such rows.
    Needless,
    /// Keys without a new row are deleted. These are the key's columns in the new rows, and in the old ones.
    Keys { new: Vec<usize>, old: Vec<usize> },
    /// The sink gets the difference between the old rows and the new ones, as a changelog.
    Difference,
    /// They stay, for this reason.
    Impossible(&'static str),
}

impl<'a> Side<'a> {
    pub(super) fn sink(&self, index: usize) -> &'a SinkSpec {
        match &self.nodes[index].kind {
            Kind::Sink(spec) => spec,
            _ => unreachable!("the caller has matched a sink"),
        }
    }

    pub(super) fn replayable_inputs(&self, sink: usize) -> Vec<usize> {
        let inputs = self.nodes[sink].inputs.iter().copied();
        inputs.filter(|input| self.is_replayable[*input]).collect()
    }

    /// The meaning of the rows of each of these inputs, and of some of their columns.
    fn projected(&self, inputs: &[usize], columns: &[usize]) -> Vec<(Id, Vec<Id>)> {
        let meanings = inputs.iter().map(|input| &self.meanings[*input]);
        meanings
            .map(|meaning| (meaning.rows, meaning.of_columns(columns)))
            .collect()
    }

    /// The meaning of what these inputs write to a sink.
    fn written(&self, sink: usize, inputs: &[usize]) -> Vec<(Id, Vec<Id>)> {
        self.projected(inputs, &Vec::from_iter(0..self.sink(sink).schema.fields().len()))
    }

    /// The inputs that update rows in a sink, but whose rows cannot be computed again.
    fn irreproducible_inputs(&self, sink: usize) -> Vec<usize> {
        let is_keyed = matches!(mode(self.sink(sink)), ChangelogMode::Keys(_));
        let updates = |input: &usize| match self.properties[*input].mode {
            UpdateMode::Retract => true,
            UpdateMode::Upsert { .. } => is_keyed && self.reads_table_records(*input),
            UpdateMode::Append | UpdateMode::AtEnd => false,
        };
        let inputs = self.nodes[sink].inputs.iter().copied();
        inputs
            .filter(|input| !self.is_replayable[*input] && updates(input))
            .collect()
    }

    fn reads_table_records(&self, index: usize) -> bool {
        self.origins(index)
            .into_iter()
            .any(|origin| self.source(origin).is_some_and(|spec| !spec.primary_key.is_empty()))
    }

    /// The sources and stateful nodes from which rows reach a node one by one.
    fn origins(&self, index: usize) -> Vec<usize> {
        let mut is_reached = vec![false; index + 1];
        is_reached[index] = true;
        for node in (0..=index).rev() {
            for input in self.row_inputs(node) {
                is_reached[*input] |= is_reached[node];
            }
        }
        (0..=index)
            .filter(|node| is_reached[*node] && self.row_inputs(*node).is_empty())
            .collect()
    }
}

impl Analysis<'_> {
    pub(super) fn sink_fate(&self, index: usize) -> Fate {
        let spec = self.new.sink(index);
        let is_same_place = |old: &usize, new: usize| self.is_same_place(*old, new);
        let is_taken_over = |old: &usize| {
            let successor = self.new.find(&self.old.nodes[*old].name, &Class::Sink);
            !is_transient(spec) && is_same_place(old, index) && successor.is_none_or(|new| !is_same_place(old, new))
        };
        let namesake = self.old.find(&self.new.nodes[index].name, &Class::Sink);
        let old = namesake.filter(|old| is_same_place(old, index));
        let Some(old) = old
            .or_else(|| (0..self.old.nodes.len()).find(is_taken_over))
            .or(namesake)
        else {
            return Fate::new(None, Some("it is new".to_owned()));
        };
        let before = self.old.sink(old);
        let has_replayable_inputs = !self.new.replayable_inputs(index).is_empty();
        let address = changed_option(before, spec, ADDRESS);
        let option = changed_option(before, spec, TARGET).or_else(|| changed_option(before, spec, RECORDS));
        let restart = if let Some(option) = option.or(address.filter(|_| has_replayable_inputs)) {
            Some(format!("the option `{option}` has changed"))
        } else if !has_same_columns(before, spec) {
            Some("its columns have changed".to_owned())
        } else if self.old.written(old, &self.old.nodes[old].inputs)
            != self.new.written(index, &self.new.nodes[index].inputs)
        {
            Some("its query has changed".to_owned())
        } else {
            (before.name != spec.name && has_replayable_inputs).then(|| "it was renamed".to_owned())
        };
        Fate::new(Some(old), restart)
    }

    /// The inputs whose earlier rows a restarted sink needs. A sink without a key gets the records of a TABLE as a
    /// stream.
    pub(super) fn rewritten_inputs(&self, index: usize) -> Vec<usize> {
        let records = self.changed_irreproducible_inputs(index).into_iter();
        let records = records.filter(|input| self.new.properties[*input].mode != UpdateMode::Retract);
        self.new.replayable_inputs(index).into_iter().chain(records).collect()
    }

    /// The irreproducible inputs that have not written the same rows to the same place before.
    fn changed_irreproducible_inputs(&self, index: usize) -> Vec<usize> {
        let mut inputs = self.new.irreproducible_inputs(index);
        if let Some(old) = self.fates[index].old.filter(|old| self.has_same_records(*old, index)) {
            let before = self.old.written(old, &self.old.nodes[old].inputs);
            inputs.retain(|input| !before.contains(&self.new.written(index, &[*input])[0]));
        }
        inputs
    }

    /// Returns the new sink that takes over the staged output of an old one, or `None` if that is dropped.
    pub(super) fn successor(&self, old: usize) -> Option<usize> {
        let is_namesake = |new: &usize| self.new.nodes[*new].name == self.old.nodes[old].name;
        let reads_handles = |new: &usize| {
            let (before, now) = (&self.old.sink(old).options, &self.new.sink(*new).options);
            before.get("connector") == now.get("connector")
                && capabilities::is_in_s3(before) == capabilities::is_in_s3(now)
        };
        (0..self.fates.len())
            .filter(|new| self.new.classes[*new] == Class::Sink && self.fates[*new].old == Some(old))
            .filter(reads_handles)
            .max_by_key(|new| (self.is_same_place(old, *new), is_namesake(new)))
    }

    /// Returns true if a new sink recovers the output that was staged under its own name.
    pub(super) fn keeps_handles(&self, new: usize) -> bool {
        let namesake = self.old.find(&self.new.nodes[new].name, &Class::Sink);
        namesake.is_some_and(|old| self.successor(old) == Some(new))
    }

    /// The old sinks that are renamed or dropped. A renamed one gets its new options, such as a changed password.
    pub(super) fn former_sinks(&self) -> impl Iterator<Item = FormerSink> {
        let sinks = (0..self.old.nodes.len()).filter(|old| self.old.classes[*old] == Class::Sink);
        sinks.filter_map(|old| {
            let (name, successor) = (&self.old.nodes[old].name, self.successor(old));
            let (side, index) = successor.map_or((&self.old, old), |new| (&self.new, new));
            let is_dead_letters = |node: &Node| node.kind == Kind::Rejected && node.inputs == [index];
            let is_former =
                !is_transient(self.old.sink(old)) && successor.is_none_or(|new| self.new.nodes[new].name != *name);
            is_former.then(|| FormerSink {
                name: name.clone(),
                participant: format!("/former {name}"),
                successor: successor.map(|new| self.new.nodes[new].name.clone()),
                schema: side.sink(index).schema.clone(),
                options: side.sink(index).options.clone(),
                has_dead_letters: side.nodes.iter().any(is_dead_letters),
            })
        })
    }

    fn is_same_place(&self, old: usize, index: usize) -> bool {
        self.old.classes[old] == Class::Sink
            && self.has_same_target(old, index)
            && changed_option(self.old.sink(old), self.new.sink(index), ADDRESS).is_none()
    }

    fn has_same_target(&self, old: usize, index: usize) -> bool {
        changed_option(self.old.sink(old), self.new.sink(index), TARGET).is_none()
    }

    fn has_same_records(&self, old: usize, index: usize) -> bool {
        let (before, spec) = (self.old.sink(old), self.new.sink(index));
        self.has_same_target(old, index)
            && changed_option(before, spec, RECORDS).is_none()
            && has_same_columns(before, spec)
    }

    /// Decides how the rows that the replayable inputs of the old sink wrote leave a restarted sink.
    pub(super) fn removal(&self, index: usize) -> Removal {
        let old = self.fates[index].old;
        let old = old.filter(|old| self.is_known && self.has_same_target(*old, index));
        let Some(old) = old.filter(|old| !self.old.replayable_inputs(*old).is_empty()) else {
            return Removal::Needless;
        };
        let (before, spec) = (self.old.sink(old), self.new.sink(index));
        match mode(spec) {
            ChangelogMode::Keys(key) => self.removal_by_key(old, index, key),
            ChangelogMode::Changes if self.has_same_records(old, index) && mode(before) == ChangelogMode::Changes => {
                Removal::Difference
            }
            _ => Removal::Impossible("it has no key, so it gets all rows again, and no retractions of the old ones"),
        }
    }

    fn removal_by_key(&self, old: usize, index: usize, new_key: Vec<usize>) -> Removal {
        let (before, spec) = (self.old.sink(old), self.new.sink(index));
        // A table finds its rows by value, and a topic by the bytes of the key.
        let is_table = capabilities::has_option(&spec.options, "connector", "postgres");
        let old_column = |column: &usize| {
            let field = spec.schema.field(*column);
            let (position, old) = before.schema.column_with_name(field.name())?;
            let is_widened = is_table && is_widening(old.data_type(), field.data_type());
            (key::can_be_key(field.data_type()) && (old.data_type() == field.data_type() || is_widened))
                .then_some(position)
        };
        let old_key: Option<Vec<usize>> = new_key.iter().map(old_column).collect();
        let has_same_bytes = changed_option(before, spec, &[Impact::Keys]).is_none();
        let Some(old_key) = old_key.filter(|_| is_table || has_same_bytes) else {
            return Removal::Impossible("its key has changed, so the rows with the old keys stay");
        };
        let inputs = self.new.replayable_inputs(index);
        let has_same_keys =
            self.old.projected(&self.old.replayable_inputs(old), &old_key) == self.new.projected(&inputs, &new_key);
        match has_same_keys && !self.reloads_anything() {
            true => Removal::Needless,
            false => Removal::Keys {
                new: new_key,
                old: old_key,
            },
        }
    }

    fn reloads_anything(&self) -> bool {
        (0..self.fates.len()).any(|index| self.new.classes[index] == Class::Source && self.repeats[index])
    }

    /// Returns why a restarted sink does not converge to the result of its query.
    pub(super) fn sink_loss(&self, index: usize) -> Option<&'static str> {
        if is_transient(self.new.sink(index)) {
            return None;
        }
        let is_continued = |origin: usize| self.new.classes[origin] == Class::Stateful && !self.restarts(origin);
        let changed = self.changed_irreproducible_inputs(index);
        if changed
            .iter()
            .any(|input| self.new.origins(*input).into_iter().any(is_continued))
        {
            return Some("it gets only the rows that change from now on, because the others cannot be computed again");
        }
        let old = self.fates[index].old.filter(|old| self.has_same_target(*old, index))?;
        let inputs = &self.new.nodes[index].inputs;
        let written = self.new.written(index, inputs);
        let is_gone = |input: &usize| !written.contains(&self.old.written(old, &[*input])[0]);
        if self.old.irreproducible_inputs(old).iter().any(is_gone) {
            return Some("the rows of its old query stay, because they cannot be computed again");
        }
        if inputs
            .iter()
            .any(|input| self.repeats[*input] && !self.new.is_replayable[*input])
        {
            return Some("it may get rows again, and keeps those that are gone");
        }
        match self.removal(index) {
            Removal::Impossible(reason) => Some(reason),
            Removal::Needless | Removal::Keys { .. } | Removal::Difference => None,
        }
    }
}

/// Returns the first changed option that has one of these impacts.
fn changed_option<'a>(old: &'a SinkSpec, new: &'a SinkSpec, impacts: &[Impact]) -> Option<&'a str> {
    options::differences(Role::Sink, &old.options, &new.options)
        .find_map(|(name, impact)| impacts.contains(&impact).then_some(name))
}

fn mode(spec: &SinkSpec) -> ChangelogMode {
    capabilities::accepts(&spec.schema, &spec.options)
}

/// Returns true if a sink keeps nothing.
fn is_transient(spec: &SinkSpec) -> bool {
    let is_connector = |name: &str| capabilities::has_option(&spec.options, "connector", name);
    is_connector("print") || is_connector("blackhole")
}

fn has_same_columns(old: &SinkSpec, new: &SinkSpec) -> bool {
    let columns = |spec: &SinkSpec| {
        let fields = spec.schema.fields().iter();
        fields
            .map(|field| (field.name().clone(), field.data_type().clone()))
            .collect::<Vec<_>>()
    };
    columns(old) == columns(new)
}
