//! `proffer job clean`: deletes the results that a finished run keeps on the agents.

use proffer_jobs::outputs::Cleaned;
use proffer_units::format_bytes;

use super::Target;
use crate::commands::session::stdio::warn;
use crate::exit::Failure;
use crate::output::printable;

pub(super) async fn run(target: &Target) -> Result<(), Failure> {
    let cleaned: Cleaned = target.post("clean").await?;
    eprintln!("deleted {} of results of {}", format_bytes(cleaned.bytes), cleaned.id);
    for problem in &cleaned.problems {
        warn(printable(problem));
    }
    match cleaned.problems.is_empty() {
        true => Ok(()),
        false => Err(Failure::failed(
            "some results may remain; run the command again when their agents are back",
        )),
    }
}
