//! The bundled framework for batch jobs: arrays, steps with dependencies, gangs and schedules.
//!
//! A *job* is a named specification with one or more *steps*. A step has *tasks*, each with an index. A *run* is one
//! execution of a job, such as `nightly.7`, and an *attempt* is one launch of a task. A *pure* module does no I/O.
//!
//! | module | contents |
//! |---|---|
//! | [`spec`] | the specification |
//! | `job_id`, [`task_id`] | pure: the identity of a job, and the ids of attempts |
//! | `cron` | pure: the times of a schedule |
//! | `indices`, [`cause`] | pure: sets of task indices, and the causes of failures |
//! | `progress` | pure: the tasks of one step, and their retries |
//! | `agent_failures` | pure: the failed attempts of a run, by agent |
//! | `run`, `schedule` | pure: the state of one run, and of one schedule |
//! | [`selection`], `retry` | pure: requests for some tasks of a run, and the state of a run after a retry |
//! | `queue` | pure: all runs and schedules, their limits and their stored form |
//! | [`status`] | the responses of the API |
//! | `store` | commits to the masters' replicated state |
//! | `uploads`, [`outputs`] | archives on the scheduler's disk, and results in sandboxes |
//! | `scheduler` | the SDK event loop: offers, task updates and requests |
//! | `receipt` | pure: the record by which a repeated request is recognized |
//! | `http_api` | the HTTP API |
//! | `metrics`, `web_ui` | Prometheus metrics, and the summaries for the web UI and `proffer status` |
//! | `program` | flags and start-up |
//!
//! An attempt is stored before it is launched, and its outcome is stored before the status update is acknowledged. So
//! after a failover the new scheduler knows every task that may be running.

mod agent_failures;
pub mod cause;
mod cron;
mod http_api;
#[cfg(test)]
#[path = "../../../tests/imports.rs"]
mod imports;
mod indices;
mod job_id;
mod metrics;
pub mod outputs;
mod program;
mod progress;
mod queue;
mod receipt;
mod retry;
mod run;
mod schedule;
mod scheduler;
pub mod selection;
pub mod spec;
pub mod status;
mod store;
pub mod task_id;
mod uploads;
mod web_ui;

pub use indices::Indices;
pub use program::{Args, main_with};

/// Milliseconds since the Unix epoch.
pub type Millis = i64;
