//! Tests of the findings on the overview page, and of their links.

use std::collections::BTreeSet;

use proffer_pages::findings::{KINDS, findings};
use proffer_pages::model::AgentState;
use proffer_pages::sample::{NOW, full, troubled, with_every_finding};
use proffer_pages::site;

use crate::pages::page;

#[test]
fn every_finding_leads_to_a_page_that_shows_it() {
    let mut seen = BTreeSet::new();
    for model in with_every_finding() {
        let found = findings(&model, NOW);
        let (_, overview) = page(&model, "/ui/");
        for finding in found {
            seen.insert(finding.kind);
            let (status, html) = page(&model, &finding.page);
            assert_eq!(status, 200, "{finding:?}");
            assert!(overview.contains(&finding.page.replace('&', "&#38;")), "{finding:?}");
            let first = finding.names.first();
            assert!(first.is_none_or(|name| html.contains(name)), "{finding:?}");
        }
    }
    let kinds: BTreeSet<&str> = KINDS.iter().map(|(kind, _)| *kind).collect();
    assert_eq!(seen, kinds);
}

/// Batch work that waits for capacity is not a problem.
#[test]
fn a_cluster_that_is_full_is_well() {
    let model = full();
    let (_, html) = page(&model, "/ui/");
    assert!(html.contains("The cluster is healthy"));
    let parts = site::parts(&html);
    let (_, finds) = parts.iter().find(|(id, _)| *id == "finds").expect("a note");
    assert!(finds.contains("shop is at its limit for cpus."), "{finds}");
    assert!(!finds.contains("st bad") && !finds.contains("st warn"), "{finds}");
}

/// The agent map's legend has the counts.
#[test]
fn the_map_says_how_many_are_not_as_usual() {
    let model = troubled(10_000, 20_000);
    let (_, html) = page(&model, "/ui/");
    let silent = model.count_agents(AgentState::Unreachable);
    assert!(html.contains(&format!("{silent} unresponsive</a>")));
    let (_, list) = page(&model, "/ui/agents?state=silent");
    assert_eq!(list.matches("<tr data-key").count() as u64, silent);
}
