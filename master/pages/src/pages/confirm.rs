//! The confirmation page of an action: its consequences, how to undo it, and the equivalent command.

use super::{PageContent, View, forbidden, missing};
use crate::actions::Action;
use crate::components::{Body, Confirmation, Heading, Section};
use crate::text::plain;

pub(super) fn show(view: &View<'_>, verb: &str) -> PageContent {
    let Some(action) = Action::read(verb, view.query) else {
        return missing("Unknown action", Vec::new());
    };
    if let Err(why) = view.reader.may_change(view.model, &action) {
        return forbidden(&why);
    }
    let Some((title, question)) = action.question(view.model) else {
        return missing("The object to change no longer exists", Vec::new());
    };
    let mut question = Confirmation {
        refusal: plain(&view.extras.refusal),
        ..question
    };
    match &view.extras.follows {
        Some(Ok(follows)) => question.follows.clone_from(follows),
        Some(Err(why)) => question
            .follows
            .push(format!("No preview is available: {}", plain(why))),
        None => {}
    }
    // Keep the user's input when the page is rendered again.
    for field in question.fields.iter_mut().filter(|field| view.query.has(field.name)) {
        view.query
            .get(field.name)
            .unwrap_or_default()
            .clone_into(&mut field.value);
    }
    let answer = Heading {
        title,
        ..Heading::default()
    };
    PageContent {
        answer,
        sections: vec![Section::new("question", "", Body::Confirmation(question))],
        ..PageContent::default()
    }
}
