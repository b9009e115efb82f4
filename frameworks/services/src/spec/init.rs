//! Init steps: commands that run to completion before the main command.

use proffer_proto::Rejection;
use serde::Serialize;
use serde_json::Value;

use super::fields::FieldReader;
use super::problems::Problems;
use super::values::{check_count, check_label};
use super::{Run, ServiceSpec};

/// The maximum number of init steps.
pub const INIT_MAX: usize = 16;

/// A command that runs to completion before the main command, in the same container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct InitStep {
    /// Its name, a unique DNS label.
    pub name: String,
    #[serde(flatten)]
    pub run: Run,
}

impl InitStep {
    pub(super) fn read(value: Value) -> Result<Self, Problems> {
        let mut fields = FieldReader::new(value)?;
        let step = Self {
            name: fields.required("name", "a string"),
            run: Run::read(&mut fields, None),
        };
        fields.finish(step)
    }
}

pub(super) fn validate(steps: &[InitStep]) -> Problems {
    let mut problems = Problems::from(check_count("init", steps.len(), INIT_MAX));
    let mut names = Vec::new();
    for (index, step) in steps.iter().enumerate() {
        let mut step_problems = Problems::default();
        step_problems.push(check_label("name", &step.name));
        step_problems.push(step.run.validate());
        if names.contains(&step.name.as_str()) {
            let problem = format!("repeats {:?}", step.name);
            step_problems.push(Rejection::new("name", problem, "unique names"));
        }
        names.push(&step.name);
        problems.push(step_problems.at(index).within("init"));
    }
    problems
}

/// The shell script that runs the init steps in order, exits at the first failure, and then executes the main command.
/// For each step, its arguments are the step's name, the length of its argv, and the argv. Then follow `-` and the main
/// command.
const SCRIPT: &str = r#"while [ "$1" != - ]; do
    name=$1 words=$2 line=
    shift 2
    while [ "$words" -gt 0 ]; do
        quoted=$(printf '%sx' "$1" | sed "s/'/'\\\\''/g")
        line="$line '${quoted%x}'"
        shift
        words=$((words - 1))
    done
    ( eval "exec $line" )
    code=$?
    if [ "$code" -ne 0 ]; then
        echo "init $name failed with $code" >&2
        exit "$code"
    fi
done
shift
exec "$@""#;

impl ServiceSpec {
    /// The argv that runs the init steps and then the main command. `fill` expands placeholders.
    pub fn words_with_init(&self, fill: impl Fn(&str) -> String) -> Vec<String> {
        let words = |run: &Run| match run {
            Run::Command(line) => vec!["/bin/sh".to_owned(), "-c".to_owned(), fill(line)],
            Run::Argv(argv) | Run::Arguments(argv) => argv.iter().map(|word| fill(word)).collect(),
        };
        let mut all: Vec<String> = ["/bin/sh", "-c", SCRIPT, "init"].map(str::to_owned).into();
        for step in &self.init {
            let step_words = words(&step.run);
            all.push(step.name.clone());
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
    use super::*;

    fn step(name: &str, argv: &[&str]) -> InitStep {
        InitStep {
            name: name.to_owned(),
            run: Run::Argv(argv.iter().map(|word| (*word).to_owned()).collect()),
        }
    }

    fn run(spec: &ServiceSpec) -> (String, String, Option<i32>) {
        let words = spec.words_with_init(str::to_owned);
        let output = std::process::Command::new(&words[0])
            .args(&words[1..])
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
