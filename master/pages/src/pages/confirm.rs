//! The confirmation page of an action: its consequences, how to undo it, and the equivalent command.

use super::{PageContent, View, forbidden, not_found};
use crate::actions::Action;
use crate::components::{Body, Confirmation, Heading, Section};
use crate::text::plain;

pub(super) fn show(view: &View<'_>, verb: &str) -> PageContent {
    let Some(action) = Action::read(verb, view.query) else {
        return not_found("Unknown action");
    };
    if let Err(error) = view.viewer.may_change(view.model, &action) {
        return forbidden(&error);
    }
    let Some((title, confirmation)) = action.confirmation(view.model) else {
        return not_found("The object to change no longer exists");
    };
    let mut confirmation = Confirmation {
        error: plain(&view.extras.error),
        ..confirmation
    };
    match &view.extras.consequences {
        Some(Ok(consequences)) => confirmation.consequences.clone_from(consequences),
        Some(Err(error)) => confirmation
            .consequences
            .push(format!("No preview is available: {}", plain(error))),
        None => {}
    }
    // Keep the user's input when the page is rendered again.
    for field in &mut confirmation.fields {
        if view.query.has(field.name) {
            field.value = view.query.get(field.name).unwrap_or_default().to_owned();
        }
    }
    let form = Section::new("question", "", Body::Confirmation(confirmation));
    PageContent::new(Heading::new(title, ""), vec![form])
}
