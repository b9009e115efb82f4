//! Live updates of an open page: server-sent events carry the page's changed HTML fragments to the browser.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use crate::site;

/// A page fragment that is replaced as a whole. The browser receives it in an event named `part`.
#[derive(Debug)]
pub struct Fragment {
    id: String,
    html: String,
    hash: u64,
}

/// Splits a page into its fragments.
pub fn parts(html: &str) -> Vec<Fragment> {
    let fragment = |(id, html): (&str, &str)| {
        let mut hasher = DefaultHasher::new();
        html.hash(&mut hasher);
        Fragment {
            id: id.to_owned(),
            html: html.to_owned(),
            hash: hasher.finish(),
        }
    };
    site::parts(html).into_iter().map(fragment).collect()
}

/// The hashes of the fragments that one client has.
#[derive(Debug, Default)]
pub struct SentFragments(BTreeMap<String, u64>);

impl SentFragments {
    /// Appends the events that bring the client up to date.
    pub fn update(&mut self, fragments: &[Fragment], out: &mut String) {
        let mut previous_id = "";
        for fragment in fragments {
            if self.0.insert(fragment.id.clone(), fragment.hash) != Some(fragment.hash) {
                event(
                    out,
                    "part",
                    &format!("{} {previous_id}\n{}", fragment.id, fragment.html),
                );
            }
            previous_id = &fragment.id;
        }
        self.0.retain(|id, _| {
            let still_exists = fragments.iter().any(|fragment| fragment.id == *id);
            if !still_exists {
                event(out, "part", &format!("{id} \n"));
            }
            still_exists
        });
    }
}

/// Appends a server-sent event, with one `data:` field for each line.
pub fn event(out: &mut String, name: &str, data: &str) {
    out.extend(["event: ", name, "\n"]);
    for line in data.split('\n') {
        out.extend(["data: ", line, "\n"]);
    }
    out.push('\n');
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_line_of_an_event_gets_its_own_data_field() {
        let mut out = String::new();
        event(&mut out, "part", "room \n<p>\n</p>");
        assert_eq!(out, "event: part\ndata: room \ndata: <p>\ndata: </p>\n\n");
    }
}
