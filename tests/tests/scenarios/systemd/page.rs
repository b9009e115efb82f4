//! The shell blocks of a documentation page, run as written.
//!
//! The first line of a block names its hosts: `# On n1 and n2`, perhaps followed by `; repeat until it succeeds`.

use anyhow::{Context as _, ensure};
use proffer_tests::system::Systems;

const REPEAT: &str = "; repeat until it succeeds";
/// Exported variables and the umask last from one block to the next, as in a terminal.
const SESSION: &str = "touch /run/session; . /run/session; trap '{ export -p; umask -p; } > /run/session' EXIT";

/// Hosts that run scripts as root.
pub(crate) trait Shell {
    /// Runs a script that must succeed, and returns its standard output.
    fn run(&self, host: &str, script: &str) -> anyhow::Result<String>;
    /// Repeats a script until it succeeds.
    fn until(&self, host: &str, script: &str) -> anyhow::Result<String>;
}

impl Shell for Systems {
    fn run(&self, host: &str, script: &str) -> anyhow::Result<String> {
        Systems::run(self, host, script)
    }

    fn until(&self, host: &str, script: &str) -> anyhow::Result<String> {
        Systems::until(self, host, script)
    }
}

/// A shell block and its enclosing headings.
struct Block {
    headings: Vec<String>,
    script: String,
    has_run: bool,
}

pub(crate) struct Page<'a> {
    shell: &'a dyn Shell,
    blocks: Vec<Block>,
}

impl<'a> Page<'a> {
    pub(crate) fn parse(shell: &'a dyn Shell, text: &str) -> Self {
        let (mut blocks, mut headings) = (Vec::new(), Vec::new());
        let mut lines = text.lines();
        while let Some(line) = lines.next() {
            if line.starts_with("```") {
                let script: Vec<_> = lines.by_ref().take_while(|line| *line != "```").collect();
                blocks.push(Block {
                    headings: headings.clone(),
                    script: script.join("\n"),
                    has_run: false,
                });
            } else if line.starts_with('#')
                && let Some((level, heading)) = line.split_once(' ')
            {
                headings.truncate(level.len() - 1);
                headings.push(heading.to_owned());
            }
        }
        Page { shell, blocks }
    }

    /// Runs the blocks below the heading that begins with `section`.
    pub(crate) fn run(&mut self, section: &str) -> anyhow::Result<()> {
        let is_below = |block: &&mut Block| block.headings.iter().any(|heading| heading.starts_with(section));
        let blocks: Vec<_> = self.blocks.iter_mut().filter(is_below).collect();
        ensure!(!blocks.is_empty(), "no block is below `{section}`");
        for block in blocks {
            let first = block.script.lines().next().unwrap_or_default();
            let place = first.strip_prefix("# On ");
            let place = place.with_context(|| format!("this block names no host: {first}"))?;
            let script = format!("{SESSION}\n{}", block.script);
            for host in place.trim_end_matches(REPEAT).replace(" and ", ", ").split(", ") {
                match place.ends_with(REPEAT) {
                    true => self.shell.until(host, &script)?,
                    false => self.shell.run(host, &script)?,
                };
            }
            block.has_run = true;
        }
        Ok(())
    }

    /// Fails if a section has a block that no step of the test has run. The example below the title is no procedure.
    pub(super) fn finish(self) -> anyhow::Result<()> {
        let left = self
            .blocks
            .iter()
            .filter(|block| !block.has_run && block.headings.len() > 1);
        let left: Vec<_> = left.map(|block| &block.script).collect();
        ensure!(left.is_empty(), "these blocks have not run: {left:#?}");
        Ok(())
    }
}
