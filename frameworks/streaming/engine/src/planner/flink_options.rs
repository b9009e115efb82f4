//! Translation of Flink-style connector options to this engine's own (*native*) options.
//!
//! The table of options has the names, and this module converts the values. Stored jobs depend on every translation
//! that succeeds here, so `flink_checks` refuses the inexact ones separately, and only in new scripts.

use sqlparser::ast::{DataType, TimezoneInfo};

use super::error::PlanError;
use super::parse::{ColumnKind, Declaration, Setting, Statement};
use super::{flink_checks, kafka_keys};
use crate::options::{Role, native_name, table};

/// The option that PARTITIONED BY maps to.
pub(super) const PARTITIONED_BY: &str = table::file_sink::PARTITION_BY.name;
pub(super) const IDLE_TIMEOUT: &str = "scan.watermark.idle-timeout";
pub(super) const SESSION_IDLE_TIMEOUT: &str = "table.exec.source.idle-timeout";

enum Translation {
    /// These native options replace the Flink option.
    Options(Vec<(&'static str, String)>),
    Ignored,
    /// The option is not a Flink option.
    Unchanged,
    /// The option has no equivalent. Holds the error message.
    Unsupported(&'static str),
}

/// Translates to one native option.
fn single(key: &'static str, value: &str) -> Translation {
    Translation::Options(vec![(key, value.to_owned())])
}

/// Options of Flink before 1.11 that are accepted and ignored.
const LEGACY_IGNORED: [&str; 5] = [
    "connector.version",
    "connector.property-version",
    "connector.properties.zookeeper.connect",
    "format.derive-schema",
    "format.property-version",
];

/// Returns a copy of the declaration in which native options replace Flink's.
pub(super) fn translated(declaration: &Declaration, role: Role) -> Result<Declaration, PlanError> {
    let declaration = &rename_legacy_options(declaration);
    let mut native = declaration.clone();
    native.options.clear();
    let value_of = |key: &str| declaration.option(key).map(|setting| setting.value.as_str());
    let is_flink_connector = matches!(value_of("connector"), Some("filesystem" | "datagen" | "upsert-kafka"));
    for setting in &declaration.options {
        let at = setting.at;
        match translate_option(&setting.key, &setting.value, role, &value_of) {
            Translation::Unchanged => native.options.push(setting.clone()),
            Translation::Ignored => {}
            Translation::Options(options) => {
                let options = options.into_iter().map(|(key, value)| (key.to_owned(), value));
                native
                    .options
                    .extend(options.map(|(key, value)| Setting { key, value, at }));
            }
            Translation::Unsupported(message) => return Err(PlanError::new(at, message)),
        }
    }
    if is_flink_connector && role == Role::Source {
        add_flink_defaults(declaration, &mut native);
    }
    kafka_keys::add_options(declaration, &mut native, role == Role::Source)?;
    let takes_key = native.has_option("connector", "kafka") || native.has_option("connector", "postgres");
    if role == Role::Sink && takes_key && native.option("key").is_none() {
        // The primary key becomes the sink's key, so that the topic or table holds the latest row of each key.
        let names: Vec<String> = native.primary_key.drain(..).map(|name| name.value).collect();
        if let (false, Some(at)) = (names.is_empty(), native.options.first().map(|setting| setting.at)) {
            let (key, value) = ("key".to_owned(), names.join(","));
            native.options.push(Setting { key, value, at });
        }
    }
    Ok(native)
}

/// Renames the options of Flink before 1.11, such as `connector.type` and `format.field-delimiter`.
pub(super) fn rename_legacy_options(declaration: &Declaration) -> Declaration {
    let mut native = declaration.clone();
    if native.option("connector.type").is_none() {
        return native;
    }
    native
        .options
        .retain(|setting| !LEGACY_IGNORED.contains(&&*setting.key));
    for setting in &mut native.options {
        setting.key = match setting.key.split_once('.') {
            Some((name @ ("connector" | "format"), "type")) => name.to_owned(),
            Some(("connector", name @ ("startup-mode" | "startup-timestamp-millis"))) => {
                format!("scan.{}", name.replacen('-', ".", 1))
            }
            Some(("connector", "sink-partitioner")) => "sink.partitioner".to_owned(),
            Some(("connector", name)) => name.to_owned(),
            Some(("format", name)) => format!("csv.{name}"),
            _ => continue,
        };
    }
    native
}

/// Adds Flink's defaults where they differ from the native ones.
fn add_flink_defaults(declaration: &Declaration, native: &mut Declaration) {
    let Some(at) = native.options.first().map(|setting| setting.at) else {
        return;
    };
    let has = |key: &str| declaration.option(key).is_some();
    let mut add = |key: String, value: &str| {
        let value = value.to_owned();
        native.options.push(Setting { key, value, at });
    };
    if has("path") && !has("bounded") {
        let is_monitored = has("source.monitor-interval");
        add("bounded".to_owned(), if is_monitored { "false" } else { "true" });
    }
    if !declaration.has_option("connector", "datagen") {
        return;
    }
    if !has("rows-per-second") && !has("rate") {
        add("rate".to_owned(), "10000");
    }
    for column in &declaration.columns {
        if let ColumnKind::Plain {
            data_type: DataType::Timestamp(_, TimezoneInfo::None | TimezoneInfo::WithoutTimeZone),
            ..
        } = &column.kind
        {
            let key = format!("fields.{}.kind", column.name.value);
            if !has(&key) {
                add(key, "now");
            }
        }
    }
}

fn translate_option<'a>(key: &str, value: &str, role: Role, value_of: &dyn Fn(&str) -> Option<&'a str>) -> Translation {
    let connector = value_of("connector").unwrap_or_default();
    // The options of the schema registry may have the prefixes of the value and of its format.
    let unprefixed = key.trim_start_matches("value.").trim_start_matches("debezium-");
    let spelling = if unprefixed.starts_with("avro-confluent.") {
        unprefixed
    } else {
        key
    };
    if let Some(name) = native_name(spelling) {
        return translate_value(name, key, value, role, value_of);
    }
    if flink_checks::is_dropped(key) {
        return Translation::Ignored;
    }
    if connector == "jdbc" {
        return translate_jdbc(key, value, role);
    }
    match key {
        "connector" => match value {
            "filesystem" | "single_file" => single("connector", "files"),
            "datagen" => single("connector", "generator"),
            "upsert-kafka" => single("connector", "kafka"),
            _ => Translation::Unchanged,
        },
        "format" => single("format", format(value)),
        "path" => {
            let path = value.strip_prefix("file://").unwrap_or(value);
            // A directory means all files in it.
            let all = role == Role::Source && path.ends_with('/') && connector == "filesystem";
            single("path", &format!("{path}{}", if all { "*" } else { "" }))
        }
        PARTITIONED_BY if role == Role::Source => Translation::Ignored,
        // Arroyo uses this option to distinguish sources from sinks.
        "type" if matches!(value, "source" | "sink" | "lookup") => Translation::Ignored,
        _ if kafka_keys::is_key_registry(key) => Translation::Ignored,
        "port" if value_of("hostname").is_some() => Translation::Ignored,
        _ => Translation::Unchanged,
    }
}

/// Converts the value of the option `key` to that of the native option `name`.
fn translate_value<'a>(
    name: &'static str,
    key: &str,
    value: &str,
    role: Role,
    value_of: &dyn Fn(&str) -> Option<&'a str>,
) -> Translation {
    match key {
        "value.format" => single(name, format(value)),
        IDLE_TIMEOUT if role == Role::Sink || value_of(name).or(value_of("lookup")).is_some() => Translation::Ignored,
        "scan.startup.mode" | "source.offset" => match value {
            "earliest-offset" | "earliest" | "group-offsets" | "group" => single(name, "earliest"),
            "latest-offset" | "latest" => single(name, "latest"),
            "timestamp" => Translation::Ignored,
            _ => Translation::Unsupported("unsupported startup mode; use start = 'earliest', 'latest' or a timestamp"),
        },
        "properties.auto.offset.reset" | "auto.offset.reset" => match value_of("scan.startup.mode") {
            Some(_) => Translation::Ignored,
            None => single(name, value),
        },
        "scan.bounded.mode" => match value {
            "latest-offset" => single(name, "latest"),
            "unbounded" => Translation::Ignored,
            _ => Translation::Unsupported(
                "unsupported bounded mode; use end = 'latest', or omit the option for an unbounded source",
            ),
        },
        "source.monitor-interval" => single(name, "false"),
        "sink.delivery-guarantee" | "sink.commit_mode" => match value {
            "exactly-once" | "exactly_once" => single(name, "exactly-once"),
            _ => single(name, "at-least-once"),
        },
        "sink.rolling-policy.file-size" => match bytes(value) {
            Some(bytes) => single(name, &bytes.to_string()),
            None => {
                Translation::Unsupported("invalid file size; use a number of bytes, as in roll_bytes = '134217728'")
            }
        },
        "sink.rolling-policy.rollover-interval" => match milliseconds(value) {
            Some(ms) => single(name, &ms.to_string()),
            None => Translation::Unsupported("invalid rollover interval; use milliseconds, as in roll_ms = '60000'"),
        },
        IDLE_TIMEOUT | "scan.topic-partition-discovery.interval" => match milliseconds(value) {
            Some(ms) if ms > 0 => single(name, &ms.to_string()),
            _ => Translation::Ignored,
        },
        "key.fields" if role == Role::Sink => single(name, &value.replace(';', ",")),
        // `kafka_keys` translates these.
        "key.format" | "key.fields" | "key.fields-prefix" | "value.fields-include" => Translation::Ignored,
        "csv.disable-quote-character" | "value.csv.disable-quote-character" => match value {
            "true" => single(name, ""),
            _ => Translation::Ignored,
        },
        "hostname" => match value_of("port") {
            Some(port) => single(name, &format!("tcp://{value}:{port}")),
            None => Translation::Unchanged,
        },
        "properties.security.protocol" => match value.to_ascii_uppercase().as_str() {
            "SSL" | "SASL_SSL" => single(name, "true"),
            _ => Translation::Ignored,
        },
        "properties.sasl.jaas.config" => translate_jaas(value),
        _ if matches!(name, "sasl" | "isolation" | "compression") => single(name, &value.to_ascii_lowercase()),
        _ => single(name, value),
    }
}

fn format(name: &str) -> &str {
    match name {
        "avro-confluent" => "avro",
        "debezium-json" | "debezium_json" | "debezium-avro-confluent" => "debezium",
        "raw_string" => "raw",
        name => name,
    }
}

fn translate_jdbc(key: &str, value: &str, role: Role) -> Translation {
    match key {
        "connector" if role == Role::Source => Translation::Unsupported(
            "the jdbc connector is supported only for sinks; use connector = 'postgres', with lookup = true for a \
             lookup table",
        ),
        "connector" => single("connector", "postgres"),
        "url" => match jdbc_url(value) {
            Some(options) => Translation::Options(options),
            // The URL may contain a password, so the message does not quote it.
            None => Translation::Unsupported(
                "the URL must be jdbc:postgresql://HOST[:PORT]/DATABASE, without credentials or parameters; use the \
                 options username, password_env and tls",
            ),
        },
        "driver" | "sink.max-retries" | "connection.max-retry-timeout" => Translation::Ignored,
        _ => Translation::Unchanged,
    }
}

fn jdbc_url(url: &str) -> Option<Vec<(&'static str, String)>> {
    let rest = url.strip_prefix("jdbc:postgresql://")?;
    let (address, database) = rest.split_once('/').filter(|_| !rest.contains(['@', '?', ';', '%']))?;
    let (host, port) = match address.rsplit_once(':') {
        Some((host, port)) if !address.ends_with(']') => (host, port),
        _ => (address, "5432"),
    };
    let options = [
        ("host", host.trim_matches(['[', ']'])),
        ("port", port),
        ("database", database),
    ];
    Some(options.map(|(key, value)| (key, value.to_owned())).into())
}

/// Extracts the user and the password from a JAAS line such as `...ScramLoginModule required username="ada"
/// password="...";`.
fn translate_jaas(text: &str) -> Translation {
    let value = |key: &str| {
        let (_, rest) = text.split_once(&format!("{key}="))?;
        let quote = rest.chars().next().filter(|quote| ['"', '\''].contains(quote))?;
        Some(rest[1..].split_once(quote)?.0.to_owned())
    };
    match (value("username"), value("password")) {
        (Some(user), Some(password)) => Translation::Options(vec![("sasl.user", user), ("sasl.password", password)]),
        _ => Translation::Unsupported(
            "the JAAS configuration has no username and password; use sasl = 'plain', sasl.user and \
         sasl.password_file",
        ),
    }
}

/// Splits a text such as `90 min` into its number and its unit in lower case.
pub(super) fn split_unit(text: &str) -> Option<(u64, String)> {
    let digits = text.trim().bytes().take_while(u8::is_ascii_digit).count();
    let (number, unit) = text.trim().split_at(digits);
    Some((number.parse().ok()?, unit.trim().to_ascii_lowercase()))
}

fn bytes(text: &str) -> Option<u64> {
    let (number, unit) = split_unit(text)?;
    let shift = match unit.as_str() {
        "" | "b" | "bytes" => 0,
        "k" | "kb" | "kibibytes" => 10,
        "m" | "mb" | "mebibytes" => 20,
        "g" | "gb" | "gibibytes" => 30,
        _ => return None,
    };
    number.checked_mul(1 << shift)
}

pub(super) fn milliseconds(text: &str) -> Option<u64> {
    let (number, unit) = split_unit(text)?;
    let factor = match unit.as_str() {
        "" | "ms" | "milli" | "millis" | "millisecond" | "milliseconds" => 1,
        "s" | "sec" | "secs" | "second" | "seconds" => 1_000,
        "m" | "min" | "minute" | "minutes" => 60_000,
        "h" | "hour" | "hours" => 3_600_000,
        "d" | "day" | "days" => 86_400_000,
        _ => return None,
    };
    number.checked_mul(factor)
}

/// Flink's setting for the time to live of state.
pub(super) const STATE_TTL: &str = "table.exec.state.ttl";

/// Gives the idle timeout of the session to each source that has a watermark, and no timeout of its own.
pub(super) fn apply_session(settings: &[Setting], statements: &mut [Statement]) {
    let Some(timeout) = settings.iter().rfind(|setting| setting.key == SESSION_IDLE_TIMEOUT) else {
        return;
    };
    for statement in statements {
        if let Statement::Source(source) = statement
            && source.watermark.is_some()
            && source.option(IDLE_TIMEOUT).is_none()
        {
            source.options.push(Setting {
                key: IDLE_TIMEOUT.to_owned(),
                ..timeout.clone()
            });
        }
    }
}

/// Rejects the values of `SET 'key' = 'value'` that no stored job has.
pub(super) fn session(key: &str, value: &str) -> Result<(), String> {
    let is_default = match key {
        "auto.offset.reset" => value == "earliest",
        "table.local-time-zone" => ["UTC", "Etc/UTC", "GMT"].contains(&value),
        "execution.runtime-mode" => value.eq_ignore_ascii_case("streaming"),
        _ => true,
    };
    match key {
        _ if is_default => Ok(()),
        "auto.offset.reset" => {
            Err("auto.offset.reset only supports 'earliest'; to read only new records, set start = 'latest'".to_owned())
        }
        "table.local-time-zone" => Err(format!(
            "the session time zone is always UTC; use ts AT TIME ZONE '{value}' for local time, and zone => \
             '{value}' for windows"
        )),
        _ => Err(
            "only the streaming runtime mode is supported; make the sources bounded with bounded = TRUE for files, \
         or end = 'latest' for Kafka"
                .to_owned(),
        ),
    }
}

/// Returns the name and type of the connector column for a Flink metadata key.
pub(super) fn metadata(key: &str) -> Result<(&'static str, DataType), String> {
    Ok(match key {
        "timestamp" => ("kafka_timestamp", DataType::Timestamp(None, TimezoneInfo::None)),
        "topic" => ("kafka_topic", DataType::Text),
        "partition" => ("kafka_partition", DataType::Int(None)),
        "offset" => ("kafka_offset", DataType::BigInt(None)),
        "headers" => ("kafka_headers", DataType::Text),
        "key" => ("kafka_key", DataType::Text),
        _ => {
            return Err(format!(
                "unknown metadata key '{key}'; supported keys: timestamp, topic, partition, offset, key, headers"
            ));
        }
    })
}

#[cfg(test)]
mod tests {
    use super::super::parse::{Statement, parse};
    use super::*;

    fn options(statement: &str, role: Role) -> Result<Vec<String>, String> {
        let script = parse(statement).map_err(|error| error.message)?;
        let [Statement::Source(declaration)] = &script.statements[..] else {
            panic!("{statement} declares no table");
        };
        let native = translated(declaration, role).map_err(|error| error.message)?;
        let options = native.options.iter();
        Ok(options
            .map(|setting| format!("{}={}", setting.key, setting.value))
            .collect())
    }

    #[test]
    fn flink_options_are_translated() {
        let kafka = "CREATE TABLE t (a INT) WITH ('connector' = 'kafka', 'topic' = 'a', 'properties.bootstrap.servers' = 'k:1',
            'properties.group.id' = 'g', 'scan.startup.mode' = 'latest-offset', 'format' = 'json', 'json.ignore-parse-errors' = 'true',
            'properties.security.protocol' = 'SASL_SSL', 'properties.sasl.mechanism' = 'SCRAM-SHA-256',
            'properties.sasl.jaas.config' = 'a.b.ScramLoginModule required username=\"ada\" password=\"x=y\";')";
        let expected = "connector=kafka topic=a brokers=k:1 start=latest format=json tls=true sasl=scram-sha-256 sasl.user=ada sasl.password=x=y";
        assert_eq!(options(kafka, Role::Source).unwrap().join(" "), expected);
        let files = "CREATE TABLE t (a INT) PARTITIONED BY (a) WITH ('connector' = 'filesystem', 'path' = 'file:///data/', 'format' = 'csv',
            'sink.rolling-policy.file-size' = '1 MB', 'sink.rolling-policy.rollover-interval' = '2 min')";
        let sink = options(files, Role::Sink).unwrap();
        let expected = "partition_by=a connector=files path=/data/ format=csv roll_bytes=1048576 roll_ms=120000";
        assert_eq!(sink.join(" "), expected);
        let plain = "CREATE TABLE t (a INT) WITH ('connector' = 'filesystem', 'path' = '/data/', 'format' = 'csv')";
        let source = options(plain, Role::Source).unwrap();
        assert_eq!(source.join(" "), "connector=files path=/data/* format=csv bounded=true");
        let old = "CREATE TABLE t (a INT) WITH ('connector.type' = 'kafka', 'connector.version' = 'universal', 'connector.topic' = 'a',
            'connector.startup-mode' = 'latest-offset', 'format.type' = 'csv', 'format.field-delimiter' = '|')";
        let source = options(old, Role::Source).unwrap();
        assert_eq!(
            source.join(" "),
            "connector=kafka topic=a start=latest format=csv delimiter=|"
        );
        let last = "CREATE TABLE t (a INT, b INT, PRIMARY KEY (a, b) NOT ENFORCED) WITH ('connector' = 'upsert-kafka', 'topic' = 'a')";
        let sink = options(last, Role::Sink).unwrap();
        assert_eq!(sink.join(" "), "connector=kafka topic=a key=a,b");
        let native = "CREATE TABLE t (a INT, at TIMESTAMP(3)) WITH ('connector' = 'datagen', 'number-of-rows' = '5')";
        let source = options(native, Role::Source).unwrap();
        assert_eq!(
            source.join(" "),
            "connector=generator rows=5 rate=10000 fields.at.kind=now"
        );
    }

    #[test]
    fn unsupported_options_are_rejected_with_a_hint() {
        let at = "CREATE TABLE t (a INT) WITH ('connector' = 'kafka', 'scan.startup.mode' = 'specific-offsets')";
        assert!(options(at, Role::Source).unwrap_err().contains("start = 'earliest'"));
        assert!(
            session("table.local-time-zone", "Europe/Vienna")
                .unwrap_err()
                .contains("AT TIME ZONE")
        );
        assert_eq!(session("parallelism.default", "4"), Ok(()));
    }
}
