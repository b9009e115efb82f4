//! An ONNX model and its runtime as artifacts of a streaming job, and the deployment of a new version.

use std::path::Path;

use anyhow::{Context as _, ensure};
use proffer_tests::streams::seen;
use proffer_tests::{Cluster, require_isolation};
use serde_json::json;
use tokio::process::Command;

use crate::streaming::Jobs;
use crate::until;

/// Writes two regressions, which always predict 1 and 2, and copies ONNX Runtime beside them.
const TRAIN: &str = "
import importlib.util, pathlib, shutil, numpy, skl2onnx, sklearn.linear_model
x = numpy.array([[0], [1]], dtype=numpy.float32)
for version in (1, 2):
    model = sklearn.linear_model.LinearRegression().fit(x, [version, version])
    pathlib.Path(f'v{version}.onnx').write_bytes(skl2onnx.to_onnx(model, x).SerializeToString())
package = pathlib.Path(importlib.util.find_spec('onnxruntime').origin).parent
shutil.copy(next(package.glob('capi/libonnxruntime.so*')), 'libonnxruntime.so')
";

/// Writes the specification of a job that scores a sequence with this version, and numbers the rows in its state.
fn specification(directory: &Path, version: u64) -> anyhow::Result<String> {
    let (model, out) = (format!("v{version}.onnx"), directory.join("out"));
    let sql = format!(
        "CREATE SOURCE source (n BIGINT) WITH (connector = 'generator', kind = 'sequence', rate = 200, splits = 1);
         CREATE MODEL m (n BIGINT) RETURNS DOUBLE WITH (path = '{model}');
         CREATE VIEW scored AS SELECT n, CAST(ROUND(PREDICT(m, n)) AS BIGINT) AS score FROM source;
         CREATE SINK scores WITH (connector = 'files', path = '{0}/scores', format = 'csv') AS SELECT * FROM scored;
         CREATE SINK totals WITH (connector = 'files', path = '{0}/totals', format = 'csv', operation = 'op') AS
         SELECT COUNT(*) AS n, SUM(score) AS total FROM scored GROUP BY n >= 0;",
        out.display()
    );
    let artifacts = [model.as_str(), "libonnxruntime.so"].map(|name| json!({"uri": directory.join(name)}));
    let specification = json!({
        "name": "scores", "sql": sql, "epoch_ms": 200, "artifacts": artifacts,
        "env": {"ORT_DYLIB_PATH": "libonnxruntime.so", "ORT_DISABLE_TELEMETRY": "1"},
    });
    let path = directory.join("scores.yaml");
    std::fs::write(&path, specification.to_string())?;
    Ok(path.display().to_string())
}

/// The committed rows in order, each with its score.
fn scores(directory: &Path) -> anyhow::Result<Vec<(u64, u64)>> {
    let parse = |line: &String| {
        let (number, score) = line.split_once(',').context("a row has two columns")?;
        Ok((number.parse()?, score.parse()?))
    };
    let lines = seen(&directory.join("out/scores"))?;
    let mut rows = lines.iter().map(parse).collect::<anyhow::Result<Vec<_>>>()?;
    rows.sort_unstable();
    Ok(rows)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run streaming"]
async fn an_update_switches_the_model_at_one_row_and_keeps_the_state() -> anyhow::Result<()> {
    require_isolation!();
    let Some(python) = std::env::var_os("PROFFER_PYTHON") else {
        proffer_skip::skip!("PROFFER_PYTHON names no Python with scikit-learn");
        return Ok(());
    };
    let mut cluster = Cluster::builder("streaming-models").start().await?;
    let directory = cluster.local().directory().to_owned();
    let mut train = Command::new(python);
    train.args(["-c", TRAIN]).env("ORT_DISABLE_TELEMETRY", "1");
    let trained = train.current_dir(&directory).output().await?;
    ensure!(trained.status.success(), "{}", String::from_utf8_lossy(&trained.stderr));

    let jobs = Jobs::start(&mut cluster).await?;
    for (version, command, option) in [(1, "run", "--detach"), (2, "update", "--wait=60")] {
        let specification = specification(&directory, version)?;
        jobs.ask(&[command, &specification, option]).await?;
        let is_scored = |rows: Vec<(u64, u64)>| rows.iter().any(|(_, score)| *score == version);
        let has_scored = async || Ok(scores(&directory).is_ok_and(is_scored));
        until(&format!("scores of version {version}"), has_scored).await?;
    }
    jobs.ask(&["drain", "scores", "--wait=60"]).await?;

    let (numbers, scores): (Vec<u64>, Vec<u64>) = scores(&directory)?.into_iter().unzip();
    assert_eq!(numbers, Vec::from_iter(0..numbers.len() as u64));
    assert!(scores.is_sorted(), "{scores:?}");
    let total = format!("{},{},", scores.len(), scores.iter().sum::<u64>());
    let totals = seen(&directory.join("out/totals"))?;
    assert!(totals.iter().any(|line| line.starts_with(&total)), "{total} {totals:?}");
    jobs.stop().await?;
    cluster.stop().await
}
