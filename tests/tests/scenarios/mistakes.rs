//! Ordinary mistakes in a change, for each kind of workload that they fit.
//!
//! An ordinary user makes each through the command, under traffic and in a full cluster. It must be refused with the old
//! tasks untouched, or be rolled back without a person. The command must fail and name the cause.

mod batch;
mod regressions;
mod runner;
mod services;
mod site;
mod streaming;
mod traffic;

use Outcome::{Paused, Refused, RolledBack};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Stateless,
    Volume,
    Package,
    Batch,
    Stream,
    /// A streaming job beside a broker.
    Kafka,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Refused,
    RolledBack,
    /// Rolled back before any task has stopped.
    GivenUp,
    Paused,
}

/// A mistake as some kinds of workload have it: the kinds, the edit, its outcome, and a part of the command's error.
/// Each kind interprets its edits.
type Case = (&'static [Kind], &'static str, Outcome, &'static str);

const SERVICES: &[Kind] = &[Kind::Stateless, Kind::Volume, Kind::Package];
const STATELESS: &[Kind] = &[Kind::Stateless];
const STATEFUL: &[Kind] = &[Kind::Volume, Kind::Package];
const TASKS: &[Kind] = &[Kind::Stateless, Kind::Volume, Kind::Package, Kind::Batch];
const STREAM: &[Kind] = &[Kind::Stream];
const ALL: &[Kind] = &[Kind::Stateless, Kind::Volume, Kind::Package, Kind::Batch, Kind::Stream];

#[rustfmt::skip]
const MISTAKES: &[(&str, &[Case])] = &[
    ("a mistyped secret", &[
        (ALL, "env: {KEY: '{{secret.shop/kye}}'}", Refused, "there is no secret `shop/kye`"),
    ]),
    ("another team's secret", &[
        (ALL, "env: {KEY: '{{secret.backlog/key}}'}", Refused, "may not use the secret"),
    ]),
    ("a missing secret in a file", &[
        (TASKS, "files: [{path: tls.key, secret: shop/tls}]", Refused, "there is no secret `shop/tls`"),
    ]),
    ("a missing secret in a URL", &[
        (TASKS, "env: {KEY: 'db://app:{{secret.shop/db | url}}@db'}", Refused, "there is no secret `shop/db`"),
    ]),
    ("a capability that no agent allows", &[
        (TASKS, "capabilities: [SYS_ADMIN]", Refused, "--allow-capabilities"),
    ]),
    ("a missing secret in a sidecar", &[
        (SERVICES, "sidecars: [{name: log, command: x, env: {KEY: '{{secret.shop/log}}'}}]", Refused, "`shop/log`"),
    ]),
    ("more memory than any agent has", &[
        (ALL, "mem: 64GiB", Refused, "mem"),
    ]),
    ("more CPUs than any agent has", &[
        (ALL, "cpus: 50", Refused, "cpus"),
    ]),
    ("more disk than any agent has", &[
        (ALL, "disk: 100GiB", Refused, "disk"),
    ]),
    ("a GPU that no agent has", &[
        (ALL, "gpus: 1", Refused, "gpus"),
    ]),
    ("a mistyped custom resource", &[
        (ALL, "resources: {licences: 1}", Refused, "licences"),
    ]),
    ("more memory than the quota", &[
        (ALL, "mem: 3500", Refused, "the quota of role shop"),
    ]),
    ("a limit above the role's bound", &[
        (ALL, "limits: {mem: 9000}", Refused, "mem_limit_max"),
    ]),
    ("a constraint that no agent matches", &[
        (ALL, "constraints: [[rack, CLUSTER, r9]]", Refused, "rack"),
    ]),
    ("a constraint that leaves too few hosts", &[
        (STATELESS, "constraints: [[hostname, UNIQUE]]", Refused, "UNIQUE"),
    ]),
    ("a fixed port that no agent offers", &[
        (SERVICES, "ports: [{name: http, port: 81}]", Refused, "port 81"),
    ]),
    ("a mistyped network", &[
        (SERVICES, "network: ofice", Refused, "ofice"),
    ]),
    ("a reference to a mistyped service", &[
        (SERVICES, "env: {DB: '{{service.postgers.sql}}'}", Refused, "service.postgers.sql"),
    ]),
    ("a reference to a mistyped port", &[
        (&[Kind::Package], "env: {CACHE: '{{service.shop-cache.htpp}}'}", Refused, "service.shop-cache.htpp"),
        (SERVICES, "env: {LISTEN: '{{port.htpp}}'}", Refused, "unknown port `htpp`"),
    ]),
    ("a role that the team may not use", &[
        (&[Kind::Stateless, Kind::Volume, Kind::Batch], "role: billing", Refused, "billing"),
    ]),
    ("a mistyped field", &[
        (ALL, "memory: 128", Refused, "memory"),
    ]),
    ("a mistyped path of the data", &[
        (STATEFUL, "volumes: [{path: dta, persistent: {size: 16}}]", Refused, "in place of the data at `data`"),
    ]),
    ("a volume larger than its agent", &[
        (STATEFUL, "volumes: [{path: data, persistent: {size: 16GiB}}]", Refused, "disk"),
    ]),
    ("more CPUs than the full cluster has free", &[
        (SERVICES, "cpus: 1.5", Outcome::GivenUp, "found no room"),
    ]),
    ("a mistyped Unix user", &[
        (SERVICES, "user: postmaster", RolledBack, "`postmaster` does not exist"),
    ]),
    ("a mistyped command", &[
        (SERVICES, "command: exec pyhton3 shop.py", RolledBack, "code 127"),
    ]),
    ("a mistyped path of the program", &[
        (SERVICES, "command: exec python3 bin/shop.py", RolledBack, "bin/shop.py"),
    ]),
    ("a setting that the program rejects", &[
        (SERVICES, "env: {BACKLOG: 8mb}", RolledBack, "8mb"),
    ]),
    ("an image in the wrong registry", &[
        (SERVICES, "image: 'CLOSED_ADDRESS/shop:main'", RolledBack, "image"),
        (STREAM, "image: 'CLOSED_ADDRESS/shop:latest'", RolledBack, "/shop"),
    ]),
    ("an artifact on the wrong server", &[
        (SERVICES, "artifacts: [{uri: 'http://CLOSED_ADDRESS/shop.tgz'}]", RolledBack, "fetch"),
        (STREAM, "artifacts: [{uri: 'http://CLOSED_ADDRESS/shop.tgz'}]", RolledBack, "shop.tgz"),
    ]),
    ("a failing migration", &[
        (SERVICES, "init: [{name: migrate, command: 'echo no table orders >&2; exit 3'}]", RolledBack, "no table orders"),
    ]),
    ("a check of the wrong path", &[
        (SERVICES, "readiness: {http: {port: http, path: /helth}}", RolledBack, "404"),
    ]),
    ("a crash soon after the start", &[
        (SERVICES, "command: timeout 4 python3 shop.py, update: {min_ready_seconds: 60}", RolledBack, "code 124"),
    ]),
    ("a crash together with a policy that deletes data", &[
        (STATEFUL, "command: exit 7, persistence: {scale_down: delete}", RolledBack, "code 7"),
    ]),
    ("a crash where the specification asks for a pause", &[
        (SERVICES, "command: exit 9, update: {on_failure: pause}", Paused, "code 9"),
    ]),
    ("a mistyped secret that only the masters can see", &[
        (STREAM, "env: {KEY: '{{secret.all/kye}}'}", RolledBack, "all/kye"),
    ]),
    ("a forgotten secret", &[
        (STREAM, "env: null", Refused, "--secret KEY=shop/key"),
    ]),
    ("a wrong password", &[
        (STREAM, "env: {KEY: sesam}", RolledBack, "password authentication failed"),
    ]),
    ("a mistyped variable", &[
        (STREAM, "'KEY' => 'KYE'", Refused, "KYE"),
    ]),
    ("a mistyped table", &[
        (STREAM, "'orders' => 'ordres'", Refused, "ordres"),
        (STREAM, "/*more*/ => CREATE SOURCE t (n BIGINT) WITH (POSTGRES, password_env = 'KEY', table = 'ordres', bounded = 'true'); INSERT INTO o SELECT n FROM t;", Refused, "ordres"),
    ]),
    ("a mistyped column", &[
        (STREAM, "SELECT n FROM s => SELECT n AS m FROM s", Refused, "has no column"),
        (STREAM, "SELECT n FROM s => SELECT nn FROM s", Refused, "nn"),
    ]),
    ("a key that the table lacks", &[
        (STREAM, "'orders' => 'orders', key = 'n'", Refused, "unique constraint"),
    ]),
    ("a mistyped path of the input", &[
        (STREAM, "orders.json => order.json", Refused, "no file matches"),
        (STREAM, "/input/ => /imput/", Refused, "does not exist"),
    ]),
    ("a directory that cannot be written", &[
        (STREAM, "/*more*/ => CREATE SINK x WITH (connector = 'files', path = '/etc/passwd/shop') AS SELECT n FROM s;", Refused, "/etc/passwd/shop"),
        (STREAM, "/*more*/ => CREATE SINK x WITH (connector = 'files', path = '/tmp/shop') AS SELECT n FROM s;", Refused, "private to its task"),
    ]),
    ("a wrong port", &[
        (STREAM, "/*more*/ => CREATE SINK x WITH (connector = 'http', url = 'http://CLOSED_ADDRESS/') AS SELECT n FROM s;", Refused, "failed to connect"),
        (STREAM, "/*more*/ => CREATE SINK x WITH (connector = 'socket', address = 'tcp://CLOSED_ADDRESS') AS SELECT n FROM s;", Refused, "failed to connect"),
        (STREAM, "/*more*/ => CREATE SINK x WITH (connector = 'kafka', brokers = 'CLOSED_ADDRESS', topic = 't') AS SELECT n FROM s;", Refused, "does not work: x"),
    ]),
    ("a mistyped topic", &[
        (&[Kind::Kafka], "/*more*/ => CREATE SINK x WITH (KAFKA, topic = 'ordres') AS SELECT n FROM s;", Refused, "ordres"),
        (&[Kind::Kafka], "/*more*/ => CREATE SOURCE t (n BIGINT) WITH (KAFKA, topic = 'ordres'); INSERT INTO o SELECT n FROM t;", Refused, "ordres"),
    ]),
    ("the wrong format", &[
        (STREAM, "'files', => 'files', format = 'csv',", Refused, "does not work: s"),
    ]),
    ("an option that ends the job", &[
        (STREAM, "'files', => 'files', bounded = 'true',", Refused, "would finish"),
    ]),
    ("a mistyped option", &[
        (STREAM, "table = => tabel =", Refused, "table"),
    ]),
    ("a query that loses its state", &[
        (STREAM, "2000 => 2001", Refused, "would lose state"),
    ]),
    ("too few workers for the state", &[
        (STREAM, "workers: 1, mem: 64", Refused, "cannot hold"),
    ]),
    ("more workers than the cluster has room for", &[
        (STREAM, "workers: 10", Refused, "room for 8 of the 10"),
    ]),
    ("a mistyped snapshot store", &[
        (STREAM, "store: /usr/snapshots", RolledBack, "/usr/snapshots"),
    ]),
    ("a mistyped host directory", &[
        (STREAM, "volumes: [/srv/shpo]", RolledBack, "/srv/shpo"),
    ]),
    ("a mistyped program of the workers", &[
        (STREAM, "sql: null, program: [/usr/bin/shpo]", RolledBack, "shpo"),
    ]),
];

/// The mistakes that fit a kind of workload.
fn cases(kind: Kind) -> impl Iterator<Item = (&'static str, &'static Case)> {
    let all = MISTAKES
        .iter()
        .flat_map(|(name, cases)| cases.iter().map(|case| (*name, case)));
    all.filter(move |(_, (kinds, ..))| kinds.contains(&kind))
}

#[test]
fn each_long_running_kind_meets_at_least_25_mistakes() {
    assert!(SERVICES.iter().chain(STREAM).all(|kind| cases(*kind).count() >= 25));
}
