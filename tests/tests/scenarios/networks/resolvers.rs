//! Service names resolve with the resolvers of musl, BIND, Go and Java, on a host whose own resolver denies them.

use std::path::Path;

use anyhow::ensure;
use proffer_tests::{Teams, require_isolation};
use tokio::net::UdpSocket;
use tokio::process::Command;

use super::dns::{RESOLVER, ZONE_SERVER, name_resolver};
use super::{TwoHosts, on_hosts};

const PROGRAMS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/resolvers");
const MUSL: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/debian-packages/usr");
const NAME: &str = "feed.a.proffer";

/// Answers NXDOMAIN at once, so that it wins a race with the agent's forwarder.
async fn deny(socket: UdpSocket) -> anyhow::Result<()> {
    let mut message = [0; 1500];
    loop {
        let (length, client) = socket.recv_from(&mut message).await?;
        message[2..4].copy_from_slice(&[0x81, 0x83]);
        socket.send_to(&message[..length], client).await?;
    }
}

/// Starts a cluster with the service `feed`, which sends one row to each client.
async fn start(scene: &TwoHosts, name: &str, program: Option<&Path>) -> anyhow::Result<Teams> {
    name_resolver(&scene.directory)?;
    tokio::spawn(deny(UdpSocket::bind(RESOLVER).await?));
    let builder = scene.cluster(name).program(program.map(Path::to_owned));
    let builder = builder.agent_address(scene.host().parse()?);
    let mut teams = Teams::start(builder.agent_arg(format!("--service-dns={ZONE_SERVER}"))).await?;
    teams.scheduler_flags = vec![format!("--dns={ZONE_SERVER}")];
    teams.start_services().await?;
    teams.scheduler_flags.clear();
    let spec = "{id: feed, command: 'exec socat TCP-LISTEN:$PORT_ROWS,fork SYSTEM:\"echo 42\"', ports: [{name: rows}], \
                readiness: {tcp: {port: rows}}, mem: 32, update: {min_ready_seconds: 0}}";
    teams
        .a
        .succeed(&["service", "run", &teams.file("feed.yaml", spec)?, "--wait"])
        .await?;
    Ok(teams)
}

/// Builds each program with its shell command, and runs it in a task. It must print the host's address.
fn resolves_with(name: &'static str, programs: &'static [(&str, &str, &str)]) -> anyhow::Result<()> {
    if !proffer_tests::images::has(&Vec::from_iter(programs.iter().map(|(tool, ..)| *tool))) {
        return Ok(());
    }
    on_hosts(name, async move |scene: TwoHosts| {
        let teams = start(&scene, &format!("{name}-cluster"), None).await?;
        for (_, build, run) in programs {
            let mut shell = Command::new("sh");
            shell
                .args(["-c", build])
                .current_dir(&teams.data)
                .env("SOURCES", PROGRAMS)
                .env("MUSL", MUSL);
            let built = shell
                .env("GOCACHE", concat!(env!("CARGO_TARGET_TMPDIR"), "/go-cache"))
                .output()
                .await?;
            ensure!(built.status.success(), "{built:?}");
            let line = format!("cd {} && {run} {NAME}", teams.data.display());
            let output = teams.a.succeed(&["run", "--mem=256", "--", "sh", "-c", &line]).await?;
            ensure!(
                output.contains(&scene.host()) && !output.contains("NXDOMAIN"),
                "{run}: {output}"
            );
        }
        teams.stop().await
    })
}

#[test]
#[ignore = "run by .ci/run agent"]
fn static_musl_programs_and_nslookup_resolve_services() -> anyhow::Result<()> {
    const BUILD: &str = "T=$(uname -m)-linux-musl; gcc -static -nostdinc -nostdlib -isystem $MUSL/include/$T -o lookup \
                         $MUSL/lib/$T/crt1.o $SOURCES/lookup.c $MUSL/lib/$T/libc.a -lgcc";
    require_isolation!();
    if !Path::new(MUSL)
        .join(format!("lib/{}-linux-musl", std::env::consts::ARCH))
        .is_dir()
    {
        proffer_skip::skip!("musl is missing; agent/network/tests/fetch-packages unpacks it");
        return Ok(());
    }
    let programs = &[("gcc", BUILD, "./lookup"), ("nslookup", "true", "nslookup")];
    resolves_with("resolvers", programs)
}

#[test]
#[ignore = "run by .ci/run slow"]
fn go_and_java_programs_resolve_services() -> anyhow::Result<()> {
    require_isolation!();
    let programs = &[
        (
            "go",
            "CGO_ENABLED=0 go build '-gcflags=all=-N -l' -o lookup $SOURCES/lookup.go",
            "./lookup",
        ),
        ("javac", "javac -d . $SOURCES/Lookup.java", "java Lookup"),
    ];
    resolves_with("runtime-resolvers", programs)
}

#[test]
#[ignore = "run by .ci/run slow"]
fn the_static_program_resolves_services_as_a_streaming_worker() -> anyhow::Result<()> {
    require_isolation!();
    let Some(program) = std::env::var_os("PROFFER_STATIC") else {
        proffer_skip::skip!("PROFFER_STATIC names no program that was built for musl");
        return Ok(());
    };
    on_hosts("static-worker", async move |scene: TwoHosts| {
        let mut teams = start(&scene, "static-worker-cluster", Some(program.as_ref())).await?;
        teams.start_streaming().await?;
        let ports = teams.a.json(&["service", "show", "feed"]).await?[0]["ports"].to_string();
        let address = ports.trim_matches('"').replace("rows", NAME);
        let script = format!(
            "CREATE SOURCE feed (line VARCHAR) WITH (connector = 'socket', address = 'tcp://{address}', format = 'raw', bounded = TRUE);
             CREATE SINK copy WITH (connector = 'print') AS SELECT line FROM feed;"
        );
        let output = teams
            .a
            .run(&["stream", "run", &teams.file("copy.sql", &script)?])
            .await?;
        ensure!(output.code == 0 && !output.stderr.contains("trouble"), "{output:?}");
        ensure!(teams.a.succeed(&["stream", "logs", "copy"]).await?.contains("\"42\""));
        teams.stop().await
    })
}
