//! Validation of log levels and filter directives.

const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];

/// Validates a level, or directives such as `info,raft=debug`. `is_filter` returns true if the program's logger can
/// parse them.
///
/// # Errors
/// The error describes the expected syntax. A filter without any level is rejected, because a misspelt level would be
/// taken for a module name and silence all other logs.
pub fn log_level(text: &str, is_filter: impl FnOnce(&str) -> bool) -> Result<String, String> {
    let mut words = text.split([',', '=']);
    let is_level = |word: &str| LEVELS.iter().any(|level| word.trim().eq_ignore_ascii_case(level));
    let is_known = text.is_empty() || words.any(is_level);
    if is_known && is_filter(text) {
        return Ok(text.to_owned());
    }
    Err("expected error, warn, info, debug, trace, or directives such as `info,raft=debug`".to_owned())
}
