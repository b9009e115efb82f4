//! Tests of sorting, filtering and search, which depend only on the URL.

use proffer_pages::sample::{healthy, troubled};
use proffer_pages::site::{Reply, Theme};
use proffer_pages::{Extras, Model, links};

use crate::pages::{ask, page};

/// Returns the row keys in order.
fn rows(html: &str) -> Vec<&str> {
    let rows = html.split("<tr data-key=\"").skip(1);
    rows.filter_map(|rest| rest.split('"').next()).collect()
}

/// Returns the sort URLs of the column headings.
fn sorts(html: &str) -> Vec<String> {
    let heads = html.split("<th scope=\"col\"").skip(1);
    let links = heads.filter_map(|rest| rest.split("</th>").next()?.split("<a href=\"").nth(1));
    links
        .filter_map(|rest| Some(rest.split('"').next()?.replace("&#38;", "&")))
        .collect()
}

#[test]
fn every_column_sorts_both_ways() {
    let model = healthy(40, 90);
    for list in [
        "agents",
        "tasks",
        "frameworks",
        "roles",
        "services",
        "streaming",
        "offers",
    ] {
        let (_, html) = page(&model, &format!("/ui/{list}"));
        let (mut all, columns) = (rows(&html), sorts(&html));
        all.sort_unstable();
        assert!(columns.len() > 1, "{list}");
        for column in columns {
            let (_, one) = page(&model, &column);
            let order = |html: &str| html.split("aria-sort=\"").nth(1).map(|rest| rest[..3].to_owned());
            // The same heading reverses the order.
            let key = |address: &str| {
                let sort = address.split("sort=").nth(1).map(|sort| sort.trim_start_matches('-'));
                sort.map(str::to_owned)
            };
            let back = sorts(&one);
            let back = back.iter().find(|address| key(address) == key(&column));
            let (_, other) = page(&model, back.unwrap_or_else(|| panic!("{column}")));
            assert!(order(&one).is_some() && order(&one) != order(&other), "{column}");
            let (first, last) = (rows(&one), rows(&other));
            let mut sorted = first.clone();
            sorted.sort_unstable();
            assert_eq!(sorted, all, "{column}");
            assert_eq!(first.len(), last.len(), "{column}");
        }
    }
}

#[test]
fn filters_go_together_and_are_taken_off_one_by_one() {
    let model = troubled(400, 4000);
    let agent = &model.agents[7];
    let (zone, rack) = (agent.zone(), agent.rack());
    let number = |address: &str| rows(&page(&model, address).1).len();
    let both = format!("/ui/agents?zone={zone}&rack={rack}");
    let all = number(&both);
    assert!(all > 1 && all < 100, "{all}");
    let one = format!("{both}&q={}", agent.host);
    assert_eq!(number(&one), 1);
    let (_, html) = page(&model, &one);
    // Each filter has a link that removes it and keeps the others.
    for rest in [
        format!("/ui/agents?rack={rack}&#38;q={}", agent.host),
        format!("/ui/agents?zone={zone}&#38;q={}", agent.host),
    ] {
        assert!(html.contains(&format!("href=\"{rest}\"")), "{rest} is not in {html}");
    }
    let (_, none) = page(&model, &format!("{both}&q=nothing"));
    assert!(none.contains("None of 400 agents matches.") && none.contains("href=\"/ui/agents\">Show all"));
}

fn goes_to(model: &Model, wanted: &str) -> String {
    let address = format!("/ui/find?q={}", proffer_pages::text::encoded(wanted, ""));
    match ask(model, &address, Theme::System, &Extras::default()) {
        Reply::Redirect(address) => address,
        Reply::Page(_, html) => panic!("{wanted}: {html}"),
    }
}

#[test]
fn agents_tasks_and_commands_are_found() {
    let model = healthy(30, 100);
    let (agent, task) = (&model.agents[7], &model.tasks[77]);
    assert_eq!(goes_to(&model, &agent.id), links::agent(&agent.id));
    assert_eq!(
        goes_to(&model, &task.id[1..]),
        links::task(&task.framework_id, &task.id)
    );
    assert_eq!(goes_to(&model, "drain an"), "/ui/agents");
    let (_, many) = page(&model, "/ui/find?q=5f1c9a-8-A0000");
    assert!(many.contains("8 of 10"), "{many}");
}
