//! A loaded model. A session of ONNX Runtime cannot be shared, so each worker thread has its own session, and runs
//! inference itself.

use std::collections::HashMap;
use std::fs;
use std::io;
use std::path::Path;
use std::thread::{self, ThreadId};

use arrow_array::{Array, ArrayRef, BooleanArray, UInt32Array, new_null_array};
use arrow_buffer::NullBuffer;
use arrow_select::filter::filter;
use arrow_select::take::take;
use ort::session::{HasSelectedOutputs, OutputSelector, RunOptions};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};

use super::declaration::Declaration;
use super::inputs::Inputs;
use super::output::Output;
use super::{runtime, zipmap};
use crate::encoding::text::hex;
use crate::expr::{FunctionError, Implementation};

const FILE_BYTES_MAX: u64 = 1 << 30;

pub(super) struct Model {
    declaration: Declaration,
    sessions: Mutex<HashMap<ThreadId, Session>>,
}

struct Session {
    session: ort::session::Session,
    options: RunOptions<HasSelectedOutputs>,
    inputs: Inputs,
    output: Output,
}

impl Model {
    pub(super) fn new(declaration: Declaration) -> Model {
        let sessions = Mutex::default();
        Model { declaration, sessions }
    }

    fn with_session<T>(
        &self,
        action: impl FnOnce(&mut Session) -> Result<T, FunctionError>,
    ) -> Result<T, FunctionError> {
        let thread = thread::current().id();
        let loaded = self.sessions.lock().remove(&thread);
        let mut session = loaded.map_or_else(|| Session::load(&self.declaration), Ok)?;
        let result = action(&mut session);
        self.sessions.lock().insert(thread, session);
        result
    }
}

impl Implementation for Model {
    fn open(&self) -> Result<(), FunctionError> {
        self.with_session(|_| Ok(()))
    }

    /// A row with a NULL feature gets NULL, and the model does not see it.
    fn call(&self, features: &[ArrayRef], rows: usize) -> Result<ArrayRef, FunctionError> {
        let nulls = features.iter().fold(None, |nulls, feature| {
            NullBuffer::union(nulls.as_ref(), feature.nulls())
        });
        let Some(nulls) = nulls.filter(|nulls| nulls.null_count() > 0) else {
            return self.with_session(|session| session.run(features, rows));
        };
        let complete_rows = rows - nulls.null_count();
        if complete_rows == 0 {
            return Ok(new_null_array(&self.declaration.returns, rows));
        }
        let is_complete = BooleanArray::new(nulls.inner().clone(), None);
        let complete = features.iter().map(|feature| filter(feature, &is_complete));
        let complete = complete.collect::<Result<Vec<_>, _>>()?;
        let results = self.with_session(|session| session.run(&complete, complete_rows))?;
        let mut positions = vec![0; rows];
        for (position, row) in (0..).zip(nulls.valid_indices()) {
            positions[row] = position;
        }
        Ok(take(&results, &UInt32Array::new(positions.into(), Some(nulls)), None)?)
    }
}

impl Session {
    fn load(declaration: &Declaration) -> Result<Session, FunctionError> {
        let path = declaration.path.display();
        let bytes = read(&declaration.path).map_err(|error| {
            format!("failed to read {path}: {error}; on a cluster, list the file in the job's `artifacts`")
        })?;
        if let Some(expected) = &declaration.checksum {
            let found = hex(&Sha256::digest(&bytes));
            if found != *expected {
                let hint = "restore the declared file, or change the option `checksum`";
                return Err(format!("checksum mismatch: {path} has the checksum sha256:{found}; {hint}").into());
            }
        }
        let bytes = zipmap::remove(&bytes).unwrap_or(bytes);
        let environment = runtime::environment()?;
        let load = || -> ort::Result<_> {
            let mut builder = ort::session::Session::builder(&environment)?.with_intra_threads(1)?;
            builder.commit_from_memory(&bytes)
        };
        let session =
            load().map_err(|error| format!("{path} is not an ONNX model that this runtime supports: {error}"))?;
        let misfit = |problem| format!("{path} does not fit CREATE MODEL: {problem}");
        let inputs = Inputs::new(session.inputs(), &declaration.features).map_err(misfit)?;
        let output = Output::new(session.outputs(), declaration).map_err(misfit)?;
        Ok(Session {
            options: RunOptions::new()?.with_outputs(OutputSelector::no_default().with(&output.name)),
            session,
            inputs,
            output,
        })
    }

    /// Runs the model once for all rows, which have no NULLs.
    fn run(&mut self, features: &[ArrayRef], rows: usize) -> Result<ArrayRef, FunctionError> {
        let tensors = self.inputs.tensors(features, rows)?;
        let outputs = self.session.run_with_options(&tensors[..], &self.options);
        let outputs = outputs.map_err(|error| format!("inference failed: {error}"))?;
        let value = outputs.get(&self.output.name).ok_or("inference returned no output")?;
        self.output.column(value, rows)
    }
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    let metadata = fs::metadata(path)?;
    if !metadata.is_file() || metadata.len() > FILE_BYTES_MAX {
        let limit_gib = FILE_BYTES_MAX >> 30;
        return Err(io::Error::other(format!(
            "expected a regular file of at most {limit_gib} GiB"
        )));
    }
    fs::read(path)
}
