//! The cost of private ports: for a new connection, for an open one, and for launches.

use std::fs;
use std::process::Command;
use std::time::Instant;

use anyhow::{Context as _, ensure};
use proffer_tests::site::{Layout, Site};
use proffer_tests::{bench, until};
use serde_json::json;

use super::{disable_enforcement, run_on};

const BENCH: &str = "private-ports";
const LAYOUT: Layout = Layout {
    name: "private-ports-cost",
    hosts: &[
        ("control", &["m1", "s1", "b1"]),
        ("one", &["a1"]),
        ("two", &["a2"]),
        ("plain", &["a3"]),
    ],
    master_flags: &[],
};
const ROUNDS: usize = 15;
const LAUNCHES: usize = 300;

/// Connects to itself at an address and a port. Prints the CPU microseconds of a connection, and of a byte each way on
/// an open one. Each is that of the fastest of 40 batches.
const PROGRAM: &str = r#"
#include <arpa/inet.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>
static double now(void) {
    struct timespec time;
    clock_gettime(CLOCK_THREAD_CPUTIME_ID, &time);
    return time.tv_sec * 1e6 + time.tv_nsec / 1e3;
}
int main(int count, char **words) {
    struct sockaddr_in address = {AF_INET, htons(atoi(words[2])), {inet_addr(words[1])}};
    struct linger reset = {1, 0};
    int server = socket(AF_INET, SOCK_STREAM, 0);
    if (bind(server, (void *)&address, sizeof address) || listen(server, 8)) return 1;
    double connection = 1e9, exchange = 1e9;
    for (int batch = 0; batch < 40; batch++) {
        int client = -1, accepted = -1;
        char byte = 0;
        double start = now();
        for (int index = 0; index < 200; index++) {
            if (index) close(client), close(accepted);
            client = socket(AF_INET, SOCK_STREAM, 0);
            setsockopt(client, SOL_SOCKET, SO_LINGER, &reset, sizeof reset);
            if (connect(client, (void *)&address, sizeof address)) return 2;
            accepted = accept(server, 0, 0);
        }
        double middle = now();
        for (int index = 0; index < 200; index++) {
            if (write(client, &byte, 1) + read(accepted, &byte, 1) != 2) return 3;
            if (write(accepted, &byte, 1) + read(client, &byte, 1) != 2) return 3;
        }
        double end = now();
        close(client), close(accepted);
        if (middle - start < connection) connection = middle - start;
        if (end - middle < exchange) exchange = end - middle;
    }
    printf("%f %f", connection / 200, exchange / 200);
}
"#;

/// Prints each time as its median ratio to that on an agent without the programs, from alternating runs.
async fn measure_connections(site: &Site, ports: usize) -> anyhow::Result<()> {
    let program = site.data.join("connect").display().to_string();
    let time = async |id: &str, agent: &str, port: &str| {
        let args = ["service", "exec", id, "--", &program, &site.ip(agent), port];
        let output = site.user.retry(&args).await?;
        let (connection, exchange) = output.split_once(' ').context("two times")?;
        anyhow::Ok([connection.parse::<f64>()?, exchange.parse()?])
    };
    let mut rounds = Vec::new();
    for _ in 0..ROUNDS {
        let public = time("private", "a1", "31001").await?;
        rounds.push([
            time("plain", "a3", "31000").await?,
            public,
            time("private", "a1", "31000").await?,
        ]);
    }
    for (column, kind) in ["new_connection", "open_connection"].into_iter().enumerate() {
        let times: Vec<f64> = rounds.iter().map(|round| round[0][column]).collect();
        bench::print(BENCH, &format!("{kind}_without"), bench::median(&times), "us", ROUNDS);
        for (row, port) in [(1, "public"), (2, "private")] {
            let ratios: Vec<f64> = rounds
                .iter()
                .map(|round| round[row][column] / round[0][column])
                .collect();
            bench::print(
                BENCH,
                &format!("{kind}_{port}_with_{ports}"),
                bench::median(&ratios),
                "ratio",
                ROUNDS,
            );
        }
    }
    Ok(())
}

async fn measure_launches(site: &Site, ports: usize) -> anyhow::Result<()> {
    let file = site.data.join("job.json").display().to_string();
    let job = json!({
        "name": "launches", "argv": ["/bin/true"], "array": format!("1-{LAUNCHES}"), "cpus": 0.1, "mem": 16,
        "constraints": [["hostname", "CLUSTER", site.ip("a1")]],
    });
    fs::write(&file, job.to_string())?;
    let args = ["job", "run", "--wait", &file];
    let mut rates = Vec::new();
    for _ in 0..5 {
        let start = Instant::now();
        site.user.succeed(&args).await?;
        rates.push(LAUNCHES as f64 / start.elapsed().as_secs_f64());
    }
    bench::print(
        BENCH,
        &format!("launches_with_{ports}"),
        bench::median(&rates),
        "per_second",
        rates.len(),
    );
    Ok(())
}

#[test]
#[ignore = "run by .ci/run measure"]
fn the_cost_of_private_ports() -> anyhow::Result<()> {
    LAYOUT.run(async |site: &mut Site| {
        bench::print_machine(BENCH);
        fs::write(site.data.join("connect.c"), PROGRAM)?;
        let mut gcc = Command::new("gcc");
        ensure!(
            gcc.args(["-O2", "-o", "connect", "connect.c"])
                .current_dir(&site.data)
                .status()?
                .success()
        );
        disable_enforcement(site, "a3").await?;
        let mut args = site.process("a2").spec_mut().args.iter_mut();
        let resources = args
            .find(|arg| arg.starts_with("--resources"))
            .context("the agent's resources")?;
        *resources = resources.replace("31049", "31999");
        site.restart("a2").await?;
        measure_launches(site, 0).await?;

        let mut spec = json!({"id": "plain", "command": "sleep 3600", "ports": [{"name": "a", "port": 31_000}]});
        run_on(site, &site.user, "a3", spec.clone()).await?;
        spec["id"] = json!("private");
        spec["ports"] = json!([{"name": "a", "port": 31_000, "allow": {}}, {"name": "b", "port": 31_001}]);
        run_on(site, &site.user, "a1", spec).await?;
        measure_connections(site, 1).await?;

        let ports: Vec<_> = (0..32)
            .map(|index| json!({"name": format!("p{index}"), "allow": {}}))
            .collect();
        let spec = json!({"id": "many", "command": "sleep 3600", "instances": 16, "ports": ports});
        run_on(site, &site.user, "a2", spec).await?;
        until("all instances", async || {
            let shown = site.user.json(&["service", "show", "many"]).await?;
            Ok(shown.to_string().matches("\"ready\":true").count() >= 16)
        })
        .await?;
        measure_connections(site, 513).await?;
        measure_launches(site, 513).await
    })
}
