//! Checker for resource accounting: on every agent, offered + allocated + free = total. It also checks the core's other
//! invariants.

use proffer_master_core::Master;

use super::Violation;

pub(crate) fn check(master: &Master) -> Result<(), Violation> {
    proffer_master_core::invariants::check(master).map_err(|what| Violation::new("resources_conserved", what))
}
