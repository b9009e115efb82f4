//! Linker flags. Where glibc supports it, relative relocations are packed (`DT_RELR`), so that each process loads 3 MiB
//! less of the executable.

use std::env;
use std::process::Command;

/// The first glibc with `DT_RELR`. A program that uses it does not start with an older one.
const GLIBC_MIN: (u32, u32) = (2, 36);
/// The main thread's stack size for Windows, whose default is too small to parse the command line or deeply nested SQL.
/// The value is the default of Linux and macOS.
const STACK_BYTES: u32 = 8 << 20;

fn main() {
    // Rerun only when this script changes. The tests crate uses it too.
    println!("cargo:rerun-if-changed=../cli/build.rs");
    let is_native = env::var("HOST") == env::var("TARGET");
    if is_native && env::var("CARGO_CFG_TARGET_ENV").as_deref() == Ok("gnu") && glibc() >= Some(GLIBC_MIN) {
        println!("cargo:rustc-link-arg-bins=-Wl,-z,pack-relative-relocs");
    }
    match (
        env::var("CARGO_CFG_WINDOWS"),
        env::var("CARGO_CFG_TARGET_ENV").as_deref(),
    ) {
        (Ok(_), Ok("msvc")) => println!("cargo:rustc-link-arg-bins=/STACK:{STACK_BYTES}"),
        (Ok(_), _) => println!("cargo:rustc-link-arg-bins=-Wl,--stack,{STACK_BYTES}"),
        (Err(_), _) => {}
    }
}

/// Returns the version of this machine's glibc.
fn glibc() -> Option<(u32, u32)> {
    let output = Command::new("getconf").arg("GNU_LIBC_VERSION").output().ok()?.stdout;
    let mut numbers = str::from_utf8(&output).ok()?.trim().strip_prefix("glibc ")?.split('.');
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}
