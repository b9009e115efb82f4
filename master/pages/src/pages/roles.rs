//! The role list and the page of one role.

use std::collections::BTreeSet;

use super::{PageContent, View, frameworks, missing, overview, with_empty_text};
use crate::actions::Action;
use crate::components::{self, Bar, Body, Cell, Fact, Head, Heading, Link, Row, Section, Table, TableCell};
use crate::links;
use crate::model::Role;
use crate::pagination::{Column, Key, List};
use crate::roles::{self, WaitReason, wants_below, words};
use crate::state_labels::Shape;
use crate::text::{amount, count, name, percent, things};

type One<'a> = (&'a str, &'a Role);
type Of<'a> = Column<'a, One<'a>>;

pub(super) fn list(view: &View<'_>) -> PageContent {
    let rows: Vec<One<'_>> = view
        .model
        .roles
        .iter()
        .map(|(name, role)| (name.as_str(), role))
        .collect();
    let all = rows.len() as u64;
    let limited = rows
        .iter()
        .find_map(|(name, _)| match roles::wants(view.model, &view.free, name) {
            WaitReason::Limit(resource) => Some(format!(
                "{} is at its limit for {}",
                crate::text::name(name),
                words(&resource)
            )),
            _ => None,
        });
    let title = limited.unwrap_or_else(|| match all {
        0 => "There is no role yet".to_owned(),
        all => format!("{} share the cluster", things(all, "role")),
    });
    let table = with_empty_text(
        table(view, rows),
        all,
        "roles",
        "Roles appear when a framework subscribes to them.",
        view.query,
    );
    let sections = vec![Section::new("list", "", Body::Table(table))];
    PageContent {
        answer: Heading {
            title,
            ..Heading::default()
        },
        sections,
        ..PageContent::default()
    }
}

fn table(view: &View<'_>, rows: Vec<One<'_>>) -> Table {
    let capacity = view.model.capacity();
    let share = move |role: &Role| role.allocated.largest_share(&capacity);
    let columns = vec![
        Of::text(
            "role",
            "Role",
            |row| Key::Text(row.0),
            |row| Cell::named(row.0, links::role(row.0)),
        ),
        Of::number(
            "weight",
            "Weight",
            |row| row.1.weight.into(),
            |row| Cell::Text(amount(row.1.weight)),
        ),
        Of::text(
            "share",
            "Dominant share",
            move |row| share(row.1).into(),
            move |row| Cell::Bar(overview::share(row.1, &capacity)),
        )
        .class("bars"),
        Of::number(
            "has",
            "share %",
            move |row| share(row.1).into(),
            move |row| Cell::Text(percent(share(row.1))),
        ),
        Of::number(
            "fair",
            "fair %",
            |row| row.1.fair.unwrap_or_default().into(),
            |row| row.1.fair.map_or_else(Cell::none, |fair| Cell::Text(percent(fair))),
        ),
        Of::number(
            "in-use",
            "cpus in use",
            |row| row.1.in_use.cpus.into(),
            |row| match (row.1.in_use.cpus, row.1.allocated.cpus) {
                (0, _) | (_, 0) => Cell::none(),
                (used, held) => Cell::Text(format!("{} of {}", amount(used), amount(held))),
            },
        ),
        Of::number(
            "tasks",
            "Tasks",
            |row| row.1.tasks.into(),
            |row| Cell::Text(count(row.1.tasks)),
        ),
        Of::text(
            "quota",
            "Quota",
            |row| Key::Number(i64::from(row.1.limits.is_empty())),
            |row| quota_in_words(row.1),
        ),
        Of::text(
            "wants",
            "Wants more",
            |row| Key::Number(-i64::try_from(row.1.waiting).unwrap_or_default()),
            |row| overview::wanting(view, row.0),
        ),
    ];
    let list = List {
        columns,
        id: |row| (row.0, ""),
        order: "role",
    };
    list.table(rows, view.query)
}

fn quota_in_words(role: &Role) -> Cell {
    let list = |amounts: &std::collections::BTreeMap<String, u64>| {
        let parts = amounts
            .iter()
            .map(|(name, amount)| format!("{} {}", components::shown(name, *amount), words(name)));
        parts.collect::<Vec<_>>().join(", ")
    };
    match (role.guarantees.is_empty(), role.limits.is_empty()) {
        (true, true) => Cell::Quiet("none".to_owned()),
        (false, true) => Cell::Text(format!("at least {}", list(&role.guarantees))),
        (true, false) => Cell::Text(format!("at most {}", list(&role.limits))),
        (false, false) => Cell::Text(format!(
            "at least {}, at most {}",
            list(&role.guarantees),
            list(&role.limits)
        )),
    }
}

pub(super) fn one(view: &View<'_>, role: &str) -> PageContent {
    let Some(known) = view.model.roles.get(role) else {
        let close = view
            .model
            .roles
            .iter()
            .filter(|(name, _)| name.contains(role) && !role.is_empty());
        let close: Vec<One<'_>> = close.map(|(name, role)| (name.as_str(), role)).collect();
        let alike = (!close.is_empty()).then(|| Section::new("alike", "Roles", Body::Table(table(view, close))));
        return missing(format!("There is no role {}", name(role)), alike.into_iter().collect());
    };
    let capacity = view.model.capacity();
    let share = known.allocated.largest_share(&capacity);
    let mut facts = vec![Fact::new("Dominant share", percent(share), "%")];
    facts.extend(known.fair.map(|fair| Fact::new("Fair share", percent(fair), "%")));
    facts.extend([
        Fact::new("Weight", amount(known.weight), ""),
        Fact::new("Tasks", count(known.tasks), ""),
        Fact::new("Frameworks", count(known.frameworks.len() as u64), ""),
    ]);
    let mut sections = vec![Section::new("figures", "", Body::Facts(facts))];
    let quota = Section::new("quota", "Resources", Body::Table(quota(view, known)));
    sections.push(quota.note("including child roles"));
    sections.extend(frameworks::reasons(view));
    let below = roles::tree(view.model, role).filter(|(name, _)| *name != role);
    let below: Vec<One<'_>> = below.collect();
    if !below.is_empty() {
        sections.push(Section::new("below", "Child roles", Body::Table(table(view, below))));
    }
    let own = view
        .model
        .frameworks
        .iter()
        .filter(|framework| known.frameworks.contains(&framework.id));
    let own: Vec<_> = own.collect();
    if !own.is_empty() {
        let table = frameworks::table(view, own, view.query);
        sections.push(Section::new("frameworks", "Frameworks", Body::Table(table)));
    }
    let shown = name(role);
    let (shape, title) = match wants_below(view.model, &view.free, role) {
        WaitReason::Limit(resource) => (Shape::Warn, format!("{shown} is at its limit for {}", words(&resource))),
        WaitReason::InUse(resource) => (Shape::Busy, format!("{shown} waits for {resource}: all are in use")),
        WaitReason::More => (Shape::Busy, format!("{shown} is waiting for more resources")),
        WaitReason::Nothing => (Shape::Good, format!("{shown} is not waiting for resources")),
    };
    let actions = Vec::from_iter(view.button("Change the quota…", &Action::Quota(role.to_owned())));
    let mut above = vec![Link::new("Roles", "/ui/roles")];
    above.extend(roles::parent(role).map(|parent| Link::new(name(parent), links::role(parent))));
    let answer = Heading {
        above,
        shape: Some(shape),
        title,
        line: String::new(),
        actions,
    };
    PageContent {
        answer,
        sections,
        ..PageContent::default()
    }
}

/// Builds the table of a role's resources and quota.
fn quota(view: &View<'_>, role: &Role) -> Table {
    let capacity = view.model.capacity();
    let there = crate::model::KINDS
        .iter()
        .map(|(kind, _)| *kind)
        .filter(|kind| capacity.get(kind) > 0);
    let quota = role.guarantees.keys().chain(role.limits.keys()).map(String::as_str);
    let kinds: BTreeSet<&str> = there.chain(quota).collect();
    let place = |class, cell| TableCell { class, cell };
    let amount_of = |kind: &str, amounts: &std::collections::BTreeMap<String, u64>| match amounts.get(kind) {
        Some(amount) => Cell::Text(components::shown(kind, *amount)),
        None => Cell::none(),
    };
    let row = |kind: &str| {
        let has = role.allocated.get(kind);
        let whole = role.limits.get(kind).copied().unwrap_or_else(|| capacity.get(kind));
        Row {
            key: kind.to_owned(),
            cells: vec![
                place("", Cell::Text(words(kind).to_owned())),
                place(
                    "bars",
                    Cell::Bar(Bar::of(has, role.offered.get(kind), whole).used(role.in_use.get(kind), whole)),
                ),
                place("num", Cell::Text(components::shown(kind, has))),
                // Usage is not measured for ports and GPUs.
                place(
                    "num",
                    match role.in_use.get(kind) {
                        0 => Cell::none(),
                        amount => Cell::Text(components::shown(kind, amount)),
                    },
                ),
                place("num", amount_of(kind, &role.guarantees)),
                place("num", amount_of(kind, &role.limits)),
                place("num", Cell::Text(components::shown(kind, capacity.get(kind)))),
            ],
        }
    };
    let head = |text, class| Head {
        text,
        class,
        href: String::new(),
        sorted: "",
    };
    Table {
        heads: vec![
            head("Resource", ""),
            head("Share of its limit or the cluster", "bars"),
            head("allocated", "num"),
            head("in use", "num"),
            head("guaranteed", "num"),
            head("limit", "num"),
            head("cluster total", "num"),
        ],
        rows: kinds.into_iter().map(row).collect(),
        ..Table::default()
    }
}
