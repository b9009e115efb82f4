//! The test topology: a host, its containers and a neighbouring host.

use std::fs::File;
use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use proffer_network::{Network, NetworkRequest, Networks, PortMapping, Protocol, Request, Settings};
use proffer_skip::wait::Wait;
use rustix::mount::{MountPropagationFlags, mount_change};
use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space};

/// The timeout for an expected response.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);
/// How long to wait to confirm that there is no response.
const SILENCE: Duration = Duration::from_millis(300);

/// The addresses of the neighbour and of the host.
pub(crate) const OTHER: &str = "192.0.2.2";
pub(crate) const HOST: &str = "192.0.2.1";

/// The simulated host. The test's thread runs in its namespaces.
pub(crate) struct Host {
    pub(crate) directory: tempfile::TempDir,
    other: PathBuf,
    _other: File,
}

/// Runs a test in new network and mount namespaces, which clean up after it.
pub(crate) fn on_host(test: impl FnOnce(&Host) + Send + 'static) {
    if !rustix::process::geteuid().is_root() {
        proffer_skip::skip!("network namespaces need root");
        return;
    }
    if Command::new("ip").arg("-V").output().is_err() || Command::new("nft").arg("-v").output().is_err() {
        proffer_skip::skip!("no ip or no nft here (Debian: iproute2, nftables)");
        return;
    }
    let run = move || {
        leave_network(UnshareFlags::NEWNET);
        let other = File::open("/proc/thread-self/ns/net").unwrap();
        leave_network(UnshareFlags::NEWNET | UnshareFlags::NEWNS);
        mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC).unwrap();
        // Give the plugins a private directory for their address allocations.
        let directory = tempfile::tempdir().unwrap();
        let path = PathBuf::from(format!(
            "/proc/{}/fd/{}",
            std::process::id(),
            std::os::fd::AsRawFd::as_raw_fd(&other)
        ));
        let host = Host {
            directory,
            other: path,
            _other: other,
        };
        ip("link set lo up");
        ip(&format!(
            "link add wide type veth peer name wide netns {}",
            host.other.display()
        ));
        ip("link set wide up");
        ip(&format!("address add {HOST}/24 dev wide"));
        host.on_other(|| {
            ip("link set lo up");
            ip("link set wide up");
            ip(&format!("address add {OTHER}/24 dev wide"));
        });
        test(&host);
    };
    let test = thread::Builder::new().name("host".into()).spawn(run).unwrap();
    if let Err(panicked) = test.join() {
        std::panic::resume_unwind(panicked);
    }
}

#[allow(
    deprecated,
    reason = "its successor is unsafe for flags that share descriptors, which these are not"
)]
fn leave_network(flags: UnshareFlags) {
    rustix::thread::unshare(flags).unwrap();
}

pub(crate) fn ip(arguments: &str) {
    run("ip", &arguments.split(' ').collect::<Vec<_>>());
}

pub(crate) fn nft(rules: &str) {
    run("nft", &[rules]);
}

pub(crate) fn sh(script: &str) -> String {
    run("sh", &["-ec", script])
}

/// Returns the program's output.
pub(crate) fn run(program: &str, arguments: &[&str]) -> String {
    let output = Command::new(program).args(arguments).output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{program} {arguments:?}: {errors}");
    String::from_utf8(output.stdout).unwrap()
}

impl Host {
    pub(crate) fn settings(&self) -> Settings {
        let path = |name: &str| self.directory.path().join(name);
        Settings {
            records: path("records"),
            runtime: path("runtime"),
            table: "proffer-test".into(),
            subnet: "10.77.0.0/24".parse().unwrap(),
            cni_configurations: path("net.d"),
            cni_plugins: vec![path("bin"), "/usr/lib/cni".into()],
            ..Settings::default()
        }
    }

    pub(crate) fn networks(&self) -> Networks {
        Networks::new(self.settings())
    }

    /// Runs a closure on the neighbouring host.
    pub(crate) fn on_other<T: Send>(&self, act: impl FnOnce() -> T + Send) -> T {
        inside(&self.other, act)
    }

    /// Adds a third host, 198.51.100.2, that routes to the neighbour through this one. Returns its namespace.
    pub(crate) fn guest(&self, networks: &Networks) -> PathBuf {
        let request = Request {
            networks: Vec::new(),
            ..wanted(&[])
        };
        let guest = networks.connect("guest", &request).unwrap().namespace;
        ip(&format!(
            "link add far type veth peer name far netns {}",
            guest.display()
        ));
        ip("link set far up");
        ip("address add 198.51.100.1/24 dev far");
        inside(&guest, || {
            ip("link set far up");
            ip("address add 198.51.100.2/24 dev far");
            ip("route add default via 198.51.100.1");
        });
        self.on_other(|| ip(&format!("route add 198.51.100.0/24 via {HOST}")));
        guest
    }

    /// Starts a server on the neighbouring host.
    pub(crate) fn serve_on_other(&self, port: u16) -> Server {
        serve(&self.other, port, "other")
    }

    /// Counts the links, routes, rules, set elements, mounts and files.
    pub(crate) fn traces(&self) -> String {
        let mounts = std::fs::read_to_string("/proc/thread-self/mountinfo").unwrap();
        let mounts = mounts.lines().filter(|line| line.contains("runtime/")).count();
        let files = |name: &str| {
            let entries = std::fs::read_dir(self.directory.path().join(name));
            entries.map_or(0, Iterator::count)
        };
        let links = run("ip", &["-o", "link"]).lines().count();
        let routes = run("ip", &["-4", "route", "show", "table", "all"]).lines().count();
        let rules = run("nft", &["list", "ruleset"]).lines().count();
        format!(
            "links {links}, routes {routes}, lines of rules {rules}, mounts {mounts}, files {} {}",
            files("records"),
            files("runtime")
        )
    }

    /// Returns the counts once no container has a link.
    pub(crate) fn traces_at_rest(&self) -> String {
        wait_until(|| match run("ip", &["-o", "link"]).contains("proffer") {
            true => Err("a link is left".into()),
            false => Ok(()),
        });
        self.traces()
    }

    /// Waits for the kernel's asynchronous cleanup.
    pub(crate) fn wait_for_traces(&self, wanted: &str) {
        wait_until(|| match self.traces() {
            now if now == wanted => Ok(()),
            now => Err(format!("left: {now}; before: {wanted}")),
        });
    }
}

/// Waits for a condition, with a timeout generous enough for slow machines.
#[track_caller]
pub(crate) fn wait_until(holds: impl FnMut() -> Result<(), String>) {
    Wait::up_to(3 * TIMEOUT).blocking("a condition", holds);
}

/// A request for the default network.
pub(crate) fn wanted(ports: &[PortMapping]) -> Request {
    Request {
        networks: vec![NetworkRequest {
            name: proffer_network::DEFAULT.into(),
            ports: ports.to_vec(),
            ..NetworkRequest::default()
        }],
        hostname: "box".into(),
        is_pinned: true,
    }
}

pub(crate) fn port(protocol: Protocol, host: u16, container: u16) -> PortMapping {
    PortMapping {
        protocol,
        host,
        container,
    }
}

pub(crate) fn address(network: &Network) -> IpAddr {
    network.joined[0].addresses[0]
}

/// Runs a closure in the network namespace at this path.
pub(crate) fn inside<T: Send>(namespace: &Path, act: impl FnOnce() -> T + Send) -> T {
    let file = File::open(namespace).unwrap();
    thread::scope(|scope| {
        let thread = scope.spawn(move || {
            move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
            act()
        });
        thread
            .join()
            .unwrap_or_else(|panicked| std::panic::resume_unwind(panicked))
    })
}

/// A server in a network namespace. It keeps the namespace alive.
pub(crate) struct Server(UdpSocket, SocketAddr);

/// Starts a TCP and UDP server that responds with its name.
pub(crate) fn serve(namespace: &Path, port: u16, name: &str) -> Server {
    let (tcp, udp, stop) = inside(namespace, || {
        let tcp = TcpListener::bind(("0.0.0.0", port)).unwrap();
        (
            tcp,
            UdpSocket::bind(("0.0.0.0", port)).unwrap(),
            UdpSocket::bind("127.0.0.1:0").unwrap(),
        )
    });
    let own = stop.local_addr().unwrap();
    let (name, listener) = (name.as_bytes().to_vec(), tcp.try_clone().unwrap());
    let of_udp = name.clone();
    thread::spawn(move || {
        while let Ok((mut stream, _)) = listener.accept() {
            let _ = stream.write_all(&name);
        }
    });
    thread::spawn(move || {
        let mut question = [0; 64];
        while let Ok((length, from)) = udp.recv_from(&mut question) {
            if from == own {
                break;
            }
            let _ = udp.send_to(&[&question[..length], &of_udp].concat(), from);
        }
        // This wakes the thread blocked in `accept`.
        let _ = rustix::net::shutdown(&tcp, rustix::net::Shutdown::Both);
    });
    Server(stop, SocketAddr::from(([127, 0, 0, 1], port)))
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.0.send_to(b"end", self.1);
    }
}

/// Returns the name of the TCP server at an address.
pub(crate) fn ask(address: &str) -> String {
    try_ask(address, TIMEOUT).unwrap_or_else(|error| panic!("{address}: {error}"))
}

fn try_ask(address: &str, timeout: Duration) -> std::io::Result<String> {
    let address: SocketAddr = address.parse().unwrap();
    let mut stream = TcpStream::connect_timeout(&address, timeout)?;
    stream.set_read_timeout(Some(timeout))?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    Ok(answer)
}

pub(crate) fn is_silent(address: &str) -> bool {
    try_ask(address, SILENCE).is_err()
}

/// Returns the name of the UDP server at an address, and retries on loss. Responses echo their request, so late ones
/// can be skipped.
pub(crate) fn ask_udp(socket: &UdpSocket, address: &str) -> String {
    static ASKED: AtomicU64 = AtomicU64::new(0);
    let question = format!("{}:", ASKED.fetch_add(1, Ordering::Relaxed));
    socket.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
    let mut answer = [0; 64];
    for _ in 0..100 {
        let _ = socket.send_to(question.as_bytes(), address);
        while let Ok((length, _)) = socket.recv_from(&mut answer) {
            if let Some(answer) = answer[..length].strip_prefix(question.as_bytes()) {
                return String::from_utf8_lossy(answer).into_owned();
            }
        }
    }
    panic!("{address} does not answer by UDP");
}
