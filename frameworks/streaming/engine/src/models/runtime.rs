//! The ONNX Runtime library, which is loaded once for each process.

use std::env;
use std::path::{Path, PathBuf};

use ort::environment::Environment;
use parking_lot::Mutex;

const PATH_VARIABLE: &str = "ORT_DYLIB_PATH";
const DEFAULT_LIBRARY: &str = "libonnxruntime.so";
/// Official builds of ONNX Runtime send telemetry while they initialize, before their API can disable it. Only this
/// variable prevents that. The user must set it, because a multi-threaded process cannot safely change its own
/// environment.
const TELEMETRY_VARIABLE: &str = "ORT_DISABLE_TELEMETRY";

static ENVIRONMENT: Mutex<Option<Environment>> = Mutex::new(None);

/// A failure to load ONNX Runtime.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct RuntimeError(String);

/// Loads ONNX Runtime from this file instead of the one in `ORT_DYLIB_PATH`. Does nothing if it is already loaded.
///
/// # Errors
/// The file is not ONNX Runtime 1.17 or later, or the environment lacks `ORT_DISABLE_TELEMETRY=1`.
pub fn load_runtime(library: &Path) -> Result<(), RuntimeError> {
    load(library).map(drop)
}

pub(super) fn environment() -> Result<Environment, RuntimeError> {
    let library = env::var_os(PATH_VARIABLE).filter(|path| !path.is_empty());
    let Some(library) = library.map(PathBuf::from) else {
        return load(Path::new(DEFAULT_LIBRARY));
    };
    // Make the path absolute: the library may be a job artifact in the working directory, which the dynamic loader does
    // not search.
    load(&library.canonicalize().unwrap_or(library))
}

fn load(library: &Path) -> Result<Environment, RuntimeError> {
    let mut loaded = ENVIRONMENT.lock();
    if let Some(environment) = &*loaded {
        return Ok(environment.clone());
    }
    if cfg!(all(target_os = "linux", target_feature = "crt-static")) {
        let message = "this program is statically linked, so it cannot load ONNX Runtime; to run models, install a \
                       program that is built for glibc: cargo build --profile dist --package proffer";
        return Err(RuntimeError(message.to_owned()));
    }
    if env::var_os(TELEMETRY_VARIABLE).is_none_or(|value| value != "1") {
        return Err(RuntimeError(format!(
            "ONNX Runtime would send telemetry to its vendor; set {TELEMETRY_VARIABLE}=1 in the job's environment"
        )));
    }
    let builder = ort::init_from(library).map_err(|error| {
        RuntimeError(format!(
            "ONNX Runtime is not available: {error}; set {PATH_VARIABLE} in the job's environment to the path of \
             {DEFAULT_LIBRARY}, which the Python package onnxruntime has in its directory capi"
        ))
    })?;
    let environment = builder.with_telemetry(false).build();
    let environment = environment.map_err(|error| RuntimeError(format!("failed to start ONNX Runtime: {error}")))?;
    Ok(loaded.insert(environment).clone())
}
