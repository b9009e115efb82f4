//! A runner of SQL scripts in a local Flink. It needs a JDK, and `FLINK_LIB` must name the directory of Flink's jars.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

const PROGRAM: &str = include_str!("flink/Scripts.java");

/// An installed Flink.
#[derive(Debug)]
pub(crate) struct Flink {
    jars: PathBuf,
}

/// The result of one script.
#[derive(Debug)]
pub(crate) struct Run {
    /// The rows of its SELECT statements, with spaces between the values. A row that is not an insertion starts with
    /// `-U`, `+U` or `-D`.
    #[allow(dead_code, reason = "only the tests read them")]
    pub(crate) rows: Vec<String>,
    /// The CPU time of the whole process while the script ran.
    pub(crate) processor_seconds: f64,
}

impl Flink {
    /// Returns the reason if Flink is unavailable.
    pub(crate) fn find() -> Result<Flink, String> {
        let jars = std::env::var_os("FLINK_LIB").ok_or("FLINK_LIB names no directory with Flink's jars")?;
        Ok(Flink { jars: jars.into() })
    }

    /// Runs scripts one after the other in one JVM, so an earlier script can warm it up for a later one. Each statement
    /// ends with a semicolon at the end of a line. `SET 'key' = 'value'` overrides the defaults of `Scripts.java`.
    ///
    /// # Panics
    /// Panics with Flink's error if a script fails.
    pub(crate) fn run(&self, scripts: &[String], extra_jars: &[PathBuf]) -> Vec<Run> {
        let directory = tempfile::tempdir().unwrap();
        let program = directory.path().join("Scripts.java");
        fs::write(&program, PROGRAM).unwrap();
        let class_path = [directory.path().to_owned(), self.jars.join("*")];
        let class_path = std::env::join_paths(class_path.iter().chain(extra_jars)).unwrap();
        execute(
            Command::new("javac")
                .args(["-proc:none", "-cp"])
                .arg(&class_path)
                .arg(program),
        );

        let paths = (0..scripts.len()).map(|index| directory.path().join(index.to_string()));
        let paths: Vec<PathBuf> = paths.collect();
        for (path, script) in paths.iter().zip(scripts) {
            fs::write(path, script).unwrap();
        }
        let mut java = Command::new("java");
        java.args(["-Xmx4g", "--add-opens=java.base/java.util=ALL-UNNAMED", "-cp"]);
        java.arg(class_path);
        java.arg(format!("-Djava.io.tmpdir={}", directory.path().display()));
        execute(
            java.arg("Scripts")
                .arg(directory.path().join("checkpoints"))
                .args(&paths),
        );

        let result = |path: &PathBuf| {
            let read = |extension| fs::read_to_string(path.with_extension(extension)).unwrap();
            Run {
                rows: read("rows").lines().map(str::to_owned).collect(),
                processor_seconds: read("seconds").parse().unwrap(),
            }
        };
        paths.iter().map(result).collect()
    }
}

fn execute(command: &mut Command) {
    let program = command.get_program().display().to_string();
    let output = command
        .output()
        .unwrap_or_else(|error| panic!("failed to run {program}: {error}"));
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.success(),
        "{program} failed with {}: {errors}",
        output.status
    );
}
