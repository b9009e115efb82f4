//! The file format of a transcript: commands, each with its recorded output and exit code.

use std::fmt;

use anyhow::{Context as _, bail, ensure};
use serde_json::Value;

use super::comparison::{Check, Output};

pub(super) struct Step {
    pub(super) caller: String,
    pub(super) check: Check,
    pub(super) command: String,
    pub(super) output: Option<Output>,
}

pub(super) fn parse(text: &str) -> anyhow::Result<Vec<Step>> {
    let mut steps: Vec<Step> = Vec::new();
    let mut stdout = String::new();
    for line in text.lines().filter(|line| !line.is_empty()) {
        if let Some(printed) = line.strip_prefix('|') {
            stdout.extend([printed, "\n"]);
        } else if let Some(code) = line.strip_prefix("exit ") {
            steps.last_mut().context("an exit code without a command")?.output = Some(Output {
                code: code.parse()?,
                stdout: std::mem::take(&mut stdout),
            });
        } else if let [caller, check, "$", command] = line.splitn(4, ' ').collect::<Vec<_>>()[..] {
            steps.push(Step {
                caller: caller.to_owned(),
                check: serde_json::from_value(check.into())?,
                command: command.to_owned(),
                output: None,
            });
        } else {
            bail!("expected `CALLER CHECK $ COMMAND`: {line}");
        }
    }
    ensure!(!steps.is_empty(), "the transcript has no command");
    Ok(steps)
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let check = format!("{:?}", self.check).to_lowercase();
        writeln!(f, "{} {check} $ {}", self.caller, self.command)?;
        let Some(output) = &self.output else { return Ok(()) };
        match (self.check, serde_json::from_str::<Value>(&output.stdout)) {
            // The output may be a token.
            (Check::Exit, _) => {}
            (Check::Json, Ok(document)) => writeln!(f, "|{document}")?,
            _ => output.stdout.lines().try_for_each(|line| writeln!(f, "|{line}"))?,
        }
        writeln!(f, "exit {}\n", output.code)
    }
}
