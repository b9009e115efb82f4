//! Detection of web server logs: access logs and Apache error logs.

use regex::Regex;

use super::{Declaration, InferredColumn};

/// A log format: the regex for a line, its fields, and its timestamp.
struct LogFormat {
    line: &'static str,
    /// The name, type and regex of each field.
    fields: &'static [(&'static str, &'static str, &'static str)],
    /// The regex that extracts the timestamp, and its `TO_TIMESTAMP` pattern.
    time: (&'static str, &'static str),
}

const LOGS: [LogFormat; 2] = [
    LogFormat {
        line: r#"^\S+ \S+ \S+ \[\d\d/[A-Z][a-z]{2}/\d{4}:\d\d:\d\d:\d\d [-+]\d{4}\] ""#,
        fields: &[
            ("client", "VARCHAR", r"^(\S+)"),
            ("method", "VARCHAR", r#""([A-Z]+) "#),
            ("path", "VARCHAR", r#""[A-Z]+ ([^ "]+)"#),
            ("status", "INT", r#"" ([0-9]{3}) "#),
            ("bytes", "BIGINT", r#"" [0-9]{3} ([0-9]+)"#),
            ("agent", "VARCHAR", r#""([^"]*)"$"#),
        ],
        time: (r"\[([^\]]+)\]", "dd/MMM/yyyy:HH:mm:ss Z"),
    },
    LogFormat {
        line: r"^\[[A-Z][a-z]{2} [A-Z][a-z]{2} \d\d \d\d:\d\d:\d\d(\.\d+)? \d{4}\] \[",
        fields: &[
            ("level", "VARCHAR", r"^\[[^\]]+\] \[(?:[^:\]]*:)?([^\]]+)\]"),
            ("message", "VARCHAR", r"^(?:\[[^\]]+\] )+(.*)$"),
        ],
        time: (r"^\[([^\].]+)", "EEE MMM dd HH:mm:ss"),
    },
];

pub(super) fn infer(text: &str) -> Option<Declaration> {
    let lines: Vec<&str> = text.lines().filter(|line| !line.is_empty()).take(100).collect();
    let is_match = |log: &&LogFormat| {
        let line = Regex::new(log.line).ok();
        line.is_some_and(|regex| lines.iter().filter(|line| regex.is_match(line)).count() * 10 > lines.len() * 9)
    };
    let log = LOGS.iter().find(is_match)?;
    let field = |(name, data_type, pattern): &(&str, &str, &str)| {
        let value = format!("REGEXP_EXTRACT(line, '{pattern}')");
        match *data_type {
            "VARCHAR" => format!("{name} AS {value}"),
            data_type => format!("{name} AS CAST({value} AS {data_type})"),
        }
    };
    let (time, pattern) = log.time;
    let mut computed: Vec<String> = log.fields.iter().map(field).collect();
    computed.push(match pattern.contains("yyyy") {
        true => format!("at AS TO_TIMESTAMP(REGEXP_EXTRACT(line, '{time}'), '{pattern}')"),
        // In an error log the year comes after the optional fractional seconds, so it is extracted separately.
        false => format!(
            "at AS TO_TIMESTAMP(REGEXP_EXTRACT(line, '{time}') || ' ' || REGEXP_EXTRACT(line, ' ([0-9]{{4}})\\]'), '{pattern} yyyy')"
        ),
    });
    computed.push("WATERMARK FOR at AS at - INTERVAL '10' SECOND".to_owned());
    Some(Declaration {
        columns: vec![InferredColumn {
            computed,
            ..InferredColumn::new("line", "VARCHAR")
        }],
        options: vec![("format", "raw".to_owned())],
        ..Declaration::default()
    })
}
