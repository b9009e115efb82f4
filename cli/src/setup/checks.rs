//! The checks of a machine, and of the cluster that it joins, before a set-up changes anything.

use std::net::{SocketAddr, TcpListener, ToSocketAddrs as _, UdpSocket};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, SystemTime};

use clap::ValueEnum;
use proffer_http::client::{ClientError, Request};
use proffer_http::tls::Connector;
use proffer_identity::{JoinToken, Token, client};
use proffer_sdk::{DEFAULT_PORT, Masters};
use proffer_units::{format_bytes, format_duration, unix_time};
use rustix::fs::StatVfsMountFlags;
use serde::Deserialize;

use super::goal::Goal;
use super::machine::Machine;
use super::programs::{DNS_PORT, Program};
use super::systemd;
use crate::exit::Failure;
use crate::preflight;

const KERNEL_MIN: [u32; 2] = [5, 14];
/// 2025-01-01. An earlier time means that the clock was never set.
const CLOCK_MIN: Duration = Duration::from_secs(1_735_689_600);
/// Well below the minute for which an agent accepts a scoped token.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(15);
const FREE_BYTES_MIN: u64 = 1 << 30;
const CLOCK_REMEDY: &str = "synchronize the clocks, for example with `timedatectl set-ntp true`";
const TOKEN_REMEDY: &str = "`proffer init` on a server prints new tokens";

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Check {
    Kernel,
    Cgroups,
    Ports,
    Clock,
    Names,
    Disk,
}

/// The part of a master's `/health` that the checks use.
#[derive(Debug, Default, Deserialize)]
struct Health {
    leader: Option<String>,
    /// Older masters omit it.
    time_ms: Option<u64>,
}

#[derive(Debug, PartialEq)]
struct Problem {
    description: String,
    remedy: String,
}

fn problem(description: impl Into<String>, remedy: impl Into<String>) -> Problem {
    Problem {
        description: description.into(),
        remedy: remedy.into(),
    }
}

/// Fails with all problems and their remedies.
pub(super) async fn run(goal: &Goal, machine: &Machine, skipped: &[Check]) -> Result<(), Failure> {
    // A machine that has joined no longer depends on its token, or on the server that it joined through.
    let health = match goal {
        Goal::Join { masters, token } if !machine.has_joined(goal.programs()[0]) => {
            contact(masters, token, machine).await?
        }
        _ => Health::default(),
    };
    let now = unix_time::now();

    let mut report = String::new();
    for check in Check::value_variants().iter().filter(|check| !skipped.contains(check)) {
        let mut problems = match check {
            Check::Kernel => Vec::from_iter(kernel(&rustix::system::uname().release().to_string_lossy())),
            Check::Cgroups => preflight::check()
                .into_iter()
                .map(|unmet| problem(unmet.description, unmet.remedy))
                .collect(),
            Check::Ports => ports(goal, machine),
            Check::Clock => Vec::from_iter(clock(now, health.time_ms.map(Duration::from_millis))),
            Check::Names => names(machine, health.leader.as_deref()),
            Check::Disk => goal.programs().iter().filter_map(|program| disk(*program)).collect(),
        };
        problems.dedup();
        let name = format!("{check:?}").to_lowercase();
        for Problem { description, remedy } in problems {
            report += &format!("\n  {name}: {description}\n    remedy: {remedy}");
        }
    }
    if systemd::run("timedatectl", &["show", "--value", "--property=NTPSynchronized"]).is_ok_and(|text| text == "no") {
        eprintln!("warning: the clock is not synchronized; {CLOCK_REMEDY}");
    }

    if report.is_empty() {
        return Ok(());
    }
    Err(Failure::unsupported(format!(
        "this machine is not ready, and nothing was changed:{report}\n`--skip-check NAME` overrides a check"
    )))
}

/// Verifies that a master has the token's key, and that the token has not expired. The token is not sent.
async fn contact(masters: &Masters, token: &Token, machine: &Machine) -> Result<Health, Failure> {
    let mut result = Ok(Health::default());
    for address in masters.addresses() {
        result = health(address, token).await;
        if result.is_ok() {
            break;
        }
    }
    let health = result?;

    let now = health.time_ms.map_or_else(unix_time::now, Duration::from_millis);
    let has_expired = JoinToken::expiry_of(token).is_some_and(|expiry| expiry <= SystemTime::UNIX_EPOCH + now);
    if has_expired && machine.key_pin.is_none() {
        return Err(Failure::rejected(format!("the join token has expired; {TOKEN_REMEDY}")));
    }
    Ok(health)
}

async fn health(address: &str, token: &Token) -> Result<Health, Failure> {
    if address.to_socket_addrs().is_err() {
        let text = format!("{address} does not resolve; add its host to DNS or to /etc/hosts");
        return Err(Failure::unreachable(text));
    }
    let connector = Connector::to_masters(client::settings(token.pin, None));
    match Request::get(address, "/health").over(Some(connector)).send().await {
        // A master refuses HTTP requests for an alias that it does not know, but such an alias works for joining.
        Ok(response) => Ok(response.json().unwrap_or_default()),
        Err(error @ (ClientError::Insecure(_) | ClientError::NoTls)) => Err(Failure::rejected(format!(
            "{address} is not a master of the token's cluster ({error}); check the host, and the port, which is \
             {DEFAULT_PORT} by default. If they are right, {TOKEN_REMEDY}"
        ))),
        Err(error) => Err(Failure::unreachable(format!(
            "failed to reach the master at {address} ({error}); check that it runs, and that no firewall blocks the port"
        ))),
    }
}

fn kernel(release: &str) -> Option<Problem> {
    let numbers = release
        .split(|c: char| !c.is_ascii_digit())
        .map_while(|number| number.parse::<u32>().ok());
    let [major, minor] = KERNEL_MIN;
    let is_old = numbers.lt(KERNEL_MIN);
    is_old.then(|| {
        problem(
            format!("Linux {release} is too old"),
            format!("boot Linux {major}.{minor} or newer"),
        )
    })
}

fn ports(goal: &Goal, machine: &Machine) -> Vec<Problem> {
    let mut problems = Vec::new();
    for program in goal
        .programs()
        .into_iter()
        .filter(|program| !machine.is_running(*program))
    {
        let address = machine.listen_address(program);
        let mut results = vec![(address.port(), TcpListener::bind(address).map(drop))];
        if program == Program::Services {
            let dns = SocketAddr::new(address.ip(), DNS_PORT);
            results.push((
                DNS_PORT,
                TcpListener::bind(dns).and_then(|_| UdpSocket::bind(dns)).map(drop),
            ));
        }
        for (port, result) in results {
            if let Err(error) = result {
                problems.push(problem(
                    format!("{} cannot listen on port {port}: {error}", program.unit()),
                    format!("stop the program that `ss -lntup sport = :{port}` shows"),
                ));
            }
        }
    }
    problems
}

fn clock(now: Duration, time_of_master: Option<Duration>) -> Option<Problem> {
    if now < CLOCK_MIN {
        return Some(problem("the clock is not set", CLOCK_REMEDY));
    }
    let skew = now.abs_diff(time_of_master?);
    let description = format!("the clock differs from the master's by {}", format_duration(skew));
    (skew > CLOCK_SKEW_MAX).then(|| problem(description, CLOCK_REMEDY))
}

fn names(machine: &Machine, leader: Option<&str>) -> Vec<Problem> {
    let mut problems = Vec::new();
    if machine.ip.is_none() {
        problems.push(problem(
            format!(
                "{} does not resolve to an address of this machine that others can reach",
                machine.host
            ),
            "pass `--advertise IP` with an address from `hostname -I`, or correct the name in DNS or /etc/hosts",
        ));
    }
    if let Some(leader) = leader.filter(|leader| leader.to_socket_addrs().is_err()) {
        problems.push(problem(
            format!("the leading master's address {leader} does not resolve"),
            "add the hosts of all machines to DNS or /etc/hosts",
        ));
    }
    problems
}

/// Checks the file system on which a program's directory is, or will be.
fn disk(program: Program) -> Option<Problem> {
    let directory = program.directory();
    let existing = directory.ancestors().find(|path| path.exists())?;
    let path = existing.display();
    let is_agent = program == Program::Agent;
    let other_disk = "mount a local disk with ext4, XFS or btrfs at /var/lib/proffer";

    // The magic numbers are those of statfs(2).
    match rustix::fs::statfs(existing).ok()?.f_type {
        0x0102_1994 => {
            return Some(problem(
                format!("{path} is on tmpfs, which a reboot empties"),
                other_disk,
            ));
        }
        0x6969 => return Some(problem(format!("{path} is on NFS"), other_disk)),
        0x794c_7630 if is_agent => eprintln!("warning: {path} is on overlayfs, where images cannot run; {other_disk}"),
        _ => {}
    }

    let space = rustix::fs::statvfs(existing).ok()?;
    if space.f_flag.contains(StatVfsMountFlags::RDONLY) || is_agent && space.f_flag.contains(StatVfsMountFlags::NOEXEC)
    {
        let remedy = "remount its file system with the options `rw,exec`";
        return Some(problem(format!("{path} is mounted read-only or noexec"), remedy));
    }
    let free_bytes = space.f_bavail.saturating_mul(space.f_frsize);
    if free_bytes < FREE_BYTES_MIN {
        let remedy = format!("make {} free, or {other_disk}", format_bytes(FREE_BYTES_MIN));
        return Some(problem(
            format!("{path} has only {} free", format_bytes(free_bytes)),
            remedy,
        ));
    }

    let is_closed = |path: &&Path| path.metadata().is_ok_and(|metadata| metadata.mode() & 0o001 == 0);
    let closed = directory.ancestors().skip(1).find(is_closed)?.display();
    Some(problem(
        format!("only some users can enter {closed}"),
        format!("run `chmod o+x {closed}`"),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kernel_releases_compare_by_number() {
        for release in ["5.14", "5.14.0-503.el9.x86_64", "6.1.0-37-amd64", "10.0-rc1"] {
            assert_eq!(kernel(release), None);
        }
        for release in ["4.19.0", "5.4.0-216-generic", "5.13.19"] {
            assert!(kernel(release).is_some(), "{release}");
        }
    }

    #[test]
    fn a_clock_must_be_set_and_close_to_that_of_the_master() {
        let now = 2 * CLOCK_MIN;
        assert_eq!(clock(now, None), None);
        assert_eq!(clock(now, Some(now + CLOCK_SKEW_MAX)), None);
        assert!(clock(Duration::ZERO, None).is_some());
        assert!(clock(now, Some(now + 2 * CLOCK_SKEW_MAX)).is_some());
        assert!(clock(now, Some(now - 2 * CLOCK_SKEW_MAX)).is_some());
    }
}
