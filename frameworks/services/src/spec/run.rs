//! What an instance runs.

use proffer_proto::Rejection;
use serde::Serialize;

use super::fields::FieldReader;
use super::problems::Problems;
use super::values::{TEXT_BYTES_MAX, text};

/// What an instance runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Run {
    /// A line for `/bin/sh -c`.
    Command(String),
    /// A program and its arguments, the program being the first.
    Argv(Vec<String>),
    /// The command of the image, with these arguments in place of its own where there are any.
    Arguments(Vec<String>),
}

impl Run {
    /// An empty command where there is none, which is noted. An image has one of its own.
    pub(super) fn read(fields: &mut FieldReader, image: Option<&String>) -> Self {
        let missing = !fields.has("command") && !fields.has("argv");
        let command = fields.optional("command", "a line for the shell");
        let argv = fields.optional("argv", "a list of a program and its arguments");
        if let Some(image) = image {
            let arguments: Option<Vec<String>> = fields.optional("arguments", "a list of text");
            if missing {
                return Run::Arguments(arguments.unwrap_or_default());
            }
            if arguments.is_some() {
                let accepted = format!("`arguments` alone, for the command of {image}, or `argv` with all of them");
                fields.reject(Rejection::new("arguments", "is set beside another command", accepted));
            }
        }
        let accepted = "either `command` or `argv`";
        if missing {
            fields.reject(Rejection::new("command", "is missing", accepted));
        }
        match (command, argv) {
            (None, Some(argv)) => Run::Argv(argv),
            (Some(command), Some(_)) => {
                fields.reject(Rejection::new("argv", "is set beside `command`", accepted));
                Run::Command(command)
            }
            (command, None) => Run::Command(command.unwrap_or_default()),
        }
    }

    pub(super) fn validate(&self) -> Problems {
        match self {
            Run::Command(command) => text("command", command, 1, TEXT_BYTES_MAX).into(),
            Run::Argv(argv) => {
                if argv.first().is_none_or(String::is_empty) {
                    let accepted = "a list that begins with a program";
                    return Rejection::new("argv", "names no program", accepted).into();
                }
                let mut problems = Problems::default();
                for (index, argument) in argv.iter().enumerate() {
                    problems.note(text(&format!("argv[{index}]"), argument, 0, TEXT_BYTES_MAX));
                }
                problems
            }
            Run::Arguments(arguments) => {
                let mut problems = Problems::default();
                for (index, argument) in arguments.iter().enumerate() {
                    problems.note(text(&format!("arguments[{index}]"), argument, 0, TEXT_BYTES_MAX));
                }
                problems
            }
        }
    }
}
