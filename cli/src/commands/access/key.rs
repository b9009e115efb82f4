//! `proffer access key`: generates a cluster key.

use proffer_identity::Authority;

use crate::exit::Failure;
use crate::output;

pub(super) fn run() -> Result<(), Failure> {
    Ok(output::text(&Authority::generate().to_pem())?)
}
