//! Validation of log filters against `tracing_subscriber`.

use tracing_subscriber::EnvFilter;

/// Validates a level, or directives such as `info,raft=debug`.
pub fn log_level(text: &str) -> Result<String, String> {
    proffer_parsers::log_level(text, |text| EnvFilter::try_new(text).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_misspelt_level_is_rejected() {
        for good in ["info", "INFO", "info,raft=debug", "proffer_agent=trace", "off", ""] {
            assert_eq!(log_level(good).as_deref(), Ok(good));
        }
        for bad in ["inof", "info.", "raft", "raft=loud"] {
            assert!(log_level(bad).is_err(), "{bad}");
        }
    }
}
