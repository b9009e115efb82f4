//! The examples of `docs/reference/tasks/images.md`, with Debian's nginx in an image that is configured like the official one.

use std::process::Stdio;

use anyhow::{Context as _, ensure};
use proffer_tests::credential::environment;
use proffer_tests::hosts::{Hosts, can_have_hosts};
use proffer_tests::images::{ImageRegistry, has};
use proffer_tests::{Cluster, cluster};
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::Command;

use crate::services::Services;
use crate::{proffer, until};

/// Writes a layer with nginx, its libraries and its configuration.
const LAYER: &str = r#"
    mkdir -p nginx/etc/nginx/conf.d nginx/var/lib/nginx nginx/var/log/nginx nginx/run
    cp -L --parents $(ldd $(command -v nginx) | grep -o '/[^ ]*') nginx
    cp $(command -v nginx) nginx/nginx
    echo 'user www-data; error_log /dev/stderr notice; events {} http { access_log /dev/stdout; include conf.d/*.conf; }' \
        >nginx/etc/nginx/nginx.conf
    echo 'server { listen 80; return 200 stock; }' >nginx/etc/nginx/conf.d/default.conf
    tar -C nginx -cf nginx.tar .
"#;
const CONFIGURATION: [&str; 5] = [
    "--config.exposedports=80/tcp",
    "--config.cmd=/nginx",
    "--config.cmd=-g",
    "--config.cmd=daemon off;",
    "--config.stopsignal=SIGQUIT",
];
const PAGE: &str = include_str!("../../../../docs/reference/tasks/images.md");

#[test]
#[ignore = "run by .ci/run agent"]
fn the_documented_examples_work() -> anyhow::Result<()> {
    if !can_have_hosts() || !has(&["nginx"]) {
        return Ok(());
    }
    let workshop = ImageRegistry::open()?;
    workshop.tool("sh", &["-ec", LAYER])?;
    workshop.image_with("nginx", &["nginx.tar"], &CONFIGURATION)?;
    std::fs::create_dir(workshop.path("images"))?;
    workshop.tool("skopeo", &["copy", "oci:oci:nginx", "oci:images/nginx:1.27"])?;
    let client = ["busybox", "readlink", "/proc/self/ns/net"].map(|word| format!("--config.cmd={word}"));
    workshop.image_with("client", &[], &client.each_ref().map(String::as_str))?;
    workshop.tool("skopeo", &["copy", "oci:oci:client", "oci:images/client:1"])?;
    std::fs::create_dir(workshop.path("hosts"))?;
    let hosts = Hosts::new(&workshop.path("hosts"), &["cluster"])?;
    let run = || {
        hosts.enter("cluster")?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(run_examples(&workshop))
    };
    let ended = std::thread::scope(|scope| scope.spawn(run).join());
    ended.unwrap_or_else(|panicked| std::panic::resume_unwind(panicked))
}

async fn run_examples(workshop: &ImageRegistry) -> anyhow::Result<()> {
    let mut cluster = Cluster::builder("image_nginx")
        .agent_arg(format!("--image-dir={}", workshop.path("images").display()))
        .agent_arg(format!("--cni-config-dir={}", workshop.path("no-networks").display()))
        .start()
        .await?;
    let master = cluster.masters().to_string();
    let answers = async |task: &str, body: &str| {
        let get = ["exec", task, "--", "busybox", "wget", "-qO-", "127.0.0.1"];
        Ok(proffer(&master, &get).await?.stdout == body.as_bytes())
    };

    let line = PAGE.lines().find(|line| line.starts_with("proffer run --image nginx"));
    let words = line.context("the example")?.split_whitespace();
    let run = Command::new(cluster::built("proffer-under-test")?)
        .args(words.skip(1).take_while(|word| *word != "#"))
        .envs(environment(&master))
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let mut operator = cluster.operator();
    until("nginx to answer", async || {
        match operator.get_tasks().await?.tasks.first() {
            Some(task) => answers(&task.task_id.value, "stock").await,
            None => Ok(false),
        }
    })
    .await?;
    let pid = run.id().and_then(|pid| Pid::from_raw(pid as i32));
    kill_process(pid.context("it runs")?, Signal::TERM)?;
    let log = super::text(&run.wait_with_output().await?);
    ensure!(
        log.contains("GET / HTTP") && log.matches("(SIGQUIT) received").count() == 1,
        "{log}"
    );

    // An image that exposes no port stays in the host's network.
    let (namespace, _) = crate::succeed(&master, &["run", "--image", "client:1"]).await?;
    let of_host = std::fs::read_link("/proc/thread-self/ns/net")?;
    ensure!(of_host.as_os_str() == namespace.trim(), "{namespace} {of_host:?}");

    let services = Services::start(&mut cluster).await?;
    let yaml = PAGE.split("```yaml\n").nth(1).and_then(|rest| rest.split("```").next());
    let spec = proffer_services::ServiceSpec::from_yaml(yaml.context("the service")?)?;
    services.put("web", &serde_json::to_value(spec)?).await?;
    let task = services.running(1).await?[&0].clone();
    until("the service's configuration", async || answers(&task, "ok").await).await?;
    services.stop().await?;
    cluster.stop().await
}
