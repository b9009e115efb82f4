//! The requests that change jobs. Each id is `[TEAM/]NAME[.RUN]`.
//!
//! A handler checks the request, changes the queue in memory, and calls `Jobs::accept`. That stores the change with a
//! *receipt*, by which a repetition of the request is recognized. The receipt's *holder* is the stored record that
//! contains it. If the write fails, a new run, retry or schedule is undone. Other changes stay for the next write.

mod cancellation;
mod removal;
mod retry;
mod schedule_control;
mod submission;

use proffer_sdk::internal::RequestError;

pub(crate) use self::retry::Retry;
use crate::status::Accepted;

type Reply<T> = Result<Accepted<T>, RequestError>;
