//! Tests of CDI devices, with a specification in the form that `nvidia-ctk cdi generate` writes and stand-in nodes.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::ensure;
use proffer_proto::v1;
use proffer_proto::v1::TaskState::*;
use rustix::fs::{CWD, FileType, Mode, makedev, mknodat};

use crate::executors::said_within;
use crate::images::{busybox, in_image, output, save};
use crate::sessions::running;
use crate::support::{AgentProcess, FakeMaster, can_contain, has_program, requesting, shell, until};

/// `@` stands for the fixture's directory.
const SPEC: &str = r#"---
cdiVersion: 0.5.0
kind: nvidia.com/gpu
devices:
- name: "0"
  containerEdits:
    deviceNodes: &first
    - {path: /dev/nvidia0, hostPath: "@/dev/nvidia0"}
    - {path: /dev/dri/card1, hostPath: "@/dev/card1", fileMode: 432, gid: 44}
    env: [CARD=first]
- name: "1"
  containerEdits:
    deviceNodes: &second
    - {path: /dev/nvidia1, hostPath: "@/dev/nvidia1"}
- {name: GPU-5f1c, containerEdits: {deviceNodes: *first}}
- {name: GPU-9a20, containerEdits: {deviceNodes: *second}}
- name: all
  containerEdits:
    deviceNodes:
    - {path: /dev/nvidia0, hostPath: "@/dev/nvidia0"}
    - {path: /dev/nvidia1, hostPath: "@/dev/nvidia1"}
containerEdits:
  env: [NVIDIA_VISIBLE_DEVICES=void]
  deviceNodes:
  - {path: /dev/nvidia-uvm, hostPath: "@/dev/nvidia-uvm", permissions: wm}
  mounts:
  - {hostPath: "@/libcuda.so.550", containerPath: /usr/lib64/libcuda.so.550, options: [ro, nosuid, nodev, rbind, rprivate]}
  - {hostPath: "@/nvidia-smi", containerPath: /usr/bin/nvidia-smi, options: [ro, nosuid, nodev, bind]}
  - {hostPath: "@/nvidia-smi", containerPath: /opt/noexec, options: [ro, nosuid, nodev, bind, noexec]}
  - {hostPath: tmpfs, containerPath: /dev/scratch, type: tmpfs, options: [nosuid, mode=1777, size=1m]}
  hooks:
  - {hookName: createRuntime, path: "@/hook", args: [hook, createRuntime]}
  - {hookName: createContainer, path: "@/hook", args: [hook, createContainer], env: [LINK=libcuda.so.1]}
  - {hookName: startContainer, path: /bin/sh, args: [sh, -c, "grep -o ociVersion > /dev/scratch/started"]}
  - {hookName: poststart, path: "@/hook", args: [hook, poststart]}
  - {hookName: poststop, path: "@/hook", args: [hook, poststop]}
"#;

/// Finds the root as `nvidia-cdi-hook` does, and makes the same kinds of changes: a link, a cache and a mount.
const HOOK: &str = r#"#!/usr/bin/python3 -I
import json, os, subprocess, sys
state, here = json.load(sys.stdin), os.path.dirname(__file__)
if os.path.exists(f"{here}/fail-{sys.argv[1]}"):
    sys.exit("the driver is not loaded")
if sys.argv[1] == "createContainer":
    root = json.load(open(state["bundle"] + "/config.json"))["root"]["path"]
    assert state["status"] == "creating" and root != "/"
    os.symlink("libcuda.so.550", f"{root}/usr/lib64/{os.environ['LINK']}")
    found = sorted(name for name in os.listdir(root + "/dev") if name.startswith("nvidia"))
    open(root + "/etc/ld.so.cache", "w").write(f"{found} {open(root + '/usr/lib64/libcuda.so.1').read()}")
    subprocess.run(["/bin/mount", "--no-mtab", "--bind", here + "/libcuda.so.550", root + "/etc/group"], check=True)
open(here + "/hooks.log", "a").write(sys.argv[1] + "\n")
"#;

const INSPECT: &str = "exec 2>&1; echo $CARD $NVIDIA_VISIBLE_DEVICES; ls /dev/nvidia*; \
    stat -c '%n %t:%T %a %u %g' /dev/nvidia0 /dev/nvidia-uvm /dev/dri/card1; \
    cat /usr/lib64/libcuda.so.1 /etc/ld.so.cache /etc/group /dev/scratch/started; /usr/bin/nvidia-smi; \
    /opt/noexec 2>/dev/null || echo not executable; touch /usr/lib64/libcuda.so.550; \
    (: >>/dev/nvidia-uvm) && echo writable; (: </dev/nvidia-uvm) 2>&1 | grep -o 'not permitted'";
const INSPECTED: &str = "first void\n/dev/nvidia-uvm\n/dev/nvidia0\n\
    /dev/nvidia0 f0:0 666 0 0\n/dev/nvidia-uvm 1:b 666 0 0\n/dev/dri/card1 f0:2 660 0 44\n\
    driver\n['nvidia-uvm', 'nvidia0'] driver\ndriver\nociVersion\nsmi\n\
    not executable\ntouch: /usr/lib64/libcuda.so.550: Read-only file system\n\
    writable\nnot permitted\n";
const ALL_HOOKS: &str = "createRuntime\ncreateContainer\npoststart\npoststop\n";

struct Fixture {
    master: FakeMaster,
    agent: AgentProcess,
    directory: PathBuf,
}

impl Fixture {
    /// Prepares an agent, the image `plain` and the driver's files, but no specification.
    async fn new() -> anyhow::Result<Option<Self>> {
        let (true, Some(busybox)) = (can_contain()? && has_program("python3"), busybox()) else {
            return Ok(None);
        };
        let master = FakeMaster::start().await?;
        let mut agent = AgentProcess::prepare(&master.address)?;
        let directory = agent.path("driver");
        fs::create_dir_all(directory.join("dev"))?;
        fs::create_dir(directory.join("cdi"))?;
        for (name, text) in [
            ("libcuda.so.550", "driver\n"),
            ("nvidia-smi", "#!/bin/sh\necho smi\n"),
            ("hook", HOOK),
        ] {
            fs::write(directory.join(name), text)?;
            fs::set_permissions(directory.join(name), PermissionsExt::from_mode(0o755))?;
        }
        save(&directory, "plain", &busybox, &serde_json::json!({}))?;
        agent.flags = vec![
            format!("--image-dir={}", directory.display()),
            format!("--cdi-spec-dirs={}/cdi", directory.display()),
        ];
        let fixture = Fixture {
            master,
            agent,
            directory,
        };
        // Major 240 is reserved for experiments. These nodes are never opened.
        for (minor, name) in (0..).zip(["nvidia0", "nvidia1", "card1"]) {
            fixture.make_node(name, 240, minor)?;
        }
        Ok(Some(fixture))
    }

    fn make_node(&self, name: &str, major: u32, minor: u32) -> anyhow::Result<()> {
        let (path, mode) = (self.directory.join("dev").join(name), Mode::from_raw_mode(0o666));
        Ok(mknodat(
            CWD,
            path,
            FileType::CharacterDevice,
            mode,
            makedev(major, minor),
        )?)
    }

    /// The kernel log stands in for the node: anybody can open it for writing, unless the cgroup denies that.
    fn make_uvm(&self) -> anyhow::Result<()> {
        self.make_node("nvidia-uvm", 1, 11)
    }

    fn write_spec(&self, spec: &str) -> anyhow::Result<()> {
        let spec = spec.replace('@', &self.directory.display().to_string());
        Ok(proffer_files::atomic::write_atomically(&self.spec(), spec)?)
    }

    fn spec(&self) -> PathBuf {
        self.directory.join("cdi/nvidia.yaml")
    }

    /// Waits for the poststop hook, and removes the log of hooks.
    async fn take_hooks(&self) -> anyhow::Result<String> {
        let path = self.directory.join("hooks.log");
        let complete = || fs::read_to_string(&path).ok().filter(|log| log.ends_with("poststop\n"));
        let log = until("the poststop hook", complete).await?;
        fs::remove_file(path)?;
        Ok(log)
    }

    /// Runs a script with podman, which gets a `/run/cdi` of its own.
    fn podman(&self, script: &str) -> anyhow::Result<String> {
        let unpack = |archive: &str, to: &str| {
            tar::Archive::new(fs::File::open(self.directory.join(archive))?).unpack(self.directory.join(to))
        };
        unpack("plain:latest.tar", "archive")?;
        unpack("archive/layer.tar", "rootfs")?;
        let run = "mount -t tmpfs none /run && cp -r cdi /run/cdi && exec podman --root \"$PWD/podman\" \
                   --runroot /run/podman --storage-driver vfs --runtime runc --cgroup-manager cgroupfs \
                   --events-backend none run --rm --network host --ulimit nofile=1024:1024 --ulimit nproc=5000:5000 \
                   --device nvidia.com/gpu=0 --rootfs \"$PWD/rootfs\" /bin/sh -c \"$0\"";
        let output = Command::new("unshare")
            .args(["--mount", "sh", "-c", run, script])
            .current_dir(&self.directory)
            .output()?;
        ensure!(output.status.success(), "{output:?}");
        Ok(String::from_utf8(output.stdout)?)
    }
}

fn with_gpu(id: &str, script: &str) -> v1::TaskInfo {
    requesting(shell(id, script), "gpus", 1.0)
}

fn is_empty(directory: &Path) -> bool {
    fs::read_dir(directory).is_ok_and(|mut entries| entries.next().is_none())
}

#[tokio::test]
async fn an_image_gets_the_driver_as_it_does_from_podman() -> anyhow::Result<()> {
    let Some(mut fixture) = Fixture::new().await? else {
        return Ok(());
    };
    fixture.make_uvm()?;
    fixture.write_spec(SPEC)?;
    fixture.agent.restart()?;
    let Fixture { master, agent, .. } = &fixture;
    master.offers("gpus", 2.0).await?;
    master.launch(in_image("plain", with_gpu("cuda", INSPECT))).await?;
    assert_eq!(master.terminal("cuda").await?, (TaskFinished, None));
    assert_eq!(output(agent, "cuda").await?, INSPECTED);
    assert_eq!(fixture.take_hooks().await?, ALL_HOOKS);

    let plain = shell("plain", "ls /dev/nvidia* /usr/lib64 2>/dev/null; echo $CARD.");
    master.launch(in_image("plain", plain)).await?;
    master.update("plain", TaskFinished).await?;
    assert_eq!(output(agent, "plain").await?, ".\n");

    fs::write(fixture.directory.join("fail-createContainer"), "")?;
    master.launch(in_image("plain", with_gpu("broken", "true"))).await?;
    let failed = master.update("broken", TaskFailed).await?;
    let message = failed.message();
    assert!(
        message.contains("createContainer hook") && message.contains("the driver is not loaded"),
        "{message}"
    );
    assert_eq!(fixture.take_hooks().await?, "createRuntime\npoststop\n");
    fs::remove_file(fixture.directory.join("fail-createContainer"))?;

    fixture.write_spec(&SPEC.replace("grep -o ociVersion >", "id -u; exit 3; "))?;
    master.launch(in_image("plain", with_gpu("stopped", "true"))).await?;
    let failed = master.update("stopped", TaskFailed).await?;
    let expected = "startContainer hook /bin/sh: failed with exit status: 3: 0";
    assert!(failed.message().contains(expected), "{failed:?}");
    fixture.take_hooks().await?;
    let is_clean = || {
        ["run/edits", "run/devices"]
            .iter()
            .all(|name| is_empty(&agent.path(name)))
    };
    until("the cleanup", || is_clean().then_some(())).await?;

    if has_program("podman") && has_program("runc") {
        fixture.write_spec(SPEC)?;
        assert_eq!(fixture.podman(INSPECT)?, INSPECTED);
        assert_eq!(fixture.take_hooks().await?, ALL_HOOKS);
    }
    Ok(())
}

#[tokio::test]
#[ignore = "run by .ci/run agent"]
async fn devices_that_appear_later_are_offered_and_stay_assigned() -> anyhow::Result<()> {
    let Some(mut fixture) = Fixture::new().await? else {
        return Ok(());
    };
    let spec = SPEC.replace("0.5.0", "0.7.0") + "  additionalGids: [0, 44]\n";
    fixture.write_spec(&spec)?;
    fs::write(fixture.directory.join("cdi/broken.json"), "{")?;
    fixture.agent.restart()?;
    let register = fixture.master.registered(1).await?;
    assert!(register.agent.resources.iter().all(|resource| resource.name != "gpus"));
    fixture.agent.says("nvidia-uvm: No such file").await?;
    fixture.agent.says("broken.json").await?;
    fixture.make_uvm()?;
    fixture.master.offers("gpus", 2.0).await?;

    // Without an image, a task has the host's files, and no hook may change them.
    let look = "ls /dev/nvidia?; id -G; echo $NVIDIA_VISIBLE_DEVICES; cat /dev/scratch/started";
    let expected = |card: u32| format!("/dev/nvidia{card}\n65534 44\nvoid\nociVersion\n");
    let first = with_gpu("first", &format!("{look}; exec sleep 1000"));
    fixture.master.launch(first).await?;
    let container = running(&fixture.master, "first").await?;
    fixture.agent.printed("first", &expected(0)).await?;

    // The specification is missing at a restart, and returns with other names.
    fixture.agent.kill().await?;
    fs::remove_file(fixture.spec())?;
    fixture.agent.restart()?;
    fixture.master.registered(2).await?;
    fixture.master.offers("gpus", 1.0).await?;
    assert_eq!(said_within(&fixture.agent, container, look).await?, expected(0));
    fixture.write_spec(&spec.replace("name: \"0\"", "name: \"3\""))?;
    fixture.master.launch(with_gpu("second", look)).await?;
    assert_eq!(fixture.master.terminal("second").await?, (TaskFinished, None));
    assert_eq!(output(&fixture.agent, "second").await?, expected(1));
    assert!(!fixture.take_hooks().await?.contains("createContainer"));
    fixture.master.kill("first", std::time::Duration::ZERO).await?;
    assert_eq!(fixture.take_hooks().await?, "poststop\n");
    Ok(())
}
