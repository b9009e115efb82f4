//! Is my cluster well?

use super::{Shown, View, agents, events};
use crate::findings::{Severity, headline};
use crate::links;
use crate::list::{Column, Key, List};
use crate::map::Map;
use crate::model::{AgentState, Amounts, KINDS, Role};
use crate::parts::{self, Answer, Bar, Body, Cell, Choice, Find, Link, Section};
use crate::query::Query;
use crate::roles::{Wants, depth, wants_below, words};
use crate::text::{count, percent, things};
use crate::words::Shape;

/// Fewer agents than this are listed with their resources: a map of them would say less.
const LISTED_MAX: usize = 12;
/// So many findings, events and roles are shown here.
const FINDS: usize = 12;
const EVENTS: usize = 8;
const ROLES: usize = 8;

pub(super) fn show(view: &View<'_>) -> Shown {
    let said = headline(view.model, view.findings);
    let answer = Answer {
        title: said.title,
        line: said.line,
        ..Answer::default()
    };
    let mut sections = Vec::new();
    if !view.findings.list.is_empty() {
        sections.push(Section::new("finds", "", Body::Finds(finds(view))));
    }
    if view.model.leader.is_none() {
        sections.push(super::masters::group(view));
        return Shown {
            answer,
            sections,
            ..Shown::default()
        };
    }
    if view.model.agents.is_empty() {
        let start = "Start the first agent: `proffer agent --master ADDRESS`. Its resources are shown here.";
        sections.push(Section::new(
            "room",
            "Room",
            Body::Words(vec![Cell::Quiet(start.to_owned())]),
        ));
    } else {
        sections.push(room(view));
        sections.push(agents_part(view));
    }
    sections.push(who_has_it(view));
    let lately = Section::new("lately", "Lately", Body::Feed(events::lines(view, EVENTS)));
    sections.push(lately.more("All changes", "/ui/events").wide("c5"));
    Shown {
        answer,
        sections,
        ..Shown::default()
    }
}

/// What a link to all of them says.
fn all_of(number: usize, one: &str) -> String {
    match number {
        0 | 1 => format!("All {one}s"),
        number => format!("All {}", things(number as u64, one)),
    }
}

fn finds(view: &View<'_>) -> Vec<Find> {
    let find = |finding: &crate::findings::Finding| Find {
        shape: match finding.severity {
            Severity::Bad => Shape::Bad,
            Severity::Warn => Shape::Warn,
            Severity::Note => Shape::Away,
        },
        sentence: crate::text::plain(&finding.sentence),
        reason: crate::text::plain(&finding.reason),
        link: Link::new(finding.link, &finding.page),
    };
    view.findings.list.iter().take(FINDS).map(find).collect()
}

fn room(view: &View<'_>) -> Section {
    let there = view
        .model
        .agents
        .iter()
        .filter(|agent| agent.state != AgentState::NoAnswer);
    let (mut total, mut allocated, mut used, mut offered) = <(Amounts, Amounts, Amounts, Amounts)>::default();
    for agent in there {
        total += agent.total;
        allocated += agent.allocated;
        used += agent.used;
        offered += agent.offered;
    }
    let works = || {
        view.model
            .agents
            .iter()
            .filter(|agent| agent.state == AgentState::Works)
    };
    let most = |kind: &str| {
        let free = works()
            .map(|agent| agent.total.without(&agent.allocated).get(kind))
            .max()
            .unwrap_or_default();
        let most = format!("at most {} on one agent", parts::shown(kind, free));
        match agents::in_use(&used, kind) {
            used if used.is_empty() => most,
            used => format!("{used}, {most}"),
        }
    };
    let resources = parts::resources(&total, &allocated, &used, &offered, most);
    Section::new("room", "Room", Body::Resources(resources))
}

fn agents_part(view: &View<'_>) -> Section {
    let all = view.model.agents.len();
    let more = all_of(all, "agent");
    if all <= LISTED_MAX {
        let table = agents::table(view, view.model.agents.iter().collect(), &Query::read("/ui/agents", ""));
        return Section::new("agents", "Agents", Body::Table(table)).more(more, "/ui/agents");
    }
    let capacity = view.model.capacity();
    let asked = view
        .query
        .get("by")
        .filter(|asked| KINDS.iter().any(|(kind, _)| kind == asked));
    let by = asked.unwrap_or("cpus");
    let choice = |(kind, words): &(&str, &str)| Choice {
        text: (*words).to_owned(),
        count: String::new(),
        href: view.query.with(&[("by", if *kind == "cpus" { "" } else { kind })]),
        on: *kind == by,
    };
    let kinds = KINDS.iter().filter(|(kind, _)| capacity.get(kind) > 0);
    let has_racks = view.model.agents.iter().any(|agent| !agent.rack().is_empty());
    let note = format!(
        "by allocated {}{}",
        words(by),
        if has_racks { ", in racks" } else { "" }
    );
    Section::new("agents", "Agents", Body::Map(Map::of(view.model, by, |_| true)))
        .note(note)
        .choices(kinds.map(choice).collect())
        .more(more, "/ui/agents")
}

/// The roles at the top, by what they have.
fn who_has_it(view: &View<'_>) -> Section {
    let capacity = view.model.capacity();
    let top = view.model.roles.iter().filter(|(name, _)| depth(name) == 0);
    let mut top: Vec<_> = top
        .map(|(name, role)| (role.allocated.largest_share(&capacity), name.as_str(), role))
        .collect();
    top.sort_by_key(|(share, name, _)| (std::cmp::Reverse(*share), *name));
    top.truncate(ROLES);
    type Row<'a> = (u64, &'a str, &'a Role);
    type Of<'a> = Column<'a, Row<'a>>;
    let list = List {
        columns: vec![
            Of::text(
                "",
                "Role",
                |row| Key::Text(row.1),
                |row| Cell::named(row.1, links::role(row.1)),
            ),
            Of::text(
                "",
                "Share",
                |row| row.0.into(),
                move |row| Cell::Bar(share(row.2, &capacity)),
            )
            .class("bars"),
            Of::number("share", "%", |row| row.0.into(), |row| Cell::Text(percent(row.0))),
            Of::number(
                "",
                "Tasks",
                |row| row.2.tasks.into(),
                |row| Cell::Text(count(row.2.tasks)),
            ),
            Of::text("", "Wants more", |_| Key::Number(0), |row| wanting(view, row.1)),
        ],
        id: |row| (row.1, ""),
        order: "-share",
    };
    let mut table = list.table(top, &Query::read("/ui/roles", ""));
    for head in &mut table.heads {
        head.href.clear();
    }
    table.empty = vec![Cell::Quiet("No framework has subscribed yet.".to_owned())];
    Section::new("roles", "Who has it", Body::Table(table))
        .note("largest share of anything, and the fair share")
        .more(all_of(view.model.roles.len(), "role"), "/ui/roles")
        .wide("c7")
}

/// The largest share that a role has of anything, what it uses of that, and its fair share.
pub(super) fn share(role: &Role, capacity: &Amounts) -> Bar {
    let (kind, share) = role.allocated.largest(capacity);
    let bar = Bar::of(share, 0, 1000);
    let bar = bar.used(role.in_use.get(kind), capacity.get(kind));
    match role.fair {
        Some(fair) => bar.marked(fair),
        None => bar,
    }
}

/// What a role waits for, in a cell.
pub(super) fn wanting(view: &View<'_>, name: &str) -> Cell {
    match wants_below(view.model, &view.free, name) {
        Wants::Nothing => Cell::Quiet("no".to_owned()),
        Wants::Limit(resource) => Cell::State(Shape::Warn, format!("at its limit for {}", words(&resource))),
        Wants::InUse(resource) => Cell::Text(format!("{resource}, which are in use")),
        Wants::More => Cell::Text("yes".to_owned()),
    }
}
