//! The question before a change: what follows, how to undo it, and the command that does the same.

use super::{Shown, View, forbidden, missing};
use crate::deeds::Deed;
use crate::parts::{Answer, Body, Question, Section};
use crate::text::plain;

pub(super) fn show(view: &View<'_>, verb: &str) -> Shown {
    let Some(deed) = Deed::read(verb, view.query) else {
        return missing("There is nothing to change here", Vec::new());
    };
    if let Err(why) = view.reader.may_change(view.model, &deed) {
        return forbidden(&why);
    }
    let Some((title, question)) = deed.question(view.model) else {
        return missing("What you want to change is not there any more", Vec::new());
    };
    let mut question = Question {
        refusal: plain(&view.extras.refusal),
        ..question
    };
    match &view.extras.follows {
        Some(Ok(follows)) => question.follows.clone_from(follows),
        Some(Err(why)) => question
            .follows
            .push(format!("What follows is not known: {}", plain(why))),
        None => {}
    }
    // What was typed stays when the page is written again.
    for field in question.fields.iter_mut().filter(|field| view.query.has(field.name)) {
        view.query
            .get(field.name)
            .unwrap_or_default()
            .clone_into(&mut field.value);
    }
    let answer = Answer {
        title,
        ..Answer::default()
    };
    Shown {
        answer,
        sections: vec![Section::new("question", "", Body::Question(question))],
        ..Shown::default()
    }
}
