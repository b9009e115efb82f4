//! Facts about a whole plan, for which the released [`Plan`] has no fields.
//!
//! They are metadata in the output schema of the first sink, which has no rows to affect. A plan without a sink never
//! runs, and needs none.

use std::sync::Arc;

use super::{Kind, Plan};

#[derive(Debug, Clone, Copy)]
pub(crate) enum Annotation {
    /// The script and the planner version, as JSON.
    Origin,
    /// Present if the script has `SET emit_on_drain = TRUE`.
    EmitOnDrain,
    /// The warning about the options that only an existing job may have.
    IgnoredOptions,
}

impl Annotation {
    fn key(self) -> &'static str {
        match self {
            Annotation::Origin => "proffer.origin",
            Annotation::EmitOnDrain => "proffer.emit_on_drain",
            Annotation::IgnoredOptions => "proffer.ignored_options",
        }
    }
}

impl Plan {
    pub(crate) fn annotate(&mut self, annotation: Annotation, text: String) {
        if let Some(sink) = self.nodes.iter_mut().find(|node| matches!(node.kind, Kind::Sink(_))) {
            let metadata = &mut Arc::make_mut(&mut sink.schema).metadata;
            metadata.insert(annotation.key().to_owned(), text);
        }
    }

    pub(crate) fn annotation(&self, annotation: Annotation) -> Option<&str> {
        let mut nodes = self.nodes.iter();
        let text = nodes.find_map(|node| node.schema.metadata.get(annotation.key()));
        text.map(String::as_str)
    }
}
