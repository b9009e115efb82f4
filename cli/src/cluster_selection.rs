//! Selection of the cluster and the token for a command.
//!
//! A context is a named list of masters with a token, which `proffer login` has stored. Flags override environment
//! variables, which override the current context.
//!
//! Several stored tokens may fit an address. A token contains the fingerprint of its cluster's key, so a TLS handshake
//! shows which one is right. A token is never sent to a server with another key.

use std::sync::OnceLock;
use std::time::Duration;

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};
use parking_lot::Mutex;
use proffer_sdk::operator::GroupClient;
use proffer_sdk::{Credential, Masters};
use proffer_units::{format_timestamp, unix_time};
use tokio::task::{JoinHandle, JoinSet};

use crate::credentials::{self, Context, Contexts, DEFAULT_MASTER};
use crate::exit::Failure;

/// Users are warned this long before their token expires.
const EXPIRY_WARNING: Duration = Duration::from_secs(14 * 24 * 60 * 60);
/// Timeout of the TLS handshakes that test whether a token belongs to the addressed cluster.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Each command refreshes the context's list of masters in the background. If the list is older than this, the command
/// waits for the refresh before it exits, for up to `REFRESH_TIMEOUT`.
const REFRESH_INTERVAL: Duration = Duration::from_secs(600);
const REFRESH_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a command waits for the refresh if the list is newer than `REFRESH_INTERVAL`.
const REFRESH_GRACE: Duration = Duration::from_millis(100);

/// The value of `--context` before the subcommand.
pub(crate) static GLOBAL_CONTEXT: OnceLock<String> = OnceLock::new();
/// The context whose token this process uses.
static ACTIVE_CONTEXT: Mutex<Option<(Context, Masters)>> = Mutex::new(None);
/// The masters that this process calls.
static SELECTED_MASTERS: Mutex<Option<Masters>> = Mutex::new(None);

/// The flags and variables that select a cluster.
#[derive(Debug, Clone, Default)]
pub(crate) struct ClusterSelection {
    master: Option<Masters>,
    pub(crate) context: Option<String>,
    /// True if `--context` selected the context, and not `PROFFER_CONTEXT`.
    has_context_flag: bool,
    /// Seconds to wait for a leading master.
    pub(crate) timeout: u64,
}

impl clap::Args for ClusterSelection {
    fn augment_args(command: Command) -> Command {
        let flag = |id: &'static str, value_name: &'static str| Arg::new(id).long(id).value_name(value_name);
        command.args([
            flag("master", "ADDRESSES")
                .short('m')
                .env("PROFFER_MASTER")
                .value_parser(|text: &str| text.parse::<Masters>())
                .help("Addresses of the masters, as `host:port`, separated by commas; by default those of the context, or 127.0.0.1:5050"),
            flag("context", "NAME")
                .env("PROFFER_CONTEXT")
                .help("Context: a cluster and a token that `proffer login` has stored; by default the current one"),
            flag("timeout", "DURATION")
                .default_value("5s")
                .value_parser(crate::times::parse_seconds)
                .help("How long to wait for a leading master"),
        ])
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl clap::FromArgMatches for ClusterSelection {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let is_flag = |id| matches.value_source(id) == Some(ValueSource::CommandLine);
        let requested = matches.get_one::<String>("context");
        let flag = requested.filter(|_| is_flag("context")).or(GLOBAL_CONTEXT.get());
        let master = matches
            .get_one("master")
            .filter(|_| is_flag("master") || flag.is_none());
        Ok(Self {
            master: master.cloned(),
            context: flag.or(requested.filter(|name| !name.is_empty())).cloned(),
            has_context_flag: flag.is_some(),
            timeout: matches.get_one("timeout").copied().unwrap_or_default(),
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl ClusterSelection {
    /// Returns the masters with their credential, and the name of the context that supplied it.
    pub(crate) fn resolve(&self) -> Result<(Masters, Option<String>), Failure> {
        let from_environment = Credential::from_environment().map_err(Failure::usage)?;
        let contexts = match Contexts::load() {
            // A caller whose credential is in the environment does not need the credentials file, so an unreadable one
            // is ignored.
            Err(_) if from_environment.is_some() && self.context.is_none() => Contexts::parse(""),
            contexts => contexts?,
        };
        let (masters, candidates) = self.candidates(&contexts, from_environment.as_ref())?;
        let context = match candidates[..] {
            [] => None,
            [only] if self.has_context_flag => Some(only),
            _ => choose(&masters, &candidates),
        };
        let masters = match context {
            Some(context) => masters.with_credential(credential(context)?),
            None => masters,
        };
        *SELECTED_MASTERS.lock() = Some(masters.clone());
        *ACTIVE_CONTEXT.lock() = context.map(|used| (used.clone(), masters.clone()));
        Ok((masters, context.map(|context| context.name.clone())))
    }

    /// Returns true if a flag or a variable selects the cluster.
    pub(crate) fn is_explicit(&self) -> bool {
        self.master.is_some() || self.context.is_some()
    }

    /// Returns the masters for `proffer login`, whose context may not exist yet.
    pub(crate) fn login_masters(&self, contexts: &Contexts) -> Result<Masters, Failure> {
        let requested = self.context.as_ref().and_then(|name| contexts.get(name).ok());
        self.masters(requested.or(contexts.current()))
    }

    /// The context for `proffer logout`: the named one, else one with an address of `--master`, else the current one.
    pub(crate) fn logout_context<'a>(&self, contexts: &'a Contexts) -> Result<Option<&'a Context>, Failure> {
        let (masters, candidates) = self.candidates(contexts, None)?;
        let mut candidates = candidates.into_iter();
        Ok(candidates.find(|context| self.has_context_flag || context.has_any_address(masters.addresses())))
    }

    fn masters(&self, context: Option<&Context>) -> Result<Masters, Failure> {
        match (&self.master, context) {
            (Some(masters), _) => Ok(masters.clone()),
            (None, Some(context)) => context.addresses.join(",").parse().map_err(Failure::usage),
            (None, None) => DEFAULT_MASTER.parse().map_err(Failure::usage),
        }
    }

    /// Returns the masters, and the contexts whose token may be valid for them, in order of preference.
    fn candidates<'a>(
        &self,
        contexts: &'a Contexts,
        from_environment: Option<&Credential>,
    ) -> Result<(Masters, Vec<&'a Context>), Failure> {
        let requested = self.context.as_ref().map(|name| contexts.get(name)).transpose()?;
        if let Some(credential) = from_environment.filter(|_| !self.has_context_flag) {
            let pin = credentials::pin(&credential.token());
            let current = contexts.current().filter(|current| current.pin() == pin);
            return Ok((self.masters(requested.or(current))?, Vec::new()));
        }
        let preferred = requested.or(contexts.current());
        let mut candidates: Vec<&Context> = preferred.into_iter().collect();
        if !self.has_context_flag && (self.master.is_some() || preferred.is_none()) {
            candidates.extend(contexts.all.iter().filter(|context| Some(*context) != preferred));
        }
        candidates.retain(|context| context.token.is_some());
        Ok((self.masters(preferred)?, candidates))
    }
}

/// Chooses the context whose token to use. With `None`, the local administrator's token is used, if there is one.
///
/// The order is: contexts with one of the addresses, the local administrator, other contexts.
fn choose<'a>(masters: &Masters, contexts: &[&'a Context]) -> Option<&'a Context> {
    let (matching, others): (Vec<&Context>, Vec<&Context>) = contexts
        .iter()
        .partition(|context| context.has_any_address(masters.addresses()));
    let with_credential = |context: &&'a Context| Some((Some(*context), credential(context).ok()??));
    let administrator = masters.credential().ok().flatten().map(|found| (None, found));
    let mut tokens: Vec<_> = matching
        .iter()
        .filter_map(with_credential)
        .chain(administrator)
        .collect();
    let pin = |index: usize| credentials::pin(&tokens[index].1.token());
    if !matching.is_empty() && (1..tokens.len()).all(|index| pin(index) == pin(0)) {
        return matching.first().copied();
    }
    tokens.extend(others.iter().filter_map(with_credential));
    let probe = || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .ok()?;
        let mut tokens = tokens.iter();
        let found = tokens.find(|(_, token)| runtime.block_on(matches_cluster_key(masters, token)));
        // A name lookup may still block.
        runtime.shutdown_background();
        found.map(|(context, _)| *context)
    };
    // Probe on a new thread, because completions call this inside a runtime.
    let found = std::thread::scope(|scope| scope.spawn(probe).join().ok().flatten());
    found.unwrap_or(matching.first().copied())
}

/// Returns true if one of the masters has the credential's cluster key. The token is not sent.
async fn matches_cluster_key(masters: &Masters, credential: &Credential) -> bool {
    let mut probes = JoinSet::new();
    for master in masters
        .addresses()
        .iter()
        .filter_map(|address| address.parse::<Masters>().ok())
    {
        let master = master.with_credential(Some(credential.clone()));
        probes.spawn(async move { master.authority_certificate().await.is_ok() });
    }
    let any = async {
        while let Some(matched) = probes.join_next().await {
            if matched.unwrap_or(false) {
                return true;
            }
        }
        false
    };
    tokio::time::timeout(PROBE_TIMEOUT, any).await.unwrap_or(false)
}

fn credential(context: &Context) -> Result<Option<Credential>, Failure> {
    let read = context.token.as_deref().map(Credential::read).transpose();
    read.map_err(|error| Failure::usage(format!("invalid token in the context `{}`: {error}", context.name)))
}

fn active_context() -> Option<(Context, Masters)> {
    ACTIVE_CONTEXT.lock().clone()
}

/// Fails if the selected masters belong to two clusters.
pub(crate) async fn check_single_cluster() -> Result<(), Failure> {
    let masters = SELECTED_MASTERS.lock().clone();
    let Some(masters) = masters else { return Ok(()) };
    masters.check_single_cluster().await.map_err(Failure::failed)
}

/// Warns if the token in use expires soon. The masters report one that has expired.
pub(crate) fn warn_about_expiry() {
    let Some((context, _)) = active_context() else { return };
    let seconds = |time: Duration| i64::try_from(time.as_secs()).unwrap_or(i64::MAX);
    let warning_window = seconds(unix_time::now())..seconds(unix_time::now() + EXPIRY_WARNING);
    if let Some(expires) = context.expires.filter(|expires| warning_window.contains(expires)) {
        let (time, user) = (format_timestamp(expires), context.user.as_deref().unwrap_or("NAME"));
        eprintln!("your token expires at {time}; an administrator can run \"proffer access renew {user}\"");
    }
}

/// A background refresh of the master addresses in the active context. A failure is ignored, because the next command
/// tries again.
pub(crate) struct AddressRefresh(JoinHandle<Option<()>>, Duration);

impl AddressRefresh {
    pub(crate) fn start() -> Option<Self> {
        let (context, masters) = active_context()?;
        let is_stale = credentials::age().is_none_or(|age| age > REFRESH_INTERVAL);
        let task = tokio::spawn(async move {
            let group = GroupClient::new(masters).timeout(Duration::ZERO).list().await.ok();
            let group = group.filter(|group| group.leader.is_some())?;
            let mut updated_context = context.clone();
            updated_context.update_masters(&group);
            if !is_stale && updated_context == context {
                return None;
            }
            let updated = Contexts::update(|contexts| {
                let stored = contexts.get_mut(&context.name)?;
                // Another command may have logged in to another cluster meanwhile.
                if stored.token == context.token {
                    stored.update_masters(&group);
                }
                Ok(())
            });
            updated.ok()
        });
        Some(Self(task, if is_stale { REFRESH_TIMEOUT } else { REFRESH_GRACE }))
    }

    /// Refreshes now, and waits for it.
    pub(crate) async fn now() {
        if let Some(Self(task, _)) = Self::start() {
            Self(task, REFRESH_TIMEOUT).finish().await;
        }
    }

    pub(crate) async fn finish(self) {
        let _ = tokio::time::timeout(self.1, self.0).await;
    }
}

#[cfg(test)]
mod tests {
    use proffer_identity::{Authority, Kind, Secret, Token};

    use super::*;

    fn token() -> String {
        Token::new(Kind::Principal, Authority::generate().pin(), [0; 10], Secret::random()).to_string()
    }

    #[test]
    fn flags_and_variables_precede_the_current_context() {
        let (prod, other) = (token(), token());
        let text = format!("s:1 {other} - name=staging\np:1,p:2 {prod} - name=prod current\n# o:1 - - name=out\n");
        let contexts = Contexts::parse(&text);
        for (master, context, has_context_flag, variable, expected) in [
            (None, None, false, None, "p:1,p:2 prod"),
            (Some("x:1"), None, false, None, "x:1 prod staging"),
            (None, Some("staging"), false, None, "s:1 staging"),
            (Some("x:1"), Some("staging"), false, None, "x:1 staging prod"),
            (Some("x:1"), Some("staging"), true, None, "x:1 staging"),
            (None, Some("out"), true, None, "o:1"),
            (None, Some("local"), true, None, "127.0.0.1:5050"),
            (None, None, false, Some(&prod), "p:1,p:2"),
            (None, None, false, Some(&other), "127.0.0.1:5050"),
            (None, Some("staging"), false, Some(&prod), "s:1"),
            (None, Some("staging"), true, Some(&prod), "s:1 staging"),
        ] {
            let selection = ClusterSelection {
                master: master.map(|text| text.parse().unwrap()),
                context: context.map(str::to_owned),
                has_context_flag,
                timeout: 0,
            };
            let variable = variable.map(|token| Credential::read(token).unwrap());
            let (masters, candidates) = selection.candidates(&contexts, variable.as_ref()).unwrap();
            let names: String = candidates.iter().map(|context| format!(" {}", context.name)).collect();
            assert_eq!(format!("{masters}{names}"), expected, "{selection:?}");
        }
    }
}
