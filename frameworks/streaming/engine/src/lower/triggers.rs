//! Watermark triggers. A trigger describes which advances of a source's watermark make a downstream operator emit
//! results, such as crossing a window boundary.

use std::collections::{BTreeSet, HashMap, HashSet};

use crate::dataflow::Trigger;
use crate::plan::{Kind, OverTrigger, Plan, Window};

impl Plan {
    /// Returns the names of the nodes that do not wait for the watermark.
    pub(crate) fn nodes_without_trigger(&self) -> HashSet<String> {
        let nodes = self.nodes.iter().filter(|node| trigger(&node.kind).is_none());
        nodes.map(|node| node.name.clone()).collect()
    }

    /// Returns, for each source, the triggers of the first downstream nodes that wait for its watermark.
    pub(crate) fn triggers(&self) -> HashMap<String, Vec<Trigger>> {
        let mut triggers = vec![Vec::new(); self.nodes.len()];
        // For each node, the sources whose rows reach it without passing through a node that waits for the watermark.
        let mut direct: Vec<BTreeSet<usize>> = Vec::with_capacity(self.nodes.len());
        for (index, node) in self.nodes.iter().enumerate() {
            let inputs = node.inputs.iter().filter_map(|input| direct.get(*input));
            let mut sources: BTreeSet<usize> = inputs.flatten().copied().collect();
            sources.extend(node.inputs.is_empty().then_some(index));
            if let Some(trigger) = trigger(&node.kind) {
                for source in std::mem::take(&mut sources) {
                    triggers[source].push(trigger);
                }
            }
            direct.push(sources);
        }
        let nodes = self.nodes.iter().zip(triggers);
        let sources = nodes.filter(|(node, _)| matches!(node.kind, Kind::Source(_)));
        sources.map(|(node, triggers)| (node.name.clone(), triggers)).collect()
    }
}

fn trigger(kind: &Kind) -> Option<Trigger> {
    let boundary = |period_ms, offset_ms| Some(Trigger::Boundary { period_ms, offset_ms });
    match kind {
        Kind::Assign(window) | Kind::Aggregate { window, .. } => match *window {
            Window::Tumble { size_ms, offset_ms, .. } => boundary(size_ms, offset_ms),
            Window::Hop { size_ms, slide_ms, .. } => boundary(slide_ms, size_ms),
            Window::Session { gap_ms, .. } => Some(Trigger::Advance(gap_ms)),
            Window::Processing { .. } | Window::Global | Window::All => None,
        },
        Kind::IntervalJoin { .. }
        | Kind::WindowJoin { .. }
        | Kind::VersionJoin { .. }
        | Kind::TopN { window: Some(_), .. }
        | Kind::Over {
            due: OverTrigger::Time(_) | OverTrigger::Window(_),
            ..
        } => Some(Trigger::ANY),
        kind => kind.pattern().map(|_| Trigger::ANY),
    }
}
