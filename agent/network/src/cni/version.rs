//! CNI version negotiation.

use serde_json::{Map, Value};

/// The supported versions, oldest first.
const SUPPORTED: [&str; 7] = ["0.1.0", "0.2.0", "0.3.0", "0.3.1", "0.4.0", "1.0.0", "1.1.0"];
/// The first version in which the CNI command DEL receives the result of ADD.
const FIRST_WITH_RESULT_AT_DELETE: &str = "0.4.0";

/// Returns the newest version that the configuration lists and all plugins support.
pub(super) fn choose<'a>(configured: &'a [String], plugins: &[(String, Vec<String>)]) -> Result<&'a str, String> {
    let candidates = configured.iter().filter(|version| rank(version).is_some());
    let candidates = candidates.filter(|version| plugins.iter().all(|(_, supported)| supported.contains(version)));
    if let Some(newest) = candidates.max_by_key(|version| rank(version)) {
        return Ok(newest);
    }
    let configured = configured.join(", ");
    let is_incompatible = |(_, supported): &&(String, Vec<String>)| {
        !supported.iter().any(|version| configured.contains(version.as_str()))
    };
    Err(match plugins.iter().find(is_incompatible) {
        Some((plugin, supported)) => format!(
            "{plugin}: supports CNI {}, but the configuration requires {configured}",
            supported.join(", ")
        ),
        None => format!(
            "the configuration requires CNI {configured}; supported versions are {}",
            SUPPORTED.join(", ")
        ),
    })
}

fn rank(version: &str) -> Option<usize> {
    SUPPORTED.iter().position(|supported| *supported == version)
}

/// Parses a plugin's response to the CNI command VERSION.
pub(super) fn read(response: &Map<String, Value>) -> Vec<String> {
    let versions = response.get("supportedVersions").and_then(Value::as_array);
    let versions = versions.into_iter().flatten().filter_map(Value::as_str);
    versions.map(str::to_owned).collect()
}

/// Returns the versions assumed for a plugin that does not implement the command VERSION.
pub(super) fn oldest() -> Vec<String> {
    vec![SUPPORTED[0].to_owned()]
}

pub(super) fn passes_result_to_delete(version: &str) -> bool {
    rank(version) >= rank(FIRST_WITH_RESULT_AT_DELETE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_common_version_is_chosen() {
        let list = |text: &str| text.split(' ').map(str::to_owned).collect::<Vec<_>>();
        let plugins = [
            ("a".to_owned(), list("0.3.1 0.4.0 1.0.0")),
            ("b".to_owned(), list("0.4.0 1.0.0 1.1.0")),
        ];
        assert_eq!(choose(&list("0.4.0 1.0.0 1.1.0"), &plugins), Ok("1.0.0"));
        assert_eq!(choose(&list("0.4.0"), &plugins), Ok("0.4.0"));
        let old = [("old".to_owned(), list("0.1.0 0.2.0"))];
        let problem = choose(&list("1.0.0"), &old).unwrap_err();
        assert_eq!(
            problem,
            "old: supports CNI 0.1.0, 0.2.0, but the configuration requires 1.0.0"
        );
        assert!(choose(&list("7.0.0"), &[]).unwrap_err().ends_with("1.0.0, 1.1.0"));
        assert!(!passes_result_to_delete("0.3.1") && passes_result_to_delete("1.0.0"));
    }
}
