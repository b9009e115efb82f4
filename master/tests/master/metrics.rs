//! Tests of the master's metrics, and of the docs, alerts and dashboard that name them.

use std::collections::BTreeSet;
use std::path::Path;

use serde_json::json;

use crate::cluster::Cluster;
use crate::plain::{ask, get};

/// Returns the metrics page of a master that has objects of every kind.
async fn page() -> anyhow::Result<String> {
    let cluster = Cluster::start().await?;
    let amounts = |amount: f64| {
        let amount = json!({ "value": amount });
        json!({ "cpus": amount, "mem": amount, "disk": amount, "gpus": amount })
    };
    let quota = json!({ "role": "test", "guarantees": amounts(1.0), "limits": amounts(100.0) });
    let order = json!({ "type": "UPDATE_QUOTA", "update_quota": { "force": true, "quota_configs": [quota] } });
    let json = [("content-type", "application/json")];
    let answer = ask(cluster.address(), "POST /api/v1", &json, order.to_string().as_bytes()).await?;
    anyhow::ensure!(answer.status == 200, "{}", answer.text());
    let answer = get(cluster.address(), "/metrics").await?;
    anyhow::ensure!(answer.status == 200, "{}", answer.text());
    let kind = answer.header("content-type").unwrap_or_default();
    anyhow::ensure!(kind.starts_with("text/plain; version=0.0.4"), "{kind}");
    let page = answer.text();
    cluster.stop().await?;
    Ok(page)
}

fn file(path: &str) -> anyhow::Result<String> {
    Ok(std::fs::read_to_string(
        Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path),
    )?)
}

#[tokio::test]
async fn metrics_tell_of_the_cluster() -> anyhow::Result<()> {
    let page = page().await?;
    for line in [
        "proffer_master_has_leader 1",
        "proffer_master_leads 1",
        "proffer_master_agents{state=\"connected\"} 1",
        "proffer_master_frameworks{state=\"connected\"} 1",
        "proffer_master_tasks{state=\"running\"} 1",
        "proffer_master_tasks_launched_total 1",
        "proffer_master_queue_delay_seconds_count{queue=\"registrations\"} 1",
        "proffer_master_capacity_cpus 4",
        "proffer_master_role_allocated_memory_bytes{role=\"test\"} 67108864",
        "proffer_master_role_limit_cpus{role=\"test\"} 100",
        "proffer_master_role_quota_used_cpus{role=\"test\"} 1",
    ] {
        assert!(page.lines().any(|known| known == line), "{line} is missing:\n{page}");
    }
    Ok(())
}

#[tokio::test]
async fn names_follow_the_rules_of_prometheus() -> anyhow::Result<()> {
    let page = page().await?;
    let mut known = BTreeSet::new();
    let mut lines = page.lines().peekable();
    while let Some(line) = lines.next() {
        let name = line.strip_prefix("# HELP ").and_then(|rest| rest.split(' ').next());
        let name = name.ok_or_else(|| anyhow::anyhow!("{line} stands before HELP"))?;
        assert!(known.insert(name.to_owned()), "{name} comes twice");
        let kind = lines
            .next()
            .and_then(|line| line.strip_prefix(&format!("# TYPE {name} ")));
        let kind = kind.ok_or_else(|| anyhow::anyhow!("{name} has no type"))?;
        assert_eq!(kind == "counter", name.ends_with("_total"), "{name} is a {kind}");
        while let Some(sample) = lines.next_if(|line| !line.starts_with('#')) {
            let value = sample.rsplit(' ').next().unwrap_or_default();
            assert!(sample.starts_with(name) && value.parse::<f64>().is_ok(), "{sample}");
        }
    }
    assert!(known.len() > 30, "{known:?}");
    Ok(())
}

#[tokio::test]
async fn all_metrics_are_documented() -> anyhow::Result<()> {
    let rows = proffer_http::metrics::table(&page().await?);
    proffer_skip::manual::assert_metrics_are_current("masters", "--test master all_metrics", "masters", &rows);
    Ok(())
}

/// Alert rules and the dashboard use only existing metrics.
#[tokio::test]
async fn what_is_monitored_exists() -> anyhow::Result<()> {
    let page = page().await?;
    let samples: BTreeSet<&str> = page
        .lines()
        .filter(|line| !line.starts_with('#'))
        .filter_map(|line| line.split(['{', ' ']).next())
        .collect();
    for path in ["packaging/monitoring/alerts.yml", "packaging/monitoring/dashboard.json"] {
        let text = file(path)?;
        let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        let named: BTreeSet<&str> = words
            .filter(|word| word.starts_with("proffer_master_") || word.starts_with("process_"))
            .collect();
        assert!(named.len() > 5, "{path}: {named:?}");
        let missing: Vec<&&str> = named.iter().filter(|name| !samples.contains(**name)).collect();
        assert!(
            missing.is_empty(),
            "{path} names {missing:?}, which a master does not serve"
        );
    }
    Ok(())
}
