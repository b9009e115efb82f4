//! Failpoints: named points at which a test can kill a process, inject an I/O error, or add a delay.
//!
//! A failpoint costs nothing in a release: without debug assertions it is an empty inline function. With them, nothing
//! happens until [`armed::arm`] is called, which only the tests' binary does. A Cargo feature would make the tests compile
//! master and agent a second time.
//!
//! The `fail` crate is not used, for three reasons. None of its actions kills the process: a panic ends only one thread
//! and runs destructors. It reads the environment itself. It also depends on `rand`.

pub mod armed;
mod platform;

const ENABLED: bool = cfg!(debug_assertions);

/// A failpoint. They are declared in lists with [`failpoints!`], so that a test can iterate over all of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Failpoint(pub &'static str);

impl Failpoint {
    /// Evaluates the failpoint.
    ///
    /// # Errors
    /// The I/O error that a test has injected.
    #[inline(always)]
    pub fn reach(self) -> std::io::Result<()> {
        if ENABLED { armed::reach(self) } else { Ok(()) }
    }

    /// Evaluates a failpoint that can only kill or delay the process.
    #[inline(always)]
    pub fn pass(self) {
        // The caller cannot handle an error, so an injected one is ignored.
        let _ = self.reach();
    }
}

/// Declares failpoints as constants, and their list as `ALL`.
#[macro_export]
macro_rules! failpoints {
    ($($(#[$text:meta])* $name:ident = $value:literal;)*) => {
        $($(#[$text])* pub const $name: $crate::Failpoint = $crate::Failpoint($value);)*

        /// All failpoints of this module.
        pub const ALL: &[$crate::Failpoint] = &[$($name),*];
    };
}
