//! A test cluster with authentication that two teams share.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;

use anyhow::Context as _;
use proffer::local::LocalProcess;
use proffer_sdk::CREDENTIAL_VARIABLE;

use crate::caller::Caller;
use crate::cluster::Builder;
use crate::{Cluster, scheduler};

/// The cluster and its callers.
#[derive(Debug)]
pub struct Teams {
    /// The schedulers. They are declared first, so that they are dropped before the cluster.
    pub schedulers: Vec<LocalProcess>,
    /// Extra flags for schedulers that start later.
    pub scheduler_flags: Vec<String>,
    pub cluster: Cluster,
    pub admin: Caller,
    /// `anna`, who has `run`, `read` and `exec` for the role `a`, and the Unix user `daemon`.
    pub a: Caller,
    /// `bert`, who has `run`, `read` and `exec` for the role `b`, and the Unix user `www-data`.
    pub b: Caller,
    /// `lena`, who has `list` for every role and nothing else.
    pub lister: Caller,
    /// `rita`, who had the permissions of `anna` and was removed.
    pub revoked: Caller,
    /// A caller without a credential.
    pub anonymous: Caller,
    /// The address of the first master.
    pub master: String,
    /// A directory to which every Unix user and every task can write.
    pub data: PathBuf,
}

impl Teams {
    /// Starts the cluster and adds the principals.
    pub async fn start(builder: Builder) -> anyhow::Result<Self> {
        let mut cluster = builder.as_administrator().start().await?;
        let admin = cluster.administrator()?;
        admin.access().close(true).await?;
        let member =
            async |name: &str, role: &str, user: &str| admin.add(name, &["--role", role, "--user", user]).await;
        let a = member("anna", "a", "daemon").await?;
        let b = member("bert", "b", "www-data").await?;
        let revoked = member("rita", "a", "daemon").await?;
        admin.access().remove("rita").await?;
        let data = cluster.local().directory().join("data");
        fs::create_dir(&data)?;
        fs::set_permissions(&data, Permissions::from_mode(0o1777))?;
        Ok(Self {
            schedulers: Vec::new(),
            scheduler_flags: Vec::new(),
            lister: admin.add("lena", &["--grant=list=all"]).await?,
            anonymous: Caller::new("anonymous", &cluster.addresses(), None)?,
            master: cluster.local().master_address().to_owned(),
            cluster,
            admin,
            a,
            b,
            revoked,
            data,
        })
    }

    /// Starts a services scheduler that serves every role and every user but root. Returns the address of its control port.
    pub async fn start_services(&mut self) -> anyhow::Result<String> {
        self.start_shared("services", "service", &[]).await
    }

    /// Starts such a scheduler of batch jobs. Returns the address of its control port.
    pub async fn start_jobs(&mut self) -> anyhow::Result<String> {
        self.start_shared("jobs", "job", &[]).await
    }

    /// Starts such a streaming scheduler, with its store in `data/store`. Returns the address of its control port.
    pub async fn start_streaming(&mut self) -> anyhow::Result<String> {
        let store = self.data.join("store");
        fs::create_dir(&store)?;
        fs::set_permissions(&store, Permissions::from_mode(0o1733))?;
        let store = format!("--store={}", store.display());
        self.start_shared("streaming", "stream", &[&store]).await
    }

    async fn start_shared(&mut self, kind: &str, command: &str, flags: &[&str]) -> anyhow::Result<String> {
        let principal = self.admin.add(kind, &["--scheduler"]).await?;
        let args = [&[kind, "--user=nobody"], flags].concat();
        let control = self.start_scheduler(&principal, &args).await?;
        self.admin.retry(&[command, "ls"]).await?;
        Ok(control)
    }

    /// Starts `proffer ARGS` as a scheduler with the token of a principal. Returns the address of its control port.
    ///
    /// Its log is in the cluster's directory, below `scheduler-PRINCIPAL`. It may not have subscribed yet.
    pub async fn start_scheduler(&mut self, principal: &Caller, args: &[&str]) -> anyhow::Result<String> {
        let name = format!("scheduler-{}", principal.name);
        let masters = self.cluster.addresses();
        let token = principal.token().context("a scheduler needs a token")?;
        let mut spec = scheduler::spec(&mut self.cluster, &masters, &name, args);
        spec.args.extend(self.scheduler_flags.clone());
        spec.environment = vec![
            (CREDENTIAL_VARIABLE.to_owned(), token.to_owned()),
            ("PROFFER_JOBS_WORK_DIR".to_owned(), spec.directory.display().to_string()),
        ];
        let (process, control) = scheduler::start(spec).await?;
        self.schedulers.push(process);
        Ok(control)
    }

    /// Writes a file that every Unix user can read into [`Teams::data`], and returns its path.
    pub fn file(&self, name: &str, text: &str) -> anyhow::Result<String> {
        let path = self.data.join(name);
        fs::write(&path, text)?;
        fs::set_permissions(&path, Permissions::from_mode(0o644))?;
        Ok(path.display().to_string())
    }

    /// Kills the schedulers and stops the cluster.
    pub async fn stop(self) -> anyhow::Result<()> {
        drop(self.schedulers);
        self.cluster.stop().await
    }
}
