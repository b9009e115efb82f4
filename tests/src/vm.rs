//! Runs test binaries in a QEMU virtual machine with pure cgroup v2.
//!
//! Its root file system consists of busybox, the binaries and their shared libraries.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};

/// Emulation is 10 to 20 times slower than the host.
const DEADLINE: Duration = Duration::from_secs(1_200);

/// The directory of kernel modules. The loop device module gives the machine a disk.
const MODULES: &str = "modules";
/// A cached kernel without this module is outdated, and is fetched again.
const NEWEST_MODULE: &str = "nft_fib_ipv4.ko";

/// Emulates both CPUs on one thread. With a thread each, one CPU can loop forever on the breakpoint that the kernel
/// inserts while it patches code, even after the other has removed it. cgroup BPF patches code for its first and last
/// program.
const ACCELERATOR: &str = "tcg,thread=single";

/// A lock-up panics after twice `watchdog_thresh` seconds, and a panic stops the machine.
const PARAMETERS: &str =
    "quiet loglevel=5 panic=-1 softlockup_panic=1 watchdog_thresh=30 mitigations=off cgroup_no_v1=all no_timer_check";

/// Tells the kernel that its time stamp counter runs at 16 GHz, so that its clock is 8 times slower on a host with 2 GHz.
const SLOW_CLOCK: &str = "tsc_early_khz=16000000 tsc=reliable clocksource=tsc";

/// The contents of a virtual machine.
#[derive(Debug)]
pub struct Machine {
    /// The staging directory, which is removed afterwards.
    pub directory: PathBuf,
    /// Files and their destinations under `/tests`.
    pub files: Vec<(PathBuf, String)>,
    /// Host programs and their destinations. Missing programs are omitted.
    pub programs: Vec<(&'static str, &'static str)>,
    /// Host directories, which keep their paths.
    pub directories: Vec<PathBuf>,
    /// Run by `sh` in `/tests`; its exit status is the machine's.
    pub script: String,
}

/// The missing prerequisite for a virtual machine, if any.
pub fn missing() -> Option<String> {
    let programs = ["qemu-system-x86_64", "busybox", "cpio", "ldd", "strip"];
    let absent = programs.iter().find(|program| find(program).is_none())?;
    Some(format!(
        "`{absent}` is not installed (apt-get install qemu-system-x86 busybox-static cpio gcc)"
    ))
}

/// The kernel: `$PROFFER_VM_KERNEL`, or Debian's, which is cached under `target` with its modules.
pub fn kernel(target: &Path) -> anyhow::Result<PathBuf> {
    // Tests run in parallel, and a second download would delete the files of the first.
    static DOWNLOAD: Mutex<()> = Mutex::new(());
    let _download = DOWNLOAD.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(path) = std::env::var_os("PROFFER_VM_KERNEL") {
        return Ok(path.into());
    }
    let directory = target.join("vm");
    let kernel = directory.join("vmlinuz");
    if !kernel.is_file() || !directory.join(MODULES).join(NEWEST_MODULE).is_file() {
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("vm/fetch-kernel");
        let output = Command::new(script)
            .arg(&directory)
            .output()
            .context("cannot run vm/fetch-kernel")?;
        ensure!(
            output.status.success(),
            "no kernel package: {}",
            String::from_utf8_lossy(&output.stderr).trim()
        );
    }
    Ok(kernel)
}

impl Machine {
    /// Boots, runs the script and returns everything that was printed.
    pub fn run(&self, kernel: &Path) -> anyhow::Result<String> {
        self.boot(kernel, PARAMETERS)
    }

    /// The same with a slow clock, for programs whose own timeouts are too short for an emulated CPU.
    pub fn run_with_slow_clock(&self, kernel: &Path) -> anyhow::Result<String> {
        self.boot(kernel, &format!("{PARAMETERS} {SLOW_CLOCK}"))
    }

    fn boot(&self, kernel: &Path, parameters: &str) -> anyhow::Result<String> {
        let root = self.directory.join("root");
        self.fill(&root)?;
        let modules = kernel.with_file_name(MODULES);
        if modules.is_dir() {
            std::fs::create_dir(root.join("tests").join(MODULES))?;
            for module in std::fs::read_dir(modules)? {
                let module = module?;
                std::fs::copy(module.path(), root.join("tests").join(MODULES).join(module.file_name()))?;
            }
        }
        let initrd = self.directory.join("initrd");
        // Uncompressed, because the emulated CPU would take long to decompress it.
        let pack = "find . | cpio -o -H newc --quiet > ../initrd";
        succeed(Command::new("sh").args(["-c", pack]).current_dir(&root))?;
        let output = self.directory.join("console");
        let mut child = Command::new("qemu-system-x86_64")
            .args(["-accel", ACCELERATOR, "-cpu", "max", "-m", "3072", "-smp", "2"])
            .args(["-nographic", "-no-reboot", "-nic", "none", "-append"])
            .arg(format!("console=ttyS0 {parameters}"))
            .arg("-kernel")
            .arg(kernel)
            .arg("-initrd")
            .arg(&initrd)
            .stdin(Stdio::null())
            .stdout(std::fs::File::create(&output)?)
            .stderr(Stdio::null())
            .spawn()?;
        let began = Instant::now();
        while child.try_wait()?.is_none() {
            if began.elapsed() > DEADLINE {
                child.kill()?;
                child.wait()?;
                bail!("the machine did not end in {DEADLINE:?}:\n{}", text(&output));
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        let printed = text(&output);
        ensure!(printed.contains("VM: status 0"), "failed in the machine:\n{printed}");
        std::fs::remove_dir_all(&self.directory)?;
        Ok(printed)
    }

    fn fill(&self, root: &Path) -> anyhow::Result<()> {
        if self.directory.exists() {
            std::fs::remove_dir_all(&self.directory)?;
        }
        for directory in ["bin", "sbin", "usr/bin", "etc", "tests/deps"] {
            std::fs::create_dir_all(root.join(directory))?;
        }
        let busybox = find("busybox").context("checked before")?;
        std::fs::copy(&busybox, root.join("bin/busybox"))?;
        let init = Path::new(env!("CARGO_MANIFEST_DIR")).join("vm/init");
        std::fs::copy(init, root.join("init"))?;
        std::fs::write(
            root.join("etc/passwd"),
            "root:x:0:0::/root:/bin/sh\nnobody:x:65534:65534::/tmp:/bin/sh\n",
        )?;
        std::fs::write(root.join("etc/hosts"), "127.0.0.1 localhost\n")?;
        std::fs::write(root.join("etc/group"), "root:x:0:\nnogroup:x:65534:\n")?;
        std::fs::write(root.join("tests/run"), &self.script)?;
        let mut libraries = BTreeSet::new();
        for (source, place) in &self.files {
            let target = root.join("tests").join(place);
            let needed = linked_with(source)?;
            if needed.is_empty() {
                std::fs::copy(source, &target)?;
            } else {
                succeed(Command::new("strip").arg("-o").arg(&target).arg(source))?;
            }
            libraries.extend(needed);
        }
        for (program, place) in &self.programs {
            if let Some(source) = find(program) {
                std::fs::copy(&source, root.join(place))?;
                libraries.extend(linked_with(&source)?);
            }
        }
        for directory in &self.directories {
            // In any other working directory, coreutils 9.1 fails to find the parents of an absolute path.
            succeed(
                Command::new("cp")
                    .args(["-a", "--parents"])
                    .arg(directory)
                    .arg(root)
                    .current_dir("/"),
            )?;
        }
        for library in libraries {
            let target = root.join(library.strip_prefix("/")?);
            std::fs::create_dir_all(target.parent().context("a library lies in a directory")?)?;
            std::fs::copy(&library, target)?;
        }
        Ok(())
    }
}

/// The shared libraries and loader of a program. A static program has none.
fn linked_with(program: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let output = Command::new("ldd").arg(program).output()?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let paths = text
        .lines()
        .filter_map(|line| line.split_whitespace().find(|word| word.starts_with('/')));
    Ok(paths.map(PathBuf::from).collect())
}

fn succeed(command: &mut Command) -> anyhow::Result<()> {
    let output = command.output().with_context(|| format!("cannot run {command:?}"))?;
    ensure!(
        output.status.success(),
        "{command:?}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(())
}

fn find(program: &str) -> Option<PathBuf> {
    let mut path = std::env::var_os("PATH")?;
    // System tools may be outside the user's `PATH`.
    path.push(":/usr/sbin:/sbin");
    std::env::split_paths(&path)
        .map(|directory| directory.join(program))
        .find(|candidate| candidate.is_file())
}

fn text(path: &Path) -> String {
    String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).into_owned()
}
