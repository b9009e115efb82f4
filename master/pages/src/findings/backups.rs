//! Health findings about backups: an old or missing one, and the differences that a restore has left.

use std::net::SocketAddr;

use proffer_proto::internal::restore::DIFFERENCE;

use super::{Finding, IgnoreFilter, Severity};
use crate::model::{Backups, Millis, Model};
use crate::text::{duration, quoted};

const OLD: &str = "backup-old";
const AGE_MAX: Millis = 24 * 3_600_000;

pub(super) fn check_age(model: &Model, now: Millis, filter: &mut IgnoreFilter<'_>) -> Option<Finding> {
    let leader = &model.masters.iter().find(|master| master.is_leader)?.address;
    let is_trial = leader.starts_with("localhost:")
        || leader
            .parse()
            .is_ok_and(|address: SocketAddr| address.ip().is_loopback());
    let failing = |sentence| Finding {
        reason: format!("The master {leader} cannot write to its `backup_dir`. Its log has the cause."),
        ..Finding::new(OLD, sentence)
    };
    let finding = match model.backups? {
        Backups::Off if is_trial => return None,
        // An operator may take them in another way.
        Backups::Off => Finding {
            severity: Severity::Note,
            reason: "Set `backup_dir` on each master, or run `proffer masters backup FILE` daily.".to_owned(),
            ..Finding::new(OLD, "The masters take no backups by themselves.".to_owned())
        },
        Backups::Missing => failing("There is no backup of the masters.".to_owned()),
        Backups::Newest(time) if now - time < AGE_MAX => return None,
        Backups::Newest(time) => failing(format!(
            "The newest backup of the masters is {} old.",
            duration(now - time)
        )),
    };
    filter.should_report(OLD, leader).then(|| Finding {
        page: "/ui/masters".to_owned(),
        link: "Show the masters",
        ..finding
    })
}

/// Lists every difference by itself, because each needs a decision.
pub(super) fn check_differences(model: &Model, filter: &mut IgnoreFilter<'_>, findings: &mut Vec<Finding>) {
    for difference in model.workloads_of_kind(DIFFERENCE) {
        let name = &difference.name;
        if filter.should_report(DIFFERENCE, name) {
            findings.push(Finding {
                reason: format!(
                    "{} To accept the backup, an administrator runs `proffer masters accept-backup {}`.",
                    difference.reason,
                    quoted(name)
                ),
                names: vec![name.clone()],
                since: difference.since,
                page: "/ui/".to_owned(),
                link: "Show the overview",
                ..Finding::new(DIFFERENCE, format!("{name} is held after a restore."))
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::findings::findings;
    use crate::sample::{NOW, healthy};

    #[test]
    fn only_backups_that_are_turned_on_and_fail_are_a_warning() {
        let severities = |address: &str, backups| {
            let mut model = healthy(3, 3);
            model
                .masters
                .iter_mut()
                .for_each(|master| address.clone_into(&mut master.address));
            model.backups = Some(backups);
            let found = findings(&model, NOW).into_iter().filter(|finding| finding.kind == OLD);
            Vec::from_iter(found.map(|finding| finding.severity))
        };
        assert_eq!(severities("127.0.0.1:5050", Backups::Off), []);
        assert_eq!(severities("n1:5050", Backups::Off), [Severity::Note]);
        assert_eq!(severities("n1:5050", Backups::Missing), [Severity::Warn]);
        assert_eq!(severities("n1:5050", Backups::Newest(NOW - AGE_MAX + 1)), []);
        assert_eq!(severities("n1:5050", Backups::Newest(NOW - AGE_MAX)), [Severity::Warn]);
    }
}
