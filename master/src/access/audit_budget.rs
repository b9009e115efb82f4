//! Budgets of the audit log, which keep one caller from pushing the lines of others out.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The size of a full budget.
const BURST_BYTES: u32 = 2 << 20;
/// The time in which a budget regains one byte, which is 256 KiB a day.
const TIME_PER_BYTE: Duration = Duration::from_millis(330);
/// The minimum interval between two reports of one account's excess lines.
const REPORT_INTERVAL: Duration = Duration::from_secs(600);
const FILE_NAME_BYTES_MAX: usize = 160;

/// The kind of a line. Each has a budget of its own, so that frequent lines displace no important ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    /// A change that was made, or may have been.
    Change,
    /// A call that had no effect.
    Refusal,
    ScopedToken,
    Launch,
}

/// The lines of one kind from one principal, or the launches of one team.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Account {
    pub(super) kind: Kind,
    pub(super) name: String,
}

impl Account {
    pub(super) fn noun(&self) -> &'static str {
        match self.kind {
            Kind::Change => "changes",
            Kind::Refusal => "refusals",
            Kind::ScopedToken => "tokens",
            Kind::Launch => "launches",
        }
    }

    /// Returns the suffix of the file for the lines beyond the budget. No rotated file has such a name.
    pub(super) fn file_suffix(&self) -> String {
        let escape = |byte: u8| match byte.is_ascii_alphanumeric() || b"._-@".contains(&byte) {
            true => char::from(byte).to_string(),
            false => format!("%{byte:02X}"),
        };
        let mut name: String = self.name.bytes().map(escape).collect();
        name.truncate(FILE_NAME_BYTES_MAX);
        format!(".{}-{name}.log", self.noun())
    }
}

/// A token bucket for each account.
#[derive(Debug, Default)]
pub(super) struct Budgets(BTreeMap<Account, Budget>);

#[derive(Debug)]
struct Budget {
    full_at: Instant,
    /// The lines beyond the budget since the last report.
    excess: u64,
    next_report_at: Instant,
}

/// The decision on one line.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Charge {
    Within,
    /// The line is beyond the budget. If a report is due, it has the number of such lines.
    Beyond(Option<u64>),
}

impl Budgets {
    pub(super) fn charge(&mut self, account: &Account, bytes: usize, now: Instant) -> Charge {
        let budget = self.0.entry(account.clone()).or_insert(Budget {
            full_at: now,
            excess: 0,
            next_report_at: now,
        });
        let full_at = budget.full_at.max(now) + TIME_PER_BYTE * u32::try_from(bytes).unwrap_or(u32::MAX);
        if full_at <= now + TIME_PER_BYTE * BURST_BYTES {
            budget.full_at = full_at;
            return Charge::Within;
        }
        budget.excess += 1;
        Charge::Beyond(budget.take_report(now, false))
    }

    /// Returns the due reports, or all of them if `is_final`. Drops the budgets that are full again.
    pub(super) fn take_reports(&mut self, now: Instant, is_final: bool) -> Vec<(Account, u64)> {
        let mut reports = Vec::new();
        self.0.retain(|account, budget| {
            reports.extend(budget.take_report(now, is_final).map(|count| (account.clone(), count)));
            budget.full_at > now || budget.excess > 0
        });
        reports
    }
}

impl Budget {
    fn take_report(&mut self, now: Instant, is_final: bool) -> Option<u64> {
        (self.excess > 0 && (is_final || self.next_report_at <= now)).then(|| {
            self.next_report_at = now + REPORT_INTERVAL;
            std::mem::take(&mut self.excess)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn account(kind: Kind, name: &str) -> Account {
        let name = name.to_owned();
        Account { kind, name }
    }

    #[test]
    fn a_flood_gets_its_burst_and_daily_budget_and_every_other_line_is_counted() {
        let (mut budgets, start, bert) = (Budgets::default(), Instant::now(), account(Kind::Refusal, "bert"));
        let (mut written, mut counted, mut reports) = (0, 0, 0);
        for second in 0..86_400 {
            match budgets.charge(&bert, 1024, start + Duration::from_secs(second)) {
                Charge::Within => written += 1,
                Charge::Beyond(Some(count)) => (counted, reports) = (counted + count, reports + 1),
                Charge::Beyond(None) => {}
            }
        }
        let end = start + Duration::from_secs(86_400);
        assert!(
            (2048 + 250..=2048 + 256).contains(&written) && reports <= 144,
            "{written} {reports}"
        );
        assert_eq!(written + counted + budgets.take_reports(end, true)[0].1, 86_400);
        for other in [account(Kind::Change, "bert"), account(Kind::Refusal, "anna")] {
            assert_eq!(budgets.charge(&other, 1024, end), Charge::Within);
        }
        assert!(
            budgets
                .take_reports(end + TIME_PER_BYTE * BURST_BYTES, false)
                .is_empty()
                && budgets.0.is_empty()
        );
    }

    #[test]
    fn a_name_cannot_leave_the_directory() {
        assert_eq!(
            account(Kind::Launch, "../a b").file_suffix(),
            ".launches-..%2Fa%20b.log"
        );
    }
}
