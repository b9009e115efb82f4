//! Detects card testing: a small payment soon followed by a large one. The pattern needs state for each card, and a
//! timer that clears it.
//!
//! ```sh
//! cargo run -p proffer-examples --example fraud -- '/srv/payments/*.json' /tmp/alerts --local
//! ```
//! The payments are lines such as `{"card": 7, "cents": 50, "at": "2026-03-01T12:00:00Z"}`, and all payments of a card
//! are in one file. The files are followed until Ctrl-C.

use std::process::ExitCode;
use std::time::Duration;

use proffer_stream_engine::typed::{Context, Destination, Job, Origin, Process, Record, Timer, Timestamp};
use serde::{Deserialize, Serialize};

/// An input record.
#[derive(Debug, Clone, Record)]
pub struct Payment {
    /// The card number.
    pub card: i64,
    /// The amount.
    pub cents: i64,
    /// The time of the payment.
    #[record(event_time)]
    pub at: Timestamp,
}

/// An output record.
#[derive(Debug, Clone, Record)]
struct Alert {
    card: i64,
    tried_at: Timestamp,
    cents: i64,
}

/// A payment below this amount may be a test of the card.
pub const SMALL: i64 = 100;
/// A payment of at least this amount may be fraud.
pub const LARGE: i64 = 50_000;
/// How long a small payment is remembered.
pub const SOON: Duration = Duration::from_secs(60);

/// Detects a large payment that directly follows a small one within [`SOON`].
struct CardTestingDetector;

/// The state of one card. It is part of the job's snapshots, so it survives restarts.
#[derive(Default, Serialize, Deserialize)]
struct Suspicion {
    tried_at: Option<Timestamp>,
}

impl Process<i64, Payment> for CardTestingDetector {
    type State = Suspicion;
    type Output = Alert;

    fn record(&mut self, payment: &Payment, suspicion: &mut Suspicion, context: &mut Context<'_, i64, Alert>) {
        if payment.cents <= 0 {
            return context.reject("a payment of nothing");
        }
        if let Some(tried_at) = suspicion.tried_at.take() {
            context.cancel(Timer::Event(tried_at + SOON));
            if payment.cents >= LARGE && payment.at <= tried_at + SOON {
                let (card, cents) = (payment.card, payment.cents);
                context.emit(&Alert { card, tried_at, cents });
            }
        }
        if payment.cents < SMALL {
            suspicion.tried_at = Some(payment.at);
            context.set(Timer::Event(payment.at + SOON));
        } else {
            context.forget();
        }
    }

    /// No large payment followed in time, so clear the card's state.
    fn timer(&mut self, _: Timer, _: &mut Suspicion, context: &mut Context<'_, i64, Alert>) {
        context.forget();
    }
}

/// A job that follows the files that match `payments`, and writes into the directories `alerts` and `alerts/rejected`.
pub fn job(payments: &str, alerts: &str) -> Job {
    let (payments, alerts) = (payments.to_owned(), alerts.to_owned());
    Job::new("fraud", move |flow| {
        let payments = Origin::<Payment>::connector("files").with("path", &payments);
        flow.source("payments", payments)
            .key_by(|payment| payment.card)
            .process(CardTestingDetector)
            .sink("alerts", Destination::connector("files").with("path", &alerts));
        // Records that could not be parsed or were rejected, with the reason.
        let rejected = Destination::connector("files").with("path", format!("{alerts}/rejected"));
        flow.dead_letters().sink("rejected", rejected);
    })
}

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [payments, alerts, ..] = &arguments[..] else {
        eprintln!("expected two paths: the payments, and a directory for the alerts");
        return ExitCode::from(2);
    };
    proffer_streaming::main(job(payments, alerts))
}
