//! The receipts of requests, and the verdicts that follow from them.

use proffer_control_api::changes::ChangeRecord;

use super::{Key, Queue, RunKey};
use crate::Millis;
use crate::job_id::JobId;
use crate::receipt::Receipt;
use crate::status::JobStatus;

/// The number of receipts of one holder. The first one stays, because it is that of the submission.
const RECEIPTS_MAX: usize = 16;

/// The lifetime of the receipts of a [`ReceiptHolder::Job`], which count towards no team's share.
const JOB_RECEIPT_TTL_MS: Millis = 3_600_000;

/// The stored record that has a receipt.
#[derive(Debug)]
pub(crate) enum ReceiptHolder {
    Run(RunKey),
    Schedule(JobId),
    /// The job's last number, which outlives its runs and its schedule.
    Job(JobId),
}

impl Queue {
    pub(crate) fn add_receipt(&mut self, holder: &ReceiptHolder, receipt: Receipt) {
        let receipts = match holder {
            ReceiptHolder::Run(key) => {
                self.dirty.insert(Key::Run(*key));
                &mut self.run_mut(*key).record.receipts
            }
            ReceiptHolder::Schedule(job) => {
                let schedule = self.schedules.get_mut(job).expect("the request has found the schedule");
                self.dirty.insert(Key::of_schedule(schedule));
                &mut schedule.record.receipts
            }
            ReceiptHolder::Job(job) => &mut self.last_number_mut(receipt.at_ms, job).receipts,
        };
        if receipts.len() >= RECEIPTS_MAX {
            receipts.remove(1);
        }
        receipts.push(receipt);
    }

    pub(crate) fn find_receipt(&self, principal: Option<&str>, id: &str) -> Option<&Receipt> {
        let of_runs = self.runs.values().flat_map(|run| &run.record.receipts);
        let of_schedules = self.schedules.values().flat_map(|schedule| &schedule.record.receipts);
        let of_jobs = self.last_numbers.values().flat_map(|last| &last.receipts);
        let mut all = of_runs.chain(of_schedules).chain(of_jobs);
        all.find(|receipt| receipt.id == id && receipt.principal.as_deref() == principal)
    }

    pub(super) fn expire_receipts(&mut self, now: Millis) {
        for (job, last) in &mut self.last_numbers {
            let is_expired = |receipt: &mut Receipt| (now - receipt.at_ms).abs() > JOB_RECEIPT_TTL_MS;
            if last.receipts.extract_if(.., is_expired).count() > 0 {
                self.dirty.insert(Key::Number(job.clone()));
            }
        }
    }

    /// Adds the verdict, and the changes of the run and of its job.
    pub(crate) fn with_verdicts(&self, job: &JobId, mut status: JobStatus) -> JobStatus {
        let run = status.run.and_then(|number| self.key_of(job, number));
        let lists = [
            run.map(|key| &self.runs[&key].record.receipts),
            self.schedules.get(job).map(|schedule| &schedule.record.receipts),
            self.last_numbers.get(job).map(|last| &last.receipts),
        ];
        let mut receipts = Vec::from_iter(lists.into_iter().flatten().flatten());
        receipts.retain(|receipt| receipt.role == status.role);
        receipts.sort_by_key(|receipt| receipt.at_ms);

        let current = status.verdict();
        for receipt in receipts {
            status.verdicts.changes.push(ChangeRecord {
                id: receipt.id.clone(),
                at_ms: receipt.at_ms.unsigned_abs(),
                verdict: receipt.verdict.as_ref().unwrap_or(&current).clone(),
                ..ChangeRecord::default()
            });
        }
        status.verdicts.verdict = Some(current);
        status
    }
}
