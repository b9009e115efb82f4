//! The page of outstanding offers.

use super::{PageContent, View, with_empty_text};
use crate::components::{self, Body, Cell, Heading, Section, Table};
use crate::links;
use crate::model::Offer;
use crate::pagination::{Column, Key, List};
use crate::query::Query;
use crate::text::{name, span, things, whole_time};

type Of<'a> = Column<'a, &'a Offer>;

pub(super) fn list(view: &View<'_>) -> PageContent {
    let all = view.model.offers.len() as u64;
    let table = table(view, view.model.offers.iter().collect(), view.query);
    let table = with_empty_text(table, all, "offers", "There are no outstanding offers.", view.query);
    let title = match all {
        0 => "No outstanding offers".to_owned(),
        1 => "1 offer is outstanding".to_owned(),
        all => format!("{} are outstanding", things(all, "offer")),
    };
    let line = "Offered resources are unavailable to others until the framework responds. A framework's page shows why it \
     is waiting.";
    let sections = vec![Section::new("list", "", Body::Table(table))];
    PageContent {
        answer: Heading {
            title,
            line: line.to_owned(),
            ..Heading::default()
        },
        sections,
        ..PageContent::default()
    }
}

/// Builds a table of offers.
pub(super) fn table<'a>(view: &View<'a>, rows: Vec<&'a Offer>, query: &Query) -> Table {
    let (model, now) = (view.model, view.now);
    let framework = move |offer: &Offer| &model.frameworks[offer.framework];
    let columns = vec![
        // All offers have the same timeout, so the first to expire is the oldest.
        Of::number(
            "until",
            "Expires in",
            |offer| Key::Number(offer.until.unwrap_or(i64::MAX)),
            move |offer| {
                offer
                    .until
                    .map_or_else(Cell::none, |until| Cell::Time(span(until - now), whole_time(until)))
            },
        ),
        Of::text(
            "framework",
            "Framework",
            move |offer| Key::Text(&framework(offer).name),
            move |offer| Cell::named(&framework(offer).name, links::framework(&framework(offer).id)),
        ),
        Of::text(
            "role",
            "Role",
            |offer| Key::Text(&offer.role),
            |offer| Cell::named(&offer.role, links::role(&offer.role)),
        ),
        Of::text(
            "agent",
            "Agent",
            |offer| Key::Text(&offer.host),
            |offer| Cell::named(&offer.host, links::agent(&offer.agent_id)),
        ),
        Of::number(
            "cpus",
            "Resources",
            |offer| offer.resources.cpus.into(),
            |offer| Cell::Text(name(&components::in_words(&offer.resources))),
        )
        .class("long"),
    ];
    let list = List {
        columns,
        id: |offer| (&offer.id, ""),
        order: "until",
    };
    list.table(rows, query)
}
