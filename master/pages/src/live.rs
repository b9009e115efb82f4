//! What an open page is sent: server-sent events with the parts that have changed.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use crate::site;

/// An element of a page that is replaced as a whole.
#[derive(Debug)]
pub struct Part {
    id: String,
    html: String,
    hash: u64,
}

/// The parts of a page in their order.
pub fn parts(html: &str) -> Vec<Part> {
    let part = |(id, html): (&str, &str)| {
        let mut hasher = DefaultHasher::new();
        html.hash(&mut hasher);
        Part {
            id: id.to_owned(),
            html: html.to_owned(),
            hash: hasher.finish(),
        }
    };
    site::parts(html).into_iter().map(part).collect()
}

/// What one reader has of each part.
#[derive(Debug, Default)]
pub struct Sent(BTreeMap<String, u64>);

impl Sent {
    /// Writes the events after which the reader has these parts.
    pub fn update(&mut self, parts: &[Part], out: &mut String) {
        let mut before = "";
        for part in parts {
            if self.0.insert(part.id.clone(), part.hash) != Some(part.hash) {
                event(out, "part", &format!("{} {before}\n{}", part.id, part.html));
            }
            before = &part.id;
        }
        self.0.retain(|id, _| {
            let is_there = parts.iter().any(|part| part.id == *id);
            if !is_there {
                event(out, "part", &format!("{id} \n"));
            }
            is_there
        });
    }
}

/// Writes an event. Each line of its data has a name of its own.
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
    fn an_event_has_its_data_line_by_line() {
        let mut out = String::new();
        event(&mut out, "part", "room \n<p>\n</p>");
        assert_eq!(out, "event: part\ndata: room \ndata: <p>\ndata: </p>\n\n");
    }
}
