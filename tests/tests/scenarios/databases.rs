//! The specifications of `examples/databases`, run unchanged with Debian's etcd, ZooKeeper and PostgreSQL.

mod clients;
mod load;
mod postgres;
mod replicated;

use std::path::Path;

/// Returns the path of an example, or skips the test if the example's program is not installed.
fn example(name: &str, program: &str, package: &str) -> Option<String> {
    if !Path::new(program).exists() {
        proffer_skip::skip!("no {program} here (Debian: {package})");
        return None;
    }
    let root = env!("CARGO_MANIFEST_DIR");
    Some(format!("{root}/../examples/databases/{name}.yaml"))
}
