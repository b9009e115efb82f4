//! The web pages and the state for callers with one role.
