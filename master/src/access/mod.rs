//! Authentication, cluster key management and the audit log.

pub mod administrator;
pub mod audit;
mod audit_budget;
mod audit_file;
pub mod credentials;
pub mod join;
pub mod key_files;
pub mod key_rotation;
pub mod keys;
pub mod login_codes;
pub mod reencryption;
pub mod scoped_tokens;
pub mod session;
pub mod task_tokens;
pub mod unauthenticated;
pub mod unauthenticated_warning;
pub mod welcome;
