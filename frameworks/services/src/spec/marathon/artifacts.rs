//! What an application has fetched: `fetch`, and `uris`, which is its older form.

use super::super::Artifact;
use super::super::fields::FieldReader;
use super::application::Draft;

/// Archives that `uris` unpacks; `fetch` leaves it to the agent.
const UNPACKED: &[&str] = &[".tgz", ".tar.gz", ".tbz2", ".tar.bz2", ".txz", ".tar.xz", ".zip"];

/// Marathon has written the same into both fields for a time, so that what both name is fetched once.
pub(super) fn convert(fields: &mut FieldReader, draft: &mut Draft) {
    let uris: Option<Vec<String>> = fields.nullable("uris", "a list of URIs");
    for (index, value) in fields.values("fetch").into_iter().enumerate() {
        let path = format!("fetch[{index}]");
        let Some(mut fields) = draft.open(&path, value) else {
            continue;
        };
        let artifact = Artifact {
            extract: fields.nullable("extract", "true or false").unwrap_or(true),
            executable: fields.nullable("executable", "true or false").unwrap_or(false),
            cache: fields.nullable("cache", "true or false").unwrap_or(false),
            path: fields.nullable("destPath", "a path in the sandbox"),
            ..Artifact::new(fields.required::<String>("uri", "a URI"))
        };
        draft.close(&path, fields);
        let ours = format!("artifacts[{}]", draft.spec.artifacts.len());
        draft.comes_from(format!("{ours}.path"), format!("{path}.destPath"));
        draft.comes_from(ours, path);
        draft.spec.artifacts.push(artifact);
    }
    for (index, uri) in uris.unwrap_or_default().into_iter().enumerate() {
        if draft.spec.artifacts.iter().any(|artifact| artifact.uri == uri) {
            continue;
        }
        let ours = format!("artifacts[{}]", draft.spec.artifacts.len());
        for field in ["", ".uri", ".path"] {
            draft.comes_from(format!("{ours}{field}"), format!("uris[{index}]"));
        }
        draft.spec.artifacts.push(Artifact {
            extract: UNPACKED.iter().any(|ending| uri.ends_with(ending)),
            ..Artifact::new(uri)
        });
    }
}
