//! Running tasks from container images, compared with podman.

use std::process::Output;

use anyhow::ensure;
use proffer_proto::v1::{ContainerInfo, TaskState, container_info};
use proffer_tests::images::{ImageRegistry, has};
use proffer_tests::{Cluster, place, require_isolation};

use crate::{proffer, until};

mod nginx;
mod stopping;
mod users;

const SMALL: [&str; 5] = ["run", "--cpus", "0.1", "--mem", "32MiB"];

async fn run(master: &str, image: &str, more: &[&str]) -> anyhow::Result<Output> {
    proffer(master, &[&SMALL, &["--image", image][..], more].concat()).await
}

fn text(output: &Output) -> String {
    let (said, errors) = (
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr),
    );
    format!("{said}{errors}{}", output.status)
}

/// A script that prints the process's identity and properties of its image.
const LOOK: &str = "id; pwd; echo $A $HOME; stat -c '%u:%g %a %n' /tmp /etc/passwd; touch /new /tmp/new && ls /tmp";

/// Starts a syslog daemon and logs to it.
const SYSLOG: &str = "stat -c '%u:%g %a' /dev; busybox syslogd -O /tmp/log; \
                      for _ in $(busybox seq 300); do busybox logger hello; grep -qs hello /tmp/log && break; sleep 0.1; done; \
                      test -S /dev/log && grep -om1 hello /tmp/log";

/// The image's name and configuration, the flags, and the command.
type Case<'a> = (&'a str, &'a [&'a str], &'a [&'a str], &'a [&'a str]);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run agent"]
async fn images_run_as_podman_runs_them() -> anyhow::Result<()> {
    require_isolation!();
    if !has(&["podman", "runc"]) {
        return Ok(());
    }
    let workshop = ImageRegistry::open()?;
    let mut cluster = Cluster::builder("images").start().await?;
    let master = cluster.masters().to_string();
    let look = ["--", "sh", "-c", LOOK];
    let cases: [Case<'_>; 10] = [
        ("root", &[], &[], &look),
        (
            "variables",
            &["--config.env", "A=1", "--config.workingdir", "/made/here"],
            &[],
            &look,
        ),
        (
            "entry",
            &[
                "--config.entrypoint",
                "echo",
                "--config.entrypoint",
                "a",
                "--config.cmd",
                "b",
            ],
            &[],
            &[],
        ),
        ("command", &["--config.cmd", "/bin/id"], &[], &[]),
        (
            "user",
            &["--config.user", "app:adm"],
            &[],
            &["--", "sh", "-c", "id; echo $HOME"],
        ),
        (
            "number",
            &["--config.user", "1000"],
            &[],
            // podman adds a name for this user to /etc/passwd.
            &["--", "sh", "-c", "id -u; id -G; echo $HOME"],
        ),
        (
            "asked",
            &["--config.user", "app"],
            &["--user", "www-data"],
            &["--", "id"],
        ),
        // As s6-overlay and cron jobs expect.
        (
            "init",
            &[],
            &[],
            &[
                "--",
                "sh",
                "-c",
                "echo $$; (echo logged >/proc/1/fd/1) >/dev/null & wait",
            ],
        ),
        ("syslog", &[], &[], &["--", "sh", "-c", SYSLOG]),
        // Like databases that start as root and drop privileges.
        (
            "becomes",
            &[],
            &[],
            &[
                "--",
                "sh",
                "-c",
                "mkdir /srv/data && chown 33:33 /srv/data && su www-data -c 'touch /srv/data/x && id -u'",
            ],
        ),
    ];
    for (name, configuration, flags, command) in cases {
        let image = workshop.image(name, configuration)?;
        let ours = run(&master, &image, &[flags, command].concat()).await?;
        ensure!(ours.status.success(), "{name}: {}", text(&ours));
        let theirs = workshop.podman(&image, flags, command.get(1..).unwrap_or_default())?;
        let ours = String::from_utf8(ours.stdout)?;
        ensure!(ours == theirs, "{name}: {ours:?}, and podman says {theirs:?}");
    }
    // The container's root is unprivileged on the host.
    let image = format!("{}/test/root:1", workshop.registry_address);
    let script = "cat /proc/self/uid_map; echo 1 >/proc/sys/kernel/panic; mkdir /sys/x; ls /home";
    let output = run(&master, &image, &["--", "sh", "-c", script]).await?;
    let said = text(&output);
    ensure!(
        said.contains("700000000") && said.matches("denied").count() + said.matches("Read-only").count() >= 2,
        "{said}"
    );
    ensure!(said.contains("/home: No such file"), "{said}");

    for (image, command, says) in [
        (&*image, "/no/such", "/no/such: not found in the image"),
        ("Nginx", "x", "image names must be lower case"),
        (&image.replace(":1", ":9"), "x", "has no such tag"),
        (&image.replace("root:1", "absent:1"), "x", "has no such"),
    ] {
        let output = run(&master, image, &["--", command]).await?;
        let said = text(&output);
        ensure!(
            !output.status.success() && said.contains(says),
            "{image} {command}: {said}"
        );
    }
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run agent"]
async fn images_need_no_registry() -> anyhow::Result<()> {
    require_isolation!();
    if !has(&[]) {
        return Ok(());
    }
    let workshop = ImageRegistry::open()?;
    workshop.image("small", &["--config.cmd", "/bin/id"])?;
    let directory = workshop.path("images");
    std::fs::create_dir_all(directory.join("team"))?;
    workshop.tool(
        "skopeo",
        &["copy", "oci:oci:small", "docker-archive:saved.tar:team/saved:1"],
    )?;
    std::fs::rename(workshop.path("saved.tar"), directory.join("team/saved:1.tar"))?;
    workshop.tool("skopeo", &["copy", "oci:oci:small", "oci:images/team/layout:1"])?;
    let directory = format!("--image-dir={}", directory.display());
    let mut cluster = Cluster::builder("local_images").agent_arg(directory).start().await?;
    let master = cluster.masters().to_string();
    for name in ["team/saved:1", "team/layout:1"] {
        let output = run(&master, name, &[]).await?;
        ensure!(text(&output).starts_with("uid=0(root)"), "{name}: {}", text(&output));
    }
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_service_of_an_image_outlives_its_agent() -> anyhow::Result<()> {
    require_isolation!();
    if !has(&[]) {
        return Ok(());
    }
    let workshop = ImageRegistry::open()?;
    let image = workshop.image("served", &["--config.user", "app"])?;
    let mut cluster = Cluster::builder("image_task").start().await?;
    let master = cluster.masters().to_string();
    let mut framework = cluster.framework("docker").await?;
    let offer = framework.next_offer().await?;
    let script = "echo made in the image >/tmp/mark; exec sleep 1000";
    let served = crate::shell(script).with_id("served");
    let mut task = served.clone().at(&place(&offer, &served)?);
    task.container = Some(Box::new(ContainerInfo {
        r#type: container_info::Type::Docker.into(),
        docker: Some(container_info::DockerInfo {
            image,
            ..Default::default()
        }),
        ..Default::default()
    }));
    framework.launch_infos(&offer, vec![task.clone()]).await?;
    let status = framework.wait_for(&task, TaskState::TaskRunning).await?;
    let labels = status.labels.unwrap_or_default().labels;
    ensure!(labels.iter().any(|label| label.key == "image_digest"), "{labels:?}");
    let look = [
        "exec",
        "served",
        "--",
        "sh",
        "-c",
        "cat /tmp/mark; id -un; echo $MESOS_SANDBOX; pwd",
    ];
    let expected = "made in the image\napp\n/mnt/mesos/sandbox\n/\n";
    for _ in 0..2 {
        until("the container to be entered", async || {
            Ok(proffer(&master, &look).await?.stdout == expected.as_bytes())
        })
        .await?;
        // Also after an agent restart.
        cluster.restart_agent(0).await?;
    }
    cluster.stop().await
}
