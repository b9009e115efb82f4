//! Tests of CREATE MODEL and PREDICT against scikit-learn.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Once, OnceLock};
use std::{env, fs};

use proffer_stream_engine::local::{Handle, Local};
use proffer_stream_engine::{models, sql};
use serde_json::Value;
use sha2::{Digest, Sha256};
use tempfile::TempDir;

use crate::functions::{refusal, try_rows};

const FEATURES: &str = "a DOUBLE, b BIGINT, c BOOLEAN, d DECIMAL(3, 2)";
const EXAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../examples/streaming");
/// Most models compute with 32-bit floats.
const TOLERANCE: f64 = 1e-5;

/// The files that models.py writes, in a directory of one test.
struct Trained {
    directory: TempDir,
    expected: Value,
}

macro_rules! trained {
    () => {
        match Trained::new() {
            Ok(trained) => trained,
            Err(reason) => {
                proffer_skip::skip!("{reason}");
                return;
            }
        }
    };
}

impl Trained {
    fn new() -> Result<Trained, String> {
        static FILES: OnceLock<Result<BTreeMap<PathBuf, Vec<u8>>, String>> = OnceLock::new();
        let files = FILES.get_or_init(train).as_ref()?;
        let directory = tempfile::tempdir().unwrap();
        for (name, bytes) in files {
            fs::write(directory.path().join(name), bytes).unwrap();
        }
        let expected = serde_json::from_slice(&files[Path::new("expected.json")]).unwrap();
        Ok(Trained { directory, expected })
    }

    fn path(&self, name: &str) -> String {
        self.directory.path().join(name).display().to_string()
    }

    fn model(&self, name: &str, returns: &str, file: &str, options: &str) -> String {
        let path = self.path(&format!("{file}.onnx"));
        format!("CREATE MODEL {name} ({FEATURES}) RETURNS {returns} WITH (path = '{path}' {options});")
    }

    fn script(&self, models: &str, query: &str) -> String {
        format!(
            "CREATE SOURCE s (id BIGINT, {FEATURES}, channel VARCHAR)
             WITH (connector = 'files', path = '{}', bounded = TRUE);
             {models} CREATE SINK o WITH (connector = 'blackhole') AS {query}",
            self.path("rows.json")
        )
    }

    /// Checks the columns after `id` against the predictions with these names.
    fn check(&self, models: &str, columns: &str, names: &[&str]) {
        let rows = try_rows(
            &self.script(models, &format!("SELECT id, {columns} FROM s")),
            2,
            None,
            |_| (),
        )
        .unwrap();
        assert_eq!(rows.len(), 5_000);
        for row in &rows {
            let values: Vec<&str> = row.split(' ').collect();
            assert_eq!(values.len(), names.len() + 1, "{row}");
            let id: usize = values[0].parse().unwrap();
            for (value, name) in values[1..].iter().zip(names) {
                match &self.expected[*name][id] {
                    Value::String(label) => assert_eq!(value, label, "{name} in {row}"),
                    number => assert_close(value, number.as_f64().unwrap(), TOLERANCE),
                }
            }
        }
    }

    fn number(&self, name: &str, id: usize) -> f64 {
        self.expected[name][id].as_f64().unwrap()
    }
}

fn train() -> Result<BTreeMap<PathBuf, Vec<u8>>, String> {
    let python = env::var_os("PROFFER_PYTHON").ok_or("PROFFER_PYTHON names no Python")?;
    let directory = tempfile::tempdir().unwrap();
    let output = Command::new(python)
        .args(["-B", concat!(env!("CARGO_MANIFEST_DIR"), "/tests/all/models.py")])
        .args([directory.path(), &Path::new(EXAMPLES).join("risk.py")])
        .envs([("ORT_DISABLE_TELEMETRY", "1"), ("OMP_NUM_THREADS", "1")])
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    models::load_runtime(Path::new(str::from_utf8(&output.stdout).unwrap())).unwrap();
    let files = fs::read_dir(directory.path()).unwrap().map(Result::unwrap);
    let files = files.map(|file| (file.file_name().into(), fs::read(file.path()).unwrap()));
    Ok(files.collect())
}

#[track_caller]
fn assert_close(found: &str, expected: f64, tolerance: f64) {
    let difference = (found.parse::<f64>().unwrap() - expected).abs();
    assert!(difference <= tolerance, "found {found}, expected {expected}");
}

#[test]
fn a_regression_and_pipelines_predict_like_scikit_learn() {
    let trained = trained!();
    let models = [
        trained.model("single", "DOUBLE", "regression", ""),
        trained.model("twice", "DOUBLE", "regression64", ""),
        trained.model("scaled", "DOUBLE", "pipeline", ", class_index = 1"),
        // The model has these inputs in the other order.
        trained
            .model("encoded", "DOUBLE", "encoded", "")
            .replace(FEATURES, "a DOUBLE, channel VARCHAR"),
    ];
    trained.check(
        &models.concat(),
        "PREDICT(single, a, b, c, d) AS w, PREDICT(twice, a, b, c, d) AS x, PREDICT(scaled, a, b, c, d) AS y,
         PREDICT(encoded, a, channel) AS z",
        &["regression", "regression", "pipeline", "encoded"],
    );
}

#[test]
#[ignore = "run by .ci/run engine"]
fn a_forest_gives_the_labels_and_probabilities_of_scikit_learn_with_and_without_zipmap() {
    let trained = trained!();
    for (forest, label_type) in [("forest", "BIGINT"), ("named", "VARCHAR")] {
        for file in [forest.to_owned(), format!("{forest}_zipmap")] {
            let models = [
                trained.model("label", label_type, &file, ""),
                trained.model("every", "ARRAY<DOUBLE>", &file, ""),
                trained.model("third", "DOUBLE", &file, ", class_index = 2"),
            ];
            let names = ["label", "0", "1", "2"].map(|name| format!("{forest}.{name}"));
            trained.check(
                &models.concat(),
                "PREDICT(label, a, b, c, d) AS w, PREDICT(every, a, b, c, d)[1] AS x,
                 PREDICT(every, a, b, c, d)[2] AS y, PREDICT(third, a, b, c, d) AS z",
                &names.each_ref().map(String::as_str),
            );
        }
    }
}

#[test]
fn a_null_feature_makes_only_its_own_row_null() {
    let trained = trained!();
    let script = trained.script(
        &trained.model("m", "DOUBLE", "regression", ""),
        "SELECT id, PREDICT(m, IF(id % 3 = 0, NULL, a), NULLIF(b, IF(id % 5 = 0, b, -1)), c, d) AS some_nulls,
           PREDICT(m, NULL, b, c, d) AS all_nulls FROM s",
    );
    let rows = try_rows(&script, 1, None, |_| ()).unwrap();
    assert_eq!(rows.len(), 5_000);
    for row in rows {
        let (id, score) = row.strip_suffix(" NULL").unwrap().split_once(' ').unwrap();
        match id.parse::<usize>().unwrap() {
            id if id % 3 == 0 || id % 5 == 0 => assert_eq!(score, "NULL"),
            id => assert_close(score, trained.number("regression", id), TOLERANCE),
        }
    }
}

#[test]
fn a_new_model_takes_over_at_a_savepoint_and_the_job_keeps_its_state() {
    let trained = trained!();
    let store = tempfile::tempdir().unwrap();
    let all_rows = fs::read_to_string(trained.path("rows.json")).unwrap();
    let mut followed = fs::File::create(trained.path("rows.json")).unwrap();
    let mut run = |file: &str, skip: usize, workers: usize, end: fn(&Handle)| {
        for line in all_rows.lines().skip(skip).take(100) {
            writeln!(followed, "{line}").unwrap();
        }
        let checksum = Sha256::digest(fs::read(trained.path(&format!("{file}.onnx"))).unwrap());
        let checksum: String = checksum.iter().map(|byte| format!("{byte:02X}")).collect();
        let model = trained.model("m", "DOUBLE", file, &format!(", checksum = 'sha256:{checksum}'"));
        let query = "SELECT COUNT(*) AS n, SUM(PREDICT(m, a, b, c, d)) AS total FROM s GROUP BY id >= 0";
        let script = trained.script(&model, query).replace(", bounded = TRUE", "");
        let ended = Once::new();
        let end_when_read = |handle: &Handle| {
            let measures = handle.metrics();
            if measures
                .iter()
                .any(|(name, source)| name == "s" && source.rows_out >= 100)
            {
                ended.call_once(|| end(handle));
            }
        };
        try_rows(&script, workers, Some(store.path()), end_when_read).unwrap()
    };
    let before = run("regression", 0, 1, Handle::stop_with_savepoint);
    let after = run("retrained", 100, 2, Handle::drain);

    let total = |rows: &[String], count: &str, operation: fn(i8) -> bool| {
        let mut rows = rows.iter().map(|row| row.split(' ').collect::<Vec<_>>());
        let row = rows.find(|row| row[0] == count && operation(row[2].parse().unwrap()));
        row.unwrap()[1].to_owned()
    };
    let emitted = total(&before, "100", i8::is_positive);
    assert_eq!(total(&after, "100", i8::is_negative), emitted);
    let old: f64 = (0..100).map(|id| trained.number("regression", id)).sum();
    let new: f64 = (100..200).map(|id| trained.number("retrained", id)).sum();
    assert_close(&emitted, old, 100.0 * TOLERANCE);
    assert_close(&total(&after, "200", i8::is_positive), old + new, 200.0 * TOLERANCE);
}

#[test]
#[ignore = "run by .ci/run engine"]
fn a_model_that_cannot_run_fails_the_job_before_the_first_row() {
    let trained = trained!();
    fs::write(trained.path("rows.json"), "").unwrap();
    fs::write(trained.path("text.onnx"), "not a model").unwrap();
    fs::create_dir(trained.path("directory.onnx")).unwrap();
    let checksum = format!(", checksum = 'sha256:{}'", "0".repeat(64));
    let check = |model: String, arguments: &str, expected: &str| {
        let script = trained.script(&model, &format!("SELECT PREDICT(m, {arguments}) AS p FROM s"));
        let error = try_rows(&script, 2, None, |_| ()).unwrap_err();
        assert!(error.contains("model `m`: ") && error.contains(expected), "{error}");
    };
    for (returns, file, options, expected) in [
        ("DOUBLE", "absent", "", "list the file in the job's `artifacts`"),
        ("DOUBLE", "directory", "", "expected a regular file"),
        ("DOUBLE", "text", "", "text.onnx is not an ONNX model"),
        ("DOUBLE", "regression", &checksum, "has the checksum sha256:"),
        ("DOUBLE", "one_row", "", "with the shape [None, features]"),
        ("DOUBLE", "encoded", "", "inputs, by name: channel, a"),
        (
            "VARCHAR",
            "forest",
            "",
            "exactly one of the model's outputs: `label` Tensor<i64>",
        ),
        (
            "DOUBLE",
            "forest",
            ", output = 'label'",
            "exactly one of the model's outputs",
        ),
        ("DOUBLE", "forest", "", "has 3 values for each row; select one with"),
        ("DOUBLE", "forest", ", class_index = 3", "must be less than 3"),
    ] {
        check(trained.model("m", returns, file, options), "a, b, c, d", expected);
    }
    let model = trained.model("m", "DOUBLE", "regression", "");
    check(model.replace("b BIGINT,", ""), "a, c, d", "takes 4 features, not 3");
    let with_text = model.replace("b BIGINT", "b VARCHAR");
    check(with_text, "a, channel, c, d", "cannot take the VARCHAR feature `b`");
}

#[test]
#[ignore = "run by .ci/run engine"]
fn a_failed_inference_fails_the_job() {
    let trained = trained!();
    let encoded = trained.model("m", "DOUBLE", "encoded", "");
    let encoded = encoded.replace(FEATURES, "a DOUBLE, channel VARCHAR");
    let zipmap = |options| trained.model("m", "DOUBLE", "forest_zipmap", options);
    for (model, arguments, expected) in [
        (encoded, "a, 'unknown'", "model `m`: inference failed"),
        (
            zipmap(", class_index = 3"),
            "a, b, c, d",
            "class_index must be less than 3",
        ),
        (zipmap(""), "a, b, c, d", "select one with the option `class_index`"),
    ] {
        let script = trained.script(&model, &format!("SELECT id FROM s WHERE PREDICT(m, {arguments}) > 0"));
        let error = try_rows(&script, 1, None, |_| ()).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

/// The library is loaded once for each process, so this test runs itself in new processes.
#[test]
fn a_missing_runtime_fails_the_job_with_a_hint() {
    const EXPECTED: &str = "PROFFER_TEST_EXPECTED_ERROR";
    const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml");
    if let Ok(expected) = env::var(EXPECTED) {
        let script = format!(
            "CREATE SOURCE s (n BIGINT) WITH (connector = 'generator', kind = 'sequence', rows = 1);
             CREATE MODEL m (n BIGINT) RETURNS DOUBLE WITH (path = '{FILE}');
             CREATE SINK o WITH (connector = 'blackhole') AS SELECT PREDICT(m, n) AS p FROM s"
        );
        let error = try_rows(&script, 2, None, |_| ()).unwrap_err();
        return assert!(error.contains(&expected), "{error}");
    }
    for (library, telemetry, expected) in [
        ("/nonexistent/libonnxruntime.so", "1", "set ORT_DYLIB_PATH"),
        (FILE, "1", "set ORT_DYLIB_PATH"),
        ("libm.so.6", "1", "does not export"),
        (FILE, "", "set ORT_DISABLE_TELEMETRY=1"),
    ] {
        let output = Command::new(env::current_exe().unwrap())
            .args(["--exact", "models::a_missing_runtime_fails_the_job_with_a_hint"])
            .envs([
                ("ORT_DYLIB_PATH", library),
                ("ORT_DISABLE_TELEMETRY", telemetry),
                (EXPECTED, expected),
            ])
            .output()
            .unwrap();
        let report = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() && report.contains("1 passed"), "{report}");
    }
}

const DECLARED: &str = "
    CREATE SOURCE s (k BIGINT, x DOUBLE, at TIMESTAMP, WATERMARK FOR at AS at) WITH (connector = 'files', path = '/in');
    CREATE MODEL m (x DOUBLE) RETURNS DOUBLE WITH (path = '/absent.onnx');
    CREATE SINK o WITH (connector = 'blackhole');";

#[test]
fn a_model_is_planned_without_its_file_and_runs_once_for_a_column_of_a_view() {
    let script = format!(
        "{DECLARED} CREATE VIEW v AS SELECT k, PREDICT(m, k) AS p FROM s;
         INSERT INTO o SELECT k, p, p * 2 AS q FROM v WHERE p BETWEEN 0.5 AND 0.9"
    );
    let plan = sql::plan(&script).unwrap();
    assert!(
        plan.explain().contains("project k, PREDICT(m, CAST(k AS DOUBLE))\n"),
        "{}",
        plan.explain()
    );
    assert_eq!(format!("{plan:?}").matches("model `m`").count(), 1, "{plan:?}");
    assert!(plan.graph().is_ok());
    assert_eq!(plan, sql::plan(&script).unwrap());
    assert_ne!(
        plan.nodes[1],
        sql::plan(&script.replace("absent", "other")).unwrap().nodes[1]
    );
}

#[test]
fn a_model_is_refused_wherever_its_result_would_be_computed_again_for_a_retraction() {
    const LATE: &str = "SELECT k, window_end, PREDICT(m, SUM(x)) AS p
        FROM TUMBLE(s, at, INTERVAL '1' MINUTE, lateness => INTERVAL '1' HOUR) GROUP BY k, window_start, window_end";
    for query in [
        "SELECT k, PREDICT(m, SUM(x)) AS p FROM s GROUP BY k",
        "SELECT k FROM s GROUP BY k HAVING PREDICT(m, SUM(x)) > 0",
        "SELECT a.k FROM s AS a LEFT JOIN s AS b ON a.k = b.k AND PREDICT(m, a.x + b.x) > 0",
        &format!("SELECT k, MAX(p) AS p FROM ({LATE}) AS w GROUP BY k"),
    ] {
        let error = refusal(&format!("{DECLARED} INSERT INTO o {query}"));
        assert!(
            error.contains("model `m` cannot be applied to updating rows"),
            "{error}"
        );
    }
    for query in [
        "SELECT k, MAX(PREDICT(m, x)) AS p FROM s GROUP BY k",
        "SELECT PREDICT(m, SUM(x) OVER (PARTITION BY k ORDER BY at)) AS p FROM s",
        &LATE.replace(", lateness => INTERVAL '1' HOUR", ""),
    ] {
        sql::plan(&format!("{DECLARED} INSERT INTO o {query}")).unwrap();
    }
}

#[test]
fn an_invalid_declaration_or_call_is_refused() {
    let model = |rest: &str| format!("CREATE MODEL n (x DOUBLE) RETURNS {rest}");
    for (statement, expected) in [
        (model("DOUBLE WITH (file = 'm')"), "path: expected the path"),
        (model("DOUBLE WITH (path = 'm', gpu = TRUE)"), "gpu: expected one of"),
        (model("DOUBLE WITH (path = 'm', path = 'n')"), "more than once"),
        (
            model("DOUBLE WITH (path = 'm', checksum = 'a')"),
            "64 hexadecimal digits",
        ),
        (
            model("BIGINT WITH (path = 'm', class_index = 1)"),
            "expected RETURNS DOUBLE",
        ),
        (
            model("DATE WITH (path = 'm')"),
            "DOUBLE, BIGINT, VARCHAR or ARRAY<DOUBLE>",
        ),
        (
            model("DOUBLE WITH (path = 'm')").replace("x DOUBLE", ""),
            "at least one feature",
        ),
        (
            model("DOUBLE WITH (path = 'm')").replace("x DOUBLE", "x DATE"),
            "x: expected a feature",
        ),
        (
            model("DOUBLE WITH (path = 'm')").replace(" n ", " M "),
            "declared more than once",
        ),
        (
            "INSERT INTO o SELECT PREDICT(n, x) FROM s".to_owned(),
            "unknown model `n`; available: m",
        ),
        (
            "INSERT INTO o SELECT PREDICT() FROM s".to_owned(),
            "the name of a model first",
        ),
        (
            "INSERT INTO o SELECT PREDICT(m, x, k) FROM s".to_owned(),
            "expected 1, found 2",
        ),
        (
            "INSERT INTO o SELECT PREDICT(m, at) FROM s".to_owned(),
            "expects DOUBLE here, found TIMESTAMP",
        ),
    ] {
        let error = refusal(&format!("{DECLARED} {statement}"));
        assert!(error.contains(expected), "{statement}: {error}");
    }
}

#[test]
fn the_example_alerts_on_the_payments_that_scikit_learn_finds_risky() {
    let trained = trained!();
    let values = [("model", "risk.onnx"), ("payments", "payments.csv"), ("out", "alerts")];
    let values = values.map(|(name, file)| (name.to_owned(), trained.path(file)));
    let script = fs::read_to_string(Path::new(EXAMPLES).join("risk.sql")).unwrap();
    let plan = sql::plan(&sql::substitute(&script, &values.into()).unwrap()).unwrap();
    let graph = move || plan.graph().unwrap();
    Local::new("risk", 2).run(graph, &Handle::default()).unwrap();

    let files = fs::read_dir(trained.path("alerts"))
        .unwrap()
        .map(|file| file.unwrap().path());
    let text: String = files.filter_map(|path| fs::read_to_string(path).ok()).collect();
    let mut alerts = Vec::new();
    for line in text.lines() {
        let alert: Value = serde_json::from_str(line).unwrap();
        let id = alert["id"].as_u64().unwrap() as usize;
        assert_close(&alert["score"].to_string(), trained.number("risk", id), TOLERANCE);
        alerts.push(id);
    }
    alerts.sort_unstable();
    let risky: Vec<usize> = (0..4_000).filter(|id| trained.number("risk", *id) > 0.5).collect();
    assert_eq!(alerts, risky);
    let frauds = alerts
        .iter()
        .filter(|id| trained.expected["is_fraud"][**id] == true)
        .count();
    assert!(
        frauds > 100 && frauds * 10 > alerts.len() * 8,
        "{frauds} of {}",
        alerts.len()
    );
}
