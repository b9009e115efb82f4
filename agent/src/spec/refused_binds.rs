//! Refused binds: a container's attempts to bind ports that it does not own, which the `ports` isolator denies.

use std::fmt;

/// The refused binds of a container, or of all containers of its pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RefusedBinds {
    pub attempts: u32,
    /// The first few distinct ports, in the order of the attempts. Not empty.
    pub ports: Vec<u16>,
}

impl RefusedBinds {
    /// Returns true if a new report is due: since `reported`, a port was added or the attempts have doubled. This
    /// bounds the number of reports about a program that retries forever.
    pub(crate) fn should_report(&self, reported: Option<&Self>) -> bool {
        reported.is_none_or(|reported| self.ports != reported.ports || self.attempts / 2 >= reported.attempts)
    }
}

impl fmt::Display for RefusedBinds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ports: Vec<String> = self.ports.iter().map(u16::to_string).collect();
        match ports.split_last() {
            Some((last, others @ [_, ..])) => {
                let others = others.join(", ");
                write!(
                    f,
                    "tried to bind ports {others} and {last}, which are not among its ports"
                )?;
            }
            _ => write!(f, "tried to bind port {}, which is not among its ports", ports.concat())?,
        }
        match self.attempts as usize > ports.len() {
            true => write!(f, " ({} attempts)", self.attempts),
            false => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(attempts: u32, ports: &[u16]) -> RefusedBinds {
        let ports = ports.to_vec();
        RefusedBinds { attempts, ports }
    }

    #[test]
    fn the_text_names_the_ports_and_repeated_attempts() {
        assert_eq!(
            refused(1, &[6066]).to_string(),
            "tried to bind port 6066, which is not among its ports"
        );
        assert_eq!(
            refused(7, &[80, 443, 22]).to_string(),
            "tried to bind ports 80, 443 and 22, which are not among its ports (7 attempts)"
        );
    }

    #[test]
    fn a_report_is_due_for_a_new_port_or_doubled_attempts() {
        let reported = refused(4, &[80]);
        assert!(reported.should_report(None) && refused(5, &[80, 81]).should_report(Some(&reported)));
        assert!(!refused(7, &[80]).should_report(Some(&reported)) && refused(8, &[80]).should_report(Some(&reported)));
    }
}
