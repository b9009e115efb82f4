//! Benchmark of launches from container images, compared with podman. Each measurement ends at the payload's first
//! instruction.
//!
//! `cargo bench -p proffer-tests --bench images [-- --quick] [--only=PART]`
//!
//! | part | measures |
//! |---|---|
//! | `pull` | a launch that pulls the image from a local registry |
//! | `cached` | launches with a cached image and without an image, alternating |
//! | `many` | 1,000 concurrent tasks of one image, and the disk space of each |
//!
//! The image is about 111 MB compressed. Most of its files come from this host's `/usr/share`, and the rest is random
//! bytes.

use std::io::Read as _;
use std::path::Path;

use anyhow::Context as _;
use proffer_proto::v1::{Offer, TaskState};
use proffer_sdk::Task;
use proffer_sdk::offers::Matcher;
use proffer_tests::bench::{self, Stamp, monotonic_nanos};
use proffer_tests::images::{ImageRegistry, has};
use proffer_tests::{Cluster, TestFramework, capabilities, place};

const BENCH: &str = "images";
const IMAGE_BYTES: u64 = 111_000_000;
/// Limits of the layer of ordinary files, which resembles a small Debian.
const SYSTEM_BYTES: u64 = 150_000_000;
const SYSTEM_FILES: usize = 6_000;

/// The image, and the receiver of its payload's timestamps.
struct Bench {
    workshop: ImageRegistry,
    image: String,
    stamp: Stamp,
    /// The path of the payload, which is the same on the host and in the image.
    program: String,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    if !capabilities::can_isolate() || !has(&["podman", "runc"]) {
        return Ok(());
    }
    bench::print_machine(BENCH);
    let (divisor, pulls) = if bench::is_quick() { (10, 1) } else { (1, 5) };
    let mut bench = Bench::build(divisor)?;
    if bench::wants("pull") {
        bench.pull(pulls).await?;
    }
    if bench::wants("cached") {
        bench.cached(300 / divisor).await?;
    }
    if bench::wants("many") {
        bench.many(1_000 / divisor).await?;
    }
    Ok(())
}

impl Bench {
    fn build(divisor: usize) -> anyhow::Result<Self> {
        let workshop = ImageRegistry::open()?;
        workshop.tool("chmod", &["755", "."])?;
        let stamp = Stamp::build(&workshop.path(""))?;
        let program = stamp.program.display().to_string();
        let (bytes, files) = (SYSTEM_BYTES / divisor as u64, SYSTEM_FILES / divisor);
        let pack = format!(
            "find /usr/share -type f -size +4k -size -1000k -printf '%s %p\\n' | sort -k 2 | head -n {files} \
             | awk '(sum += $1) < {bytes}' | cut -d ' ' -f 2- | tar -cf system.tar -T - && gzip -1 -c system.tar | wc -c"
        );
        let packed: u64 = workshop.tool("sh", &["-c", &pack])?.trim().parse()?;
        let rest = (IMAGE_BYTES / divisor as u64).saturating_sub(packed);
        let mut random = std::fs::File::open("/dev/urandom")?.take(rest);
        std::io::copy(&mut random, &mut std::fs::File::create(workshop.path("random"))?)?;
        workshop.tool("tar", &["-cf", "program.tar", "random", &program])?;
        let image = workshop.image_with("big", &["system.tar", "program.tar"], &[])?;
        let bench = Bench {
            workshop,
            image,
            stamp,
            program,
        };
        let megabytes = bench.kib_of(&bench.workshop.path("registry"))? * 1024.0 / 1e6;
        bench::print(BENCH, "image_mb", megabytes, "MB", 1);
        Ok(bench)
    }

    async fn pull(&mut self, rounds: usize) -> anyhow::Result<()> {
        let (mut ours, mut theirs) = (Vec::new(), Vec::new());
        for _ in 0..rounds {
            let (cluster, mut framework, mut offer) = start().await?;
            // Neither side should pay for the other's dirty pages.
            rustix::fs::sync();
            ours.push(self.run(&mut framework, &mut offer, true).await?);
            cluster.stop().await?;
            self.workshop.ask_podman(&["rmi", "--all", "--force"])?;
            rustix::fs::sync();
            theirs.push(self.run_podman().await?);
        }
        let (ours, theirs) = (print_median("pulled", &ours), print_median("pulled_podman", &theirs));
        bench::print(BENCH, "pulled_podman_ratio", theirs / ours, "x", rounds);
        Ok(())
    }

    async fn cached(&mut self, rounds: usize) -> anyhow::Result<()> {
        let (cluster, mut framework, mut offer) = start().await?;
        self.run(&mut framework, &mut offer, true).await?;
        self.run_podman().await?;
        rustix::fs::sync();
        let (mut without, mut with, mut theirs) = (Vec::new(), Vec::new(), Vec::new());
        for round in 0..rounds {
            without.push(self.run(&mut framework, &mut offer, false).await?);
            with.push(self.run(&mut framework, &mut offer, true).await?);
            // podman is slow, so it gets fewer samples.
            if round % 20 == 0 {
                theirs.push(self.run_podman().await?);
            }
        }
        let ours = print_median("cached", &with);
        let added = ours - print_median("without_image", &without);
        bench::print(BENCH, "cached_adds_ms", added, "ms", rounds);
        let ratio = print_median("cached_podman", &theirs) / ours;
        bench::print(BENCH, "cached_podman_ratio", ratio, "x", theirs.len());
        cluster.stop().await
    }

    async fn many(&mut self, count: usize) -> anyhow::Result<()> {
        let (mut cluster, mut framework, mut offer) = start().await?;
        self.run(&mut framework, &mut offer, true).await?;
        rustix::fs::sync();
        let work = cluster.local().agent_work_directory(0);
        let before_kib = self.kib_of(&work)?;
        let mut matcher = Matcher::new([&offer]);
        let tasks = (0..count).map(|_| {
            let task = self.task(true, 600);
            matcher.place(task.shape()).map(|place| task.at(&place))
        });
        let tasks = tasks.collect::<Option<_>>().context("the agent has room for all")?;
        let sent = monotonic_nanos();
        framework.launch_infos(&offer, tasks).await?;
        let mut last_ms = 0.0;
        for _ in 0..count {
            last_ms = self.ran_after(sent).await?.max(last_ms);
        }
        bench::print(BENCH, &format!("{count}_running_s"), last_ms / 1e3, "s", count);
        let each_kib = (self.kib_of(&work)? - before_kib) / count as f64;
        bench::print(BENCH, "disk_of_a_container_kib", each_kib, "KiB", count);
        cluster.stop().await
    }

    fn task(&self, with_image: bool, stay_seconds: u64) -> Task {
        let task = Task::program(BENCH, &self.program, self.stamp.arguments(BENCH, stay_seconds));
        let task = task.with_id(uuid::Uuid::new_v4().to_string()).cpus(0.1).mem(16.0);
        if with_image { task.image(&self.image) } else { task }
    }

    /// Runs one task on the whole offer, so that the next offer follows its end. Returns the launch time in
    /// milliseconds.
    async fn run(&mut self, framework: &mut TestFramework, offer: &mut Offer, with_image: bool) -> anyhow::Result<f64> {
        let task = self.task(with_image, 0);
        let placement = place(offer, &task)?;
        let mut info = task.at(&placement);
        info.resources.clone_from(&offer.resources);
        let sent = monotonic_nanos();
        framework.launch_infos(offer, vec![info.clone()]).await?;
        framework.wait_for(&info, TaskState::TaskFinished).await?;
        *offer = framework.next_offer().await?;
        self.ran_after(sent).await
    }

    async fn run_podman(&mut self) -> anyhow::Result<f64> {
        let arguments = self.stamp.arguments(BENCH, 0);
        let command: Vec<&str> = [&self.program]
            .into_iter()
            .chain(&arguments)
            .map(String::as_str)
            .collect();
        let began = monotonic_nanos();
        self.workshop.podman(&self.image, &[], &command)?;
        self.ran_after(began).await
    }

    /// The milliseconds from `nanos` to the start of the next payload.
    async fn ran_after(&mut self, nanos: u64) -> anyhow::Result<f64> {
        let (_, first, _) = self.stamp.receive().await?;
        Ok(first.saturating_sub(nanos) as f64 / 1e6)
    }

    fn kib_of(&self, directory: &Path) -> anyhow::Result<f64> {
        let said = self.workshop.tool("du", &["-skx", &directory.display().to_string()])?;
        Ok(said.split_whitespace().next().context("du says nothing")?.parse()?)
    }
}

/// Starts an agent with an empty image cache, and returns its first offer.
async fn start() -> anyhow::Result<(Cluster, TestFramework, Offer)> {
    let builder = Cluster::builder("bench-images").cpus(1_000.0).mem(64_000).disk(0);
    let mut cluster = builder.start().await?;
    let mut framework = cluster.framework(BENCH).await?;
    framework.acknowledge_in_background();
    let offer = framework.next_offer().await?;
    Ok((cluster, framework, offer))
}

fn print_median(figure: &str, samples: &[f64]) -> f64 {
    let median = bench::median(samples);
    bench::print(BENCH, &format!("{figure}_p50_ms"), median, "ms", samples.len());
    median
}
