//! The UI components that pages are built from. Templates render them.

use crate::agent_map::Map;
use crate::chart::Chart;
use crate::dataflow::Flow;
use crate::links;
use crate::model::{Agent, Amounts, Millis, RESOURCE_KINDS};
use crate::output::Span;
use crate::state_labels::Icon;
use crate::text;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Link {
    pub text: String,
    pub href: String,
}

impl Link {
    pub fn new(text: impl Into<String>, href: impl Into<String>) -> Self {
        Self {
            text: text.into(),
            href: href.into(),
        }
    }
}

/// A filter chip or view option.
#[derive(Debug, Clone)]
pub struct Choice {
    pub text: String,
    /// The number of matching rows; may be empty.
    pub count: String,
    pub href: String,
    pub selected: bool,
}

/// A utilization bar. All values are percentages of the total.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Bar {
    /// The allocated part.
    pub allocated: String,
    /// The part in use, if known.
    pub used: Option<String>,
    /// The offered part, drawn after the allocated one.
    pub offered: String,
    /// A marker, such as the fair share.
    pub mark: Option<String>,
    /// The description for screen readers.
    pub label: String,
}

impl Bar {
    /// Creates a bar from allocated, offered and total amounts.
    pub fn of(allocated: u64, offered: u64, total: u64) -> Self {
        let (allocated, offered) = (
            text::share(allocated, total).min(1000),
            text::share(offered, total).min(1000),
        );
        let mut label = format!("{} % allocated", text::percent(allocated));
        if offered > 0 {
            label += &format!(", {} % offered", text::percent(offered));
        }
        Self {
            allocated: text::percent(allocated),
            offered: text::percent(offered.min(1000 - allocated)),
            used: None,
            mark: None,
            label,
        }
    }

    /// Adds the amount in use.
    pub fn used(mut self, used: u64, total: u64) -> Self {
        if used > 0 {
            let used = text::percent(text::share(used, total).min(1000));
            self.label += &format!(", {used} % in use");
            self.used = Some(used);
        }
        self
    }

    /// Creates a progress bar, such as of ready instances.
    pub fn progress(part: u64, total: u64, label: &str) -> Self {
        Self {
            label: format!("{} of {} {label}", text::count(part), text::count(total)),
            ..Self::of(part, 0, total)
        }
    }

    /// Adds the fair share marker. `share` is in thousandths of the total.
    pub fn with_marker(mut self, share: u64) -> Self {
        self.mark = Some(text::percent(share.min(995)));
        self.label += &format!(", fair share {} %", text::percent(share));
        self
    }

    /// Returns true if anything is offered.
    pub fn has_offers(&self) -> bool {
        self.offered != "0.0"
    }
}

/// The content of a table cell or a detail value.
#[derive(Debug, Clone)]
pub enum Cell {
    /// Text or a number.
    Text(String),
    /// Secondary text.
    Muted(String),
    /// Monospaced text.
    Mono(String),
    Link(Link),
    Links(Vec<Link>),
    /// A state symbol with its label.
    State(Icon, String),
    /// A short time, and the full timestamp for its tooltip.
    Time(String, String),
    Bar(Bar),
}

impl Cell {
    /// Returns a dash for a missing value.
    pub fn none() -> Self {
        Self::Muted("–".to_owned())
    }

    /// Returns a time cell, or a dash.
    pub fn time(time: Option<Millis>, now: Millis) -> Self {
        time.map_or_else(Self::none, |time| {
            Self::Time(text::clock(time, now), text::timestamp(time))
        })
    }

    /// Returns a link with a user-provided name.
    pub fn named(name: &str, href: String) -> Self {
        Self::Link(Link::new(text::name(name), href))
    }

    /// Returns a link to an agent, or a dash.
    pub(crate) fn agent(agent: Option<&Agent>) -> Self {
        agent.map_or_else(Self::none, |agent| Self::named(&agent.host, links::agent(&agent.id)))
    }
}

/// A table cell with its column's style.
#[derive(Debug, Clone)]
pub struct TableCell {
    /// The CSS class of its column.
    pub class: &'static str,
    pub cell: Cell,
}

/// A column heading.
#[derive(Debug, Clone)]
pub struct ColumnHeader {
    pub text: &'static str,
    /// The CSS class of its column.
    pub class: &'static str,
    /// The URL that sorts by this column; empty if it is not sortable.
    pub href: String,
    /// `ascending` or `descending` if the table is sorted by this column.
    pub sorted: &'static str,
}

#[derive(Debug, Clone)]
pub struct Row {
    /// A stable key that identifies the row across live updates.
    pub key: String,
    pub cells: Vec<TableCell>,
}

/// A table's search field.
#[derive(Debug, Clone, Default)]
pub struct Filter {
    /// The page's path.
    pub action: String,
    /// The placeholder.
    pub hint: &'static str,
    /// The current search text.
    pub text: String,
    /// The other query parameters, as hidden fields.
    pub hidden_fields: Vec<(String, String)>,
}

impl Filter {
    /// Creates a search field that preserves the other parameters of `query`.
    pub fn new(query: &crate::query::Query, hint: &'static str) -> Self {
        Self {
            action: query.path().to_owned(),
            hint,
            text: query.get("q").unwrap_or_default().to_owned(),
            hidden_fields: query.preserved_params("q"),
        }
    }
}

#[derive(Debug, Clone, Default)]
pub struct Table {
    /// The search field, if any.
    pub filter: Option<Filter>,
    /// The filter chips.
    pub choices: Vec<Choice>,
    pub headers: Vec<ColumnHeader>,
    pub rows: Vec<Row>,
    /// The content shown if there are no rows.
    pub empty: Vec<Cell>,
    /// The range of rows shown; empty if all fit on one page.
    pub range: String,
    /// The URL of the previous page.
    pub before: String,
    /// The URL of the next page.
    pub next: String,
}

impl Table {
    /// Creates a table without sorting or pages. Each header is a label and the CSS class of its column, and each row
    /// is a [key](Row::key) and its cells. The text `empty` is shown if there are no rows, and may be blank.
    pub(crate) fn new<const COLUMNS: usize>(
        headers: [(&'static str, &'static str); COLUMNS],
        rows: impl Iterator<Item = (String, [Cell; COLUMNS])>,
        empty: &str,
    ) -> Self {
        let row = |(key, cells): (String, [Cell; COLUMNS])| {
            let cells = cells.into_iter().zip(headers);
            let cells = cells.map(|(cell, (_, class))| TableCell { class, cell }).collect();
            Row { key, cells }
        };
        let header = |&(text, class): &(&'static str, &'static str)| ColumnHeader {
            text,
            class,
            href: String::new(),
            sorted: "",
        };
        Self {
            headers: headers.iter().map(header).collect(),
            rows: rows.map(row).collect(),
            empty: Vec::from_iter((!empty.is_empty()).then(|| Cell::Muted(empty.to_owned()))),
            ..Self::default()
        }
    }
}

/// A key metric at the top of a page.
#[derive(Debug, Clone)]
pub struct Stat {
    /// The label.
    pub name: &'static str,
    pub value: String,
    /// The unit or a remark.
    pub more: String,
}

impl Stat {
    pub fn new(name: &'static str, metric: impl Into<String>, remark: impl Into<String>) -> Self {
        Self {
            name,
            value: metric.into(),
            more: remark.into(),
        }
    }
}

/// The capacity of one resource.
#[derive(Debug, Clone)]
pub struct Resource {
    pub name: &'static str,
    /// Its utilization.
    pub bar: Bar,
    pub free: String,
    pub total: String,
    /// A remark.
    pub more: String,
}

/// Returns the capacity rows of a cluster or an agent. Resources with a total of zero are omitted.
pub fn resources(
    total: &Amounts,
    allocated: &Amounts,
    used: &Amounts,
    offered: &Amounts,
    remark: impl Fn(&str) -> String,
) -> Vec<Resource> {
    let present = RESOURCE_KINDS.iter().filter(|(kind, _)| total.get(kind) > 0);
    let resource = |(kind, name): &(&'static str, &'static str)| {
        let (whole, taken, offers) = (total.get(kind), allocated.get(kind), offered.get(kind));
        Resource {
            name,
            bar: Bar::of(taken, offers, whole).used(used.get(kind), whole),
            // Offered resources count as free.
            free: format_amount(kind, whole.saturating_sub(taken)),
            total: format_amount(kind, whole),
            more: remark(kind),
        }
    };
    present.map(resource).collect()
}

/// Formats an amount of a resource with its unit.
pub fn format_amount(kind: &str, amount: u64) -> String {
    match kind {
        "mem" | "disk" => text::mebibytes(amount),
        "ports" => text::count(amount),
        _ => text::amount(amount),
    }
}

/// Formats amounts in one line, such as `8 cpus, 16 GiB memory`.
pub fn format_amounts(amounts: &Amounts) -> String {
    let present = RESOURCE_KINDS
        .iter()
        .chain([&("ports", "ports")])
        .filter(|(kind, _)| amounts.get(kind) > 0);
    let label = |(kind, name): &(&str, &str)| match (*kind, amounts.get(kind)) {
        ("ports", 1) => "1 port".to_owned(),
        (kind, amount) => format!("{} {name}", format_amount(kind, amount)),
    };
    let parts: Vec<String> = present.map(label).collect();
    match parts.is_empty() {
        true => "nothing".to_owned(),
        false => parts.join(", "),
    }
}

/// An entry of an event feed.
#[derive(Debug, Clone)]
pub struct FeedEntry {
    /// The short time and the full timestamp.
    pub at: (String, String),
    /// The severity symbol, if any.
    pub icon: Option<Icon>,
    /// The affected object.
    pub subject: Option<Link>,
    /// The description.
    pub text: String,
}

/// A finding, ready for display.
#[derive(Debug, Clone)]
pub struct FindingRow {
    /// The severity symbol.
    pub icon: Icon,
    /// The description.
    pub sentence: String,
    /// The cause or consequence.
    pub reason: String,
    /// The link to details.
    pub link: Link,
}

/// The tail of a task's output or another sandbox file.
#[derive(Debug, Clone, Default)]
pub struct Log {
    /// The file's name.
    pub name: String,
    pub spans: Vec<Span>,
    /// The file offset of the text's end.
    pub end: u64,
    /// A note on what is omitted; may be empty.
    pub before: String,
    pub download: String,
    /// True if the file may still grow.
    pub may_grow: bool,
    /// The search field, if any.
    pub filter: Option<Filter>,
    /// The links to related files.
    pub choices: Vec<Choice>,
}

/// A field of a confirmation form.
#[derive(Debug, Clone)]
pub struct Field {
    /// Its name in the form.
    pub name: &'static str,
    pub label: String,
    /// The initial value.
    pub value: String,
    /// The help text.
    pub hint: String,
    /// The value that must be typed to enable the button; empty if any is allowed.
    pub required_value: String,
}

impl Field {
    pub(crate) fn new(name: &'static str, label: &str, value: impl ToString, hint: &str) -> Self {
        Self {
            name,
            label: label.to_owned(),
            value: value.to_string(),
            hint: hint.to_owned(),
            required_value: String::new(),
        }
    }
}

/// The confirmation form of an action.
#[derive(Debug, Clone, Default)]
pub struct Confirmation {
    /// The form's target URL.
    pub action: String,
    pub hidden_fields: Vec<(String, String)>,
    pub consequences: Vec<String>,
    pub undo_hint: String,
    /// The equivalent CLI command.
    pub command: String,
    pub fields: Vec<Field>,
    /// The label of the submit button.
    pub button: String,
    pub has_dry_run: bool,
    pub is_irreversible: bool,
    /// The URL of the cancel button.
    pub back: String,
    /// The reason for a rejection; empty if there was none.
    pub error: String,
}

/// The content of a section.
#[derive(Debug, Clone)]
pub enum Body {
    Findings(Vec<FindingRow>),
    /// The capacity of each resource.
    Resources(Vec<Resource>),
    Map(Map),
    Table(Table),
    Stats(Vec<Stat>),
    /// Labels with values.
    Pairs(Vec<(String, Cell)>),
    Feed(Vec<FeedEntry>),
    /// A time series chart.
    Chart(Chart),
    Flow(Flow),
    /// The tail of a file.
    Log(Log),
    /// Preformatted text, such as a specification or a script.
    Code(Vec<Span>),
    Confirmation(Confirmation),
    Paragraph(Vec<Cell>),
}

impl Body {
    /// Creates a paragraph of sanitized secondary text, such as the reason why data is unavailable.
    pub fn note(text: &str) -> Self {
        Self::Paragraph(vec![Cell::Muted(text::plain(text))])
    }

    pub(crate) fn pairs<'a>(pairs: impl IntoIterator<Item = (&'a str, Cell)>) -> Self {
        let pairs = pairs.into_iter().map(|(label, cell)| (label.to_owned(), cell));
        Self::Pairs(pairs.collect())
    }
}

/// A section of a page.
#[derive(Debug, Clone)]
pub struct Section {
    /// Its element id, unique within the page.
    pub id: &'static str,
    /// The CSS class of its width.
    pub width_class: &'static str,
    /// Its heading; may be empty.
    pub title: String,
    /// A remark next to the heading.
    pub note: String,
    /// The view options.
    pub choices: Vec<Choice>,
    /// A link to the full list.
    pub more: Option<Link>,
    pub body: Body,
}

impl Section {
    /// Creates a full-width section.
    pub fn new(id: &'static str, title: impl Into<String>, body: Body) -> Self {
        let title = title.into();
        Self {
            id,
            width_class: "c12",
            title,
            note: String::new(),
            choices: Vec::new(),
            more: None,
            body,
        }
    }

    /// Creates a full-width section with a table.
    pub(crate) fn table(id: &'static str, title: &str, table: Table) -> Self {
        Self::new(id, title, Body::Table(table))
    }

    /// Returns true if it is drawn as a panel.
    pub fn is_panel(&self) -> bool {
        !matches!(self.body, Body::Findings(_) | Body::Stats(_))
    }

    /// Returns true if it needs a colour legend.
    pub fn has_legend(&self) -> bool {
        matches!(self.body, Body::Resources(_))
    }

    /// Returns the accessible label.
    pub fn label(&self) -> &str {
        match (&*self.title, &self.body) {
            ("", Body::Findings(_)) => "Findings",
            ("", Body::Stats(_)) => "Metrics",
            ("", Body::Log(_)) => "Output",
            ("", Body::Confirmation(_)) => "Confirmation",
            ("", _) => "List",
            (title, _) => title,
        }
    }

    /// Sets the remark next to the heading.
    pub fn note(mut self, note: impl Into<String>) -> Self {
        self.note = note.into();
        self
    }

    /// Sets the link to the full list.
    pub fn more(mut self, text: impl Into<String>, href: impl Into<String>) -> Self {
        self.more = Some(Link::new(text, href));
        self
    }

    /// Sets the CSS class of the width.
    pub fn width(mut self, width_class: &'static str) -> Self {
        self.width_class = width_class;
        self
    }

    pub fn choices(mut self, choices: Vec<Choice>) -> Self {
        self.choices = choices;
        self
    }
}

/// The heading of a page.
#[derive(Debug, Clone, Default)]
pub struct Heading {
    pub breadcrumbs: Vec<Link>,
    /// The state symbol of the page's object.
    pub icon: Option<Icon>,
    /// The title, which summarizes the state.
    pub title: String,
    /// The subtitle.
    pub line: String,
    /// The action buttons.
    pub actions: Vec<Link>,
}

impl Heading {
    /// Creates a heading with a title and a subtitle, which may be empty.
    pub fn new(title: impl Into<String>, line: impl Into<String>) -> Self {
        Self {
            title: title.into(),
            line: line.into(),
            ..Self::default()
        }
    }
}
