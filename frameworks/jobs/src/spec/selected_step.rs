//! The validation of a selection of tasks.

use proffer_proto::Rejection;

use super::JobSpec;
use crate::selection::{MESSAGE_RANGES_MAX, RANGES_MAX, Selection};

impl JobSpec {
    /// The position of the selected step; `None` if the selection is empty.
    pub(crate) fn selected_step(&self, selection: &Selection) -> Result<Option<usize>, Rejection> {
        let names = Vec::from_iter(self.steps.iter().map(|step| step.name.as_str()));
        let reject = |problem: &str| Rejection::new("step", problem, format!("one of {}", names.join(", ")));
        let arrays = Vec::from_iter((0..names.len()).filter(|step| self.steps[*step].array.is_some()));
        let step = match (&selection.step, &selection.indices, &arrays[..]) {
            (None, None, _) => return Ok(None),
            (Some(name), ..) => {
                let position = names.iter().position(|other| other == name);
                position.ok_or_else(|| reject(&format!("is {name:?}")))?
            }
            (None, _, [only]) => *only,
            (None, ..) if names.len() == 1 => 0,
            (None, ..) => return Err(reject("is missing")),
        };
        let all = self.steps[step].indices();
        let problem = match &selection.indices {
            Some(indices) if indices.is_empty() => "is empty".to_owned(),
            Some(indices) if indices.ranges().len() > RANGES_MAX => {
                let problem = format!("has {} ranges", indices.ranges().len());
                return Err(Rejection::new("indices", problem, format!("up to {RANGES_MAX}")));
            }
            Some(indices) if !indices.without(&all).is_empty() => {
                format!("has {}", indices.without(&all).abridged(MESSAGE_RANGES_MAX))
            }
            _ => return Ok(Some(step)),
        };
        let accepted = format!(
            "those of the step {}: {}",
            names[step],
            all.abridged(MESSAGE_RANGES_MAX)
        );
        Err(Rejection::new("indices", problem, accepted))
    }
}
