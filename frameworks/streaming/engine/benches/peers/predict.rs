//! PREDICT with a random forest, beside ONNX Runtime called from Python on the same batches, each on one thread.
//!
//! The engine's time is that of the script's projection, which includes the conversion of DOUBLE columns to a tensor.
//! Python gets its tensors ready-made. Each figure is the best of several alternating rounds.

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Instant;
use std::{env, fs};

use arrow_array::cast::AsArray;
use arrow_array::types::Float64Type;
use arrow_array::{ArrayRef, Float64Array, RecordBatch};
use proffer_stream_engine::batch::ROWS_MAX;
use proffer_stream_engine::operators::stateless::Project;
use proffer_stream_engine::operators::{Operator as _, Output};
use proffer_stream_engine::plan::Kind;
use proffer_stream_engine::{models, sql};

const ROWS: f64 = 500_000.0;
const FEATURES: usize = 8;
const ROUNDS: usize = 3;

pub(crate) fn run(scale: f64) {
    let Some(python) = env::var_os("PROFFER_PYTHON") else {
        return println!("skipped: PROFFER_PYTHON names no Python");
    };
    let rows = ((ROWS * scale) as usize).max(1);
    let directory = tempfile::tempdir().unwrap();
    let mut peer = Command::new(python)
        .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/benches/peers/predict.py"))
        .arg(directory.path())
        .args([rows, FEATURES, ROWS_MAX].map(|number| number.to_string()))
        .env("ORT_DISABLE_TELEMETRY", "1")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut requests = peer.stdin.take().unwrap();
    let mut lines = BufReader::new(peer.stdout.take().unwrap()).lines();
    let mut answer = || lines.next().expect("predict.py failed").unwrap();
    models::load_runtime(Path::new(&answer())).unwrap();
    let batches = batches(&doubles(&directory.path().join("features")));

    println!("{rows} rows of {FEATURES} features, 50 trees of depth 10, {ROWS_MAX} rows in a batch");
    println!("| output of the model | PREDICT, s | Python, s | ratio |\n|---|---|---|---|");
    for name in ["tensor", "zipmap"] {
        let mut projection = projection(&directory.path().join(format!("{name}.onnx")));
        let (mut ours, mut theirs) = (f64::MAX, f64::MAX);
        for _ in 0..ROUNDS {
            let (seconds, scores) = predict(&mut projection, &batches);
            ours = ours.min(seconds);
            writeln!(requests, "{name}").unwrap();
            theirs = theirs.min(answer().parse().unwrap());
            check_scores(&scores, &doubles(&directory.path().join("scores")));
        }
        println!("| {name} | {ours:.3} | {theirs:.3} | {:.2} |", ours / theirs);
    }
    drop(requests);
    assert!(peer.wait().unwrap().success());
}

fn check_scores(ours: &[f64], theirs: &[f64]) {
    assert_eq!(ours.len(), theirs.len());
    for (row, (ours, theirs)) in ours.iter().zip(theirs).enumerate() {
        assert_eq!(ours, theirs, "the scores of row {row} differ");
    }
}

fn doubles(path: &Path) -> Vec<f64> {
    let bytes = fs::read(path).unwrap();
    bytes.as_chunks().0.iter().copied().map(f64::from_le_bytes).collect()
}

fn batches(row_major: &[f64]) -> Vec<RecordBatch> {
    let batch = |values: &[f64]| {
        let column = |index: usize| {
            let column = Float64Array::from_iter_values(values[index..].iter().step_by(FEATURES).copied());
            (format!("f{index}"), Arc::new(column) as ArrayRef)
        };
        RecordBatch::try_from_iter((0..FEATURES).map(column)).unwrap()
    };
    row_major.chunks(ROWS_MAX * FEATURES).map(batch).collect()
}

/// Returns the operator that a job would run for the model, with the model loaded.
fn projection(model: &Path) -> Project {
    let names: Vec<String> = (0..FEATURES).map(|index| format!("f{index}")).collect();
    let (columns, names) = (names.join(" DOUBLE, ") + " DOUBLE", names.join(", "));
    let script = format!(
        "CREATE SOURCE s ({columns}) WITH (connector = 'files', path = '/unread');
         CREATE MODEL forest ({columns}) RETURNS DOUBLE WITH (path = '{}', class_index = 1);
         SELECT PREDICT(forest, {names}) AS score FROM s",
        model.display()
    );
    let (mut plan, _) = sql::query(&script).unwrap();
    let node = plan.nodes.swap_remove(1);
    let Kind::Project(exprs) = node.kind else {
        panic!("expected a projection after the source, found {node:?}");
    };
    let mut projection = Project::new(exprs, node.schema);
    projection.open().unwrap();
    projection
}

/// Returns the seconds and the scores.
fn predict(projection: &mut Project, batches: &[RecordBatch]) -> (f64, Vec<f64>) {
    let mut output = Output::default();
    let started_at = Instant::now();
    for batch in batches {
        projection.batch(0, batch.clone(), &mut output).unwrap();
    }
    let seconds = started_at.elapsed().as_secs_f64();
    let scores = |(_, batch): (usize, RecordBatch)| batch.column(0).as_primitive::<Float64Type>().values().to_vec();
    (seconds, output.drain().flat_map(scores).collect())
}
