//! The `command`, `argv` and `arguments` fields.

use proffer_proto::Rejection;
use serde::Serialize;

use crate::fields::FieldReader;
use crate::problems::Problems;
use crate::values::{TEXT_BYTES_MAX, check_text};

/// The command of a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Run {
    /// A line for `/bin/sh -c`.
    Command(String),
    /// A program followed by its arguments.
    Argv(Vec<String>),
    /// The image's entry point, with these arguments. If there are none, the image's own arguments apply.
    Arguments(Vec<String>),
}

impl Run {
    /// Parses the command fields. If there is neither a command nor an image, records the problem and returns an empty
    /// command.
    pub fn read(fields: &mut FieldReader, image: Option<&String>) -> Self {
        let missing = !fields.has("command") && !fields.has("argv");
        let command = fields.optional("command", "a shell command");
        let argv = fields.optional("argv", "a list of a program and its arguments");
        if let Some(image) = image {
            let arguments: Option<Vec<String>> = fields.optional("arguments", "a list of strings");
            if missing {
                return Run::Arguments(arguments.unwrap_or_default());
            }
            if arguments.is_some() {
                let accepted = format!("only `arguments`, for the entry point of {image}, or a complete `argv`");
                fields.reject(Rejection::new(
                    "arguments",
                    "cannot be combined with another command",
                    accepted,
                ));
            }
        }
        let accepted = "either `command` or `argv`";
        if missing {
            fields.reject(Rejection::new("command", "is missing", accepted));
        }
        match (command, argv) {
            (None, Some(argv)) => Run::Argv(argv),
            (Some(command), Some(_)) => {
                fields.reject(Rejection::new("argv", "cannot be combined with `command`", accepted));
                Run::Command(command)
            }
            (command, None) => Run::Command(command.unwrap_or_default()),
        }
    }

    pub fn validate(&self) -> Problems {
        let (field, words) = match self {
            Run::Command(command) => return check_text("command", command, 1, TEXT_BYTES_MAX).into(),
            Run::Argv(argv) if argv.first().is_none_or(String::is_empty) => {
                return Rejection::new("argv", "has no program", "a list that begins with a program").into();
            }
            Run::Argv(argv) => ("argv", argv),
            Run::Arguments(arguments) => ("arguments", arguments),
        };
        let mut problems = Problems::default();
        for (index, word) in words.iter().enumerate() {
            problems.push(check_text(&format!("{field}[{index}]"), word, 0, TEXT_BYTES_MAX));
        }
        problems
    }
}
