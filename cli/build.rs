//! Packs the relocations of the program where its C library can read them so: each process then touches 3 MiB less of the file.

use std::env;
use std::process::Command;

/// The first glibc that reads `DT_RELR`. A program with them does not start with an earlier one.
const GLIBC_MIN: (u32, u32) = (2, 36);

fn main() {
    // Not after each change of the crate. The tests use this script too.
    println!("cargo:rerun-if-changed=../cli/build.rs");
    let is_native = env::var("HOST") == env::var("TARGET");
    if is_native && env::var("CARGO_CFG_TARGET_ENV").as_deref() == Ok("gnu") && glibc() >= Some(GLIBC_MIN) {
        println!("cargo:rustc-link-arg-bins=-Wl,-z,pack-relative-relocs");
    }
}

/// The version that this machine has.
fn glibc() -> Option<(u32, u32)> {
    let said = Command::new("getconf").arg("GNU_LIBC_VERSION").output().ok()?.stdout;
    let mut numbers = str::from_utf8(&said).ok()?.trim().strip_prefix("glibc ")?.split('.');
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}
