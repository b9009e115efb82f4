//! The names in the certificates of schedulers' control ports.
//!
//! A client that sends its token to a scheduler lets the scheduler act in its name. So the certificate names the
//! principal that runs the scheduler. It has no host name, names no machine, and is valid only for servers. Its holder
//! therefore cannot pose as a master, as an agent, or as the scheduler of another principal.

use crate::{base32, sha256};

/// The TLS server name of schedulers that the administrator runs, or that may run tasks in every role.
pub const SCHEDULER_NAME: &str = "scheduler.proffer.internal";

/// The maximum length of a DNS label.
const LABEL_BYTES_MAX: usize = 63;

/// Returns the TLS server name of a principal's schedulers. A name that is not a plain DNS label is hashed, so that no
/// two principals have the same server name.
pub fn scheduler_name(principal: &str) -> String {
    let is_word = |word: &str| !word.is_empty() && word.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9'));
    match principal.len() <= LABEL_BYTES_MAX && principal.split('-').all(is_word) {
        true => format!("{principal}.{SCHEDULER_NAME}"),
        false => {
            let hash = base32::encode(&sha256(principal.as_bytes())[..16]);
            format!("x--{hash}.{SCHEDULER_NAME}")
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rustls::pki_types::DnsName;

    use super::*;

    #[test]
    fn each_principal_has_its_own_server_name() {
        assert_eq!(scheduler_name("web-jobs"), "web-jobs.scheduler.proffer.internal");
        let (hashed, long) = (scheduler_name("Anna"), "a".repeat(64));
        let label = hashed.split('.').next().unwrap();
        let principals = ["anna", "Anna", "a.b", "*", "", "-a", "ä", label, &long];
        let names = BTreeSet::from(principals.map(|principal| scheduler_name(principal).to_lowercase()));
        assert_eq!(names.len(), principals.len());
        for name in names {
            assert!(DnsName::try_from(&*name).is_ok(), "{name}");
        }
    }
}
