//! Init steps: commands that run to completion before the main command.

use std::collections::BTreeSet;

use proffer_proto::Rejection;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::fields::FieldReader;
use super::problems::Problems;
use super::values::{check_count, check_label, check_unique};
use super::{Mode, Run, ServiceSpec};

/// The maximum number of init steps.
pub const INIT_MAX: usize = 16;

/// A command that runs to completion before the main command, in the same container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct InitStep {
    /// Its name, a unique DNS label.
    pub name: String,
    #[serde(flatten)]
    pub run: Run,
    /// By default the step runs at every start.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub once: Option<Once>,
}

/// The scope in which an init step runs only once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Once {
    /// The persistent volumes of an instance.
    Volume,
}

impl InitStep {
    pub(super) fn read(value: Value) -> Result<Self, Problems> {
        let mut fields = FieldReader::new(value)?;
        let step = Self {
            name: fields.required("name", "a string"),
            run: Run::read(&mut fields, None),
            once: fields.optional("once", "volume"),
        };
        fields.finish(step)
    }
}

/// The shell script that runs the init steps in order, exits at the first failure, and then executes the main command.
///
/// Its arguments are `VOLUME... - STEP... - MAIN_COMMAND...`. Each step is its name, `always` or `once`, the length of
/// its argv, and the argv. A relative volume path is resolved against the sandbox, which is not the working directory
/// of every image.
///
/// A step that runs once is skipped if a volume has the step's marker file. Markers are written only after the step's
/// data is on disk, so that a power cut cannot leave a marker without the data. Before that, the script creates no file
/// in the volume, because programs such as `initdb` require an empty directory. `sync -f` flushes one file system, but
/// is not in POSIX.
const SCRIPT: &str = r#"quote() {
    quoted=$(printf '%sx' "$1" | sed "s/'/'\\\\''/g")
    quoted="'${quoted%x}'"
}
is_done() {
    eval "set -- $volumes"
    for volume; do [ -e "$volume/.proffer-init-$name" ] && return 0; done
    return 1
}
flush() {
    for volume; do sync -f "$volume" 2>/dev/null || sync || return; done
}
mark_done() {
    eval "set -- $volumes"
    flush "$@" || return
    for volume; do true > "$volume/.proffer-init-$name" || return; done
    flush "$@"
}
volumes=
while [ "$1" != - ]; do
    case $1 in
        /*) quote "$1" ;;
        *) quote "$MESOS_SANDBOX/$1" ;;
    esac
    volumes="$volumes $quoted"
    shift
done
shift
while [ "$1" != - ]; do
    name=$1 when=$2 words=$3 line=
    shift 3
    while [ "$words" -gt 0 ]; do
        quote "$1"
        line="$line $quoted"
        shift
        words=$((words - 1))
    done
    [ "$when" = once ] && is_done && continue
    ( eval "exec $line" )
    code=$?
    if [ "$code" -ne 0 ]; then
        echo "init $name failed with $code" >&2
        exit "$code"
    fi
    if [ "$when" = once ] && ! mark_done; then
        echo "init $name succeeded, but could not be recorded in its volume" >&2
        exit 1
    fi
done
shift
exec "$@""#;

impl ServiceSpec {
    pub(super) fn validate_init(&self) -> Problems {
        let mut problems = Problems::from(check_count("init", self.init.len(), INIT_MAX));
        let mut names = BTreeSet::new();
        problems.push_each("init", &self.init, |step| {
            let mut step_problems = Problems::from(check_label("name", &step.name));
            step_problems.push(step.run.validate());
            step_problems.push(check_unique(&mut names, "name", &step.name, "unique names"));
            if step.once.is_some() && self.marker_directories().next().is_none() {
                let accepted = "`once: volume` together with a writable persistent volume";
                step_problems.push(Rejection::new("once", "has no volume to apply to", accepted));
            }
            step_problems
        });
        problems
    }

    /// The paths of the volumes that record finished steps.
    fn marker_directories(&self) -> impl Iterator<Item = &str> {
        let writable = self.volumes.iter().filter(|volume| volume.mode == Mode::Rw);
        let persistent = writable.filter(|volume| volume.persistent_mib().is_some());
        persistent.map(|volume| volume.path.as_str())
    }

    /// The argv that runs the init steps and then the main command. `fill` expands placeholders.
    pub fn words_with_init(&self, fill: impl Fn(&str) -> String) -> Vec<String> {
        let words = |run: &Run| match run {
            Run::Command(line) => vec!["/bin/sh".to_owned(), "-c".to_owned(), fill(line)],
            Run::Argv(argv) | Run::Arguments(argv) => argv.iter().map(|word| fill(word)).collect(),
        };
        let mut all: Vec<String> = ["/bin/sh", "-c", SCRIPT, "init"].map(str::to_owned).into();
        all.extend(self.marker_directories().map(|path| match path {
            "-" => "./-".to_owned(),
            path => path.to_owned(),
        }));
        all.push("-".to_owned());
        for step in &self.init {
            let step_words = words(&step.run);
            all.push(step.name.clone());
            all.push(if step.once.is_some() { "once" } else { "always" }.to_owned());
            all.push(step_words.len().to_string());
            all.extend(step_words);
        }
        all.push("-".to_owned());
        all.extend(words(&self.run));
        all
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::*;

    fn step(name: &str, argv: &[&str]) -> InitStep {
        InitStep {
            name: name.to_owned(),
            run: Run::Argv(argv.iter().map(|word| (*word).to_owned()).collect()),
            once: None,
        }
    }

    fn run(spec: &ServiceSpec) -> (String, String, Option<i32>) {
        run_in(spec, Path::new("."))
    }

    fn run_in(spec: &ServiceSpec, sandbox: &Path) -> (String, String, Option<i32>) {
        let words = spec.words_with_init(str::to_owned);
        let output = std::process::Command::new(&words[0])
            .args(&words[1..])
            .env("MESOS_SANDBOX", sandbox)
            .output()
            .unwrap();
        let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
        (text(output.stdout), text(output.stderr), output.status.code())
    }

    #[test]
    fn init_steps_run_in_order_with_literal_arguments_before_the_command() {
        let mut spec = ServiceSpec::command("web", "echo \"main '$0' $HOME\"");
        let odd = "it's \"odd\" $HOME `ls` \\ \n*\n";
        spec.init = vec![
            step("first", &["printf", "%s|", odd, ""]),
            step("a-second", &["echo", "-", "2"]),
        ];
        let volume_set = std::env::var("HOME").unwrap_or_default();
        let expected = format!("{odd}||- 2\nmain '/bin/sh' {volume_set}\n");
        assert_eq!(run(&spec), (expected, String::new(), Some(0)));
    }

    #[test]
    fn a_step_runs_until_it_has_succeeded_once_on_a_volume() {
        let spec = ServiceSpec::from_yaml(
            r#"
id: db
command: echo main
volumes: [{persistent: {size: 1}, path: "-it's data"}]
init:
  - {name: format, once: volume, command: 'cd $MESOS_SANDBOX; echo "format [$(ls -A ./-it*)]"; test ! -e crash || kill -9 $PPID'}
  - {name: seed, once: volume, command: 'echo seed; test ! -e $MESOS_SANDBOX/fail'}
  - {name: check, command: echo check}
"#,
        )
        .unwrap();
        let sandbox = tempfile::tempdir().unwrap();
        let (sandbox, volume) = (sandbox.path(), sandbox.path().join("-it's data"));
        fs::create_dir(&volume).unwrap();
        fs::write(sandbox.join("crash"), "").unwrap();
        assert_eq!(run_in(&spec, sandbox), ("format []\n".to_owned(), String::new(), None));
        fs::rename(sandbox.join("crash"), sandbox.join("fail")).unwrap();
        assert_eq!(run_in(&spec, sandbox).0, "format []\nseed\n");
        fs::remove_file(sandbox.join("fail")).unwrap();
        assert_eq!(run_in(&spec, sandbox).0, "seed\ncheck\nmain\n");
        assert_eq!(run_in(&spec, sandbox).0, "check\nmain\n");

        fs::remove_dir_all(&volume).unwrap();
        let (_, error, code) = run_in(&spec, sandbox);
        assert!(error.ends_with("could not be recorded in its volume\n"), "{error}");
        assert_eq!(code, Some(1));
        fs::create_dir(&volume).unwrap();
        assert_eq!(run_in(&spec, sandbox).0, "format []\nseed\ncheck\nmain\n");
    }

    #[test]
    fn a_failed_step_is_named_and_stops_the_task() {
        let mut spec = ServiceSpec::command("web", "echo main");
        spec.init = vec![
            step("good", &["true"]),
            step("bad", &["sh", "-c", "exit 7"]),
            step("never", &["echo", "x"]),
        ];
        assert_eq!(
            run(&spec),
            (String::new(), "init bad failed with 7\n".to_owned(), Some(7))
        );
    }
}
