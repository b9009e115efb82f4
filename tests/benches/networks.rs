//! Benchmark of container networks: the time from ACCEPT to TASK_RUNNING in the host's network, the default network and
//! a CNI network (bridge, portmap, firewall); TCP throughput from another host; and setup and teardown of 1,000
//! containers.
//!
//! `cargo bench -p proffer-tests --bench networks [-- --quick]`

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use proffer_network::{DEFAULT, NetworkRequest, Networks, PortMapping, Protocol, Request, Settings};
use proffer_proto::v1::{ContainerInfo, NetworkInfo, TaskInfo, TaskState, container_info, network_info};
use proffer_sdk::Task;
use proffer_tests::bench::{self, Figure, monotonic_nanos};
use proffer_tests::hosts::{Hosts, can_have_hosts};
use proffer_tests::{Cluster, capabilities, place};

const BENCH: &str = "networks";
const PLUGINS: &str = "/usr/lib/cni";
/// The pause for cleanup after a task, so that a launch does not pay for the previous one.
const SETTLED: Duration = Duration::from_millis(50);

fn main() -> anyhow::Result<()> {
    if !capabilities::can_isolate() || !can_have_hosts() {
        return Ok(());
    }
    bench::print_machine(BENCH);
    let directory = PathBuf::from(format!("/var/tmp/proffer-bench-{}-networks", std::process::id()));
    std::fs::create_dir_all(&directory)?;
    let hosts = Hosts::new(&directory, &["cluster", "outside"])?;
    let own = directory.clone();
    let measured = std::thread::spawn(move || measure(&hosts, &own)).join();
    // The namespace directory is a mount point if any namespace was created.
    let _ = rustix::mount::unmount(directory.join("runtime"), rustix::mount::UnmountFlags::DETACH);
    let removed = std::fs::remove_dir_all(directory);
    measured.unwrap_or_else(|panicked| std::panic::resume_unwind(panicked))?;
    Ok(removed?)
}

fn measure(hosts: &Hosts, directory: &Path) -> anyhow::Result<()> {
    hosts.enter("cluster")?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(starts(directory, if bench::is_quick() { 30 } else { 200 }))?;
    let networks = Networks::new(Settings {
        records: directory.join("records"),
        runtime: directory.join("runtime"),
        table: "proffer-bench".into(),
        ..Settings::default()
    });
    throughput(hosts, &networks)?;
    // Keep the server running, because its link would disappear a moment later and change the count.
    let counted = many(&networks, if bench::is_quick() { 200 } else { 1_000 });
    networks.disconnect("server");
    counted
}

/// Alternates launches in the host's network and the default network. CNI runs last, because its plugins keep working
/// after a task's end.
async fn starts(directory: &Path, rounds: usize) -> anyhow::Result<()> {
    let files = directory.join("net.d");
    std::fs::create_dir_all(&files)?;
    let mut kinds = vec!["host", DEFAULT];
    if Path::new(PLUGINS).join("bridge").exists() {
        let network = serde_json::json!({"cniVersion": "1.0.0", "name": "cni", "plugins": [
            {"type": "bridge", "bridge": "cni0", "isGateway": true, "ipMasq": true, "ipam": {"type": "host-local",
                "dataDir": directory.join("data"), "ranges": [[{"subnet": "10.88.0.0/16"}]], "routes": [{"dst": "0.0.0.0/0"}]}},
            {"type": "portmap", "capabilities": {"portMappings": true}}, {"type": "firewall"}]});
        std::fs::write(files.join("cni.conflist"), network.to_string())?;
        kinds.push("cni");
    }
    std::fs::write("/proc/sys/net/ipv4/ip_forward", "1")?;
    let mut cluster = Cluster::builder("bench-networks")
        .agent_arg(format!("--cni-config-dir={}", files.display()))
        .start()
        .await?;
    let mut framework = cluster.framework(BENCH).await?;
    framework.acknowledge_in_background();
    let mut took: Vec<Vec<f64>> = vec![Vec::new(); kinds.len()];
    for round in 0..rounds + rounds / 10 {
        for (kind, took) in kinds.iter().zip(&mut took) {
            // CNI plugins are slow, so they get fewer samples.
            if (*kind == "cni") != (round >= rounds) {
                continue;
            }
            let offer = framework.next_offer_of(0.1, 32.0).await?;
            let task = task(&offer, kind)?;
            tokio::time::sleep(if *kind == "cni" { 10 * SETTLED } else { SETTLED }).await;
            let sent = monotonic_nanos();
            framework.launch_infos(&offer, vec![task.clone()]).await?;
            framework.wait_for(&task, TaskState::TaskRunning).await?;
            if round > 0 {
                took.push((monotonic_nanos() - sent) as f64 / 1e6);
            }
            framework.kill(&task, None).await?;
            framework.wait_for(&task, TaskState::TaskKilled).await?;
        }
    }
    for (kind, took) in kinds.iter().zip(&mut took) {
        bench::print_percentiles(BENCH, &format!("accept_to_running_{kind}"), "ms", took);
    }
    cluster.stop().await
}

fn task(offer: &proffer_proto::v1::Offer, kind: &str) -> anyhow::Result<TaskInfo> {
    let task = Task::program("sleep", "/bin/sleep", ["1000"])
        .cpus(0.1)
        .mem(32.0)
        .port("http");
    let placement = place(offer, &task)?;
    let port = placement.ports[0].into();
    let mut info = task.at(&placement);
    if kind != "host" {
        let mapping = network_info::PortMapping {
            host_port: port,
            container_port: 80,
            protocol: None,
        };
        info.container = Some(Box::new(ContainerInfo {
            r#type: container_info::Type::Mesos.into(),
            network_infos: vec![NetworkInfo {
                name: Some(kind.to_owned()),
                port_mappings: vec![mapping],
                ..NetworkInfo::default()
            }],
            ..ContainerInfo::default()
        }));
    }
    Ok(info)
}

fn request(port: u16) -> Request {
    Request {
        networks: vec![NetworkRequest {
            name: DEFAULT.into(),
            ports: vec![PortMapping {
                protocol: Protocol::Tcp,
                host: port,
                container: 80,
            }],
            ..NetworkRequest::default()
        }],
        hostname: "bench".into(),
        is_pinned: true,
    }
}

/// Alternates TCP streams from another host to a server on the host and to one in a container.
fn throughput(hosts: &Hosts, networks: &Networks) -> anyhow::Result<()> {
    let container = networks.connect("server", &request(31_000))?;
    let inside = std::fs::File::open(&container.namespace)?;
    let in_container = std::thread::spawn(move || {
        use std::os::fd::AsFd as _;
        let network = Some(rustix::thread::LinkNameSpaceType::Network);
        rustix::thread::move_into_link_name_space(inside.as_fd(), network)?;
        TcpListener::bind("0.0.0.0:80")
    });
    let servers = [
        ("host", 7_000, TcpListener::bind("0.0.0.0:7000")?),
        ("default", 31_000, in_container.join().expect("it does not panic")?),
    ];
    let mut figures = [Vec::new(), Vec::new()];
    let span = Duration::from_millis(if bench::is_quick() { 300 } else { 1_000 });
    for _ in 0..5 {
        for ((_, port, listener), figures) in servers.iter().zip(&mut figures) {
            let address = format!("{}:{port}", hosts.address("cluster"));
            figures.push(stream(hosts, listener, &address, span)?);
        }
    }
    for ((name, ..), figures) in servers.iter().zip(&mut figures) {
        bench::print_percentiles(BENCH, &format!("stream_{name}"), "Gbit/s", figures);
    }
    Ok(())
}

/// Returns the throughput in Gbit/s.
fn stream(hosts: &Hosts, listener: &TcpListener, address: &str, span: Duration) -> anyhow::Result<f64> {
    std::thread::scope(|scope| {
        let sending = scope.spawn(|| -> anyhow::Result<()> {
            hosts.enter("outside")?;
            let mut to = TcpStream::connect(address)?;
            let (block, began) = (vec![0; 256 << 10], Instant::now());
            while began.elapsed() < span {
                to.write_all(&block)?;
            }
            Ok(())
        });
        let (mut from, _) = listener.accept()?;
        let (mut block, mut bytes, began) = (vec![0; 256 << 10], 0, Instant::now());
        loop {
            match from.read(&mut block)? {
                0 => break,
                length => bytes += length,
            }
        }
        let seconds = began.elapsed().as_secs_f64();
        sending.join().expect("it does not panic")?;
        Ok(bytes as f64 * 8.0 / 1e9 / seconds)
    })
}

/// Measures network setup and teardown, and checks for leaks.
fn many(networks: &Networks, count: usize) -> anyhow::Result<()> {
    let before = traces()?;
    let (mut connects, mut disconnects) = (Vec::new(), Vec::new());
    let names: Vec<String> = (0..count).map(|number| format!("many-{number}")).collect();
    for (name, port) in names.iter().zip(20_000..) {
        let began = Instant::now();
        networks.connect(name, &request(port))?;
        connects.push(began.elapsed().as_secs_f64() * 1e3);
    }
    for name in &names {
        let began = Instant::now();
        networks.disconnect_soon(name);
        disconnects.push(began.elapsed().as_secs_f64() * 1e3);
    }
    bench::print_percentiles(BENCH, "connect", "ms", &mut connects);
    bench::print_percentiles(BENCH, "disconnect", "ms", &mut disconnects);
    let until = Instant::now() + Duration::from_secs(60);
    while traces()? != before {
        ensure!(
            Instant::now() < until,
            "{count} containers leave {}, and not {before}",
            traces()?
        );
        std::thread::sleep(Duration::from_millis(20));
    }
    Figure {
        bench: BENCH,
        figure: "left_behind",
        value: 0.0,
        unit: "traces",
        samples: count,
    }
    .print();
    Ok(())
}

/// Counts the links, routes and firewall rules.
fn traces() -> anyhow::Result<String> {
    let lines = |program: &str, args: &[&str]| -> anyhow::Result<usize> {
        let output = Command::new(program).args(args).output().context(program.to_owned())?;
        Ok(output.stdout.split(|byte| *byte == b'\n').count())
    };
    let links = lines("ip", &["-o", "link"])?;
    let routes = lines("ip", &["route", "show", "table", "all"])?;
    let rules = lines("nft", &["list", "ruleset"])?;
    Ok(format!("{links} links, {routes} routes, {rules} lines of rules"))
}
