//! The options of all connectors and formats. Parsing, the translation of Flink's names, the review of an update and
//! the reference page come from this table. The test `options::coverage` demands a test of each option.

use super::spec::Impact::{Address, End, Harmless, Keys, Location, Start};
use super::spec::Role::{Sink, Source};
use super::spec::ValueType::{self, Family, Flag, Integer, Keyword, Secret, Text};
use super::spec::{Group, OptionSpec};

const NON_NEGATIVE: ValueType = Integer(0, u64::MAX);
const POSITIVE: ValueType = Integer(1, u64::MAX);
const NAME: ValueType = Text("a name");
const FILE: ValueType = Text("the path of a file");
const COLUMNS: ValueType = Text("comma-separated column names");
const SOCKET: ValueType = Text("tcp://HOST:PORT or unix:///PATH");
const HTTP_URL: ValueType = Text("http://HOST:PORT/PATH or https://HOST:PORT/PATH");

/// Declares a module for each group, with a constant for each option. The doc comments are the reference's text.
macro_rules! groups {
    ($(#[doc = $title:literal] $group:ident $connectors:tt $roles:tt {
        $($(#[doc = $meaning:literal])+ $option:ident $name:literal: $type:expr $(, $setter:ident $value:expr)*;)+
    })+) => {
        $(pub(crate) mod $group {
            use super::*;
            $(pub(crate) const $option: &OptionSpec = &OptionSpec::new($name, $type)$(.$setter($value))*;)+
        })+

        pub(super) const GROUPS: &[Group] = &[$(Group {
            name: stringify!($group),
            connectors: &$connectors,
            roles: &$roles,
            options: &[$($group::$option),+],
            #[cfg(test)]
            title: $title,
            #[cfg(test)]
            meanings: &[$(concat!($($meaning),+)),+],
        }),+];
    };
}

groups! {
    /// All connectors
    all [] [Source, Sink] {
        /// Required. The [connector](connectors.md)
        CONNECTOR "connector": NAME, impact Location;
        /// The sink for [rejected records](formats.md#rejected-records), [rejected
        /// rows](formats.md#rejected-rows-of-sinks) or [failed lookups](lookups.md#failures)
        DEAD_LETTER "dead_letter": NAME, impact Harmless;
        /// Sources: the idle timeout, after which a silent file or partition no longer holds back [event
        /// time](sql-windows.md#event-time)
        IDLE_MS "idle_ms": NON_NEGATIVE, impact Harmless, flink &["scan.watermark.idle-timeout"];
        /// Sinks: writes every [change](sql-groups.md#changes) as a row, with its kind in this column
        OPERATION "operation": Text("a name that differs from all other columns"), impact Keys;
    }

    /// Formats
    formats [] [Source, Sink] {
        /// The [format](formats.md)
        FORMAT "format": Text("one of json, csv, raw, avro, protobuf, parquet in files, or debezium for a TABLE"),
            default "json", flink &["value.format"];
        /// Sources, except of Parquet: the maximum size of a record, or of a lookup's response
        RECORD_BYTES_MAX "record_bytes_max": Integer(1, 64 << 20), default "1048576";
        /// JSON and CSV: the unit since the Unix epoch, or ISO 8601
        TIMESTAMPS "timestamps": Keyword(&["milliseconds", "seconds", "microseconds", "iso"]), default "milliseconds";
        /// JSON and CSV: the [pattern](sql-expressions.md#date-patterns) of a TIMESTAMP, DATE or TIME column, as in
        /// `pattern.day = 'dd.MM.yyyy'`
        PATTERN "pattern.": Family("COLUMN");
        /// Sources of text: the [name](https://encoding.spec.whatwg.org/#names-and-labels) of an ASCII-compatible
        /// encoding. A file with a UTF-16 byte order mark needs no option
        ENCODING "encoding": NAME, default "utf-8", flink &["raw.charset"];
        /// Sources of text, except Kafka: the lines before the header or the first row
        SKIP_ROWS "skip_rows": NON_NEGATIVE, default "0";
        /// Debezium: the type of a column in records [without a schema](formats.md#without-a-schema)
        TYPE "type.": Family("COLUMN");
    }

    /// CSV
    csv [] [Source, Sink] {
        /// Except in Kafka: the first line names the columns. Otherwise they are in their declared order
        HEADER "header": Flag, default "false";
        /// One ASCII character, or `\t`
        DELIMITER "delimiter": Text("one ASCII character, or \\t"), default ",",
            flink &["csv.field-delimiter", "value.csv.field-delimiter"];
        /// One ASCII character, or empty for no quotes
        QUOTE "quote": Text("one ASCII character other than the delimiter, or '' to disable quoting"), default "\"",
            flink &[
                "csv.quote-character", "value.csv.quote-character",
                "csv.disable-quote-character", "value.csv.disable-quote-character",
            ];
        /// The text that means NULL outside quotes. In columns other than VARCHAR it also does in quotes, or with white
        /// space around it
        NULL "null": Text("a text"), default "", flink &["csv.null-literal", "value.csv.null-literal"];
        /// Ignores spaces after a delimiter: `1, Anna`. It is on if the header has one after each delimiter
        SKIP_INITIAL_SPACE "skip_initial_space": Flag;
        /// The decimal separator. With a comma, points may separate thousands: `1.234,56`
        DECIMAL "decimal": Keyword(&[".", ","]), default ".";
    }

    /// Avro and Protobuf
    binary [] [Source, Sink] {
        /// An `.avsc` or `.proto` file on the workers. Imports are relative to its directory
        SCHEMA "schema": FILE;
        /// The message in a `.proto` file, if it is not the first
        MESSAGE "message": NAME;
        /// Sources: the [JSON form](older-releases.md#avro-and-protobuf-as-json) of nested values
        JSON_MAPPING "json_mapping": Keyword(&["standard", "legacy"]), default "legacy", script_default "standard";
    }

    /// File sources
    file_source ["files"] [Source] {
        /// Required. An absolute path or [glob](connectors.md#source), also [in S3](s3.md#source)
        PATH "path": Text("the path of a file, or a pattern with * ? and **"), impact Location;
        /// Reads the existing files, then finishes. Otherwise the source follows them, and discovers new ones
        BOUNDED "bounded": Flag, default "false", impact End, flink &["source.monitor-interval"];
    }

    /// File sinks
    file_sink ["files"] [Sink] {
        /// Required. The absolute path of a directory, which is created if needed, or a prefix in an existing bucket
        PATH "path": Text("the absolute path of a directory, or s3://BUCKET/PREFIX"), impact Location;
        /// The age after which a file is closed, at the end of an epoch. Parquet files and S3 objects are closed after
        /// every epoch
        ROLL_MS "roll_ms": NON_NEGATIVE, default "0", impact Harmless, flink &["sink.rolling-policy.rollover-interval"];
        /// The size at which a file is closed. For Parquet and S3 it is at most 33554432
        ROLL_BYTES "roll_bytes": NON_NEGATIVE, default "134217728", impact Harmless,
            flink &["sink.rolling-policy.file-size"];
        /// The comma-separated [partition columns](connectors.md#partitions)
        PARTITION_BY "partition_by": COLUMNS;
        /// The [layout](connectors.md#layouts) of partitions
        PARTITION_LAYOUT "partition_layout": Keyword(&["hive", "legacy"]), default "legacy", script_default "hive";
        /// The octal mode of local files, such as `'0640'`, instead of 0644 minus the umask. New directories get it
        /// with search permission
        MODE "mode": Text("an octal mode"), impact Harmless;
        /// The codec of Avro files
        COMPRESSION "compression": Keyword(&["none", "deflate", "snappy", "zstd"]), default "deflate", impact Harmless;
    }

    /// S3
    s3 ["files"] [Source, Sink] {
        /// `https://HOST:PORT`, or `http://HOST:PORT` for a store without TLS
        ENDPOINT "s3.endpoint": Text("http://HOST:PORT or https://HOST:PORT, without credentials");
        /// The region of the bucket
        REGION "s3.region": Text("a name such as eu-west-1"), impact Harmless;
        /// The id of the access key
        ACCESS_KEY_ID "s3.access_key_id": Secret, impact Harmless;
        /// The secret of the access key
        SECRET_ACCESS_KEY "s3.secret_access_key": Secret, impact Harmless;
        /// Sources: the pause between listings. It is also at least four times as long as the last listing took
        LIST_INTERVAL_MS "list_interval_ms": Integer(100, u64::MAX), default "5000", impact Harmless;
        /// Sinks: the prefix in the same bucket for uncommitted objects
        STAGING_PREFIX "s3.staging_prefix":
            Text("a non-empty prefix in the bucket, without empty, `.` or `..` components"),
            default "_staging", impact Harmless;
    }

    /// TLS
    tls ["http", "kafka", "postgres"] [Source, Sink] {
        /// Kafka and PostgreSQL: requires TLS, and verifies the server's certificate and name. HTTP uses an `https` URL
        TLS "tls": Flag, default "false", impact Harmless, flink &["properties.security.protocol"];
        /// A PEM file with CAs or self-signed certificates. They replace the host's CAs, or for Kafka the public ones
        CA "tls.ca": FILE, impact Harmless;
        /// A PEM file with the job's client certificate
        CERTIFICATE "tls.certificate": FILE, impact Harmless;
        /// A PEM file with its private key
        KEY "tls.key": FILE, impact Harmless;
    }

    /// Kafka
    kafka ["kafka"] [Source, Sink] {
        /// Required. `host:port` of one or more brokers, separated by commas
        BROKERS "brokers": Text("host:port of one or more brokers, separated by commas"), impact Address,
            flink &["properties.bootstrap.servers", "bootstrap_servers"];
        /// The client id, for the brokers' metrics and quotas
        CLIENT_ID "client_id": NAME, default "proffer", impact Harmless, flink &["properties.client.id"];
        /// The SASL mechanism. OAuth, Kerberos and the mechanisms of cloud providers are not supported
        SASL "sasl": Keyword(&["plain", "scram-sha-256", "scram-sha-512"]), impact Harmless,
            flink &["properties.sasl.mechanism"];
        /// The user name
        SASL_USER "sasl.user": NAME, impact Harmless, flink &["properties.sasl.jaas.config"];
        /// The password
        SASL_PASSWORD "sasl.password": Secret, impact Harmless;
        /// The handling of [lost records](kafka.md#lost-records) and [timed-out
        /// transactions](kafka.md#transaction-timeouts)
        LOST "lost": Keyword(&["fail", "skip"]), default "fail", impact Harmless;
        /// The comma-separated [key](kafka.md#keys) columns, if they are not the primary key. A sink partitions them as
        /// Kafka's Java producer does, and spreads records without a key
        KEY "key": COLUMNS, impact Keys, flink &["key.fields"];
        /// `text` is one column as text or BYTES. In `raw`, INT and BIGINT are big-endian. The others are records. A
        /// sink defaults to `text` for one column, and else to `json`. It registers schemas under `TOPIC-key`
        KEY_FORMAT "key_format": Keyword(&["text", "raw", "json", "csv", "avro", "protobuf"]), impact Keys,
            flink &["key.format"];
        /// A prefix of the key columns' names, which the key's fields do not have
        KEY_PREFIX "key_prefix": NAME, default "", impact Keys, flink &["key.fields-prefix"];
        /// With `except_key`, only the key has the key columns
        VALUE_COLUMNS "value_columns": Keyword(&["all", "except_key"]), default "all", flink &["value.fields-include"];
    }

    /// Kafka sources
    kafka_source ["kafka"] [Source] {
        /// One or more topics, separated by commas. This or `topic_pattern` is required
        TOPIC "topic": Text("the names of one or more topics, separated by commas; or topic_pattern"), impact Location;
        /// A regular expression for whole topic names, including topics that are created later
        TOPIC_PATTERN "topic_pattern": Text("a regular expression"), impact Location, flink &["topic-pattern"];
        /// `earliest`, `latest`, or a time: `2026-03-01T12:00:00Z`, or milliseconds since 1970. With `latest`, a
        /// partition that is added later is read from its beginning
        START "start": Text("earliest, latest, or a time such as 2026-03-01T12:00:00Z"), default "earliest",
            impact Start,
            flink &[
                "scan.startup.mode", "scan.startup.timestamp-millis", "properties.auto.offset.reset",
                "auto.offset.reset", "source.offset",
            ];
        /// Reads each partition up to its end offset from when it was opened, then finishes
        END "end": Keyword(&["latest"]), impact End, flink &["scan.bounded.mode"];
        /// `read_uncommitted` also reads open and aborted transactions
        ISOLATION "isolation": Keyword(&["read_committed", "read_uncommitted"]), default "read_committed",
            flink &["properties.isolation.level", "source.read_mode"];
        /// The interval of partition discovery
        LOOK_MS "look_ms": POSITIVE, default "10000", impact Harmless,
            flink &["scan.topic-partition-discovery.interval"];
        /// The bytes that a worker may prefetch over all its partitions, plus one fetch response of at most that size
        BUFFER_BYTES "buffer_bytes": Integer(65_536, u64::MAX), default "33554432", impact Harmless;
        /// A consumer group without members, which gets the committed offsets for tools that show the lag. They are
        /// never read
        GROUP "group": NAME, impact Harmless;
    }

    /// Kafka sinks
    kafka_sink ["kafka"] [Sink] {
        /// Required. An existing topic
        TOPIC "topic": Text("the name of a topic"), impact Location;
        /// The codec of the record batches
        COMPRESSION "compression": Keyword(&["none", "gzip", "lz4", "snappy", "zstd"]), default "none", impact Harmless,
            flink &["properties.compression.type"];
        /// `at-least-once` uses no transactions, so rows are visible immediately, and may be duplicated after a failure
        GUARANTEE "guarantee": Keyword(&["exactly-once", "at-least-once"]), default "exactly-once", impact Harmless,
            flink &["sink.delivery-guarantee", "sink.commit_mode"];
        /// The prefix of the transactional ids, for access control. Jobs with the same name and no
        /// [UID](README.md#how-it-works) need different values
        TRANSACTIONAL_ID "transactional_id": NAME, default "proffer", impact Harmless,
            flink &["sink.transactional-id-prefix", "transactional-id-prefix"];
        /// The time for which a transaction may stay open. The brokers' `transaction.max.timeout.ms` must allow it
        TRANSACTION_TIMEOUT_MS "transaction_timeout_ms": POSITIVE, default "900000", impact Harmless,
            flink &["properties.transaction.timeout.ms"];
    }

    /// Schema registry
    registry ["kafka"] [Source, Sink] {
        /// The URL of a registry with Confluent's REST API. Records are then in the Confluent wire format. For
        /// Apicurio, end it with `/apis/ccompat/v7`
        URL "registry": Text("one http:// or https:// URL"), impact Keys,
            flink &["avro-confluent.url", "avro-confluent.schema-registry.url"];
        /// The user of basic authentication
        USER "registry.user": Text("a user name without a colon"), impact Harmless;
        /// The password
        PASSWORD "registry.password": Secret, impact Harmless;
        /// Like `tls.ca`
        CA "registry.tls.ca": FILE, impact Harmless;
        /// Like `tls.certificate`
        CERTIFICATE "registry.tls.certificate": FILE, impact Harmless;
        /// Like `tls.key`
        KEY "registry.tls.key": FILE, impact Harmless;
        /// Sources: the handling of a record with an [unknown schema](schemas.md#registry-errors)
        UNKNOWN_ID "registry.unknown_id": Keyword(&["wait", "reject"]), default "wait", impact Harmless;
        /// Sinks: the subject of the values, instead of `TOPIC-value`
        SUBJECT "registry.subject": NAME, impact Harmless, flink &["avro-confluent.subject"];
        /// Sinks: `false` only looks up the schema, which must already be in the subject
        REGISTER "registry.register": Flag, default "true", impact Harmless;
    }

    /// PostgreSQL
    postgres ["postgres"] [Source, Sink] {
        /// Required. A host name, an IP address, or the directory of a Unix socket
        HOST "host": Text("a host name, an IP address or the directory of a Unix socket"), impact Address;
        /// The server's port
        PORT "port": Integer(0, 65_535), default "5432", impact Address;
        /// Required. The database
        DATABASE "database": Text("the name of a database"), impact Location;
        /// Required. The role
        USER "user": Text("the name of a role"), impact Harmless, flink &["username"];
        /// The role's password
        PASSWORD "password": Secret, impact Harmless;
        /// `ca` accepts every certificate that `tls.ca` has issued, whatever its name, like `sslmode=verify-ca`. Use it
        /// only with a CA that serves this server alone
        TLS_VERIFY "tls.verify": Keyword(&["full", "ca"]), default "full", impact Harmless;
        /// Required. `TABLE` or `SCHEMA.TABLE`. A name is folded to lower case unless it is in double quotes:
        /// `'sales."Totals"'`
        TABLE "table":
            Text("TABLE or SCHEMA.TABLE, with names of 1 to 63 bytes; put a name with a dot in double quotes"),
            impact Location, flink &["table-name"];
    }

    /// PostgreSQL sources
    postgres_source ["postgres"] [Source] {
        /// Required. The replication slot that the job creates: up to 63 lower-case letters, digits and underscores.
        /// Each TABLE of each job needs its own
        SLOT "slot": Text(
            "a name for this job's replication slot (1 to 63 lower-case letters, digits and underscores), unless \
             bounded = 'true'"
        ), impact Location;
        /// The publication, if it does not have the slot's name. The job creates it for this table if it does not
        /// exist. Jobs and tables can share one
        PUBLICATION "publication": Text("a name of 1 to 63 bytes"), impact Location;
        /// `delete` deletes the truncated rows in the job and its sinks, `stop` [stops the
        /// source](postgres-changes.md#when-the-source-stops), and `ignore` keeps the rows
        ON_TRUNCATE "on_truncate": Keyword(&["delete", "stop", "ignore"]), default "delete", impact Harmless;
        /// [Reads the table once](postgres-changes.md#reading-a-table-once), without the three options above
        BOUNDED "bounded": Flag, default "false";
        /// The conversion of values. It is `exact`, except in [older jobs](older-releases.md#postgresql-types)
        CONVERSION "conversion": Keyword(&["exact", "legacy"]);
    }

    /// PostgreSQL sinks
    postgres_sink ["postgres"] [Sink] {
        /// The comma-separated columns of the table's primary key or of a unique constraint. `PRIMARY KEY` in the
        /// sink's declaration does the same. Without a key, rows are appended. It excludes `operation`
        KEY "key": COLUMNS, impact Keys;
        /// With `key`: every worker writes a share of the keys. Otherwise one worker writes
        PARALLEL "parallel": Flag, default "false", impact Harmless;
        /// The table in which the sink records its commits. Otherwise that is `proffer_commits`, in the schema that
        /// `table` names, or else on the `search_path`
        COMMIT_TABLE "commit_table": Text("TABLE or SCHEMA.TABLE"), impact Harmless;
    }

    /// HTTP sources
    http_source ["http"] [Source] {
        /// Required. `tcp://HOST:PORT` or `unix:///PATH`
        ADDRESS "address": SOCKET, impact Harmless;
        /// `read` responds when the rows have been read. `committed` responds when their snapshot is committed, so a
        /// client that retries loses nothing
        ANSWER "answer": Keyword(&["read", "committed"]), default "read", impact Harmless;
        /// The maximum size of a request. Larger ones get 413
        BODY_BYTES_MAX "body_bytes_max": Integer(1, 1 << 30), default "16777216", impact Harmless;
        /// The maximum total size of queued requests
        QUEUE_BYTES_MAX "queue_bytes_max": Integer(1, 1 << 30), default "67108864", impact Harmless;
        /// The time that a request waits for queue space before it gets 503 with `Retry-After`
        WAIT_MS "wait_ms": NON_NEGATIVE, default "5000", impact Harmless;
    }

    /// HTTP sinks and lookups
    http ["http"] [Source, Sink] {
        /// Required. An `http` or `https` URL without a login. In the path and query of a lookup, `{COLUMN}` stands for
        /// a percent-encoded key column
        URL "url": HTTP_URL, impact Location;
        /// The value of a header
        HEADERS "headers.": Family("NAME"), impact Harmless;
        /// A file with a header's whole value. It is read again after each failed request, so a token can be rotated
        HEADERS_FILE "headers_file.": Family("NAME"), impact Harmless;
        /// An environment variable with a header's whole value
        HEADERS_ENV "headers_env.": Family("NAME"), impact Harmless;
        /// The timeout of one request, also of a lookup in PostgreSQL
        TIMEOUT_MS "timeout_ms": Integer(1, 3_600_000), default "30000", impact Harmless;
    }

    /// Lookup tables
    lookup ["http", "postgres"] [Source] {
        /// `true` declares a [lookup table](lookups.md)
        LOOKUP "lookup": Flag;
        /// The time for which a result, or the absence of a row, is cached
        CACHE_TTL_MS "cache_ttl_ms": NON_NEGATIVE, default "10000", impact Harmless;
        /// The maximum number of cached results. The oldest are evicted first, and 0 turns the cache off
        CACHE_ROWS "cache_rows": NON_NEGATIVE, default "100000", impact Harmless;
        /// HTTP: `GET` appends the key columns without a placeholder as query parameters. `POST` sends all key columns
        /// as a JSON object
        METHOD "method": Keyword(&["GET", "POST"]), default "GET", impact Harmless;
        /// HTTP: the maximum number of requests in flight for each join and worker
        CONCURRENCY "concurrency": Integer(1, 1_024), default "16", impact Harmless;
    }

    /// Socket sources
    socket_source ["socket"] [Source] {
        /// Required. `tcp://HOST:PORT` or `unix:///PATH`
        ADDRESS "address": SOCKET, impact Harmless, flink &["hostname"];
        /// Accepts up to 256 connections at a time. Otherwise the source connects, and reconnects
        LISTEN "listen": Flag, default "false", impact Harmless;
        /// The source ends with its first connection
        BOUNDED "bounded": Flag, default "false", impact End;
    }

    /// Socket sinks
    socket_sink ["socket"] [Sink] {
        /// Required. `tcp://HOST:PORT` or `unix:///PATH`
        ADDRESS "address": SOCKET, impact Location;
    }

    /// Generator
    generator ["generator"] [Source] {
        /// The [kind](generator.md#kinds) of rows
        KIND "kind": Keyword(&["bids", "nexmark", "random", "sequence"]), default "random";
        /// The number of rows, after which the source ends
        ROWS "rows": NON_NEGATIVE, impact End, flink &["number-of-rows"];
        /// The number of partitions that workers generate in parallel
        SPLITS "splits": Integer(1, 4_096), default "1";
        /// A limit in rows per second over all splits, emitted every 500 µs. After backpressure, the source catches up
        /// at full speed
        RATE "rate": Text("a positive number of rows per second"), impact Harmless, flink &["rows-per-second"];
        /// For `bids`: the number of auctions
        KEYS "keys": POSITIVE, default "10000";
        /// Required for `nexmark`
        TABLE "table": Keyword(&["bid", "auction", "person"]);
        /// For `nexmark`: the events per second of event time
        EVENT_RATE "event_rate": POSITIVE, default "10000";
        /// For `random` and `sequence`: the [values of a column](generator.md#any-schema)
        FIELDS "fields.": Family("COLUMN.OPTION");
    }

    /// Print
    print ["print"] [Sink] {
        /// With `format = 'table'`: the maximum number of printed rows
        ROWS "rows": NON_NEGATIVE, impact Harmless;
    }
}
