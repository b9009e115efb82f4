//! The demo's local cluster, with the schedulers of services, streaming jobs and batch jobs.

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use proffer_errors::with_causes;
use proffer_sdk::Masters;
use proffer_services::spec::PortSpec;
use proffer_services::{Catalogue, Endpoint, Remote, ServiceSpec};
use serde::Deserialize;
use tokio::sync::watch;

use super::batch::BatchJob;
use super::image::{self, Image, ImageServiceReport};
use super::job::{self, Job};
use super::{ErrorContext, SERVICE, announce, failed, with_timeout};
use crate::dev::schedulers::{SchedulerOptions, Schedulers};
use crate::exit::Failure;
use crate::local::{AgentOptions, ClusterOptions, ClusterProcesses, cgroups_left, copy_for_all, mounts, rootless};
use crate::preflight;

pub(crate) const MASTERS: usize = 3;
const AGENTS: u16 = 2;
const INSTANCES: u32 = 3;
const PORTS_PER_AGENT: u16 = 20;
/// Unix user of all tasks, if the demo runs as root.
const USER: &str = "nobody";

/// A cluster with its frameworks.
pub(crate) struct DemoCluster {
    directory: PathBuf,
    program: PathBuf,
    /// The container image that is being built. `None` without root, and after the image is deployed.
    image: Option<Image>,
    pub(crate) is_rootless: bool,
    pub(crate) cluster: ClusterProcesses,
    services: Option<proffer_services::Handle>,
    streaming: Option<proffer_streaming::scheduler::Handle>,
    jobs: Option<Schedulers>,
}

impl DemoCluster {
    pub(crate) async fn start(directory: Option<PathBuf>) -> Result<Self, Failure> {
        let (name, is_rootless) = (format!("demo-{}", std::process::id()), preflight::is_rootless());
        let directory = match (directory, is_rootless) {
            (Some(directory), _) => directory,
            (None, true) => rootless::state_path(&name)?,
            (None, false) => PathBuf::from(format!("/var/tmp/proffer-{name}")),
        };
        // Copy this executable, because tasks may run as another user, who may lack access to the original. In rootless
        // mode, tasks run as the caller, so the directory stays private. The copy is still needed there: the demo finds
        // leaked processes by the path of their executable.
        let program = directory.join(if is_rootless {
            "program/bin/proffer"
        } else {
            "bin/proffer"
        });
        if is_rootless {
            rootless::create_private_directory(&directory)?;
        }
        let copied = std::env::current_exe().and_then(|executable| copy_for_all(&executable, &program));
        copied.context(&format!("copy the program to {}", program.display()))?;
        let image = (!is_rootless).then(|| Image::build(program.clone(), &directory));
        let image = image.transpose()?;
        let first_port = free_ports(AGENTS * PORTS_PER_AGENT)?;
        let agents = (0..AGENTS)
            .map(|index| agent(first_port + index * PORTS_PER_AGENT, &directory))
            .collect();
        let started = Instant::now();
        let options = ClusterOptions {
            program: program.clone(),
            directory: directory.clone(),
            masters: MASTERS,
            master_listen: "127.0.0.1:0".to_owned(),
            master_args: Vec::new(),
            agents,
            environment: Vec::new(),
            has_key: true,
            own_process_group: true,
        };
        mounts::replace_overlay(&options)?;
        let cluster = ClusterProcesses::start(options).await?;
        announce(format!(
            "{MASTERS} masters and {AGENTS} agents are up after {} ms; their files are in {}",
            started.elapsed().as_millis(),
            directory.display()
        ));
        if is_rootless {
            announce(rootless::notice(&cluster)?);
        }
        Ok(DemoCluster {
            directory,
            program,
            image,
            is_rootless,
            cluster,
            services: None,
            streaming: None,
            jobs: None,
        })
    }

    /// Returns the URL of the web UI at a master that is not the leader, because the demo kills the leader.
    pub(crate) async fn ui_url(&mut self) -> Result<String, Failure> {
        let leader = self.cluster.leader(Duration::from_secs(10)).await?;
        Ok(self.cluster.pages((leader + 1) % MASTERS))
    }

    pub(crate) fn masters(&self) -> Masters {
        self.cluster.masters()
    }

    /// Deploys the web service and waits until all its instances run. Returns their live addresses.
    pub(crate) async fn deploy_web(&mut self) -> Result<watch::Receiver<Vec<String>>, Failure> {
        let mut config = proffer_services::Config::new(self.masters(), self.directory.join("services"));
        config.program.user = Some(USER.to_owned());
        config.program.own_user_only = self.is_rootless;
        let handle = proffer_services::run(config)
            .await
            .context("start the service framework")?;
        let mut spec = ServiceSpec::command(SERVICE, format!("exec '{}' example-web", self.program.display()));
        spec.instances = INSTANCES;
        spec.cpus = 0.2;
        spec.mem = 64.0;
        spec.ports = vec![PortSpec::any("http")];
        spec.backoff.initial_ms = 100;
        let remote = handle.remote().clone();
        self.services = Some(handle);
        remote.put(spec).await.context("deploy the service")?;
        let settled = remote.wait_for(|catalogue| catalogue.services.get(SERVICE).is_some_and(|web| web.is_settled()));
        let catalogue = with_timeout("the service", settled)
            .await?
            .context("wait for the service")?;
        announce(format!(
            "service `{SERVICE}`: {INSTANCES} instances at {}",
            catalogue.addresses(SERVICE, "http").join(" ")
        ));
        Ok(follow_addresses(remote.watch()))
    }

    /// Deploys the service that runs from an image.
    pub(crate) async fn deploy_image(&mut self) -> Result<ImageServiceReport, Failure> {
        match self.image.take() {
            Some(image) => image.deploy(self.remote()).await,
            None => Ok(ImageServiceReport::default()),
        }
    }

    /// Starts the streaming framework with a job over the service's access logs.
    pub(crate) async fn start_job(&mut self) -> Result<Job, Failure> {
        let config = job::config(self.masters(), &self.program, &self.directory, USER);
        let handle = proffer_streaming::scheduler::run(config).await;
        let handle = handle.map_err(|error| failed("start the streaming framework", with_causes(&error)))?;
        let remote = handle.remote().clone();
        self.streaming = Some(handle);
        Job::start(remote, &self.directory).await
    }

    /// Starts the scheduler of batch jobs with a job that fills the cluster.
    pub(crate) async fn start_batch_job(&mut self) -> Result<BatchJob, Failure> {
        let options = SchedulerOptions {
            names: &["jobs"],
            program: &self.program,
            directory: &self.directory,
            user: (!rootless::is_container_root()).then_some(USER),
            dns: None,
            is_rootless: self.is_rootless,
        };
        let masters = self.masters();
        let schedulers = self.jobs.insert(Schedulers::start(&masters, options).await?);
        let (_, control) = schedulers.addresses().next().expect("one scheduler was started");
        BatchJob::start(masters, control.to_owned()).await
    }

    pub(crate) fn remote(&self) -> &Remote {
        self.services
            .as_ref()
            .expect("the web service is deployed first")
            .remote()
    }

    pub(crate) fn catalogue(&self) -> Catalogue {
        self.remote().catalogue()
    }

    /// Returns the endpoints of the web service.
    pub(crate) fn web_endpoints(&self) -> Vec<Endpoint> {
        let mut endpoints = self.catalogue().endpoints();
        endpoints.retain(|endpoint| endpoint.service == SERVICE);
        endpoints
    }

    /// Returns the request ids in all access logs, including duplicates.
    pub(crate) fn logged_ids(&self) -> Result<Vec<String>, Failure> {
        #[derive(Deserialize)]
        struct Line {
            id: String,
        }
        let mut ids = Vec::new();
        for index in 0..usize::from(AGENTS) {
            let sandboxes = self.cluster.agent_work_directory(index).join("sandboxes");
            for log in files_named(&sandboxes, "access.log") {
                let text = std::fs::read_to_string(&log).context("read an access log")?;
                for line in text.lines() {
                    let line: Line = serde_json::from_str(line).context("read a line of an access log")?;
                    ids.push(line.id);
                }
            }
        }
        Ok(ids)
    }

    /// Stops everything, and returns any leaked processes and cgroups.
    pub(crate) async fn tear_down(mut self, remove: bool) -> Result<Vec<String>, Failure> {
        if let Some(jobs) = self.jobs.take() {
            jobs.stop().await;
        }
        if let Some(streaming) = self.streaming.take() {
            with_timeout("the streaming framework to stop", streaming.teardown())
                .await?
                .context("stop the streaming framework")?;
        }
        if let Some(services) = self.services.take() {
            with_timeout("the service framework to stop", services.teardown())
                .await?
                .context("stop the service framework")?;
        }
        let (directory, program) = (self.directory.clone(), self.program.clone());
        let cgroups = self.cluster.cgroup_prefix();
        self.cluster.stop().await;
        let leaked = leaked_resources(&program, &cgroups);
        if remove && leaked.is_empty() {
            mounts::unmount_below(&directory).context("unmount the work directories")?;
            std::fs::remove_dir_all(&directory).context(&format!("remove {}", directory.display()))?;
        }
        Ok(leaked)
    }
}

/// Lists the demo's leaked processes and cgroups.
fn leaked_resources(program: &Path, cgroups: &str) -> Vec<String> {
    let processes = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let mut leaked: Vec<String> = processes
        .filter(|entry| std::fs::read_link(entry.path().join("exe")).is_ok_and(|exe| exe == *program))
        .map(|entry| format!("process {}", entry.file_name().to_string_lossy()))
        .collect();
    let groups = cgroups_left(cgroups);
    leaked.extend(groups.iter().map(|group| format!("cgroup {}", group.display())));
    leaked
}

fn agent(first_port: u16, directory: &Path) -> AgentOptions {
    let last_port = first_port + PORTS_PER_AGENT - 1;
    // The job reads the access logs in the service's sandboxes.
    let mut args = vec!["--shared-sandboxes".to_owned()];
    let images = image::directory(directory);
    args.extend(images.is_dir().then(|| format!("--image-dir={}", images.display())));
    AgentOptions {
        resources: Some(format!("cpus:2;mem:1024;disk:4096;ports:[{first_port}-{last_port}]")),
        args,
        ..AgentOptions::default()
    }
}

/// Finds `count` consecutive free ports below the ephemeral range, and returns the first.
fn free_ports(count: u16) -> Result<u16, Failure> {
    let start = 20_000 + (std::process::id() % 200) as u16 * 50;
    let mut candidates = (0..200).map(|step| 20_000 + (start - 20_000 + step * 50) % 10_000);
    candidates
        .find(|&first| (first..first + count).all(|port| TcpListener::bind(("0.0.0.0", port)).is_ok()))
        .ok_or_else(|| Failure::failed(format!("no {count} consecutive free ports in 20000-30000")))
}

/// Returns a channel with the service's current addresses.
fn follow_addresses(mut catalogue: watch::Receiver<Catalogue>) -> watch::Receiver<Vec<String>> {
    let (sender, receiver) = watch::channel(catalogue.borrow().addresses(SERVICE, "http"));
    tokio::spawn(async move {
        while catalogue.changed().await.is_ok() {
            let addresses = catalogue.borrow_and_update().addresses(SERVICE, "http");
            if sender.send(addresses).is_err() {
                return;
            }
        }
    });
    receiver
}

fn files_named(root: &Path, name: &str) -> Vec<PathBuf> {
    let (mut found, mut directories) = (Vec::new(), vec![root.to_owned()]);
    while let Some(directory) = directories.pop() {
        for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
            match entry.file_type() {
                Ok(kind) if kind.is_dir() => directories.push(entry.path()),
                Ok(_) if entry.file_name() == name => found.push(entry.path()),
                _ => {}
            }
        }
    }
    found
}
