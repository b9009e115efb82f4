//! Benchmark of master failover: the time from a SIGKILL of the leader until a write of the SDK is committed, until
//! offers resume, and until every agent has re-registered.
//!
//! `cargo bench -p proffer-tests --bench failover [-- --quick | --idle=KILLS | --kills=N | --registrations=AGENTS |
//! --tls=AGENTS [--kills=N]] [--program=PATH]`
//!
//! Each of `--idle`, `--kills`, `--registrations` and `--tls` runs only its part. `--idle` compares masters without
//! agents with etcd. With `--tls`, each agent has its own connection, first without TLS and then with it, which needs
//! one file descriptor each. The cost of a connection is the leader's extra memory compared with shared connections.
//! `--program` runs the masters of another build, with the SDK of this one.
//!
//! Three masters run as processes. This process simulates the agents over the real protocol, with the backoff of real
//! agents. The run fails if a task or an update is lost.

// A benchmark prints why a part is skipped.
#![allow(clippy::print_stdout)]

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use proffer_proto::v1::TaskState;
use proffer_sdk::state::State;
use proffer_tests::bench;
use proffer_tests::etcd::Etcd;
use proffer_tests::load::{Fleet, FleetOptions, Flood, FloodOptions};
use proffer_tests::{Cluster, DEADLINE};

/// A fast allocator keeps the cost of thousands of simulated agents low.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const BENCH: &str = "failover";
/// The interval of progress reports.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// The number of tasks that each agent re-registers with.
const TASKS_EACH: usize = 10;
/// Launching 100,000 tasks takes minutes.
const LAUNCH_DEADLINE: Duration = Duration::from_secs(600);

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() -> anyhow::Result<()> {
    bench::print_machine(BENCH);
    if bench::is_quick() {
        idle(3).await?;
        kills(200, 10, Duration::from_secs(5)).await?;
        return registrations(500, Connections::Shared, 1).await.map(drop);
    }
    if let Some(kills) = bench::number("--idle=")? {
        return idle(kills).await;
    }
    let (only_kills, only_agents) = (bench::number("--kills=")?, bench::number("--registrations=")?);
    if let Some(agents) = only_agents {
        return registrations(agents, Connections::Shared, 5).await.map(drop);
    }
    if let Some(agents) = bench::number("--tls=")? {
        let shared = registrations(agents, Connections::Shared, 0).await?;
        let kills = only_kills.unwrap_or(5);
        let plain = registrations(agents, Connections::Plain, kills).await?;
        let tls = registrations(agents, Connections::Tls, kills).await?;
        if let Some((tls_ms, plain_ms)) = tls.back_ms.zip(plain.back_ms) {
            print("later_with_tls_percent", (tls_ms / plain_ms - 1.0) * 100.0, "%", kills);
        }
        print("tls_adds_kib", tls.each_kib - plain.each_kib, "KiB", 1);
        print("tls_connection_kib", tls.each_kib - shared.each_kib, "KiB", 1);
        return Ok(());
    }
    kills(1_000, only_kills.unwrap_or(100), Duration::MAX).await?;
    if only_kills.is_none() {
        idle(30).await?;
        registrations(1_000, Connections::Shared, 5).await?;
        registrations(10_000, Connections::Shared, 5).await?;
    }
    Ok(())
}

/// Kills the leaders of idle masters and of etcd in turn.
async fn idle(kills: usize) -> anyhow::Result<()> {
    let mut cluster = start_masters("bench-failover-idle").await?;
    let state = connect(&mut cluster).await?;
    let directory = tempfile::tempdir_in("/var/tmp")?;
    let mut etcd = Etcd::start(directory.path()).await?;
    if etcd.is_none() {
        println!("skipped: etcd is not installed (Debian: apt-get install etcd-server); nothing is compared with it");
    }
    let (mut masters_ms, mut etcd_ms) = (Vec::new(), Vec::new());
    for kill in 1..=kills {
        cluster.caught_up().await?;
        let leader = cluster.leader().await?;
        let killed = Instant::now();
        cluster.local().kill_master(leader);
        write(&state).await?;
        let elapsed = killed.elapsed();
        eprintln!("{BENCH}: kill {kill}: accepted after {elapsed:.0?}");
        masters_ms.push(elapsed.as_secs_f64() * 1e3);
        cluster.local().restart_master(leader).await?;
        if let Some(etcd) = &mut etcd {
            let elapsed = etcd.fail_over().await?;
            eprintln!("{BENCH}: kill {kill}: etcd accepted after {elapsed:.0?}");
            etcd_ms.push(elapsed.as_secs_f64() * 1e3);
        }
    }
    for (name, samples) in [("kill", &mut masters_ms), ("etcd_kill", &mut etcd_ms)] {
        if !samples.is_empty() {
            bench::print_percentiles(BENCH, &format!("{name}_to_call_accepted"), "ms", samples);
        }
    }
    cluster.stop().await
}

/// Kills leaders under task churn.
async fn kills(agents: usize, kills: usize, within: Duration) -> anyhow::Result<()> {
    let mut cluster = start_masters("bench-failover").await?;
    let fleet = Fleet::start(&FleetOptions::new(cluster.masters(), agents))?;
    fleet.all_attached(DEADLINE).await?;
    let flood = Flood::start(FloodOptions {
        masters: cluster.masters(),
        name: BENCH.to_owned(),
        wanted: agents / 2,
        per_offer: 1,
        line: "sleep 2".to_owned(),
    });
    flood.running(agents / 4, DEADLINE).await?;
    let state = connect(&mut cluster).await?;
    let (mut accepted_ms, mut offered_ms, mut back_ms) = (Vec::new(), Vec::new(), Vec::new());
    let began = Instant::now();
    while accepted_ms.len() < kills && began.elapsed() < within {
        let spans = kill_leader(&mut cluster, &state, &fleet, Some(&flood)).await?;
        accepted_ms.push(spans.accepted_ms);
        offered_ms.push(spans.offered_ms.context("there is a framework")?);
        back_ms.push(spans.back_ms);
        eprintln!(
            "{BENCH}: kill {}: accepted after {:.0} ms, offered after {:.0} ms, {agents} agents back after {:.0} ms",
            accepted_ms.len(),
            spans.accepted_ms,
            spans.offered_ms.unwrap_or_default(),
            spans.back_ms
        );
    }
    let launched = flood.launched();
    flood.want(0);
    flood.all_ended(DEADLINE).await?;
    fleet.all_acknowledged(DEADLINE).await?;
    let (tasks, updates) = (fleet.tasks(), fleet.updates());
    let unheard = flood.unheard(&updates);
    let unknown = flood.unknown(tasks.keys().cloned());
    let unfinished = tasks.values().filter(|state| !state.is_terminal()).count();
    eprintln!(
        "{BENCH}: {launched} tasks were launched, {} ran, {} updates",
        tasks.len(),
        updates.len()
    );
    bench::print_percentiles(
        BENCH,
        &format!("kill_to_call_accepted_{agents}_agents"),
        "ms",
        &mut accepted_ms,
    );
    bench::print_percentiles(
        BENCH,
        &format!("kill_to_first_offers_{agents}_agents"),
        "ms",
        &mut offered_ms,
    );
    bench::print_percentiles(BENCH, &format!("kill_to_{agents}_agents_back"), "ms", &mut back_ms);
    print("tasks_lost", (unknown.len() + unfinished) as f64, "1", tasks.len());
    print("updates_lost", unheard.len() as f64, "1", updates.len());
    ensure!(unknown.is_empty(), "tasks are lost: {unknown:?}");
    ensure!(unfinished == 0, "{unfinished} tasks have not ended");
    ensure!(unheard.is_empty(), "{} updates are lost", unheard.len());
    cluster.stop().await
}

/// How simulated agents are connected.
#[derive(Clone, Copy, PartialEq)]
enum Connections {
    Shared,
    Plain,
    Tls,
}

/// The cost of agents to the leader.
struct Cost {
    /// Memory per idle agent.
    each_kib: f64,
    /// The median time until all agents have re-registered. `None` if no leader was killed.
    back_ms: Option<f64>,
}

/// Measures the re-registration of all agents with their tasks.
async fn registrations(agents: usize, connections: Connections, kills: usize) -> anyhow::Result<Cost> {
    let (agents_per_connection, who) = match connections {
        Connections::Shared => (100, format!("{agents}_agents")),
        Connections::Plain => (1, format!("{agents}_plain_agents")),
        Connections::Tls => (1, format!("{agents}_tls_agents")),
    };
    let mut cluster = start_masters("bench-registrations").await?;
    let options = FleetOptions {
        agents_per_connection,
        authority: (connections == Connections::Tls)
            .then(|| cluster.authority())
            .transpose()?,
        // Exactly enough for these tasks.
        cpus: TASKS_EACH as f64 * 0.1,
        ..FleetOptions::new(cluster.masters(), agents)
    };
    let leader = cluster.leader().await?;
    let leader = cluster.local().master_at(leader).pid().context("the leader runs")?;
    let empty_mib = bench::resident_mib(leader)?;
    let began = Instant::now();
    let fleet = Fleet::start(&options)?;
    fleet.all_attached(LAUNCH_DEADLINE).await?;
    eprintln!(
        "{BENCH}: {agents} agents registered in {:.1} s",
        began.elapsed().as_secs_f64()
    );
    let each_kib = (bench::resident_mib(leader)? - empty_mib) * 1024.0 / agents as f64;
    print(&format!("leader_memory_for_each_of_{who}_kib"), each_kib, "KiB", 1);
    if kills == 0 {
        cluster.stop().await?;
        return Ok(Cost {
            each_kib,
            back_ms: None,
        });
    }
    let tasks = agents * TASKS_EACH;
    let flood = Flood::start(FloodOptions {
        masters: cluster.masters(),
        name: BENCH.to_owned(),
        wanted: tasks,
        per_offer: TASKS_EACH,
        line: "wait".to_owned(),
    });
    let began = Instant::now();
    let launched = async {
        flood.running(tasks, LAUNCH_DEADLINE).await?;
        fleet.all_acknowledged(LAUNCH_DEADLINE).await
    };
    tokio::select! {
        launched = launched => launched?,
        () = tell(&flood) => {}
    }
    eprintln!(
        "{BENCH}: {tasks} tasks launched in {:.1} s",
        began.elapsed().as_secs_f64()
    );
    let state = connect(&mut cluster).await?;
    let (mut back_ms, mut after_ms) = (Vec::new(), Vec::new());
    let mut lost = 0;
    for _ in 0..kills {
        let spans = kill_leader(&mut cluster, &state, &fleet, None).await?;
        back_ms.push(spans.back_ms);
        after_ms.push(spans.back_ms - spans.accepted_ms);
        eprintln!(
            "{BENCH}: accepted after {:.0} ms, {agents} agents with {tasks} tasks back after {:.0} ms",
            spans.accepted_ms, spans.back_ms
        );
        let known = cluster.operator().timeout(DEADLINE).get_tasks().await?.tasks;
        let running = known
            .iter()
            .filter(|task| task.state() == TaskState::TaskRunning)
            .count();
        lost += tasks.saturating_sub(running);
        fleet.all_acknowledged(DEADLINE).await?;
    }
    let unheard = flood.unheard(&fleet.updates()).len();
    let best = |values: &[f64]| values.iter().copied().fold(f64::INFINITY, f64::min);
    print(
        &format!("kill_to_{who}_{tasks}_tasks_back_best_ms"),
        best(&back_ms),
        "ms",
        kills,
    );
    print(
        &format!("leader_to_{who}_{tasks}_tasks_back_best_ms"),
        best(&after_ms),
        "ms",
        kills,
    );
    bench::print_percentiles(BENCH, &format!("kill_to_{who}_{tasks}_tasks_back"), "ms", &mut back_ms);
    bench::print_percentiles(
        BENCH,
        &format!("leader_to_{who}_{tasks}_tasks_back"),
        "ms",
        &mut after_ms,
    );
    print(&format!("tasks_lost_{who}"), lost as f64, "1", kills);
    print(&format!("updates_lost_{who}"), unheard as f64, "1", kills);
    ensure!(lost == 0, "{lost} tasks are not running after a failover");
    ensure!(unheard == 0, "{unheard} updates are lost");
    cluster.stop().await?;
    let back_ms = Some(bench::median(&back_ms));
    Ok(Cost { each_kib, back_ms })
}

/// Periodically prints the number of running tasks.
async fn tell(flood: &Flood) {
    let mut clock = tokio::time::interval(PROGRESS_INTERVAL);
    clock.tick().await;
    loop {
        clock.tick().await;
        eprintln!("{BENCH}: {} launched, {} run", flood.launched(), flood.count_running());
    }
}

struct Spans {
    accepted_ms: f64,
    offered_ms: Option<f64>,
    back_ms: f64,
}

/// Kills the leader, measures the failover, and restarts the killed master.
async fn kill_leader(
    cluster: &mut Cluster,
    state: &State,
    fleet: &Fleet,
    flood: Option<&Flood>,
) -> anyhow::Result<Spans> {
    let leader = cluster.leader().await?;
    fleet.begin_round();
    if let Some(flood) = flood {
        flood.forget_offers();
    }
    let killed = Instant::now();
    cluster.local().kill_master(leader);
    let since = |at: Instant| at.duration_since(killed).as_secs_f64() * 1e3;
    let accepted = async { write(state).await.map(|()| since(Instant::now())) };
    let offered = async {
        match flood {
            Some(flood) => Ok(Some(since(flood.first_offer(DEADLINE).await?.into_std()))),
            None => anyhow::Ok(None),
        }
    };
    let back = async {
        fleet.all_back(DEADLINE).await?;
        anyhow::Ok(since(Instant::now()))
    };
    let (accepted_ms, offered_ms, back_ms) = tokio::try_join!(accepted, offered, back)?;
    cluster.local().restart_master(leader).await?;
    cluster.caught_up().await?;
    fleet.all_attached(DEADLINE).await?;
    Ok(Spans {
        accepted_ms,
        offered_ms,
        back_ms,
    })
}

/// Starts three masters of this build, or of `--program`.
async fn start_masters(name: &str) -> anyhow::Result<Cluster> {
    let builder = Cluster::builder(name).masters(3).agents(0);
    builder.program(bench::program()).default_offer_patience().start().await
}

/// Returns an SDK client with default settings and an ordinary token, connected to the leader over TLS.
async fn connect(cluster: &mut Cluster) -> anyhow::Result<State> {
    let state = State::of(cluster.masters(), BENCH);
    write(&state).await?;
    Ok(state)
}

/// Makes one call of the SDK, which returns when the write is committed.
async fn write(state: &State) -> anyhow::Result<()> {
    state.put("probe", vec![1]).await?;
    Ok(())
}

fn print(figure: &str, value: f64, unit: &str, samples: usize) {
    bench::print(BENCH, figure, value, unit, samples);
}
