//! A colleague with one role, on another host.
