//! JVMs with Kafka's jars and the classes of `java/`.

use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

const SOURCES: [(&str, &str); 3] = [
    ("Broker.java", include_str!("../java/Broker.java")),
    ("Clients.java", include_str!("../java/Clients.java")),
    ("Launcher.java", include_str!("../java/Launcher.java")),
];

/// JVM flags for short runs on a small machine.
const FLAGS: [&str; 6] = [
    "-XX:TieredStopAtLevel=1",
    "-XX:+UseSerialGC",
    "-XX:-UsePerfData",
    "-Xmx512m",
    "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
    "-Dorg.slf4j.simpleLogger.showDateTime=true",
];

#[derive(Debug, Clone)]
pub(crate) struct Java {
    pub(crate) jars: PathBuf,
    classes: PathBuf,
    /// The class path after `classes`.
    libs: String,
}

/// A JVM. It is killed when this is dropped, and halts when the test's process dies.
#[derive(Debug)]
pub struct Process {
    pub(crate) child: Child,
    log: PathBuf,
}

impl Java {
    /// Returns `None`, and reports a skipped test, if the jars are missing.
    pub(crate) fn find(subdirectory: &str) -> Option<Java> {
        let Some(jars) = std::env::var_os("PROFFER_KAFKA").map(PathBuf::from) else {
            proffer_skip::skip!("PROFFER_KAFKA names no directory from tests/kafka/fetch-jars");
            return None;
        };
        let jars = jars.join(subdirectory);
        assert!(jars.exists(), "run tests/kafka/fetch-jars again");
        let libs = format!("{}/*", jars.join("libs").display());
        let classes = compile(&jars, &libs);
        Some(Java { jars, classes, libs })
    }

    /// Runs a main class that does not read its input.
    pub(crate) fn spawn(&self, main_class: &str, args: &[&str], log: &Path) -> Process {
        self.spawn_with_output(&[&["Launcher", main_class], args].concat(), append(log).into(), log)
    }

    /// Runs a main class of the jars in `directory`, without Kafka's.
    pub(crate) fn spawn_application(
        &self,
        directory: &Path,
        flags: &[String],
        main_class: &str,
        log: &Path,
    ) -> Process {
        let java = Java {
            libs: format!("{}/*", directory.display()),
            ..self.clone()
        };
        let args: Vec<_> = flags
            .iter()
            .map(String::as_str)
            .chain(["Launcher", main_class])
            .collect();
        java.spawn_with_output(&args, append(log).into(), log)
    }

    pub(crate) fn spawn_with_output(&self, args: &[&str], output: Stdio, log: &Path) -> Process {
        let mut command = Command::new("java");
        let class_path = format!("{}:{}", self.classes.display(), self.libs);
        command.args(FLAGS).args(["-cp", &class_path]).args(args);
        command.stdin(Stdio::piped()).stdout(output).stderr(append(log));
        Process {
            child: command.spawn().expect("java is installed"),
            log: log.to_owned(),
        }
    }
}

impl Process {
    /// Panics with the log if the JVM has exited.
    pub fn assert_running(&mut self) {
        if let Some(status) = self.child.try_wait().unwrap() {
            let log = fs::read_to_string(&self.log).unwrap_or_default();
            panic!("the JVM of {} has exited ({status}):\n{log}", self.log.display());
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn append(log: &Path) -> File {
    File::options().create(true).append(true).open(log).unwrap()
}

/// Returns the directory of the classes. They are cached beside the jars, by the hash of their sources.
fn compile(jars: &Path, libs: &str) -> PathBuf {
    let mut hasher = DefaultHasher::new();
    SOURCES.hash(&mut hasher);
    let classes = jars.join(format!("classes-{:016x}", hasher.finish()));
    let lock = File::create(jars.join("classes.lock")).expect("PROFFER_KAFKA names a writable directory");
    lock.lock().unwrap();
    if !classes.exists() {
        let scratch = tempfile::tempdir_in(jars).unwrap();
        let mut javac = Command::new("javac");
        javac
            .current_dir(&scratch)
            .args(["-J-XX:TieredStopAtLevel=1", "-proc:none"]);
        // Kafka's jars name optional jars and annotations that are not fetched.
        javac.args(["-Xlint:all,-path,-classfile", "-Werror", "-cp", libs, "-d", "classes"]);
        for (name, text) in SOURCES {
            fs::write(scratch.path().join(name), text).unwrap();
            javac.arg(name);
        }
        assert!(javac.status().expect("javac is installed").success());
        fs::rename(scratch.path().join("classes"), &classes).unwrap();
    }
    classes
}
