//! ONNX models for `PREDICT`.
//!
//! A declaration is validated without I/O, because the scheduler has neither the model nor ONNX Runtime. Each worker
//! thread loads the model when it starts.

#[cfg(feature = "models")]
mod declaration;
#[cfg(feature = "models")]
mod inputs;
#[cfg(feature = "models")]
mod output;
#[cfg(feature = "models")]
mod runtime;
#[cfg(feature = "models")]
mod session;
#[cfg(feature = "models")]
mod zipmap;

#[cfg(feature = "models")]
pub(crate) use self::declaration::declare;
#[cfg(feature = "models")]
pub use self::runtime::{RuntimeError, load_runtime};

#[cfg(not(feature = "models"))]
pub(crate) fn declare(
    _: String,
    _: Vec<crate::batch::Field>,
    _: crate::batch::DataType,
    _: crate::options::Options,
) -> Result<crate::expr::ScalarFunction, crate::options::OptionError> {
    let expected = "a build with the cargo feature `models`";
    Err(crate::options::OptionError::new("CREATE MODEL", expected))
}
