//! The maintenance page: scheduled machines, and the responses of frameworks.
//!
//! An inverse offer asks a framework to vacate a machine before its maintenance window; the page shows which frameworks
//! accepted or declined.

use super::{PageContent, View, with_empty_text};
use crate::components::{Cell, Heading};
use crate::model::Machine;
use crate::pagination::{Column, Key, List};
use crate::state_labels::Icon;
use crate::text::{count, duration, name, pluralize, short_clock};

type Col<'a> = Column<'a, &'a Machine>;

pub(super) fn list(view: &View<'_>) -> PageContent {
    let (model, now) = (view.model, view.now);
    let columns = vec![
        Col::text(
            "state",
            "State",
            |machine| Key::Number(i64::from(machine.down)),
            |machine| match machine.down {
                true => Cell::State(Icon::Away, "down".to_owned()),
                false => Cell::State(Icon::Busy, "planned".to_owned()),
            },
        ),
        Col::name("machine", "Machine", |machine| &machine.name),
        Col::text(
            "from",
            "Start",
            |machine| Key::Number(machine.from.unwrap_or_default()),
            move |machine| Cell::time(machine.from, now),
        ),
        Col::number(
            "lasts",
            "Duration",
            |machine| Key::Number(machine.duration.unwrap_or_default()),
            |machine| {
                machine
                    .duration
                    .map_or_else(Cell::none, |window| Cell::Text(duration(window)))
            },
        ),
        Col::amount("running", "Still running", count, |machine| machine.running),
        Col::text(
            "accepted",
            "Accepted",
            |machine| Key::Number(machine.accepted.len() as i64),
            |machine| Cell::Text(name(&machine.accepted.join(", "))),
        ),
        Col::text(
            "declined",
            "Declined",
            |machine| Key::Number(-(machine.declined.len() as i64)),
            |machine| match machine.declined.is_empty() {
                true => Cell::none(),
                false => Cell::State(Icon::Warn, name(&machine.declined.join(", "))),
            },
        ),
    ];
    let list = List {
        columns,
        id: |machine| (&machine.name, ""),
        order: "from",
    };
    let total = model.machines.len() as u64;
    let table = list.table(model.machines.iter().collect(), view.query);
    let empty_text = "No maintenance is planned. `proffer maintenance schedule` plans one.";
    let table = with_empty_text(table, total, "machines", empty_text, view.query);
    let planned = || model.machines.iter().filter(|machine| !machine.down);
    let next = planned().filter_map(|machine| machine.from).min();
    let title = match (next, planned().count() as u64) {
        (Some(at), number) if at > now => {
            let verb = if number == 1 { "goes" } else { "go" };
            format!(
                "{} {verb} down, the first at {}",
                pluralize(number, "machine"),
                short_clock(at, now)
            )
        }
        (Some(_), number) => format!("{} should be down by now", pluralize(number, "machine")),
        (None, _) if total == 1 => "1 machine is down".to_owned(),
        (None, _) if total > 1 => format!("{total} machines are down"),
        _ => "No maintenance is planned".to_owned(),
    };
    PageContent::table(Heading::new(title, ""), table)
}
