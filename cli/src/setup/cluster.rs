//! The calls to the cluster during a set-up: keys, tokens, the promotion of the master, and readiness.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use proffer_http::client::Request;
use proffer_identity::join::{AGENT_TOKEN_TTL, MASTER_TOKEN_TTL};
use proffer_identity::{Authority, JoinToken, Kind, Token, client};
use proffer_master::access::administrator;
use proffer_master::formation;
use proffer_master::peers::Dial;
use proffer_master::work_directory::Membership;
use proffer_proto::access::Principal;
use proffer_proto::masters::master::Role;
use proffer_sdk::operator::{AccessClient, GroupClient, OperatorClient};
use proffer_sdk::{Credential, Masters};
use proffer_units::unix_time;
use tokio::sync::watch;

use super::machine::{self, Machine};
use super::programs::{KEY_FILE, Program};
use super::{files, systemd};
use crate::commands::access::add::scheduler_grants;
use crate::commands::access::join::authority;
use crate::exit::Failure;

/// Enough for a group of five masters.
pub(super) const SERVER_TOKEN_USES: u16 = 4;
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);

pub(super) fn agent_token() -> Result<Token, Failure> {
    let token = JoinToken::new(Kind::Agent, Some(SystemTime::now() + AGENT_TOKEN_TTL), None);
    Ok(token.sign(&authority(Path::new(KEY_FILE))?))
}

pub(super) fn server_token() -> Result<Token, Failure> {
    let token = JoinToken::new(
        Kind::Master,
        Some(SystemTime::now() + MASTER_TOKEN_TTL),
        Some(SERVER_TOKEN_USES),
    );
    Ok(token.sign(&authority(Path::new(KEY_FILE))?))
}

pub(super) async fn fetch_key(masters: &Masters, token: &Token, timeout: Duration) -> Result<Authority, Failure> {
    let dial = Dial::default()
        .over_tls(client::settings(token.pin, None))
        .without_fallback();
    let (sender, problems) = watch::channel(Vec::new());
    let fetching = formation::fetch_key(dial, masters.addresses().to_vec(), token.to_string(), token.pin, sender);
    match tokio::time::timeout(timeout, fetching).await {
        Ok(key) => key.map_err(Failure::rejected),
        Err(_) => Err(Failure::unreachable(format!(
            "timed out: {}",
            problems.borrow().join("; ")
        ))),
    }
}

/// Issues a token for a scheduler, unless it has one that lasts. The schedulers of a kind share one principal, because
/// a standby takes over the framework.
pub(super) async fn token_if_needed(
    machine: &Machine,
    scheduler: Program,
    timeout: Duration,
) -> Result<Option<String>, Failure> {
    let name = scheduler.name();
    let pin = authority(Path::new(KEY_FILE))?.pin();
    let stored = files::read(scheduler.credential_file())?.and_then(|text| text.parse::<Token>().ok());
    let mut access = AccessClient::new(as_administrator(machine)?).timeout(timeout);
    let principals = access.show().await.map_err(Failure::unreachable)?.principals;

    let issued = match principals.iter().find(|principal| principal.name == name) {
        None => access.add(name, scheduler_grants(name), None).await,
        Some(principal) if stored.is_some_and(|token| token.pin == pin && lasts(principal, &token)) => return Ok(None),
        // The grace period keeps the tokens of the other servers valid.
        Some(_) => access.renew(name, None, 100 * YEAR).await,
    };
    issued.map(Some).map_err(Failure::failed)
}

fn lasts(principal: &Principal, token: &Token) -> bool {
    let next_year = unix_time::milliseconds(unix_time::now() + YEAR);
    let issued = principal.tokens.iter().find(|issued| issued.id == token.id);
    issued.is_some_and(|issued| issued.ends_ms.is_none_or(|expiry| expiry > next_year))
}

/// Waits until the master votes, the agent is registered, or a scheduler listens and its framework is connected.
pub(super) async fn wait_until_ready(machine: &Machine, program: Program, timeout: Duration) -> Result<(), Failure> {
    let deadline = Instant::now() + timeout;
    loop {
        let result = match program {
            Program::Master => promote(machine, timeout).await,
            Program::Agent => probe_agent().await,
            scheduler => probe_scheduler(machine, scheduler).await,
        };
        match result {
            Ok(()) => return Ok(()),
            Err(error) if Instant::now() >= deadline => {
                return Err(Failure::failed(format!("{error:#}{}", systemd::log_tail(program))));
            }
            Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

async fn promote(machine: &Machine, timeout: Duration) -> anyhow::Result<()> {
    let Some(Membership::Formed(identity)) = machine::membership()? else {
        anyhow::bail!("the master has no cluster yet");
    };
    let mut group = GroupClient::new(as_administrator(machine)?).change_timeout(timeout);
    let list = group.list().await?;
    let own = list.masters.iter().find(|master| master.id == identity.member);
    let Some(own) = own.filter(|_| list.leader.is_some()) else {
        anyhow::bail!(
            "no leader has contacted the master; the other masters must resolve and reach {}",
            machine.master_address()
        );
    };
    if own.role() == Role::Voter {
        return Ok(());
    }

    // A voter with the same address is this machine's master from before it lost its directory.
    let predecessor = list
        .masters
        .iter()
        .find(|master| master.address == own.address && master.role() == Role::Voter);
    let predecessor = predecessor.map(|master| master.id.to_string());
    group.add(&own.id.to_string(), predecessor.as_deref()).await?;
    Ok(())
}

async fn probe_agent() -> anyhow::Result<()> {
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, Program::Agent.port()));
    let response = Request::get(address.to_string(), "/readyz").send().await?;
    anyhow::ensure!(
        response.status.is_success(),
        "the agent is not registered with a master"
    );
    Ok(())
}

async fn probe_scheduler(machine: &Machine, scheduler: Program) -> anyhow::Result<()> {
    let ip = machine.ip.unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST));
    // Any status counts, because a standby responds with a redirect.
    Request::get(SocketAddr::new(ip, scheduler.port()).to_string(), "/health")
        .send()
        .await?;

    let frameworks = OperatorClient::new(as_administrator(machine)?)
        .get_frameworks()
        .await?
        .frameworks;
    let is_connected = frameworks
        .iter()
        .any(|framework| framework.framework_info.name == scheduler.name() && framework.connected);
    anyhow::ensure!(is_connected, "no scheduler of {} has subscribed", scheduler.name());
    Ok(())
}

/// Returns this machine's master with its administrator's token, whatever context or variables the caller has.
fn as_administrator(machine: &Machine) -> Result<Masters, Failure> {
    let token = files::read(Program::Master.directory().join(administrator::FILE))?;
    let token = token.ok_or_else(|| Failure::unreachable("the master has not started yet"))?;
    let credential = Credential::read(&token).map_err(Failure::failed)?;
    let masters: Masters = machine.master_address().parse().map_err(Failure::usage)?;
    Ok(masters.with_credential(Some(credential)))
}
