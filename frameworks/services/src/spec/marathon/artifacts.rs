//! Conversion of Marathon's `fetch` field and its older form, `uris`.

use super::super::Artifact;
use super::super::fields::FieldReader;
use super::application::DraftSpec;

/// The file extensions for which Marathon unpacks an entry of `uris`. For an entry of `fetch`, the agent detects
/// archives itself.
const UNPACKED: &[&str] = &[".tgz", ".tar.gz", ".tbz2", ".tar.bz2", ".txz", ".tar.xz", ".zip"];

/// Converts both fields to artifacts. Some Marathon versions write a URI into both, so a duplicate is fetched only
/// once.
pub(super) fn convert(fields: &mut FieldReader, draft: &mut DraftSpec) {
    let uris: Option<Vec<String>> = fields.nullable("uris", "a list of URIs");
    for (index, value) in fields.values("fetch").into_iter().enumerate() {
        let path = format!("fetch[{index}]");
        let Some(mut fields) = draft.begin_object(&path, value) else {
            continue;
        };
        let artifact = Artifact {
            extract: fields.nullable("extract", "true or false").unwrap_or(true),
            executable: fields.nullable("executable", "true or false").unwrap_or(false),
            cache: fields.nullable("cache", "true or false").unwrap_or(false),
            path: fields.nullable("destPath", "a path in the sandbox"),
            ..Artifact::new(fields.required::<String>("uri", "a URI"))
        };
        draft.finish_object(&path, fields);
        let spec_path = format!("artifacts[{}]", draft.spec.artifacts.len());
        draft.map_path(format!("{spec_path}.path"), format!("{path}.destPath"));
        draft.map_path(spec_path, path);
        draft.spec.artifacts.push(artifact);
    }
    for (index, uri) in uris.unwrap_or_default().into_iter().enumerate() {
        if draft.spec.artifacts.iter().any(|artifact| artifact.uri == uri) {
            continue;
        }
        let spec_path = format!("artifacts[{}]", draft.spec.artifacts.len());
        for field in ["", ".uri", ".path"] {
            draft.map_path(format!("{spec_path}{field}"), format!("uris[{index}]"));
        }
        draft.spec.artifacts.push(Artifact {
            extract: UNPACKED.iter().any(|ending| uri.ends_with(ending)),
            ..Artifact::new(uri)
        });
    }
}
