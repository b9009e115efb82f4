//! The addresses at which an agent and its tasks are reached from other hosts.

use std::process::Command;

use anyhow::{Context as _, ensure};
use proffer_tests::site::{Layout, Site};
use proffer_tests::until;

use crate::membership::wait_for_findings;

const LAYOUT: Layout = Layout {
    name: "agent-addresses",
    hosts: &[("control", &["m1", "s1"]), ("worker", &["a1"])],
    master_flags: &[],
};

const SERVICE: &str = "
id: ring
command: exec /usr/bin/python3 -m http.server --bind {{host}} {{port.http}}
cpus: 0.1
mem: 64
ports: [{name: http}]
readiness: {tcp: {port: http}}
";

const SILENT_SERVICE: &str = "
id: silent
command: exec sleep 1000
cpus: 0.1
mem: 32
ports: [{name: http}]
readiness: {http: {port: http, path: /}}
";

/// Restarts the agent with other addresses, and returns its log.
async fn restart(site: &mut Site, flags: &[&str]) -> anyhow::Result<String> {
    let args = &mut site.process("a1").spec_mut().args;
    args.retain(|arg| !arg.starts_with("--listen") && !arg.starts_with("--hostname"));
    args.extend(flags.iter().map(|flag| (*flag).to_owned()));
    site.restart("a1").await?;
    Ok(std::fs::read_to_string(site.process("a1").log_file())?)
}

#[test]
#[ignore = "run by .ci/run services"]
fn checks_use_the_host_name_and_an_agent_on_loopback_is_reported() -> anyhow::Result<()> {
    LAYOUT.run(async |site| {
        let namespace = format!("--net={}", site.hosts.namespace_file("worker").display());
        let add = [&namespace, "ip", "address", "add", "10.66.0.1/32", "dev", "lo"];
        ensure!(Command::new("nsenter").args(add).status()?.success());
        // This is no IP address to Proffer, and the resolver expands it to 10.66.0.1 without a DNS server.
        restart(site, &["--listen=0.0.0.0:5051", "--hostname=10.66.1"]).await?;
        let (user, file) = (site.user.clone(), site.data.join("service.yaml"));
        let shows = async |args: &[&str], text: &str| Ok(user.run(args).await?.text().contains(text));
        until("the new host name", async || shows(&["agents"], "10.66.1").await).await?;
        for (service, flags) in [(SILENT_SERVICE, &[][..]), (SERVICE, &["--wait", "60"])] {
            std::fs::write(&file, service)?;
            let file = file.display().to_string();
            user.succeed(&[&["service", "run", &file], flags].concat()).await?;
        }
        let has_error = async || shows(&["why", "silent"], "failed to connect to 10.66.0.1:").await;
        until("the probe's error", has_error).await?;

        let (log, address) = (restart(site, &[]).await?, site.address("a1", 5051));
        let remedy = format!("`--listen {address}`");
        let warning = log.lines().find(|line| line.contains("listens on loopback"));
        ensure!(warning.context("the agent warns")?.contains(&remedy), "{log}");
        let (logs, exec) = (
            ["service", "logs", "ring.0"],
            ["service", "exec", "ring.0", "--", "true"],
        );
        for command in [&logs[..], &exec] {
            until("the remedy", async || shows(command, &remedy).await).await?;
            let output = user.run(command).await?;
            let is_named = output.stderr.contains("the agent at 127.0.0.1:5051 is unreachable");
            ensure!(
                output.code == 3 && is_named && !output.stderr.contains("master"),
                "{output:?}"
            );
        }
        let is_reported = async || {
            let status = site.admin.run(&["status"]).await?;
            Ok(status.stdout.contains("listens only on 127.0.0.1"))
        };
        until("the finding", is_reported).await?;
        restart(site, &["--listen", &address]).await?;
        user.retry(&logs).await.map(drop)
    })
}

#[test]
#[ignore = "run by .ci/run services"]
fn loopback_answers_of_dns_are_reported_and_an_ipv6_address_works() -> anyhow::Result<()> {
    let name = "agent-ipv6";
    Layout { name, ..LAYOUT }.run(async |site| {
        for (host, address) in [
            ("control", "fd66::1/64"),
            ("worker", "fd66::2/64"),
            ("client", "fd66::3/64"),
        ] {
            let namespace = format!("--net={}", site.hosts.namespace_file(host).display());
            let add = [&namespace, "ip", "address", "add", address, "dev", "eth0", "nodad"];
            ensure!(Command::new("nsenter").args(add).status()?.success());
        }
        let args = &mut site.process("s1").spec_mut().args;
        args.retain(|arg| !arg.starts_with("--dns="));
        args.push("--dns=[::]:8053".to_owned());
        site.restart("s1").await?;
        restart(site, &["--listen=[::]:5051", "--hostname=localhost"]).await?;
        let file = site.data.join("service.yaml").display().to_string();
        std::fs::write(&file, SERVICE.replace("{{host}}", "{{bind_address}}"))?;
        site.user.retry(&["service", "run", &file]).await?;
        wait_for_findings(&site.admin, "dns-loopback", 1).await?;

        restart(site, &["--listen=[fd66::2]:5051", "--hostname=fd66::2"]).await?;
        wait_for_findings(&site.admin, "dns-loopback", 0).await?;
        site.user
            .succeed(&["service", "restart", "ring", "--wait", "60"])
            .await?;
        site.user.succeed(&["service", "logs", "ring"]).await?;
        site.user.succeed(&["service", "exec", "ring", "--", "true"]).await?;
        let host = site.user.succeed(&["run", "--", "printenv", "HOST"]).await?;
        ensure!(host == "fd66::2\n", "{host}");
        Ok(())
    })
}
