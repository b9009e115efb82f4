//! Feature unification for the demo and the tests. The crate has no code.
//!
//! Cargo compiles a library again if its features differ, and then everything that depends on it. This crate is a default
//! member of the workspace, so `cargo run` enables the features that `cargo test --workspace` needs. `cargo install` and
//! `packaging/build` select only the package `proffer`, and do not get them.
