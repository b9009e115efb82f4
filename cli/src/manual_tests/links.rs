//! Tests that the documentation's links, anchors and file paths exist.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::{read, repository};

/// The pages that messages of earlier releases name. Each now links to its successor.
const RELEASED_PAGES: &str = "dask first-framework flink metrics modules services-placement services-specification services settings streaming-models";

/// Marks a path as an example rather than a real file.
const PLACEHOLDER: &str = "NAME";

/// The folders whose pages are checked; only `docs` is searched recursively.
const FOLDERS: [&str; 4] = ["", "master", "agent", "docs"];

/// Adds the pages of a folder.
pub(super) fn list(folder: &Path, with_all_below: bool, pages: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(folder).expect("the docs folder is readable") {
        let path = entry.expect("the docs folder is readable").path();
        if path.is_dir() && with_all_below {
            list(&path, true, pages);
        } else if path.extension().is_some_and(|extension| extension == "md") {
            pages.push(path);
        }
    }
}

/// Returns the lines outside code blocks.
fn prose(page: &str) -> impl Iterator<Item = &str> {
    let mut is_code = false;
    page.lines().filter(move |line| {
        let is_fence = line.starts_with("```");
        is_code ^= is_fence;
        !is_code && !is_fence
    })
}

/// Returns the targets of a page's relative links.
pub(super) fn links(page: &str) -> impl Iterator<Item = &str> {
    let targets = prose(page).flat_map(|line| line.split("](").skip(1));
    let targets = targets.filter_map(|rest| rest.split_once(')').map(|(target, _)| target));
    targets.filter(|target| !target.contains("://"))
}

/// Returns the anchors of a page's headings.
fn anchors(page: &str) -> BTreeSet<String> {
    let headings = prose(page).filter(|line| line.starts_with('#'));
    headings.map(proffer_skip::manual::anchor).collect()
}

/// Returns the repository paths that a page mentions, except build output.
fn mentioned_paths(page: &str) -> impl Iterator<Item = &str> {
    let quoted = page.split('`').skip(1).step_by(2);
    quoted.filter(|text| {
        let is_in_repository = !text.starts_with(['/', '~']) && !text.starts_with("target/");
        text.contains('/') && is_in_repository && !text.contains([' ', '*']) && !text.contains(PLACEHOLDER)
    })
}

#[test]
fn links_lead_to_pages_and_headings_that_are_there() {
    let mut pages = Vec::new();
    for folder in FOLDERS {
        list(&repository().join(folder), folder == "docs", &mut pages);
    }
    assert!(pages.len() > 50, "found only {} pages", pages.len());
    let mut broken = Vec::new();
    for page in &pages {
        let text = read(page);
        for link in links(&text) {
            let (target, heading) = link.split_once('#').unwrap_or((link, ""));
            let target = match target {
                "" => page.clone(),
                target => page.with_file_name(target),
            };
            let leads = target.exists() && (heading.is_empty() || anchors(&read(&target)).contains(heading));
            if !leads {
                broken.push(format!("{}: {link}", page.display()));
            }
        }
    }
    assert!(broken.is_empty(), "broken links: {broken:#?}");
}

#[test]
fn every_page_is_in_the_navigation_or_has_a_released_path() {
    let (docs, mut pages) = (repository().join("docs"), Vec::new());
    list(&docs, true, &mut pages);
    let summary = read(&docs.join("SUMMARY.md"));
    let mut known = BTreeSet::from_iter(links(&summary).chain(["SUMMARY.md"]).map(|page| docs.join(page)));
    known.extend(
        RELEASED_PAGES
            .split(' ')
            .map(|name| docs.join(name).with_extension("md")),
    );
    let pages = BTreeSet::from_iter(pages);
    let differences = Vec::from_iter(known.symmetric_difference(&pages));
    assert!(
        differences.is_empty(),
        "missing, or not in the README.md of their directory: {differences:#?}"
    );
}

/// Collects the source and configuration files that may refer to a page.
fn sources(folder: &Path, files: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(folder).expect("the folder is readable") {
        let path = entry.expect("the folder is readable").path();
        let name = path
            .file_name()
            .and_then(|name| name.to_str())
            .expect("file names are UTF-8");
        if path.is_dir() && !name.starts_with('.') && name != "target" {
            sources(&path, files);
        } else if [
            ".rs", ".toml", ".yml", ".yaml", ".json", ".md", ".py", ".java", ".sql", ".service", ".proto",
        ]
        .iter()
        .any(|end| name.ends_with(end))
        {
            files.push(path);
        }
    }
}

#[test]
fn pages_that_sources_name_are_there() {
    let mut files = Vec::new();
    sources(&repository(), &mut files);
    let mut count = 0;
    for file in files {
        for rest in read(&file).split("docs/").skip(1) {
            let end = rest.find(|c: char| !c.is_ascii_alphanumeric() && !"/._-#".contains(c));
            let path = &rest[..end.unwrap_or(rest.len())];
            if let Some((page, rest)) = path.split_once(".md") {
                let page = repository().join("docs").join(format!("{page}.md"));
                let heading = rest.strip_prefix('#').map(|heading| heading.trim_end_matches('.'));
                let exists = page.exists() && heading.is_none_or(|heading| anchors(&read(&page)).contains(heading));
                assert!(exists, "{} names {path}", file.display());
                count += 1;
            }
        }
    }
    assert!(count > 20, "found only {count} references to pages");
}

#[test]
fn contributors_are_sent_to_places_that_are_there() {
    let mut pages = Vec::new();
    list(&repository().join("docs/contributing"), false, &mut pages);
    // The names with a slash on this page are keys and labels of stored data.
    pages.retain(|page| !page.ends_with("stored-formats.md"));
    let mut count = 0;
    for page in pages {
        for place in mentioned_paths(&read(&page)) {
            assert!(repository().join(place).exists(), "{}: `{place}`", page.display());
            count += 1;
        }
    }
    assert!(count > 50, "found only {count} paths");
}
