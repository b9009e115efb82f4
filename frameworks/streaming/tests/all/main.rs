//! Integration tests of the streaming scheduler and its workers.

mod end_to_end;
mod jobs;
mod scheduler;
