//! Flink's options and settings that have no exact translation. One is accepted only if it is known to leave the
//! results unchanged. In the lists, a name that ends with a dot or a hyphen is a prefix.

use super::error::PlanError;
use super::flink_options::{IDLE_TIMEOUT, PARTITIONED_BY, SESSION_IDLE_TIMEOUT, milliseconds, rename_legacy_options};
use super::parse::{ColumnKind, Declaration, Script, Setting, Statement};
use crate::options::Role;
use crate::plan::{Annotation, Plan};

const REPORTED_MAX: usize = 10;
const REMOVE: &str = "remove it";
const DURATION: &str = "use a duration such as '30 s'";

/// Options that are dropped with any value.
#[rustfmt::skip]
const HARMLESS: &[&str] = &[
    // Performance, and the sizes of files.
    "scan.parallelism", "sink.parallelism", "scan.watermark.alignment.", "scan.watermark.emit.strategy",
    "sink.buffer-flush.", "sink.rolling-policy.", "auto-compaction", "compaction.",
    "properties.request.timeout.ms", "properties.max.poll.", "properties.fetch.", "properties.partition.discovery.",
    // Offsets are in the snapshots, and exactly-once satisfies every `sink.semantic`.
    "properties.enable.auto.commit", "properties.auto.commit.", "sink.semantic",
    // Flink's table connector encodes the records itself.
    "properties.key.", "properties.value.",
    // They only configure `sink.partition-commit.policy.kind` and `json.map-null-key.mode`.
    "sink.partition-commit.", "partition.time-extractor.", "json.map-null-key.literal",
    // The presentation of the same values.
    "json.encode.decimal-as-plain-number", "print-identifier", "standard-error",
];

/// Options that are dropped too, but that a new script may have only if [`option_remedy`] allows it.
#[rustfmt::skip]
const CHECKED: &[&str] = &[
    "scan.watermark.", "sink.partitioner", "partition.", "source.path.regex-pattern", "properties.group.id",
    "json.timestamp-format.standard", "json.map-null-key.", "json.encode.", "json.fail-on-missing-field",
    "csv.allow-comments", "byte-delimiter", "update-mode", "json.ignore-parse-errors", "csv.ignore-parse-errors",
];

/// Settings of deployment, fault tolerance, performance and the SQL client.
#[rustfmt::skip]
const HARMLESS_SETTINGS: &[&str] = &[
    "akka.", "classloader.", "client.", "cluster.", "env.", "execution.", "heartbeat.", "high-availability.",
    "job.autoscaler.", "jobmanager.", "kubernetes.", "metrics.", "parallelism.", "pekko.", "pipeline.", "python.",
    "rest.", "restart-strategy.", "security.", "sql-client.", "state.", "taskmanager.", "web.", "yarn.",
    "table.display.", "table.dml-sync", "table.dynamic-table-options.enabled", "table.generated-code.",
    "table.optimizer.", "table.plan.", "table.planner", "table.exec.async-", "table.exec.deduplicate.",
    "table.exec.mini-batch.", "table.exec.rank.", "table.exec.resource.", "table.exec.simplify-",
    "table.exec.sink.keyed-shuffle", "table.exec.sink.upsert-materialize", "table.exec.spill-", "table.exec.uid.",
    // Older names of these.
    "table.exec.legacy-transformation-uids", "table.exec.topn-cache-size",
    // Only Flink's batch mode reads them.
    "table.exec.disabled-operators", "table.exec.shuffle-mode", "table.exec.sort.", "table.exec.window-agg.",
    // A TABLE always applies its changes by key.
    "table.exec.source.cdc-events-duplicate",
    // ksqlDB.
    "cache.max.bytes.buffering", "commit.interval.ms", "processing.guarantee", "ksql.streams.cache.",
    "ksql.streams.commit.", "ksql.streams.num.", "ksql.query.pull.",
    // The parser has checked their values.
    "auto.offset.reset", "table.local-time-zone",
];

/// Returns true for an option that has no native one.
pub(super) fn is_dropped(key: &str) -> bool {
    is_listed(HARMLESS, format_option(key)) || is_listed(CHECKED, format_option(key))
}

/// Returns errors for the options and settings with which Flink would give other results.
pub(super) fn check(script: &Script) -> Vec<PlanError> {
    let mut errors = Vec::new();
    let mut report = |setting: &Setting, remedy: Option<&str>| {
        if let Some(remedy) = remedy.filter(|_| errors.len() < REPORTED_MAX) {
            // The value could be a credential.
            let message = format!(
                "'{:.100}' does not have the effect that it has in Flink; {remedy}",
                setting.key
            );
            errors.push(PlanError::new(setting.at, message));
        }
    };

    for setting in &script.session {
        report(setting, setting_remedy(setting));
    }
    for statement in &script.statements {
        let (table, role) = match statement {
            Statement::Source(table) if !table.is_written(&script.statements) => (table, Role::Source),
            Statement::Source(table) | Statement::Sink(table, _) => (table, Role::Sink),
            _ => continue,
        };
        let table = rename_legacy_options(table);
        for option in &table.options {
            report(option, option_remedy(option, &table, role));
        }
    }
    errors
}

/// Returns the remedy for an option that is refused.
fn option_remedy(option: &Setting, table: &Declaration, role: Role) -> Option<&'static str> {
    const START: &str = "a job never starts at a consumer group's offsets, so set 'scan.startup.mode' to \
                         'earliest-offset', 'latest-offset' or 'timestamp'";
    let value = option.value.as_str();
    let has = |key: &str| table.option(key).is_some();
    let is_any = |words: &[&str]| words.iter().any(|word| word.eq_ignore_ascii_case(value));
    let is_source = role == Role::Source;

    let (is_exact, remedy) = match format_option(&option.key) {
        "scan.startup.mode" if value == "timestamp" => (
            has("scan.startup.timestamp-millis") || has("start"),
            "add 'scan.startup.timestamp-millis'",
        ),
        "scan.startup.mode" | "source.offset" => (!is_any(&["group-offsets", "group"]), START),
        // The default startup mode of Flink's `kafka` is `group-offsets`.
        "properties.group.id" => {
            let has_start = ["scan.startup.mode", "source.offset", "start"].into_iter().any(has);
            (
                !is_source || has_start || !table.has_option("connector", "kafka"),
                START,
            )
        }
        IDLE_TIMEOUT => (milliseconds(value).is_some(), DURATION),
        "scan.topic-partition-discovery.interval" => (milliseconds(value).is_some_and(|ms| ms > 0), DURATION),
        "sink.delivery-guarantee" | "sink.commit_mode" => (
            matches!(value, "exactly-once" | "exactly_once") || is_any(&["at-least-once", "at_least_once", "none"]),
            "use 'exactly-once' or 'at-least-once'",
        ),
        "properties.security.protocol" => (
            is_any(&["PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"]),
            "use 'PLAINTEXT', 'SSL', 'SASL_PLAINTEXT' or 'SASL_SSL'",
        ),
        "sink.partitioner" => (
            is_source || is_any(&["default", "round-robin"]),
            "remove it, and set a key to keep records in order",
        ),
        "sink.partition-commit.policy.kind" => (is_source, "remove it: no success file or metastore is written"),
        "partition.default-name" => (
            value == "__HIVE_DEFAULT_PARTITION__",
            "use '__HIVE_DEFAULT_PARTITION__'",
        ),
        "source.path.regex-pattern" => (!is_source, "replace it by wildcards in 'path'"),
        "path" if is_source && has(PARTITIONED_BY) => (!value.ends_with('/'), "append **/* to read the partitions"),
        // A source reads both of Flink's forms.
        "json.timestamp-format.standard" if option.key.starts_with("key.") => (
            is_source || !may_have_timestamps(table),
            "remove it, and format the key's times with DATE_FORMAT",
        ),
        "json.timestamp-format.standard" => (
            is_source || !may_have_timestamps(table),
            "replace it by timestamps = 'iso', by pattern.COLUMN = 'yyyy-MM-dd HH:mm:ss.SSS', or by \
             timestamps = 'milliseconds'",
        ),
        "json.ignore-parse-errors" | "csv.ignore-parse-errors" => (
            !is_source || is_any(&["true"]),
            "remove it: a malformed record never fails a job, and dead_letter keeps it",
        ),
        "json.map-null-key.mode" => (is_source || is_any(&["FAIL"]), REMOVE),
        "json.encode.ignore-null-fields" => (is_source || is_any(&["false"]), "remove it: NULL is written as null"),
        "json.fail-on-missing-field" => (
            !is_source || is_any(&["false"]),
            "remove it, and declare the columns NOT NULL",
        ),
        "csv.allow-comments" => (
            !is_source || is_any(&["false"]),
            "remove it; skip_rows skips leading lines",
        ),
        "csv.disable-quote-character" => (value == "true" || is_any(&["false"]), "use 'true' or 'false'"),
        "byte-delimiter" => (value == "10", "remove it: records end with a newline"),
        "update-mode" => (
            is_any(&["append"]),
            "replace it by a PRIMARY KEY, or by the option operation",
        ),
        key => (is_listed(HARMLESS, key) || !is_listed(CHECKED, key), REMOVE),
    };
    (!is_exact).then_some(remedy)
}

/// Returns the remedy for a `SET` that is refused.
fn setting_remedy(setting: &Setting) -> Option<&'static str> {
    let is = |word: &str| setting.value.eq_ignore_ascii_case(word);
    let (is_exact, remedy) = match setting.key.as_str() {
        SESSION_IDLE_TIMEOUT => (milliseconds(&setting.value).is_some(), DURATION),
        "execution.savepoint.path" | "execution.state-recovery.path" => {
            (false, "remove it: Flink's savepoints cannot be read")
        }
        "execution.type" => (is("streaming"), REMOVE),
        "pipeline.auto-watermark-interval" => (milliseconds(&setting.value) != Some(0), DURATION),
        "table.sql-dialect" => (is("default"), REMOVE),
        "table.exec.legacy-cast-behaviour" => (is("disabled"), REMOVE),
        "table.exec.sink.not-null-enforcer" => (is("error"), "remove it, and filter the rows with IS NOT NULL"),
        "table.exec.sink.type-length-enforcer" => (is("ignore"), REMOVE),
        key => (is_listed(HARMLESS_SETTINGS, key), REMOVE),
    };
    (!is_exact).then_some(remedy)
}

/// A sink without declared columns gets those of its query.
fn may_have_timestamps(sink: &Declaration) -> bool {
    sink.columns.is_empty()
        || sink.columns.iter().any(|column| match &column.kind {
            ColumnKind::Plain { data_type, .. } => data_type.to_string().to_ascii_uppercase().contains("TIME"),
            ColumnKind::Computed(_) => true,
        })
}

/// Removes the prefix with which a format's option applies to Kafka's keys or values.
fn format_option(key: &str) -> &str {
    let rest = key.strip_prefix("value.").or(key.strip_prefix("key."));
    rest.filter(|rest| rest.starts_with("json.") || rest.starts_with("csv."))
        .unwrap_or(key)
}

fn is_listed(names: &[&str], key: &str) -> bool {
    names
        .iter()
        .any(|name| key == *name || name.ends_with(['.', '-']) && key.starts_with(name))
}

/// Records the errors of an existing job in its plan.
pub(super) fn attach(errors: &[PlanError], plan: &mut Plan) {
    if !errors.is_empty() {
        let messages = Vec::from_iter(errors.iter().map(|error| error.message.as_str()));
        plan.annotate(Annotation::IgnoredOptions, messages.join(". "));
    }
}

/// Returns the warning about the options of an existing job that a new script may not have.
pub fn ignored_options(plan: &Plan) -> Option<&str> {
    plan.annotation(Annotation::IgnoredOptions)
}
