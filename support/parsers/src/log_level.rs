//! What is logged.

const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];

/// Checks a level, or directives such as `info,raft=debug`. `is_filter` tells whether the program that logs can read them.
///
/// # Errors
/// What would be accepted. A filter without any level is refused: a misspelt one would be taken for the name of a module, and
/// nothing else would be logged.
pub fn log_level(text: &str, is_filter: impl FnOnce(&str) -> bool) -> Result<String, String> {
    let mut words = text.split([',', '=']);
    let is_level = |word: &str| LEVELS.iter().any(|level| word.trim().eq_ignore_ascii_case(level));
    let is_known = text.is_empty() || words.any(is_level);
    if is_known && is_filter(text) {
        return Ok(text.to_owned());
    }
    Err("error, warn, info, debug, trace, or directives such as `info,raft=debug` are accepted".to_owned())
}
