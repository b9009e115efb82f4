//! Translation of Flink-style connector options to this engine's own (*native*) options.
//!
//! Options that this engine does not need are dropped: for example, a job always restarts from its snapshots, and never
//! fails because of a bad record. Options that would behave differently than in Flink are rejected with a hint.

use sqlparser::ast::{DataType, TimezoneInfo};

use super::error::PlanError;
use super::kafka_keys;
use super::parse::{ColumnKind, Declaration, Setting};

/// The option that PARTITIONED BY maps to.
pub(super) const PARTITIONED_BY: &str = "partition_by";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Source,
    Sink,
}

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

/// Options that are only renamed.
const RENAMED: [(&str, &str); 21] = [
    ("properties.bootstrap.servers", "brokers"),
    ("bootstrap_servers", "brokers"),
    ("properties.client.id", "client_id"),
    ("properties.isolation.level", "isolation"),
    ("properties.transaction.timeout.ms", "transaction_timeout_ms"),
    ("properties.compression.type", "compression"),
    ("topic-pattern", "topic_pattern"),
    ("sink.transactional-id-prefix", "transactional_id"),
    ("transactional-id-prefix", "transactional_id"),
    ("value.format", "format"),
    ("csv.field-delimiter", "delimiter"),
    ("value.csv.field-delimiter", "delimiter"),
    ("csv.quote-character", "quote"),
    ("value.csv.quote-character", "quote"),
    ("csv.null-literal", "null"),
    ("value.csv.null-literal", "null"),
    ("rows-per-second", "rate"),
    ("number-of-rows", "rows"),
    ("raw.charset", "encoding"),
    ("source.read_mode", "isolation"),
    ("scan.startup.timestamp-millis", "start"),
];

/// Flink options that are accepted and ignored. An entry that ends with a dot or a hyphen is a prefix.
const IGNORED: [&str; 35] = [
    "scan.parallelism",
    "sink.parallelism",
    "scan.watermark.",
    "sink.buffer-flush.",
    "sink.partitioner",
    "sink.partition-commit.",
    "sink.semantic",
    "partition.",
    "auto-compaction",
    "compaction.",
    "source.path.regex-pattern",
    "json.ignore-parse-errors",
    "json.timestamp-format.standard",
    "json.map-null-key.",
    "json.encode.",
    "value.json.ignore-parse-errors",
    "value.json.timestamp-format.standard",
    "csv.ignore-parse-errors",
    "csv.allow-comments",
    "value.csv.ignore-parse-errors",
    "key.json.ignore-parse-errors",
    "key.json.timestamp-format.standard",
    "key.csv.ignore-parse-errors",
    "properties.group.id",
    "properties.enable.auto.commit",
    "properties.auto.commit.",
    "properties.request.timeout.ms",
    "properties.max.poll.",
    "properties.fetch.",
    "properties.key.",
    "properties.value.",
    "properties.partition.discovery.",
    "print-identifier",
    "standard-error",
    "byte-delimiter",
];

/// Options of Flink before 1.11 that are accepted and ignored.
const LEGACY_IGNORED: [&str; 6] = [
    "connector.version",
    "connector.property-version",
    "connector.properties.zookeeper.connect",
    "format.derive-schema",
    "format.property-version",
    "update-mode",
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
fn rename_legacy_options(declaration: &Declaration) -> Declaration {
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
    let startup = value_of("scan.startup.mode");
    if let Some((_, name)) = RENAMED.iter().find(|(entry, _)| *entry == key) {
        return match *name {
            "format" => single("format", format(value)),
            "isolation" | "compression" => single(name, &value.to_ascii_lowercase()),
            name => single(name, value),
        };
    }
    let matches_key = |entry: &&str| key == *entry || entry.ends_with(['.', '-']) && key.starts_with(entry);
    if IGNORED.iter().any(matches_key) {
        return Translation::Ignored;
    }
    if connector == "jdbc" {
        return translate_jdbc(key, value, role);
    }
    if let Some(name) = registry_option(key) {
        return single(name, value);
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
        "scan.startup.mode" | "source.offset" => match value {
            "earliest-offset" | "earliest" | "group-offsets" | "group" => single("start", "earliest"),
            "latest-offset" | "latest" => single("start", "latest"),
            "timestamp" => Translation::Ignored,
            _ => Translation::Unsupported("unsupported startup mode; use start = 'earliest', 'latest' or a timestamp"),
        },
        "properties.auto.offset.reset" | "auto.offset.reset" => match startup {
            Some(_) => Translation::Ignored,
            None => single("start", value),
        },
        "scan.bounded.mode" => match value {
            "latest-offset" => single("end", "latest"),
            "unbounded" => Translation::Ignored,
            _ => Translation::Unsupported(
                "unsupported bounded mode; use end = 'latest', or omit the option for an unbounded source",
            ),
        },
        "source.monitor-interval" => single("bounded", "false"),
        "sink.delivery-guarantee" | "sink.commit_mode" => match value {
            "exactly-once" | "exactly_once" => single("guarantee", "exactly-once"),
            _ => single("guarantee", "at-least-once"),
        },
        "sink.rolling-policy.file-size" => match bytes(value) {
            Some(bytes) => single("roll_bytes", &bytes.to_string()),
            None => {
                Translation::Unsupported("invalid file size; use a number of bytes, as in roll_bytes = '134217728'")
            }
        },
        "sink.rolling-policy.rollover-interval" => match milliseconds(value) {
            Some(ms) => single("roll_ms", &ms.to_string()),
            None => Translation::Unsupported("invalid rollover interval; use milliseconds, as in roll_ms = '60000'"),
        },
        "scan.topic-partition-discovery.interval" => match milliseconds(value) {
            Some(ms) if ms > 0 => single("look_ms", &ms.to_string()),
            _ => Translation::Ignored,
        },
        _ if key.starts_with("sink.rolling-policy.") => Translation::Ignored,
        "key.fields" if role == Role::Sink => single("key", &value.replace(';', ",")),
        // `kafka_keys` translates these.
        "key.format" | "key.fields" | "key.fields-prefix" | "value.fields-include" => Translation::Ignored,
        _ if kafka_keys::is_key_registry(key) => Translation::Ignored,
        "json.fail-on-missing-field" | "key.json.fail-on-missing-field" | "value.json.fail-on-missing-field"
            if value == "false" =>
        {
            Translation::Ignored
        }
        "csv.disable-quote-character" | "value.csv.disable-quote-character" => match value {
            "true" => single("quote", ""),
            _ => Translation::Ignored,
        },
        "hostname" => match value_of("port") {
            Some(port) => single("address", &format!("tcp://{value}:{port}")),
            None => Translation::Unchanged,
        },
        "port" if value_of("hostname").is_some() => Translation::Ignored,
        "properties.security.protocol" => match value.to_ascii_uppercase().as_str() {
            "SSL" | "SASL_SSL" => single("tls", "true"),
            _ => Translation::Ignored,
        },
        "properties.sasl.mechanism" => single("sasl", &value.to_ascii_lowercase()),
        "properties.sasl.jaas.config" => translate_jaas(value),
        _ => Translation::Unchanged,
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

/// Returns the native name of an option for the Confluent schema registry.
fn registry_option(key: &str) -> Option<&'static str> {
    let key = key.strip_prefix("value.").unwrap_or(key);
    match key.strip_prefix("debezium-").unwrap_or(key) {
        "avro-confluent.url" | "avro-confluent.schema-registry.url" => Some("registry"),
        "avro-confluent.subject" => Some("registry.subject"),
        _ => None,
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
        "table-name" => single("table", value),
        "username" => single("user", value),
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

fn milliseconds(text: &str) -> Option<u64> {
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

/// Checks `SET 'key' = 'value'`. Such settings are ignored, so one that would change the results is rejected.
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
