//! The sandbox browser: a task's directories and files.

use proffer_proto::v1::FileInfo;

use super::{PageContent, View, forbidden, missing};
use crate::components::{Body, Cell, Head, Heading, Link, Row, Section, Table, TableCell};
use crate::links;
use crate::state_labels;
use crate::text::{bytes, clock, name, plain, whole_time};

/// The file type bits of a mode.
const KIND: u32 = 0o170_000;
const FOLDER: u32 = 0o040_000;
/// The maximum number of links to other instances. The service's page lists all.
const OTHERS_MAX: usize = 20;

pub(super) fn show(view: &View<'_>, framework: &str, id: &str, path: &str) -> PageContent {
    let Some(task) = view.model.task(framework, id) else {
        return missing(format!("There is no task {}", name(id)), Vec::new());
    };
    if let Err(why) = view.reader.may_read(view.model, task) {
        return forbidden(&why);
    }
    let file = |path: &str| links::file(framework, id, path);
    let mut above = vec![
        Link::new("Tasks", "/ui/tasks"),
        Link::new(name(id), links::task(framework, id)),
    ];
    let mut sections = Vec::new();
    if !path.is_empty() {
        above.push(Link::new("Files", file("")));
    }
    let mut actions = Vec::new();
    match &view.extras.log {
        Some(Ok(log)) => {
            actions.push(Link::new("Download", &log.download));
            let section = Section::new("log", "", Body::Log(log.clone()));
            sections.push(section);
        }
        Some(Err(why)) => sections.push(Section::new("log", "", Body::Words(vec![Cell::Quiet(plain(why))]))),
        None => {}
    }
    match &view.extras.files {
        Some(Ok(files)) => {
            let table = table(view, files, |path| file(path));
            sections.push(Section::new(
                "files",
                if path.is_empty() { "" } else { "Directory" },
                Body::Table(table),
            ));
        }
        Some(Err(why)) => sections.push(Section::new("files", "", Body::Words(vec![Cell::Quiet(plain(why))]))),
        None => {}
    }
    sections.extend(others(view, framework, id, path));
    let (shape, _) = state_labels::task(task.state);
    let title = match path {
        "" => format!("Files of {}", name(id)),
        path => name(path),
    };
    PageContent {
        answer: Heading {
            above,
            shape: Some(shape),
            title,
            line: String::new(),
            actions,
        },
        sections,
        ..PageContent::default()
    }
}

/// Builds links to the same file of a workload's other instances.
fn others(view: &View<'_>, framework: &str, id: &str, path: &str) -> Option<Section> {
    let mut subjects = view
        .model
        .subjects
        .iter()
        .filter(|subject| subject.framework_id == framework);
    let subject = subjects.find(|subject| subject.parts.iter().any(|part| part.task == id))?;
    let others = subject
        .parts
        .iter()
        .filter(|part| !part.task.is_empty() && part.task != id);
    let cells = others.map(|part| Cell::named(&part.task, links::file(framework, &part.task, path)));
    let cells: Vec<Cell> = cells.take(OTHERS_MAX).collect();
    (!cells.is_empty()).then(|| Section::new("others", "Other instances", Body::Words(cells)))
}

/// Builds a directory listing.
fn table(view: &View<'_>, files: &[FileInfo], link: impl Fn(&str) -> String) -> Table {
    let place = |class, cell| TableCell { class, cell };
    let head = |text, class| Head {
        text,
        class,
        href: String::new(),
        sorted: "",
    };
    let row = |file: &FileInfo| {
        let is_folder = file.mode() & KIND == FOLDER;
        let last = file.path.trim_end_matches('/').rsplit('/').next().unwrap_or_default();
        let at = file.mtime.map(|time| time.nanoseconds / 1_000_000);
        Row {
            key: file.path.clone(),
            cells: vec![
                place(
                    "",
                    Cell::named(&format!("{last}{}", if is_folder { "/" } else { "" }), link(&file.path)),
                ),
                place(
                    "num",
                    if is_folder {
                        Cell::none()
                    } else {
                        Cell::Text(bytes(file.size()))
                    },
                ),
                place(
                    "num",
                    at.map_or_else(Cell::none, |at| Cell::Time(clock(at, view.now), whole_time(at))),
                ),
                place("", Cell::Text(name(file.uid()))),
            ],
        }
    };
    Table {
        heads: vec![
            head("Name", ""),
            head("Size", "num"),
            head("Modified", "num"),
            head("Owner", ""),
        ],
        rows: files.iter().map(row).collect(),
        empty: vec![Cell::Quiet("The directory is empty.".to_owned())],
        ..Table::default()
    }
}
