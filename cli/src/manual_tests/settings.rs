//! The page of all settings.

use clap::Arg;

use super::{assert_is_current, header, row};
use crate::command_line::program;
use crate::multicall::PROGRAMS;

const INTRODUCTION: &str = "# Settings

This page lists every setting of masters, agents and schedulers. For example, the setting `gc-delay` is this flag:

```sh
proffer agent --master n1:5050 --gc-delay 2d
```

[Configuration](cluster/configuration.md) explains flags, variables and files, and the forms of values.
";

/// The name of each program, its heading, and the pages that explain its settings.
const SECTIONS: [(&str, &str, &str); 5] = [
    (
        "master",
        "Master",
        "[masters](cluster/masters.md), [certificates](cluster/certificates.md) and [allocation](teams/allocation.md)",
    ),
    (
        "agent",
        "Agent",
        "[agents](cluster/agents.md) and [tasks](tasks/README.md)",
    ),
    (
        "services",
        "Scheduler of services",
        "[the scheduler](services/scheduler.md)",
    ),
    ("jobs", "Scheduler of batch jobs", "[the scheduler](jobs/scheduler.md)"),
    (
        "streaming",
        "Scheduler of streaming jobs",
        "[streaming jobs in production](streaming/operations.md)",
    ),
];

/// Returns the conventional environment variable of a flag.
fn usual_variable(program: &str, flag: &str) -> String {
    format!("PROFFER_{program}_{flag}").replace('-', "_").to_uppercase()
}

fn setting(program: &str, flag: &Arg) -> String {
    let name = flag.get_long().expect("settings have names");
    let value = flag.get_value_names().and_then(|names| names.first());
    let value = value.expect("settings have named values");
    let is_switch = *value == "BOOL";
    let value = if is_switch { "" } else { value };
    let defaults = flag.get_default_values().iter().map(|value| value.to_string_lossy());
    let default = defaults.collect::<Vec<_>>().join(",");
    let default = Some(default)
        .filter(|text| !text.is_empty())
        .map(|text| format!("`{text}`"));
    let help = flag
        .get_long_help()
        .or_else(|| flag.get_help())
        .expect("settings are explained");
    let help = help.to_string();
    let paragraphs = help.split("\n\n").map(|text| text.replace('\n', " "));
    let mut sentences: Vec<String> = paragraphs.map(|text| text.trim_end_matches('.').to_owned()).collect();
    let accepted = flag.get_possible_values();
    if !accepted.is_empty() && !is_switch {
        let names: Vec<String> = accepted.iter().map(|value| format!("`{}`", value.get_name())).collect();
        sentences.push(format!("Values: {}", names.join(", ")));
    }
    let variable = flag
        .get_env()
        .and_then(|name| name.to_str())
        .expect("settings have variables");
    if variable != usual_variable(program, name) {
        sentences.push(format!("Variable: `{variable}`"));
    }
    let aliases = flag.get_visible_aliases().unwrap_or_default();
    sentences.extend(aliases.iter().map(|alias| format!("Other name: `{alias}`")));
    let spelling = format!("`{}`", format!("{name} {value}").trim_end());
    row(&[&spelling, &default.unwrap_or_default(), &sentences.join(". ")])
}

#[test]
fn the_settings_are_current() {
    assert_eq!(SECTIONS.len(), PROGRAMS.len());
    let mut page = INTRODUCTION.to_owned();
    for (name, heading, links) in SECTIONS {
        let variable = usual_variable(name, "some-setting");
        page += &format!("\n## {heading}\nThe variable of `some-setting` is `{variable}`. See {links}.\n");
        page += &header(&["setting", "default", "meaning"]);
        page.extend(proffer_settings::settings(&program(name)).map(|flag| setting(name, flag)));
    }
    assert_is_current("reference/settings.md", &page);
}
