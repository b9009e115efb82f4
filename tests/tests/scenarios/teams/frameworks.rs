//! Ownership of frameworks, secrets and audit events.
