//! Failpoints: named points at which a test can kill a process, inject an I/O error, or add a delay.
//!
//! A failpoint costs nothing in a release: without the feature `armed` it is an empty inline function. With the
//! feature, nothing happens until [`armed::arm`] is called, which only the tests' binary does.
//!
//! The `fail` crate is not used, for three reasons. None of its actions kills the process: a panic ends only one thread
//! and runs destructors. It reads the environment itself. It also depends on `rand`.

#[cfg(feature = "armed")]
pub mod armed;

/// A failpoint. They are declared in lists with [`failpoints!`], so that a test can iterate over all of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Failpoint(pub &'static str);

impl Failpoint {
    /// Evaluates the failpoint.
    ///
    /// # Errors
    /// The I/O error that a test has injected.
    #[cfg(not(feature = "armed"))]
    #[inline(always)]
    pub fn reach(self) -> std::io::Result<()> {
        Ok(())
    }

    /// Evaluates the failpoint.
    ///
    /// # Errors
    /// The I/O error that a test has injected.
    #[cfg(feature = "armed")]
    pub fn reach(self) -> std::io::Result<()> {
        armed::reach(self)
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
