//! Scenarios on local clusters of real processes, and the tests of the simulator.

// Tests print why they are skipped.
#![allow(clippy::print_stdout)]

mod access;
mod agent_addresses;
mod agent_recovery;
mod backup;
mod bad_calls;
mod batch_priority;
mod binary_location;
mod builds;
mod cgroup_v2;
mod ci;
mod clusters;
mod command;
mod conformance;
mod contract;
mod databases;
mod dev;
mod drain;
mod examples;
mod exec;
mod failover;
mod faults;
mod framework_failover;
mod gangs;
mod gpus;
mod images;
mod isolation;
mod jobs;
mod kill;
mod kill_in_election;
mod launch;
mod limits;
mod local_cluster;
mod logs;
mod master_restart;
mod masters;
mod membership;
mod mesos_go;
mod mesos_json;
mod mistakes;
mod monitoring;
mod networks;
mod offer_timeouts;
mod offers;
mod outages;
mod package;
mod pages;
mod pool;
mod preemption;
mod primes;
mod python;
mod quota;
mod reconciliation;
mod released_output;
mod removed_framework;
mod repair_campaign;
mod rootless;
mod run;
mod service_proxies;
mod services;
mod settings;
mod sharing;
mod simulator;
mod sleeper;
mod soak;
mod state;
mod streaming;
mod streaming_autoscaling;
mod streaming_chaos;
mod streaming_kafka;
mod streaming_models;
mod streaming_sql;
mod streaming_updates;
mod streaming_warnings;
mod systemd;
mod task_results;
mod teams;
mod two_versions;
mod upgrade;
mod versions;
mod volumes;

use std::process::Output;

use anyhow::Context as _;
use proffer_proto::v1::{DurationInfo, KillPolicy};
use proffer_sdk::Task;
use proffer_tests::credential::{administrator_token, environment};
use proffer_tests::{DEADLINE, cluster, until};
use tokio::process::Command;

/// A small task that runs a shell command.
fn shell(line: &str) -> Task {
    Task::command("test", line).cpus(0.1).mem(32.0)
}

fn grace(millis: i64) -> KillPolicy {
    KillPolicy {
        grace_period: Some(DurationInfo {
            nanoseconds: millis * 1_000_000,
        }),
    }
}

/// Runs `proffer` with these arguments, for these masters, with the default token.
async fn proffer(masters: &str, args: &[&str]) -> anyhow::Result<Output> {
    let output = Command::new(cluster::built("proffer-under-test")?)
        .args(args)
        .envs(environment(masters))
        .output();
    Ok(tokio::time::timeout(DEADLINE, output).await??)
}

/// The same, with a credential: a token, or `@` and its file.
async fn proffer_as(masters: &str, credential: &str, args: &[&str]) -> anyhow::Result<Output> {
    let output = Command::new(cluster::built("proffer-under-test")?)
        .args(args)
        .envs(environment(masters))
        .env("PROFFER_CREDENTIAL", credential)
        .output();
    Ok(tokio::time::timeout(DEADLINE, output).await??)
}

/// The same, with the administrator's token.
async fn proffer_as_administrator(masters: &str, args: &[&str]) -> anyhow::Result<Output> {
    let token = administrator_token(masters).context("the cluster has a key")?;
    proffer_as(masters, &token, args).await
}

/// Runs a command that must succeed, with the default token. Returns its standard output and standard error.
async fn succeed(masters: &str, args: &[&str]) -> anyhow::Result<(String, String)> {
    successful(args, proffer(masters, args).await?)
}

/// The same, with the administrator's token.
async fn administer(masters: &str, args: &[&str]) -> anyhow::Result<(String, String)> {
    successful(args, proffer_as_administrator(masters, args).await?)
}

fn successful(args: &[&str], output: Output) -> anyhow::Result<(String, String)> {
    let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    let (out, beside) = (text(output.stdout), text(output.stderr));
    anyhow::ensure!(output.status.success(), "{args:?}: {beside}");
    Ok((out, beside))
}
