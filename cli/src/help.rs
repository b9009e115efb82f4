//! The top-level help, with commands in the groups of `docs/reference/commands.md`.

use clap::Command;

use crate::output::terminal;

const GROUPS: [(&str, &str); 6] = [
    ("Log in", "login logout whoami context"),
    ("Run workloads", "run service package job stream pool"),
    (
        "Inspect a cluster",
        "status open top events agents frameworks tasks offers roles why revocable",
    ),
    ("Debug tasks", "logs exec attach stats kill"),
    (
        "Manage a cluster",
        "maintenance masters quota weights reserve unreserve volumes state secret access",
    ),
    (
        "Start programs",
        "init join dev demo master agent services jobs streaming config completions",
    ),
];

/// Replaces clap's single list of subcommands.
pub(crate) fn grouped(command: Command) -> Command {
    let (header, literal) = (command.get_styles().get_header(), command.get_styles().get_literal());
    let width = terminal::width();
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (title, names) in GROUPS {
        template += &format!("\n{header}{title}:{header:#}\n");
        for name in names.split(' ') {
            // A command does not exist if its cargo feature is off.
            let Some(about) = command.find_subcommand(name).and_then(Command::get_about) else {
                continue;
            };
            let indent = " ".repeat(15);
            let lines = terminal::wrap(
                &about.to_string(),
                width.map_or(usize::MAX, |width| width - indent.len()),
            );
            template += &format!(
                "  {literal}{name:<11}{literal:#}  {}\n",
                lines.join(&format!("\n{indent}"))
            );
        }
    }
    template += &format!("\n{header}Options:{header:#}\n{{options}}\n\n`proffer help COMMAND` explains a command.");
    command.help_template(template)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_groups_match_the_docs() {
        let page = include_str!("../../docs/reference/commands.md");
        let mut command = crate::command_line::command();
        let mut grouped = Vec::new();
        for (title, names) in GROUPS {
            let section = page.split("\n## ").find(|section| section.starts_with(title));
            let section = section.unwrap_or_else(|| panic!("no section `{title}`"));
            for name in names.split(' ') {
                let is_named = section.contains(&format!("`{name}`")) || section.contains(&format!("`{name} "));
                assert!(is_named, "`{name}` is not under `{title}`");
                grouped.push(name);
            }
        }
        let visible = command.get_subcommands().filter(|command| !command.is_hide_set());
        let mut visible: Vec<&str> = visible.map(Command::get_name).collect();
        visible.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, visible);
        let help = command.render_help().to_string();
        assert!(help.contains("\nDebug tasks:\n  logs         Print"), "{help}");
    }
}
