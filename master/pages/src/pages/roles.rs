//! The role list and the page of one role.

use std::collections::{BTreeMap, BTreeSet};

use super::{PageContent, View, frameworks, not_found_among, overview, with_empty_text};
use crate::actions::Action;
use crate::components::{self, Bar, Body, Cell, Heading, Link, Section, Stat, Table};
use crate::links;
use crate::model::Role;
use crate::pagination::{Column, Key, List};
use crate::roles::{self, WaitReason, display_name, subtree_wait_reason};
use crate::state_labels::Icon;
use crate::text::{amount, count, name, percent, pluralize};

type NamedRole<'a> = (&'a str, &'a Role);
type Col<'a> = Column<'a, NamedRole<'a>>;

fn named_roles<'a>(view: &View<'a>) -> impl Iterator<Item = NamedRole<'a>> {
    view.model.roles.iter().map(|(name, role)| (name.as_str(), role))
}

pub(super) fn list(view: &View<'_>) -> PageContent {
    let rows: Vec<_> = named_roles(view).collect();
    let total = rows.len() as u64;
    let limited = rows
        .iter()
        .find_map(|(name, _)| match roles::wait_reason(view.model, &view.free, name) {
            WaitReason::Limit(resource) => Some(format!(
                "{} is at its limit for {}",
                crate::text::name(name),
                display_name(&resource)
            )),
            _ => None,
        });
    let title = limited.unwrap_or_else(|| match total {
        0 => "No roles".to_owned(),
        1 => "1 role uses the cluster".to_owned(),
        total => format!("{} share the cluster", pluralize(total, "role")),
    });
    let empty_text = "Roles appear when a framework subscribes to them.";
    let table = with_empty_text(table(view, rows), total, "roles", empty_text, view.query);
    PageContent::table(Heading::new(title, ""), table)
}

fn table(view: &View<'_>, rows: Vec<NamedRole<'_>>) -> Table {
    let capacity = view.model.capacity();
    let share = move |role: &Role| role.allocated.dominant_share(&capacity);
    let columns = vec![
        Col::role("role", |row| row.0),
        Col::amount("weight", "Weight", amount, |row| row.1.weight),
        Col::text(
            "share",
            "Dominant share",
            move |row| share(row.1).into(),
            move |row| Cell::Bar(overview::share(row.1, &capacity)),
        )
        .class("bars"),
        Col::amount("has", "share %", percent, move |row| share(row.1)),
        Col::number(
            "fair",
            "fair %",
            |row| row.1.fair_share.unwrap_or_default().into(),
            |row| {
                row.1
                    .fair_share
                    .map_or_else(Cell::none, |fair| Cell::Text(percent(fair)))
            },
        ),
        Col::number(
            "in-use",
            "cpus in use",
            |row| row.1.in_use.cpus.into(),
            |row| match (row.1.in_use.cpus, row.1.allocated.cpus) {
                (0, _) | (_, 0) => Cell::none(),
                (used, allocated) => Cell::Text(format!("{} of {}", amount(used), amount(allocated))),
            },
        ),
        Col::amount("tasks", "Tasks", count, |row| row.1.tasks),
        Col::text(
            "quota",
            "Quota",
            |row| Key::Number(i64::from(row.1.limits.is_empty())),
            |row| quota_summary(row.1),
        ),
        Col::text(
            "wants",
            "Wants more",
            |row| Key::Number(-i64::try_from(row.1.waiting).unwrap_or_default()),
            |row| overview::wait_cell(view, row.0),
        ),
    ];
    let list = List {
        columns,
        id: |row| (row.0, ""),
        order: "role",
    };
    list.table(rows, view.query)
}

fn quota_summary(role: &Role) -> Cell {
    let list = |amounts: &BTreeMap<String, u64>| {
        let parts = amounts
            .iter()
            .map(|(name, amount)| format!("{} {}", components::format_amount(name, *amount), display_name(name)));
        parts.collect::<Vec<_>>().join(", ")
    };
    match (role.guarantees.is_empty(), role.limits.is_empty()) {
        (true, true) => Cell::Muted("none".to_owned()),
        (false, true) => Cell::Text(format!("at least {}", list(&role.guarantees))),
        (true, false) => Cell::Text(format!("at most {}", list(&role.limits))),
        (false, false) => Cell::Text(format!(
            "at least {}, at most {}",
            list(&role.guarantees),
            list(&role.limits)
        )),
    }
}

pub(super) fn detail(view: &View<'_>, role: &str) -> PageContent {
    let Some(role_info) = view.model.roles.get(role) else {
        let similar = named_roles(view).filter(|(name, _)| name.contains(role) && !role.is_empty());
        let title = format!("There is no role {}", name(role));
        return not_found_among(title, "Roles", similar.collect(), |rows| table(view, rows));
    };
    let capacity = view.model.capacity();
    let share = role_info.allocated.dominant_share(&capacity);
    let mut stats = vec![Stat::new("Dominant share", percent(share), "%")];
    if let Some(fair_share) = role_info.fair_share {
        stats.push(Stat::new("Fair share", percent(fair_share), "%"));
    }
    stats.extend([
        Stat::new("Weight", amount(role_info.weight), ""),
        Stat::new("Tasks", count(role_info.tasks), ""),
        Stat::new("Frameworks", count(role_info.frameworks.len() as u64), ""),
    ]);
    let mut sections = vec![Section::new("figures", "", Body::Stats(stats))];
    let quota = Section::table("quota", "Resources", quota(view, role_info));
    sections.push(quota.note("including child roles"));
    sections.extend(frameworks::explanation(view));
    let descendants = roles::subtree(view.model, role).filter(|(name, _)| *name != role);
    let descendants: Vec<NamedRole<'_>> = descendants.collect();
    if !descendants.is_empty() {
        sections.push(Section::table("below", "Child roles", table(view, descendants)));
    }
    let subscribed = view
        .model
        .frameworks
        .iter()
        .filter(|framework| role_info.frameworks.contains(&framework.id));
    let subscribed: Vec<_> = subscribed.collect();
    if !subscribed.is_empty() {
        let table = frameworks::table(view, subscribed, view.query);
        sections.push(Section::table("frameworks", "Frameworks", table));
    }
    let title_name = name(role);
    let (icon, title) = match subtree_wait_reason(view.model, &view.free, role) {
        WaitReason::Limit(resource) => (
            Icon::Warn,
            format!("{title_name} is at its limit for {}", display_name(&resource)),
        ),
        WaitReason::InUse(resource) => (
            Icon::Busy,
            match roles::holders(view.model, resource) {
                Some(held) => format!("{title_name} waits for {resource}: {held}"),
                None => format!("{title_name} waits for {resource}: all are in use or offered"),
            },
        ),
        WaitReason::Other => (Icon::Busy, format!("{title_name} is waiting for more resources")),
        WaitReason::NotWaiting => (Icon::Good, format!("{title_name} is not waiting for resources")),
    };
    let actions = Vec::from_iter(view.button("Change the quota…", &Action::Quota(role.to_owned())));
    let mut breadcrumbs = vec![Link::new("Roles", "/ui/roles")];
    breadcrumbs.extend(roles::parent(role).map(|parent| Link::new(name(parent), links::role(parent))));
    let heading = Heading {
        breadcrumbs,
        icon: Some(icon),
        title,
        line: String::new(),
        actions,
    };
    PageContent::new(heading, sections)
}

/// Builds the table of a role's resources and quota.
fn quota(view: &View<'_>, role: &Role) -> Table {
    let capacity = view.model.capacity();
    let present = crate::model::RESOURCE_KINDS
        .iter()
        .map(|(kind, _)| *kind)
        .filter(|kind| capacity.get(kind) > 0);
    let quota = role.guarantees.keys().chain(role.limits.keys()).map(String::as_str);
    let kinds: BTreeSet<&str> = present.chain(quota).collect();
    let row = |kind: &str| {
        let cell = |amount: &u64| Cell::Text(components::format_amount(kind, *amount));
        let allocated = role.allocated.get(kind);
        let limit = role.limits.get(kind).copied().unwrap_or_else(|| capacity.get(kind));
        let cells = [
            Cell::Text(display_name(kind).to_owned()),
            Cell::Bar(Bar::of(allocated, role.offered.get(kind), limit).used(role.in_use.get(kind), limit)),
            cell(&allocated),
            // Usage is not measured for ports and GPUs.
            match role.in_use.get(kind) {
                0 => Cell::none(),
                amount => cell(&amount),
            },
            role.guarantees.get(kind).map_or_else(Cell::none, cell),
            role.limits.get(kind).map_or_else(Cell::none, cell),
            cell(&capacity.get(kind)),
        ];
        (kind.to_owned(), cells)
    };
    let headers = [
        ("Resource", ""),
        ("Share of its limit or the cluster", "bars"),
        ("allocated", "num"),
        ("in use", "num"),
        ("guaranteed", "num"),
        ("limit", "num"),
        ("cluster total", "num"),
    ];
    Table::new(headers, kinds.into_iter().map(row), "")
}
