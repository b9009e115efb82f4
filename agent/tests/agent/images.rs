//! Tests of containers with images, which the test writes as archives.

use std::io::Write as _;
use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use proffer_proto::v1;
use proffer_proto::v1::TaskState::*;
use proffer_proto::v1::task_status::Reason;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::support::{AgentProcess, FakeMaster, can_contain, read_file, shell, until, with_label};
use crate::volumes::secret;

const APPLETS: [&str; 16] = [
    "sh", "id", "ls", "cat", "echo", "pwd", "stat", "sleep", "env", "chown", "mkdir", "su", "touch", "dd", "grep",
    "mount",
];
const USERS: &str = "root:x:0:0:root:/root:/bin/sh\nwww-data:x:33:33::/srv:/bin/sh\napp:x:100:101::/srv:/bin/sh\n";
const GROUPS: &str = "root:x:0:\nadm:x:4:app\nwww-data:x:33:\napp:x:101:\n";

/// The static busybox of this host, if it has one.
pub(crate) fn busybox() -> Option<Vec<u8>> {
    let paths = std::env::var_os("PATH")?;
    let found = std::env::split_paths(&paths).find_map(|path| std::fs::read(path.join("busybox")).ok());
    if found.is_none() {
        proffer_skip::skip!("no busybox");
    }
    found
}

fn append(archive: &mut tar::Builder<Vec<u8>>, name: &str, mode: u32, content: &[u8]) -> anyhow::Result<()> {
    let mut header = tar::Header::new_gnu();
    header.set_mode(mode);
    header.set_size(content.len() as u64);
    if name.ends_with('/') {
        header.set_entry_type(tar::EntryType::Directory);
    }
    Ok(archive.append_data(&mut header, name, content)?)
}

/// Writes an image of busybox with this configuration, as `docker save` does.
pub(crate) fn save(directory: &Path, name: &str, busybox: &[u8], config: &serde_json::Value) -> anyhow::Result<()> {
    let mut layer = tar::Builder::new(Vec::new());
    for (name, mode) in [
        ("bin/", 0o755),
        ("etc/", 0o755),
        ("root/", 0o700),
        ("srv/", 0o755),
        ("tmp/", 0o1777),
    ] {
        append(&mut layer, name, mode, b"")?;
    }
    append(&mut layer, "bin/busybox", 0o4755, busybox)?;
    append(&mut layer, "etc/passwd", 0o644, USERS.as_bytes())?;
    append(&mut layer, "etc/group", 0o644, GROUPS.as_bytes())?;
    for applet in APPLETS {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(tar::EntryType::Symlink);
        header.set_size(0);
        layer.append_link(&mut header, format!("bin/{applet}"), "busybox")?;
    }
    let layer = layer.into_inner()?;
    let digest = proffer_images::checksum::of(&layer);
    let config = serde_json::json!({"os": "linux", "config": config, "rootfs": {"diff_ids": [digest]}}).to_string();
    let mut archive = tar::Builder::new(std::fs::File::create(directory.join(format!("{name}:latest.tar")))?);
    let manifest = r#"[{"Config": "config.json", "Layers": ["layer.tar"]}]"#;
    for (name, content) in [
        ("layer.tar", layer.as_slice()),
        ("config.json", config.as_bytes()),
        ("manifest.json", manifest.as_bytes()),
    ] {
        let mut header = tar::Header::new_gnu();
        header.set_mode(0o644);
        header.set_size(content.len() as u64);
        archive.append_data(&mut header, name, content)?;
    }
    archive.into_inner()?.flush()?;
    Ok(())
}

pub(crate) fn in_image(image: &str, mut task: v1::TaskInfo) -> v1::TaskInfo {
    task.container = Some(Box::new(v1::ContainerInfo {
        r#type: v1::container_info::Type::Docker.into(),
        docker: Some(v1::container_info::DockerInfo {
            image: image.into(),
            ..Default::default()
        }),
        ..Default::default()
    }));
    task
}

fn volume(path: &str, source: v1::volume::Source) -> v1::Volume {
    v1::Volume {
        container_path: path.into(),
        mode: v1::volume::Mode::Rw.into(),
        source: Some(source),
        ..Default::default()
    }
}

fn sandbox_path(path: &str) -> v1::volume::Source {
    v1::volume::Source {
        r#type: Some(v1::volume::source::Type::SandboxPath.into()),
        sandbox_path: Some(v1::volume::source::SandboxPath {
            r#type: Some(v1::volume::source::sandbox_path::Type::Self_.into()),
            path: path.into(),
        }),
        ..Default::default()
    }
}

pub(crate) async fn output(agent: &AgentProcess, task: &str) -> anyhow::Result<String> {
    let mut said = String::new();
    for file in ["stdout", "stderr"] {
        let answer = agent.call(read_file(task, file)).await?;
        said += &String::from_utf8_lossy(&answer.read_file.unwrap_or_default().data);
    }
    Ok(said)
}

/// An agent with images: `plain`, and one with a user, variables, a directory and a command.
async fn start(flags: &[&str]) -> anyhow::Result<Option<(FakeMaster, AgentProcess)>> {
    let (true, Some(busybox)) = (can_contain()?, busybox()) else {
        return Ok(None);
    };
    let master = FakeMaster::start().await?;
    let mut agent = AgentProcess::prepare(&master.address)?;
    let images = agent.path("images");
    std::fs::create_dir(&images)?;
    save(&images, "plain", &busybox, &serde_json::json!({}))?;
    let config = serde_json::json!({
        "User": "app", "Env": ["A=image", "B=image", "PATH=/bin"], "WorkingDir": "/made/here",
        "Entrypoint": ["/bin/sh", "-c"], "Cmd": ["id -un; pwd; echo $A $B $HOME $PATH"],
    });
    save(&images, "whole", &busybox, &config)?;
    agent.flags = vec![format!("--image-dir={}", images.display())];
    agent.flags.extend(flags.iter().map(|flag| (*flag).to_owned()));
    agent.restart()?;
    master.registered(1).await?;
    Ok(Some((master, agent)))
}

#[tokio::test]
async fn a_program_sees_its_image_and_is_nobody_outside() -> anyhow::Result<()> {
    let Some((master, agent)) = start(&[]).await? else {
        return Ok(());
    };
    let script = "id; pwd; ls /; stat -c '%u %a' /tmp /etc/passwd /mnt/mesos/sandbox; cat /proc/self/uid_map; \
                  mkdir /data && chown 33:33 /data && su www-data -c 'touch /data/x && id -u'; \
                  echo made >/etc/new; cat /etc/hosts >/dev/null && echo hosts; \
                  echo x >/etc/hosts; mount -t tmpfs none /srv; echo 1 >/proc/sys/kernel/panic; mkdir /sys/x; ls /sys/fs >/dev/null && echo sys; \
                  dd if=/dev/zero of=/dev/null count=1 2>/dev/null && echo dev; ls /mnt/mesos/sandbox/.image; true";
    master.launch(in_image("plain", shell("look", script))).await?;
    let running = master.update("look", TaskRunning).await?;
    let labels = running.labels.unwrap_or_default().labels;
    assert_eq!(labels[0].key, "image_digest");
    master.update("look", TaskFinished).await?;
    let said = output(&agent, "look").await?;
    assert!(said.starts_with("uid=0(root) gid=0(root)\n/\n"), "{said}");
    for expected in [
        "700000000",
        "\n0 1777\n0 644\n0 755\n",
        "\n33\n",
        "\nhosts\n",
        "\nsys\n",
        "\ndev\n",
    ] {
        assert!(said.contains(expected), "{expected:?}: {said}");
    }
    assert_eq!(
        said.matches("ermission denied").count() + said.matches("Read-only").count(),
        5,
        "{said}"
    );
    assert!(!Path::new("/etc/new").exists());

    // The image supplies the command, the user and the rest, unless the task overrides them.
    let mut own = in_image("whole", shell("own", ""));
    own.command = Some(v1::CommandInfo {
        shell: Some(false),
        environment: Some(v1::Environment {
            variables: vec![v1::environment::Variable {
                name: "B".into(),
                value: Some("task".into()),
                ..Default::default()
            }],
        }),
        ..Default::default()
    });
    master.launch(own).await?;
    master.update("own", TaskFinished).await?;
    assert_eq!(output(&agent, "own").await?, "app\n/made/here\nimage task /srv /bin\n");
    until("the containers are gone", || {
        agent.cgroups_left().is_empty().then_some(())
    })
    .await
}

#[tokio::test]
async fn a_store_of_the_former_default_range_stays_in_use() -> anyhow::Result<()> {
    let Some((master, mut agent)) = start(&["--image-uids=500000:65536"]).await? else {
        return Ok(());
    };
    master
        .launch(in_image("plain", shell("old", "exec sleep 1000")))
        .await?;
    master.update("old", TaskRunning).await?;
    agent.kill().await?;
    agent.flags.truncate(1);
    agent.restart()?;
    master.registered(2).await?;
    master
        .launch(in_image("plain", shell("new", "cat /proc/self/uid_map")))
        .await?;
    master.update("new", TaskFinished).await?;
    assert!(output(&agent, "new").await?.contains(" 500000 "));
    assert_eq!(std::fs::read_dir(agent.work.join("layers/1"))?.count(), 1);
    master.kill("old", Duration::ZERO).await?;
    master.update("old", TaskKilled).await?;
    Ok(())
}

#[tokio::test]
async fn process_1_without_a_handler_does_not_wait_out_the_grace_period() -> anyhow::Result<()> {
    let Some((master, agent)) = start(&[]).await? else {
        return Ok(());
    };
    // An entry point that starts its server without `exec`.
    let script = "sh -c 'trap \"sleep 0.3; echo saved; exit\" TERM; echo up; sleep 1000 & wait'; echo next step";
    let mut task = in_image("whole", shell("wrapped", ""));
    task.command = Some(v1::CommandInfo {
        shell: Some(false),
        arguments: vec![script.into()],
        ..Default::default()
    });
    master.launch(task).await?;
    let running = master.update("wrapped", TaskRunning).await?;
    agent.printed("wrapped", "up").await?;
    let pid = running
        .container_status
        .and_then(|status| status.executor_pid)
        .context("a pid")?;
    until("process 1 waits for its child", || {
        let syscall = std::fs::read_to_string(format!("/proc/{pid}/syscall")).ok()?;
        syscall.starts_with(&format!("{} ", libc::SYS_wait4)).then_some(())
    })
    .await?;
    master.kill("wrapped", Duration::from_secs(3600)).await?;
    let killed = master.update("wrapped", TaskKilled).await?;
    assert_eq!(killed.exit_status, Some(libc::SIGTERM));
    assert_eq!(agent.output("wrapped").await?, "up\nsaved\n");
    Ok(())
}

#[tokio::test]
async fn a_task_id_is_reused_without_an_image() -> anyhow::Result<()> {
    let Some((master, agent)) = start(&[]).await? else {
        return Ok(());
    };
    master.launch(in_image("plain", shell("same", "exit 1"))).await?;
    master.update("same", TaskFailed).await?;
    until("the container is gone", || {
        agent.cgroups_left().is_empty().then_some(())
    })
    .await?;
    master.launch(shell("same", "touch $MESOS_SANDBOX/file")).await?;
    master.update("same", TaskFinished).await?;
    Ok(())
}

#[tokio::test]
async fn a_terminal_is_logged_in_the_sandbox() -> anyhow::Result<()> {
    let Some((master, agent)) = start(&[]).await? else {
        return Ok(());
    };
    let mut task = in_image("whole", shell("terminal", "test -t 1 && stat -c %g /dev/pts/0"));
    task.container.as_mut().unwrap().tty_info = Some(Default::default());
    master.launch(task).await?;
    master.update("terminal", TaskFinished).await?;
    assert_eq!(agent.output("terminal").await?, "5\r\n");
    Ok(())
}

#[tokio::test]
async fn what_is_wrong_with_an_image_is_said() -> anyhow::Result<()> {
    let Some((master, _agent)) = start(&[]).await? else {
        return Ok(());
    };
    let program = |id: &str, program: &str, user: Option<&str>| {
        let mut task = shell(id, program);
        let command = task.command.as_mut().unwrap();
        (command.shell, command.user) = (Some(false), user.map(str::to_owned));
        task
    };
    for (task, image, says) in [
        (
            program("none", "", None),
            "plain",
            "image plain: neither the image nor the task has a command; set command.value",
        ),
        (
            program("absent", "/opt/run", None),
            "plain",
            "image plain: /opt/run: not found in the image",
        ),
        (
            program("text", "/etc/passwd", None),
            "plain",
            "image plain: /etc/passwd: ",
        ),
        (
            program("user", "/bin/id", Some("ann")),
            "plain",
            "user \"ann\" is not in the image's /etc/passwd",
        ),
    ] {
        let id = task.task_id.value.clone();
        master.launch(in_image(image, task)).await?;
        let state = if id == "none" { TaskError } else { TaskFailed };
        let failed = master.update(&id, state).await?;
        assert!(failed.message().contains(says), "{failed:?}");
    }
    master.launch(in_image("Plain", shell("upper", "true"))).await?;
    let refused = master.update("upper", TaskError).await?;
    assert_eq!(refused.reason(), Reason::TaskInvalid);
    assert_eq!(refused.message(), "image: \"Plain\": image names must be lower case");
    Ok(())
}

#[tokio::test]
async fn a_container_of_an_image_is_entered_by_the_next_agent_too() -> anyhow::Result<()> {
    let Some((master, mut agent)) = start(&[]).await? else {
        return Ok(());
    };
    let mut task = in_image(
        "whole",
        shell("checked", "echo in the image >/tmp/mark; exec sleep 1000"),
    );
    task.health_check = Some(Box::new(v1::HealthCheck {
        r#type: Some(v1::health_check::Type::Command.into()),
        interval_seconds: Some(0.1),
        grace_period_seconds: Some(0.0),
        command: Some(v1::CommandInfo {
            value: Some("id -un | grep -x app && pwd | grep -x /made/here && grep image /tmp/mark".into()),
            ..Default::default()
        }),
        ..Default::default()
    }));
    master.launch(task).await?;
    let is_healthy = |from: usize| {
        master.look(|state| {
            state
                .updates
                .iter()
                .skip(from)
                .any(|update| update.status.healthy == Some(true))
        })
    };
    until("it is healthy", || is_healthy(0).then_some(())).await?;
    agent.kill().await?;
    agent.restart()?;
    master.registered(2).await?;
    let pruned = v1::agent::Call {
        r#type: Some(v1::agent::call::Type::PruneImages.into()),
        ..Default::default()
    };
    agent.call(pruned).await?;
    let layers = agent.work.join("layers/1/700000000-65536/layers");
    assert!(std::fs::read_dir(&layers)?.count() > 0, "its image is in use");
    // Checks continue; a failing one would kill the task.
    master.launch(in_image("plain", shell("next", "true"))).await?;
    master.update("next", TaskFinished).await?;
    assert!(master.look(|state| state.updates.iter().all(|update| update.status.healthy != Some(false))));
    Ok(())
}

/// Runs a test in its own network namespace, which the agent may modify.
fn in_own_network<F: Future<Output = anyhow::Result<()>>>(
    test: impl FnOnce() -> F + Send + 'static,
) -> anyhow::Result<()> {
    if !can_contain()? {
        return Ok(());
    }
    let run = move || {
        #[allow(
            deprecated,
            reason = "its successor is unsafe for flags that share descriptors, which this one is not"
        )]
        rustix::thread::unshare(rustix::thread::UnshareFlags::NEWNET)?;
        let up = std::process::Command::new("ip")
            .args(["link", "set", "lo", "up"])
            .status();
        if !up.is_ok_and(|status| status.success()) {
            proffer_skip::skip!("no ip here (Debian: iproute2)");
            return Ok(());
        }
        // Enables forwarding, as on a host with CNI networks.
        std::fs::write("/proc/sys/net/ipv4/ip_forward", "1")?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(test())
    };
    let ended = std::thread::spawn(run).join();
    ended.unwrap_or_else(|panicked| std::panic::resume_unwind(panicked))
}

/// Returns a web server's response, if any.
async fn get(address: &str) -> Option<String> {
    let mut stream = tokio::net::TcpStream::connect(address).await.ok()?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n").await.ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.ok()?;
    Some(answer.split_once("\r\n\r\n")?.1.trim().to_owned())
}

#[test]
fn a_server_in_an_image_is_reached_at_its_host_port() -> anyhow::Result<()> {
    in_own_network(async || {
        let Some((master, agent)) = start(&[]).await? else {
            return Ok(());
        };
        let script = "echo from the image >/srv/index.html; exec /bin/busybox httpd -f -p 80 -h /srv";
        let mut task = in_image("plain", shell("server", script));
        let docker = task.container.as_mut().and_then(|container| container.docker.as_mut());
        let docker = docker.context("it has an image")?;
        docker.network = Some(v1::container_info::docker_info::Network::Bridge.into());
        docker.port_mappings = vec![v1::container_info::docker_info::PortMapping {
            host_port: 31000,
            container_port: 80,
            protocol: None,
        }];
        let (begin, end) = (31000, 31000);
        task.resources.push(v1::Resource {
            name: "ports".into(),
            r#type: v1::value::Type::Ranges.into(),
            ranges: Some(v1::value::Ranges {
                range: vec![v1::value::Range { begin, end }],
            }),
            ..Default::default()
        });
        master.launch(task).await?;
        let running = master.update("server", TaskRunning).await?;
        let networks = running.container_status.unwrap_or_default().network_infos;
        let own = networks[0].ip_addresses[0].ip_address();
        assert!(own.starts_with("10.77."), "{networks:?}");
        for address in ["127.0.0.1:31000", &format!("{own}:80")] {
            let began = std::time::Instant::now();
            let mut answer = None;
            while answer.is_none() && began.elapsed() < crate::support::PATIENCE {
                answer = get(address).await;
                tokio::task::yield_now().await;
            }
            assert_eq!(answer.as_deref(), Some("from the image"), "at {address}");
        }
        master.kill("server", Duration::ZERO).await?;
        master.update("server", TaskKilled).await?;
        assert_eq!(get("127.0.0.1:31000").await, None);
        until("the containers are gone", || {
            agent.cgroups_left().is_empty().then_some(())
        })
        .await
    })
}

#[tokio::test]
async fn volumes_and_limits_are_as_elsewhere() -> anyhow::Result<()> {
    let Some((master, agent)) = start(&["--host-volumes=/var/tmp"]).await? else {
        return Ok(());
    };
    let script = "echo a >/new/place/a; cat /mnt/mesos/sandbox/own/a; echo b >/mnt/mesos/sandbox/in/b; cat own/b; \
                  dd if=/dev/zero of=/srv/large bs=1M count=100; cat /mnt/mesos/sandbox/fetched";
    let mut task = in_image("plain", shell("volumes", &format!("cd /mnt/mesos/sandbox; {script}")));
    let container = task.container.as_mut().unwrap();
    container.volumes = vec![
        volume("/new/place", sandbox_path("own")),
        volume("in", sandbox_path("own")),
    ];
    let artifact = agent.path("fetched");
    std::fs::write(&artifact, "fetched\n")?;
    task.command.as_mut().unwrap().uris = vec![v1::command_info::Uri {
        value: artifact.display().to_string(),
        ..Default::default()
    }];
    task.resources.push(v1::Resource {
        name: "disk".into(),
        r#type: v1::value::Type::Scalar.into(),
        scalar: Some(v1::value::Scalar { value: 48.0 }),
        ..Default::default()
    });
    master.launch(task).await?;
    master.update("volumes", TaskFinished).await?;
    let said = output(&agent, "volumes").await?;
    assert!(said.starts_with("a\nb\n") && said.contains("\nfetched\n"), "{said}");
    assert!(said.contains("No space") || said.contains("quota"), "{said}");
    Ok(())
}

/// A volume of so many MiB, mounted at a path.
#[tokio::test]
async fn files_lie_at_any_path_of_an_image_with_their_modes() -> anyhow::Result<()> {
    let Some((master, agent)) = start(&[]).await? else {
        return Ok(());
    };
    // As `/run` is on Debian.
    let secrets = agent.path("run/secrets");
    rustix::mount::mount("tmpfs", &secrets, "tmpfs", rustix::mount::MountFlags::NOEXEC, None)?;
    let paths = ["/etc/app/conf.d/app.conf", "/etc/group", "/tmp/a", "/run/a/b", "/top"];
    let script = format!("/opt/bin/start {}", paths.join(" "));
    let mut task = in_image("plain", shell("files", &script));
    let volumes = &mut task.container.as_mut().unwrap().volumes;
    volumes.extend(paths.map(|path| volume(path, secret(b"x"))));
    volumes.push(volume("/opt/bin/start", secret(b"#!/bin/sh\nstat -c %a $@; cat $@")));
    let task = with_label(task, "proffer/file-mode:/opt/bin/start", "0755");
    let task = with_label(task, "proffer/file-mode:/etc/app/conf.d/app.conf", "0640");
    master.launch(task.clone()).await?;
    let finished = master.update("files", TaskFinished).await;
    rustix::mount::unmount(&secrets, rustix::mount::UnmountFlags::DETACH)?;
    finished?;
    assert_eq!(output(&agent, "files").await?, "640\n444\n444\n444\n444\nxxxxx");

    for (id, path, mode, problem) in [
        ("mode", "/top", "4755", "octal"),
        ("path", "/other", "0644", "secret volume"),
    ] {
        let mut task = with_label(task.clone(), &format!("proffer/file-mode:{path}"), mode);
        task.task_id = id.into();
        master.launch(task).await?;
        let status = master.update(id, TaskError).await?;
        assert!(status.message().contains(problem), "{status:?}");
    }
    Ok(())
}

fn persistent(path: &str) -> v1::Resource {
    let mount = v1::Volume {
        container_path: path.into(),
        mode: v1::volume::Mode::Rw.into(),
        ..Default::default()
    };
    let disk = v1::resource::DiskInfo {
        persistence: Some(v1::resource::disk_info::Persistence {
            id: "data".into(),
            principal: None,
        }),
        volume: Some(mount),
        source: None,
    };
    v1::Resource {
        name: "disk".into(),
        r#type: v1::value::Type::Scalar.into(),
        scalar: Some(v1::value::Scalar { value: 16.0 }),
        reservations: vec![v1::resource::ReservationInfo {
            role: Some("web".into()),
            r#type: Some(v1::resource::reservation_info::Type::Dynamic.into()),
            ..Default::default()
        }],
        disk: Some(Box::new(disk)),
        ..Default::default()
    }
}

#[tokio::test]
async fn a_persistent_volume_moves_into_an_image_and_back() -> anyhow::Result<()> {
    let Some((master, agent)) = start(&[]).await? else {
        return Ok(());
    };
    let layout = proffer_proto::internal::link::Layout {
        lineage: 1,
        version: 1,
        resources: vec![persistent("data")],
        ..Default::default()
    };
    master.lay_out(layout).await?;
    let task = |id: &str, path: &str, command: &str| {
        let mut task = shell(id, command);
        task.command.as_mut().unwrap().user = Some("www-data".into());
        task.resources.push(persistent(path));
        task
    };
    let look = "stat -c %u file";
    let before = task("before", "data", &format!("cd data; echo host >file; {look}"));
    let inside = task(
        "inside",
        "/srv/data",
        &format!("cd /srv/data; echo image >>file; echo own >own; {look}"),
    );
    let after = task(
        "after",
        "data",
        "cd data; cat file own; echo more >>own; stat -c %u own",
    );
    for (task, expected) in [
        (before, "33\n"),
        (in_image("plain", inside), "33\n"),
        (after, "host\nimage\nown\n33\n"),
    ] {
        let id = task.task_id.value.clone();
        master.launch(task).await?;
        master.update(&id, TaskFinished).await?;
        assert_eq!(output(&agent, &id).await?, expected, "{id}");
    }
    Ok(())
}
