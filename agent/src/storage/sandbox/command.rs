//! The command line of a sandbox's task, for the web UI.
//!
//! It is an extended attribute of the sandbox directory, so it lasts as long as the task's output. Tasks cannot change
//! the `trusted` namespace of xattr(7).

use std::path::Path;

use proffer_proto::lifecycle::COMMAND_LINE_VARIABLE;
use proffer_proto::v1;
use rustix::fs::XattrFlags;

use super::files;
use crate::storage::checkpoint::layout::Layout;

const ATTRIBUTE: &str = "trusted.proffer.command";
/// Longer lines are truncated. On ext4, all attributes of a file must fit into one block.
const BYTES_MAX: usize = 3_000;

/// Records a task's command. A failure is ignored, because the task can run without the record.
pub(crate) fn record(sandbox: &Path, task: &v1::TaskInfo) {
    let Some(command) = &task.command else { return };
    let mut variables = command
        .environment
        .iter()
        .flat_map(|environment| &environment.variables);
    let substitute = variables.find(|variable| variable.name == COMMAND_LINE_VARIABLE);
    let mut line = substitute.map_or_else(|| command_line(command), |variable| variable.value().to_owned());
    if line.len() > BYTES_MAX {
        line.truncate(line.floor_char_boundary(BYTES_MAX - '…'.len_utf8()));
        line.push('…');
    }
    if let Err(error) = rustix::fs::lsetxattr(sandbox, ATTRIBUTE, line.as_bytes(), XattrFlags::empty()) {
        tracing::debug!(%error, "failed to record the command of a task");
    }
}

/// Formats a command as a shell line.
fn command_line(command: &v1::CommandInfo) -> String {
    let is_plain = |character: char| character.is_ascii_alphanumeric() || "-_./:@=,+%".contains(character);
    let quote = |word: &String| match !word.is_empty() && word.chars().all(is_plain) {
        true => word.clone(),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    };
    let (program, arguments) = match &command.value {
        Some(line) if command.shell() => return line.clone(),
        // The first argument is the program's own name.
        Some(program) => (quote(program), command.arguments.get(1..).unwrap_or_default()),
        None => ("(the image's entry point)".to_owned(), &command.arguments[..]),
    };
    let words = std::iter::once(program).chain(arguments.iter().map(quote));
    words.collect::<Vec<_>>().join(" ")
}

/// Returns the recorded command of the sandbox that contains a virtual path.
pub(crate) fn read(layout: &Layout, path: &str) -> Result<Option<String>, files::Error> {
    let (sandbox, _) = files::resolve(layout, path)?;
    let mut line = [0; BYTES_MAX];
    let length = rustix::fs::lgetxattr(&sandbox, ATTRIBUTE, &mut line[..]).ok();
    Ok(length.map(|length| String::from_utf8_lossy(&line[..length]).into_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_are_quoted_for_a_shell() {
        let line = |shell, value: Option<&str>, arguments: &[&str]| {
            command_line(&v1::CommandInfo {
                shell: Some(shell),
                value: value.map(str::to_owned),
                arguments: arguments.iter().map(|&word| word.to_owned()).collect(),
                ..v1::CommandInfo::default()
            })
        };
        assert_eq!(line(true, Some("echo 'a' | wc"), &[]), "echo 'a' | wc");
        assert_eq!(
            line(false, Some("/bin/ls"), &["ls", "-l", "it's", ""]),
            r"/bin/ls -l 'it'\''s' ''"
        );
        assert_eq!(line(false, None, &["--port=80"]), "(the image's entry point) --port=80");
    }
}
