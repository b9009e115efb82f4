//! What each page says: its answer first, then its parts.

mod agents;
mod ask;
mod events;
mod files;
mod find;
mod frameworks;
mod machines;
mod masters;
mod offers;
mod overview;
mod roles;
mod services;
mod streaming;
mod subjects;
mod tasks;

use proffer_proto::v1::FileInfo;
use proffer_proto::v1::master::response::Explain;
use serde_json::Value;

use crate::deeds::Deed;
use crate::findings::Findings;
use crate::model::{Amounts, Millis, Model};
use crate::parts::{Answer, Cell, Choice, Link, Log, Section, Table};
use crate::place::Place;
use crate::query::Query;
use crate::reader::Reader;
use crate::text::{count, name, plain};
use crate::usage::Usage;

/// What some pages need beside the model.
#[derive(Debug, Clone, Default)]
pub struct Extras {
    /// Why a framework or a role is not offered more; an error says why nobody knows.
    pub why: Option<Result<Explain, String>>,
    /// The files of a folder in a sandbox.
    pub files: Option<Result<Vec<FileInfo>, String>>,
    /// A file, or the end of what a task wrote.
    pub log: Option<Result<Log, String>>,
    /// What the scheduler of a service says of its versions.
    pub versions: Option<Result<Value, String>>,
    /// What an agent says of the last half hour.
    pub usage: Option<Result<Usage, String>>,
    /// What would follow from a change; an error says why nobody knows.
    pub follows: Option<Result<Vec<String>, String>>,
    /// Why a change was refused.
    pub refusal: String,
}

/// What pages are made of.
pub(crate) struct View<'a> {
    pub(crate) model: &'a Model,
    pub(crate) now: Millis,
    pub(crate) query: &'a Query,
    pub(crate) reader: &'a Reader,
    pub(crate) findings: &'a Findings,
    pub(crate) extras: &'a Extras,
    /// What nobody has.
    pub(crate) free: Amounts,
}

impl View<'_> {
    fn may(&self, deed: &Deed) -> bool {
        self.reader.may_change(self.model, deed).is_ok()
    }

    /// The button for a change, if the reader may make it.
    fn button(&self, text: &str, deed: &Deed) -> Option<Link> {
        self.may(deed).then(|| Link::new(text, deed.page()))
    }
}

/// A page without its frame.
#[derive(Debug, Clone, Default)]
pub(crate) struct Shown {
    pub(crate) is_missing: bool,
    pub(crate) is_forbidden: bool,
    pub(crate) answer: Answer,
    pub(crate) sections: Vec<Section>,
}

/// A page, or the address where it is.
pub(crate) enum Found {
    Page(Shown),
    Elsewhere(String),
}

impl From<Shown> for Found {
    fn from(shown: Shown) -> Self {
        Self::Page(shown)
    }
}

/// Shows a place.
pub(crate) fn show(view: &View<'_>, place: &Place) -> Found {
    match place {
        Place::Overview => overview::show(view).into(),
        Place::Agents => agents::list(view).into(),
        Place::Agent(id) => agents::one(view, id),
        Place::Tasks => tasks::list(view).into(),
        Place::Task { framework, id } => tasks::one(view, framework, id),
        Place::File { framework, id, path } => files::show(view, framework, id, path).into(),
        Place::Frameworks => frameworks::list(view).into(),
        Place::Framework(id) => frameworks::one(view, id),
        Place::Services => services::list(view).into(),
        Place::Service { framework, name } => services::one(view, framework, name),
        Place::Streaming => streaming::list(view).into(),
        Place::Job { framework, name } => streaming::one(view, framework, name),
        Place::Roles => roles::list(view).into(),
        Place::Role(name) => roles::one(view, name).into(),
        Place::Offers => offers::list(view).into(),
        Place::Masters => masters::show(view).into(),
        Place::Maintenance => machines::list(view).into(),
        Place::Events => events::list(view).into(),
        Place::Find => find::show(view),
        Place::Keys => find::keys().into(),
        Place::Ask(verb) => ask::show(view, verb).into(),
        Place::Nowhere => missing("There is no such page", Vec::new()).into(),
    }
}

/// The page for something that is not there, with what is alike.
pub(crate) fn missing(title: impl Into<String>, alike: Vec<Section>) -> Shown {
    let answer = Answer {
        title: title.into(),
        line: match alike.is_empty() {
            true => "It may have ended and be forgotten, or the address is not whole.".to_owned(),
            false => "These are alike:".to_owned(),
        },
        ..Answer::default()
    };
    Shown {
        is_missing: true,
        answer,
        is_forbidden: false,
        sections: alike,
    }
}

/// The page for a reader who lacks a permission.
fn forbidden(why: &str) -> Shown {
    let answer = Answer {
        title: "Permission denied".to_owned(),
        line: plain(why),
        ..Answer::default()
    };
    Shown {
        is_forbidden: true,
        answer,
        ..Shown::default()
    }
}

/// The one thing that an id or the beginning of one names; all that it could name otherwise.
fn find<'a, T>(
    things: impl Iterator<Item = &'a T> + Clone,
    text: &str,
    id: fn(&T) -> &str,
) -> Result<&'a T, Vec<&'a T>> {
    if let Some(exact) = things.clone().find(|thing| id(thing) == text) {
        return Ok(exact);
    }
    let begin: Vec<&T> = things
        .filter(|thing| !text.is_empty() && id(thing).starts_with(text))
        .collect();
    match begin[..] {
        [one] => Ok(one),
        _ => Err(begin),
    }
}

/// Kinds of rows, each with its number; those of which there are none are left out.
fn choices(query: &Query, parameter: &str, all: u64, kinds: &[(&str, &str, u64)]) -> Vec<Choice> {
    let asked = query.get(parameter);
    let every = Choice {
        text: "All".to_owned(),
        count: count(all),
        href: query.with(&[(parameter, "")]),
        on: asked.is_none(),
    };
    let there = kinds
        .iter()
        .filter(|(key, _, number)| *number > 0 || asked == Some(*key));
    let choice = |(key, text, number): &(&str, &str, u64)| Choice {
        text: (*text).to_owned(),
        count: count(*number),
        href: query.with(&[(parameter, *key)]),
        on: asked == Some(*key),
    };
    let choices: Vec<Choice> = std::iter::once(every).chain(there.map(choice)).collect();
    if choices.len() == 1 { Vec::new() } else { choices }
}

/// A filter that came with a link and has no choice of its own: one click takes it off.
fn taken_off(query: &Query, parameter: &str, text: &str) -> Option<Choice> {
    let value = query.get(parameter)?;
    Some(Choice {
        text: format!("{text} {} ✕", name(value)),
        count: String::new(),
        href: query.with(&[(parameter, "")]),
        on: true,
    })
}

/// Says what a table without rows would have, and how to get there.
fn or_else(mut table: Table, all: u64, things: &str, nothing: &str, query: &Query) -> Table {
    if table.rows.is_empty() {
        table.empty = match all {
            0 => vec![Cell::Quiet(nothing.to_owned())],
            all => vec![
                Cell::Quiet(format!("None of {} {things} is like that.", count(all))),
                Cell::Link(Link::new("Show all", query.path())),
            ],
        };
    }
    table
}

/// Whether one of these texts has what is looked for, however it is written.
fn has(texts: &[&str], wanted: &str) -> bool {
    let wanted = wanted.to_lowercase();
    texts.iter().any(|text| text.to_lowercase().contains(&wanted))
}
