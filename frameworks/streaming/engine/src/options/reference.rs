//! Tests of the table of options, one of which generates its page of the manual.

use std::fs;
use std::path::Path;

use super::spec::{Impact, OptionSpec, ValueType};
use super::table::GROUPS;

const INTRODUCTION: &str = "# Options of connectors and formats

A source or sink takes these options in its `WITH` clause. An unknown option is an error.

```sql
CREATE SOURCE orders (id BIGINT, shop VARCHAR)
WITH (connector = 'kafka', brokers = 'kafka-1:9092', topic = 'orders', start = 'latest');
```

- **Secret** options have three forms. `NAME_env` names an environment variable, which `stream run --secret` sets. \
`NAME_file` names a file on the workers. `NAME` takes the value itself, which is then part of the script.
- The column **affects** shows what happens if [an update changes the option](updates.md#changed-options).
- The column **other names** has the names in [Flink](from-others.md#options-and-settings) and Arroyo, which work too.
";

fn code(words: &[&str]) -> String {
    Vec::from_iter(words.iter().map(|word| format!("`{word}`"))).join(", ")
}

fn row(option: &OptionSpec, meaning: &str) -> String {
    let mut name = option.name.to_owned();
    if let ValueType::Family(rest) = option.value_type {
        name.push_str(rest);
    }
    let values = match option.value_type {
        ValueType::Flag => "Boolean".to_owned(),
        ValueType::Integer(min, u64::MAX) => format!("{min} or more"),
        ValueType::Integer(min, max) => format!("{min} to {max}"),
        ValueType::Keyword(words) => code(words),
        ValueType::Secret => "secret".to_owned(),
        ValueType::Text(_) | ValueType::Family(_) => "text".to_owned(),
    };
    let default = match option.script_default.or(option.default) {
        Some("") => "empty".to_owned(),
        default => code(default.as_slice()),
    };
    let impact = match option.impact {
        Impact::Harmless => "nothing".to_owned(),
        impact => format!("{impact:?}").to_lowercase(),
    };
    let spellings = code(option.spellings);
    format!("| `{name}` |{meaning} | {values} | {default} | {impact} | {spellings} |\n")
}

#[test]
fn the_page_is_current() {
    let mut page = INTRODUCTION.to_owned();
    for group in GROUPS {
        page += &format!("\n##{}\n", group.title);
        page += "| option | meaning | values | default | affects | other names |\n|---|---|---|---|---|---|\n";
        for (option, meaning) in group.options.iter().zip(group.meanings) {
            page += &row(option, meaning);
        }
    }
    proffer_skip::manual::assert_is_current("reference/streaming/options.md", "--lib options::reference", &page);
}

#[test]
fn defaults_are_valid_and_spellings_are_unambiguous() {
    for option in GROUPS.iter().flat_map(|group| group.options) {
        for default in option.default.into_iter().chain(option.script_default) {
            assert_eq!(option.parse::<String>(default).as_deref(), Ok(default));
        }
        for spelling in option.spellings {
            assert_eq!(super::native_name(spelling), Some(option.name));
        }
    }
}

#[test]
fn connectors_and_formats_take_only_declared_options() {
    fn check(path: &Path) {
        if path.is_dir() {
            return fs::read_dir(path)
                .unwrap()
                .for_each(|entry| check(&entry.unwrap().path()));
        }
        if path.extension().is_none_or(|extension| extension != "rs") {
            return;
        }
        let text: String = fs::read_to_string(path).unwrap().split_whitespace().collect();
        for method in ["text", "required", "parsed", "flag", "choice", "prefixed"] {
            let call = format!("options.{method}(\"");
            assert!(
                !text.contains(&call),
                "{}: declare the option in options/table.rs",
                path.display()
            );
        }
    }
    for module in ["connect", "encoding", "format"] {
        check(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src").join(module));
    }
}
