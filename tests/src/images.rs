//! Container image fixtures: images built with Debian's tools, a local registry, and podman as a reference runtime.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, ensure};

use crate::DEADLINE;

/// The tools that every test here needs.
const TOOLS: [&str; 4] = ["umoci", "skopeo", "docker-registry", "busybox"];
/// The busybox applets in the test images.
const APPLETS: [&str; 18] = [
    "sh", "id", "ls", "cat", "echo", "pwd", "stat", "sleep", "env", "chown", "mkdir", "su", "touch", "true", "test",
    "grep", "httpd", "dd",
];

/// A directory with images, and the registry that serves them.
pub struct ImageRegistry {
    directory: tempfile::TempDir,
    registry: Child,
    /// `127.0.0.1:port`
    pub registry_address: String,
}

/// Returns true if the tools are installed. Otherwise prints `skipped: <reason>`.
pub fn has(tools: &[&str]) -> bool {
    let is_there = |tool: &&str| {
        let paths = std::env::var_os("PATH").unwrap_or_default();
        std::env::split_paths(&paths).any(|path| path.join(tool).is_file())
    };
    let missing: Vec<_> = tools.iter().chain(&TOOLS).filter(|tool| !is_there(tool)).collect();
    if !missing.is_empty() {
        proffer_skip::skip!("no {missing:?}");
    }
    missing.is_empty()
}

impl ImageRegistry {
    /// Starts a registry without images.
    pub fn open() -> anyhow::Result<Self> {
        let directory = tempfile::Builder::new()
            .prefix("proffer-images-")
            .tempdir_in("/var/tmp")?;
        let port = crate::cluster::free_port()?;
        let registry_address = format!("127.0.0.1:{port}");
        let settings = directory.path().join("registry.yml");
        let root = directory.path().join("registry");
        let text = format!(
            "version: 0.1\nlog: {{level: error}}\nstorage: {{filesystem: {{rootdirectory: {}}}}}\nhttp: {{addr: {registry_address}}}\n",
            root.display()
        );
        fs::write(&settings, text)?;
        let registry = Command::new("docker-registry")
            .arg("serve")
            .arg(&settings)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;
        let workshop = ImageRegistry {
            directory,
            registry,
            registry_address,
        };
        let began = std::time::Instant::now();
        while std::net::TcpStream::connect(&workshop.registry_address).is_err() {
            ensure!(began.elapsed() < DEADLINE, "the registry does not answer");
            std::thread::yield_now();
        }
        workshop.tool("umoci", &["init", "--layout", "oci"])?;
        workshop.write_layer("busybox")?;
        Ok(workshop)
    }

    /// A path in the registry's directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Runs a tool in the directory, and returns its output.
    pub fn tool(&self, program: &str, arguments: &[&str]) -> anyhow::Result<String> {
        let output = Command::new(program)
            .args(arguments)
            .current_dir(self.directory.path())
            .stdin(Stdio::null())
            .output()
            .with_context(|| program.to_owned())?;
        ensure!(output.status.success(), "{program} {arguments:?}: {output:?}");
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Builds a busybox image with these `umoci config` flags, and pushes it. Returns its reference.
    pub fn image(&self, name: &str, configuration: &[&str]) -> anyhow::Result<String> {
        self.image_with(name, &[], configuration)
    }

    /// Like [`Self::image`], with extra layers from tar files in the directory.
    pub fn image_with(&self, name: &str, layers: &[&str], configuration: &[&str]) -> anyhow::Result<String> {
        let tag = format!("oci:{name}");
        self.tool("umoci", &["new", "--image", &tag])?;
        for layer in ["busybox.tar"].iter().chain(layers) {
            self.tool("umoci", &["raw", "add-layer", "--image", &tag, layer])?;
        }
        if !configuration.is_empty() {
            self.tool("umoci", &[&["config", "--image", &tag], configuration].concat())?;
        }
        let pushed = format!("{}/test/{name}:1", self.registry_address);
        let to = format!("docker://{pushed}");
        self.tool(
            "skopeo",
            &["copy", "--dest-tls-verify=false", &format!("oci:{tag}"), &to],
        )?;
        Ok(pushed)
    }

    /// Runs the command with podman and returns its output. It must succeed.
    pub fn podman(&self, image: &str, flags: &[&str], command: &[&str]) -> anyhow::Result<String> {
        self.podman_run(image, &[&["--rm"], flags].concat(), command)
    }

    /// Like [`Self::podman`], but keeps the container.
    pub fn podman_run(&self, image: &str, flags: &[&str], command: &[&str]) -> anyhow::Result<String> {
        let run = ["run", "--tls-verify=false", "--network", "host"];
        let limits = ["--ulimit", "nofile=1024:1024", "--ulimit", "nproc=5000:5000"];
        self.ask_podman(&[&run[..], &limits, flags, &[image], command].concat())
    }

    /// Runs any command of podman, with a store in the directory.
    pub fn ask_podman(&self, arguments: &[&str]) -> anyhow::Result<String> {
        let (root, run) = (self.path("podman"), self.path("podman-run"));
        let (root, run) = (root.display().to_string(), run.display().to_string());
        let store = ["--root", &root, "--runroot", &run, "--storage-driver", "overlay"];
        let way = ["--runtime", "runc", "--cgroup-manager", "cgroupfs"];
        self.tool("podman", &[&store[..], &way, arguments].concat())
    }

    /// A layer with busybox, users and groups.
    fn write_layer(&self, name: &str) -> anyhow::Result<()> {
        let root = self.path(name);
        for directory in ["bin", "etc", "root", "srv", "tmp"] {
            fs::create_dir_all(root.join(directory))?;
        }
        fs::set_permissions(root.join("tmp"), PermissionsExt::from_mode(0o1777))?;
        let program = self.tool("sh", &["-c", "command -v busybox"])?;
        fs::copy(program.trim(), root.join("bin/busybox"))?;
        for applet in APPLETS {
            symlink("busybox", root.join("bin").join(applet))?;
        }
        let users = "root:x:0:0:root:/root:/bin/sh\nwww-data:x:33:33::/srv:/bin/sh\napp:x:100:101::/srv:/bin/sh\n";
        fs::write(root.join("etc/passwd"), users)?;
        fs::write(
            root.join("etc/group"),
            "root:x:0:\nadm:x:4:app\nwww-data:x:33:\napp:x:101:\n",
        )?;
        pack(&root, &self.path(&format!("{name}.tar")))
    }
}

fn pack(root: &Path, archive: &Path) -> anyhow::Result<()> {
    let packed = Command::new("tar")
        .args(["--owner=0", "--group=0", "-C"])
        .arg(root)
        .arg("-cf")
        .arg(archive)
        .arg(".")
        .status()?;
    ensure!(packed.success(), "tar: {packed}");
    Ok(())
}

impl Drop for ImageRegistry {
    fn drop(&mut self) {
        let _ = self.registry.kill();
        let _ = self.registry.wait();
        // podman leaves its store mounted on itself.
        let _ = Command::new("umount")
            .arg(self.path("podman/overlay"))
            .stderr(Stdio::null())
            .status();
    }
}
