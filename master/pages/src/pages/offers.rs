//! The page of outstanding offers.

use super::{PageContent, View, with_empty_text};
use crate::components::{self, Cell, Heading, Table};
use crate::links;
use crate::model::Offer;
use crate::pagination::{Column, Key, List};
use crate::query::Query;
use crate::text::{duration, name, pluralize, timestamp};

type Col<'a> = Column<'a, &'a Offer>;

pub(super) fn list(view: &View<'_>) -> PageContent {
    let total = view.model.offers.len() as u64;
    let table = table(view, view.model.offers.iter().collect(), view.query);
    let table = with_empty_text(table, total, "offers", "There are no outstanding offers.", view.query);
    let title = match total {
        0 => "No outstanding offers".to_owned(),
        1 => "1 offer is outstanding".to_owned(),
        total => format!("{} are outstanding", pluralize(total, "offer")),
    };
    let line = "Offered resources are unavailable to others until the framework responds. A framework's page shows why it \
     is waiting.";
    PageContent::table(Heading::new(title, line), table)
}

/// Builds a table of offers.
pub(super) fn table<'a>(view: &View<'a>, rows: Vec<&'a Offer>, query: &Query) -> Table {
    let (model, now) = (view.model, view.now);
    let framework = move |offer: &Offer| &model.frameworks[offer.framework];
    let columns = vec![
        // All offers have the same timeout, so the first to expire is the oldest.
        Col::number(
            "until",
            "Expires in",
            |offer| Key::Number(offer.until.unwrap_or(i64::MAX)),
            move |offer| {
                offer
                    .until
                    .map_or_else(Cell::none, |until| Cell::Time(duration(until - now), timestamp(until)))
            },
        ),
        Col::link(
            "framework",
            "Framework",
            move |offer| &framework(offer).name,
            move |offer| links::framework(&framework(offer).id),
        ),
        Col::role("role", |offer| &offer.role),
        Col::link(
            "agent",
            "Agent",
            |offer| &offer.host,
            |offer| links::agent(&offer.agent_id),
        ),
        Col::number(
            "cpus",
            "Resources",
            |offer| offer.resources.cpus.into(),
            |offer| Cell::Text(name(&components::format_amounts(&offer.resources))),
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
