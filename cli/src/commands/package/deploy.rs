//! `proffer package install`, `upgrade` and `plan`.

use std::collections::BTreeSet;

use proffer_packages::installation::Record;
use proffer_packages::privileges::{self, Privilege};
use proffer_packages::{Overrides, Package, Services};
use proffer_proto::permissions::shell_word;
use proffer_services::ServiceSpec;

use super::installation::{Installation, InstallationArgs};
use super::plan::Plan;
use super::privileges::confine;
use super::{is_path, load, with_hint};
use crate::commands::service::manifests::Manifests;
use crate::commands::service::rollout::{self, Rollout};
use crate::commands::workload::SchedulerArgs;
use crate::commands::workload::client::SchedulerClient;
use crate::commands::workload::flags::{ExitCodeArgs, Verdict};
use crate::commands::{FormatArgs, name_and_value};
use crate::exit::Failure;
use crate::output::{self, Format};

#[derive(Debug, clap::Args)]
pub(crate) struct InstallArgs {
    /// Name of a built-in package, or a path with a `/`.
    #[arg(value_name = "NAME|DIRECTORY")]
    package: String,
    /// Name of the installation, with which the ids of its services begin; by default the package's name.
    #[arg(long)]
    name: Option<String>,
    /// Role of the services; by default your only role, or else the scheduler's.
    #[arg(long)]
    role: Option<String>,
    #[command(flatten)]
    deploy: DeployArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct UpgradeArgs {
    #[command(flatten)]
    installation: InstallationArgs,
    /// Take the templates and defaults from this built-in package or directory; by default the installed ones stay.
    #[arg(long, value_name = "NAME|DIRECTORY")]
    from: Option<String>,
    /// Return an option or an entry of a map to its default, or remove an override; can be repeated.
    #[arg(long, value_name = "OPTION")]
    unset: Vec<String>,
    #[command(flatten)]
    deploy: DeployArgs,
}

#[derive(Debug, clap::Args)]
struct DeployArgs {
    /// Set an option or an override, such as `brokers=3`, `settings.some.key=value` or `env.TZ=UTC`; can be repeated.
    #[arg(long, value_name = "OPTION=VALUE", value_parser = name_and_value)]
    set: Vec<(String, String)>,
    /// Wait until all services are ready, for at most this long, such as 90s or 5m.
    #[arg(long, value_name = "DURATION", num_args = 0..=1, default_missing_value = "none", value_parser = crate::times::parse_seconds)]
    wait: Option<u64>,
    /// Print the services as YAML for `proffer service run`, and change nothing.
    #[arg(long, conflicts_with_all = ["wait", "dry_run"])]
    print: bool,
    /// Show the plan, and change nothing.
    #[arg(long, conflicts_with = "wait")]
    dry_run: bool,
    /// Let another team's installation gain Unix users, secrets, host paths or other privileges with your permissions.
    #[arg(long)]
    allow_new_privileges: bool,
    /// The format of a dry run.
    #[arg(skip)]
    format: Format,
    /// True for `package plan`, which reports a refusal in its verdict instead of failing.
    #[arg(skip)]
    is_plan: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct PlanArgs {
    /// Installation, built-in package, or path with a `/`. If it is installed, the plan is that of `upgrade`, with
    /// `--from` for a path.
    #[arg(value_name = "NAME|DIRECTORY")]
    package: String,
    /// Name of the installation; by default the package's name.
    #[arg(long)]
    name: Option<String>,
    /// Role of the installation.
    #[arg(long)]
    role: Option<String>,
    /// Take the templates and defaults of an installation from this built-in package or directory.
    #[arg(long, value_name = "NAME|DIRECTORY", conflicts_with = "name")]
    from: Option<String>,
    /// Set an option or an override; can be repeated.
    #[arg(long, value_name = "OPTION=VALUE", value_parser = name_and_value)]
    set: Vec<(String, String)>,
    /// Return an option of an installation to its default; can be repeated.
    #[arg(long, value_name = "OPTION")]
    unset: Vec<String>,
    /// Plan as `upgrade --allow-new-privileges` would.
    #[arg(long)]
    allow_new_privileges: bool,
    #[command(flatten)]
    format: FormatArgs,
    #[command(flatten)]
    pub(super) exit_code: ExitCodeArgs,
}

/// The desired state of an installation.
struct Deployment {
    name: String,
    package: Package,
    overrides: Overrides,
    specs: Vec<ServiceSpec>,
    /// The options that no template reads.
    unread: BTreeSet<String>,
    /// The overrides that match no service or port.
    unmatched: Vec<String>,
}

pub(super) async fn install(scheduler: &SchedulerArgs, args: &InstallArgs) -> Result<Verdict, Failure> {
    let package = load(&args.package)?;
    let name = args.name.clone().unwrap_or_else(|| package.name.clone());
    let overrides = args.deploy.set.iter().cloned().collect();
    let mut deployment = Deployment::render(name, package, overrides, None)?;
    deployment.set_role(args.role.as_deref());
    if args.deploy.print {
        deployment.check_effect(None)?;
        return deployment.print().map(|()| Verdict::Changed);
    }
    let client = SchedulerClient::find(scheduler).await?;
    let mut all = Installation::all(&client).await?;
    all.retain(|found| found.name == deployment.name && !found.is_removed());
    let role = args.role.as_deref();
    let existing = match all.iter().any(|found| role.is_none_or(|role| role == found.role())) {
        true => Installation::choose(all, scheduler, &deployment.name, role).await?,
        false => all.pop(),
    };
    if let Some(existing) = &existing {
        let (name, role) = (&existing.name, existing.role());
        let has_other_role = args.role.as_ref().is_some_and(|other| other != role);
        if has_other_role || existing.package() != deployment.package.name {
            let package = existing.package();
            let text = format!("`{name}` is an installation of {package} in the role {role}; choose another --name");
            return Err(Failure::rejected(text));
        }
        let previous = existing.record()?;
        if !existing.is_incomplete() && deployment.record(Some(&previous)) != previous {
            return Err(Failure::rejected(format!(
                "`{name}` is already installed, with other options or templates; change it with \
                 `proffer package upgrade {name}` and --set or --from, or choose another --name"
            )));
        }
        deployment = Deployment::render(
            deployment.name,
            deployment.package,
            deployment.overrides,
            Some(existing),
        )?;
        deployment.check_effect(Some(&previous))?;
        deployment.set_role(Some(role));
        // With --role, the caller has chosen the templates, the options and the role.
        if args.role.is_none() {
            let is_allowed = args.deploy.allow_new_privileges;
            confine(scheduler, existing, &mut deployment.specs, is_allowed, BTreeSet::new).await?;
        }
    } else {
        deployment.check_effect(None)?;
    }
    let plan = deployment.plan(&client, existing.as_ref()).await?;
    apply(&plan, &client, scheduler, &args.deploy).await
}

pub(super) async fn upgrade(scheduler: &SchedulerArgs, args: &UpgradeArgs) -> Result<Verdict, Failure> {
    let client = SchedulerClient::find(scheduler).await?;
    let existing = args.installation.get(&client).await?;
    let previous = existing.record()?;
    let package = match &args.from {
        Some(from) => load(from)?,
        None => previous.package()?,
    };
    if package.name != existing.package() {
        let (name, installed) = (&existing.name, existing.package());
        let text = format!("`{name}` is an installation of {installed}, not of {}", package.name);
        return Err(Failure::rejected(text));
    }
    let overrides = args.overrides(previous.overrides.clone(), &package)?;
    let mut deployment = Deployment::render(existing.name.clone(), package, overrides, Some(&existing))?;
    deployment.check_effect(Some(&previous))?;
    deployment.set_role(Some(existing.role()));
    if args.deploy.print {
        return deployment.print().map(|()| Verdict::Changed);
    }
    let (package, rendered) = (deployment.package.clone(), deployment.specs.clone());
    let requested = || {
        args.requested_privileges(package, &rendered, &existing)
            .unwrap_or_default()
    };
    let is_allowed = args.deploy.allow_new_privileges;
    confine(scheduler, &existing, &mut deployment.specs, is_allowed, requested).await?;
    let plan = deployment.plan(&client, Some(&existing)).await?;
    apply(&plan, &client, scheduler, &args.deploy).await
}

/// Shows the plan of an upgrade if the installation exists, and otherwise that of an install.
pub(super) async fn plan(scheduler: &SchedulerArgs, args: PlanArgs) -> Result<Verdict, Failure> {
    let PlanArgs {
        package, role, unset, ..
    } = args;
    let (name, source) = match args.name {
        Some(name) => (name, Some(package.clone())),
        None if is_path(&package) => (load(&package)?.name, Some(package.clone())),
        None => (package.clone(), None),
    };
    let deploy = DeployArgs {
        set: args.set,
        wait: None,
        print: false,
        dry_run: true,
        allow_new_privileges: args.allow_new_privileges,
        format: args.format.output,
        is_plan: true,
    };
    let all = Installation::all(&SchedulerClient::find(scheduler).await?).await?;
    let mut installed = all.iter().filter(|found| found.name == name && !found.is_removed());
    let is_installed = installed.any(|found| role.as_ref().is_none_or(|role| role == found.role()));
    if is_installed || args.from.is_some() || !unset.is_empty() {
        let from = args.from.or(source);
        return upgrade(
            scheduler,
            &UpgradeArgs {
                installation: InstallationArgs { name, role },
                from,
                unset,
                deploy,
            },
        )
        .await;
    }
    let name = Some(name);
    install(
        scheduler,
        &InstallArgs {
            package,
            name,
            role,
            deploy,
        },
    )
    .await
}

/// Submits the services, waits, and prints how to connect.
async fn apply(
    plan: &Plan<'_>,
    client: &SchedulerClient,
    scheduler: &SchedulerArgs,
    args: &DeployArgs,
) -> Result<Verdict, Failure> {
    let (name, role) = (plan.name(), plan.role());
    if !args.is_plan {
        plan.check_admitted()?;
    }
    plan.print(args.format)?;
    if args.dry_run {
        plan.print_obstacles();
        return Ok(plan.verdict());
    }
    let rollouts = plan.submit(client).await?;
    let show = format!("`proffer package show {name}`");
    let ready = rollout::wait(client, rollouts, args.wait).await;
    ready.map_err(|failure| with_hint(failure, &format!("`{name}` stays installed; {show} shows its state")))?;
    let connect = match args.wait {
        Some(_) => Installation::get(client, scheduler, name, role)
            .await?
            .connection(None)?,
        None => None,
    };
    match connect {
        Some(connect) => output::text(&output::printable(&format!("\n{}", connect.text)))?,
        None => eprintln!("{show} shows its state, and how to connect"),
    }
    Ok(plan.verdict())
}

/// Upgrades an installation for a step of an action. Its team has written the step, so no privilege counts as requested.
pub(super) async fn set_options(
    client: &SchedulerClient,
    scheduler: &SchedulerArgs,
    existing: &Installation,
    options: Overrides,
    allows_new_privileges: bool,
) -> Result<Vec<Rollout>, Failure> {
    let previous = existing.record()?;
    let overrides = previous.overrides.clone().into_iter().chain(options).collect();
    let mut deployment = Deployment::render(existing.name.clone(), previous.package()?, overrides, Some(existing))?;
    deployment.set_role(Some(existing.role()));
    confine(
        scheduler,
        existing,
        &mut deployment.specs,
        allows_new_privileges,
        BTreeSet::new,
    )
    .await?;
    let plan = deployment.plan(client, Some(existing)).await?;
    plan.check_admitted()?;
    plan.print(Format::Table)?;
    plan.submit(client).await
}

impl UpgradeArgs {
    /// Returns the privileges that this command's own `--set` and `--unset` add, if the templates are not a team's.
    fn requested_privileges(
        &self,
        package: Package,
        specs: &[ServiceSpec],
        existing: &Installation,
    ) -> Option<BTreeSet<Privilege>> {
        if self.from.is_none() && Package::built_in(&package.name).ok()??.files != package.files {
            return None;
        }
        let (previous, current) = (existing.record().ok()?, existing.specs(None));
        let unchanged = Deployment::render(existing.name.clone(), package, previous.overrides, Some(existing)).ok()?;
        let mut requested = &privileges::of(specs, &current) - &privileges::of(&unchanged.specs, &current);
        // The stored options would decide what runs as that user.
        requested.retain(|privilege| !matches!(privilege, Privilege::HostUser(_)));
        Some(requested)
    }

    /// Applies `--unset` and `--set` to the earlier options.
    fn overrides(&self, mut overrides: Overrides, package: &Package) -> Result<Overrides, Failure> {
        for unset in &self.unset {
            let count = overrides.len();
            overrides.retain(|key, _| key != unset && option_of(key) != unset);
            if overrides.len() == count {
                if !package.is_override(unset) {
                    package.option(option_of(unset))?;
                }
                eprintln!("`{unset}` was not set");
            }
        }
        let is_unknown = |key: &&String| !package.is_override(key) && package.option(option_of(key)).is_err();
        if let Some(key) = overrides.keys().find(is_unknown) {
            let option = option_of(key);
            let text = format!(
                "this version of {} has no option `{option}`; add --unset {option}",
                package.name
            );
            return Err(Failure::usage(text));
        }
        overrides.extend(self.deploy.set.iter().cloned());
        Ok(overrides)
    }
}

/// The option of a key such as `settings.some.key`.
fn option_of(key: &str) -> &str {
    key.split_once('.').map_or(key, |(option, _)| option)
}

impl Deployment {
    fn render(
        name: String,
        package: Package,
        overrides: Overrides,
        existing: Option<&Installation>,
    ) -> Result<Self, Failure> {
        let mut values = package.values(&overrides)?;
        let mut before = None;
        if let Some(existing) = existing {
            let previous = existing.record()?;
            values.insert(
                "revision".to_owned(),
                previous.next_revision(&package, &overrides).into(),
            );
            let installed = existing.live_values(&previous)?;
            package.check_fixed(&installed, &values)?;
            before = Some(installed);
        }
        let Services { mut specs, unread } = package.render(&name, &values, before.as_ref())?;
        let unmatched = package.apply_overrides(&name, &overrides, &mut specs)?;
        Ok(Self {
            name,
            package,
            overrides,
            specs,
            unread,
            unmatched,
        })
    }

    /// Rejects options and overrides that change nothing.
    fn check_effect(&self, previous: Option<&Record>) -> Result<(), Failure> {
        let before = previous.map(|record| &record.overrides);
        if let Some(key) = self.unmatched.first() {
            let describe = |spec: &ServiceSpec| {
                let ports = Vec::from_iter(spec.ports.iter().map(|port| port.name.as_str()));
                format!("{} (ports: {})", spec.id, output::dash_if_empty(ports.join(", ")))
            };
            let services = Vec::from_iter(self.specs.iter().map(describe)).join(", ");
            let remedy = match before.is_some_and(|before| before.contains_key(key)) {
                true => format!("; add --unset {}", shell_word(key)),
                false => String::new(),
            };
            return Err(Failure::usage(format!(
                "the override `{key}` matches no service or port of {services}{remedy}"
            )));
        }
        Ok(self.package.check_effect(&self.overrides, before, &self.unread)?)
    }

    fn set_role(&mut self, role: Option<&str>) {
        for spec in &mut self.specs {
            spec.role = role.map(str::to_owned);
        }
    }

    fn record(&self, previous: Option<&Record>) -> Record {
        Record::new(previous, &self.package, self.overrides.clone(), &self.specs)
    }

    fn print(&self) -> Result<(), Failure> {
        let documents = self.specs.iter().map(|spec| output::encode(Format::Yaml, spec));
        Ok(output::text(&documents.collect::<Result<Vec<_>, _>>()?.join("---\n"))?)
    }

    async fn plan<'a>(
        mut self,
        client: &SchedulerClient,
        existing: Option<&'a Installation>,
    ) -> Result<Plan<'a>, Failure> {
        let previous = existing.map(Installation::record).transpose()?;
        if let Some(existing) = existing {
            self.specs.iter().try_for_each(|spec| existing.check_scale(spec))?;
        }
        let record = self.record(previous.as_ref());
        for spec in &mut self.specs {
            record.attach(spec, &self.package.name, &self.name);
        }
        let manifests = Manifests::from_specs(&self.package.name, self.specs);
        Plan::new(client, self.name, manifests, existing).await
    }
}
