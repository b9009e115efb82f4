//! Batching of a scheduler's events, if `Options::batch_updates` is set. A batch is the status updates and offers that
//! share one call of `Scheduler::flush`.

use std::time::Duration;

use proffer_proto::v1::scheduler::Call;
use proffer_proto::v1::{Offer, OfferId};
use tokio::time::Instant;

/// The pause between two batches, as a multiple of the time that the earlier batch took. A slow batch indicates load.
/// The pause then makes the next batch larger, which lowers the cost per task.
const LINGER_FACTOR: u32 = 3;
const LINGER_MAX: Duration = Duration::from_millis(40);

#[derive(Debug, Default)]
pub(crate) struct Batch {
    pub(crate) is_open: bool,
    /// Offers that the scheduler has not seen yet.
    pub(crate) offers: Vec<Offer>,
    pub(crate) acknowledgements: Vec<Call>,
    not_before: Option<Instant>,
}

impl Batch {
    /// The batch that follows one that took `elapsed`.
    pub(crate) fn after(elapsed: Duration) -> Self {
        let pause = (elapsed * LINGER_FACTOR).min(LINGER_MAX);
        Self {
            // Skip a pause of less than 1 ms, because the timer would round it up.
            not_before: (pause >= Duration::from_millis(1)).then(|| Instant::now() + pause),
            ..Self::default()
        }
    }

    /// Waits for the rest of the pause after the previous batch.
    pub(crate) async fn linger(&self) {
        if let Some(time) = self.not_before.filter(|time| *time > Instant::now()) {
            tokio::time::sleep_until(time).await;
        }
    }

    pub(crate) fn add_update(&mut self, acknowledgement: Option<Call>) {
        self.is_open = true;
        self.acknowledgements.extend(acknowledgement);
    }

    pub(crate) fn add_offers(&mut self, offers: Vec<Offer>) {
        self.is_open = true;
        self.offers.extend(offers);
    }

    /// Drops an offer. Returns false if it is not in this batch.
    pub(crate) fn rescind(&mut self, id: &OfferId) -> bool {
        self.offers.extract_if(.., |offer| offer.id == *id).count() > 0
    }
}
