//! A DNS forwarder without a cache. Queries for service names go to the schedulers of the services framework, and all
//! others to the upstream resolvers. Each query is forwarded over the protocol on which it arrived (UDP or TCP), so the
//! client and the server handle truncation and EDNS themselves. The forwarder has its own thread, so that queries
//! cannot delay the agent.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use proffer_http::internal::learned_addresses::LearnedAddresses;
use proffer_network::Resolver;
use proffer_proto::internal::shares::Tenant;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{sleep, timeout};

use super::query::{self, Query};
use crate::shares::{SharedLimit, Shares};

/// The size limit of a UDP message.
const DATAGRAM_BYTES_MAX: usize = 4096;
/// The number of concurrent queries of each kind that use no team's share, which saves the lookup of their clients.
const UNCOUNTED_QUERIES: usize = 32;
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for one server. A scheduler answers from memory; a resolver may have to recurse. Both timeouts are below
/// the five seconds after which a client's C library stops waiting for the forwarder.
const SERVICE_TIMEOUT: Duration = Duration::from_secs(1);
const RESOLVER_TIMEOUT: Duration = Duration::from_secs(4);
/// The interval between lookups of the schedulers' host names, and the timeout of one lookup.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(30);
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay after a socket error.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// A running forwarder, which stops when dropped.
pub(super) struct Forwarder {
    _shutdown: oneshot::Sender<()>,
    /// It holds the cgroups, which the detached thread must not be left to remove while the process exits.
    _identify: Arc<Identify>,
}

impl std::fmt::Debug for Forwarder {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Forwarder").finish_non_exhaustive()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Transport {
    Udp,
    Tcp,
}

/// Returns the tenant of the client at an address.
type Identify = Box<dyn Fn(SocketAddr, Transport) -> Tenant + Send + Sync>;

struct Router {
    /// The forwarder's own address.
    address: SocketAddr,
    domain: String,
    schedulers: LearnedAddresses,
    /// `HOST:PORT` of each scheduler, with its last known address.
    scheduler_addresses: Mutex<Vec<(String, SocketAddr)>>,
    resolver: Resolver,
    services: Route,
    others: Route,
    connections: Arc<SharedLimit>,
    identify: Identify,
}

/// The state for one group of servers.
#[derive(Debug)]
struct Route {
    timeout: Duration,
    uncounted: Semaphore,
    queries: Arc<SharedLimit>,
    /// The index of the server to try first: the one after the last that failed.
    first: AtomicUsize,
}

impl Forwarder {
    /// Binds UDP and TCP, and serves on a new thread.
    pub(super) fn start(
        address: SocketAddr,
        domain: String,
        schedulers: LearnedAddresses,
        resolver: Resolver,
        shares: &Shares,
        identify: Identify,
    ) -> io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let owned = Arc::new(identify);
        let weak = Arc::downgrade(&owned);
        let identify = Box::new(move |client, transport| {
            weak.upgrade()
                .map_or(Tenant::System, |identify| identify(client, transport))
        });
        let router = Arc::new(Router::new(address, domain, schedulers, resolver, shares, identify));
        let sockets = {
            let _context = runtime.enter();
            listen(address)
        };
        let (udp, tcp) = match sockets {
            Ok(sockets) => sockets,
            Err(error) => {
                // A plain drop panics within another runtime.
                runtime.shutdown_background();
                return Err(error);
            }
        };
        let (shutdown, stopped) = oneshot::channel();
        let serve = async move {
            let names = router.look_up_schedulers().await;
            tokio::select! {
                () = serve_udp(Arc::new(udp), &router) => {}
                () = serve_tcp(tcp, &router) => {}
                () = router.refresh_scheduler_addresses(names) => {}
                _ = stopped => {}
            }
        };
        let thread = std::thread::Builder::new().name("dns".into());
        thread.spawn(move || runtime.block_on(serve))?;
        Ok(Self {
            _shutdown: shutdown,
            _identify: owned,
        })
    }
}

impl Router {
    fn new(
        address: SocketAddr,
        domain: String,
        schedulers: LearnedAddresses,
        resolver: Resolver,
        shares: &Shares,
        identify: Identify,
    ) -> Self {
        let route = |timeout, queries: &Arc<SharedLimit>| Route {
            timeout,
            uncounted: Semaphore::new(UNCOUNTED_QUERIES),
            queries: Arc::clone(queries),
            first: AtomicUsize::new(0),
        };
        Self {
            address,
            domain,
            schedulers,
            scheduler_addresses: Mutex::default(),
            resolver,
            services: route(SERVICE_TIMEOUT, &shares.service_queries),
            others: route(RESOLVER_TIMEOUT, &shares.other_queries),
            connections: Arc::clone(&shares.dns_connections),
            identify,
        }
    }

    /// Repeats the lookups periodically, and when the schedulers differ from `names`.
    async fn refresh_scheduler_addresses(&self, mut names: Vec<String>) {
        loop {
            let _ = timeout(LOOKUP_INTERVAL, self.schedulers.changed_from(&names)).await;
            names = self.look_up_schedulers().await;
        }
    }

    /// Returns the names that it has looked up. Prefers IPv4. If a lookup fails, the scheduler keeps its previous
    /// address.
    async fn look_up_schedulers(&self) -> Vec<String> {
        let names = self.schedulers.all();
        let previous = self.scheduler_addresses.lock().clone();
        let mut addresses = Vec::new();
        for name in &names {
            let found = timeout(LOOKUP_TIMEOUT, tokio::net::lookup_host(name.as_str())).await;
            let found = found.ok().and_then(Result::ok).into_iter().flatten();
            match found.min_by_key(SocketAddr::is_ipv6) {
                Some(found) => addresses.push((name.clone(), found)),
                None => {
                    tracing::warn!(server = name, "failed to resolve a host name in --service-dns");
                    addresses.extend(previous.iter().find(|(known, _)| known == name).cloned());
                }
            }
        }
        *self.scheduler_addresses.lock() = addresses;
        names
    }

    /// Returns `None` if the message is not a valid query.
    async fn respond(&self, message: &[u8], client: SocketAddr, transport: Transport) -> Option<Vec<u8>> {
        let query = Query::parse(message)?;
        let (route, mut servers) = match query.is_in(&self.domain) {
            true => {
                let addresses = self.scheduler_addresses.lock();
                (&self.services, addresses.iter().map(|(_, address)| *address).collect())
            }
            false => (&self.others, self.resolver.upstream_servers()),
        };
        servers.retain(|server| *server != self.address);
        let uncounted = route.uncounted.try_acquire().ok();
        let counted = uncounted
            .is_none()
            .then(|| route.queries.try_acquire((self.identify)(client, transport)));
        if matches!(counted, Some(Err(_))) {
            return Some(query.failure());
        }
        let response = route.forward(&query, &servers, transport).await;
        Some(response.map_or_else(|| query.failure(), query::as_recursive))
    }
}

impl Route {
    /// Tries the servers in turn.
    async fn forward(&self, query: &Query<'_>, servers: &[SocketAddr], transport: Transport) -> Option<Vec<u8>> {
        let first = self.first.load(Ordering::Relaxed);
        for index in (0..servers.len()).map(|offset| (first + offset) % servers.len()) {
            let server = servers[index];
            let response = timeout(self.timeout, exchange(query, server, transport)).await;
            match response.unwrap_or_else(|elapsed| Err(elapsed.into())) {
                Ok(response) if !query::is_failure(&response) => return Some(response),
                Ok(_) => {}
                Err(error) => {
                    tracing::debug!(%server, %error, "a dns server did not respond");
                    self.first.store(index + 1, Ordering::Relaxed);
                }
            }
        }
        None
    }
}

/// Uses a new socket for each query, so that its port is as hard to guess as the client's (RFC 5452).
async fn exchange(query: &Query<'_>, server: SocketAddr, transport: Transport) -> io::Result<Vec<u8>> {
    if let Transport::Tcp = transport {
        let mut stream = TcpStream::connect(server).await?;
        write_message(&mut stream, query.bytes).await?;
        let response = Some(read_message(&mut stream).await?).filter(|response| query.is_answered_by(response));
        return response.ok_or_else(|| io::ErrorKind::InvalidData.into());
    }
    let socket = match server {
        SocketAddr::V4(_) => UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await?,
        SocketAddr::V6(_) => UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).await?,
    };
    socket.connect(server).await?;
    socket.send(query.bytes).await?;
    let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
    loop {
        let length = socket.recv(&mut buffer).await?;
        if query.is_answered_by(&buffer[..length]) {
            buffer.truncate(length);
            return Ok(buffer);
        }
    }
}

fn listen(address: SocketAddr) -> io::Result<(UdpSocket, TcpListener)> {
    let (udp, tcp) = (
        std::net::UdpSocket::bind(address)?,
        std::net::TcpListener::bind(address)?,
    );
    udp.set_nonblocking(true)?;
    tcp.set_nonblocking(true)?;
    Ok((UdpSocket::from_std(udp)?, TcpListener::from_std(tcp)?))
}

async fn serve_udp(socket: Arc<UdpSocket>, router: &Arc<Router>) {
    let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
    loop {
        let Ok((length, client)) = socket.recv_from(&mut buffer).await else {
            sleep(RETRY_DELAY).await;
            continue;
        };
        let (message, socket, router) = (buffer[..length].to_vec(), Arc::clone(&socket), Arc::clone(router));
        tokio::spawn(async move {
            if let Some(response) = router.respond(&message, client, Transport::Udp).await {
                // The client retries if the response is lost.
                let _ = socket.try_send_to(&response, client);
            }
        });
    }
}

async fn serve_tcp(listener: TcpListener, router: &Arc<Router>) {
    loop {
        let Ok((stream, client)) = listener.accept().await else {
            sleep(RETRY_DELAY).await;
            continue;
        };
        let Ok(permit) = router
            .connections
            .try_acquire((router.identify)(client, Transport::Tcp))
        else {
            continue;
        };
        let router = Arc::clone(router);
        tokio::spawn(async move {
            // A disconnected or slow client needs no report.
            let _ = serve_connection(stream, client, &router).await;
            drop(permit);
        });
    }
}

async fn serve_connection(mut stream: TcpStream, client: SocketAddr, router: &Router) -> io::Result<()> {
    loop {
        let message = timeout(CONNECTION_TIMEOUT, read_message(&mut stream)).await??;
        let Some(response) = router.respond(&message, client, Transport::Tcp).await else {
            return Ok(());
        };
        timeout(CONNECTION_TIMEOUT, write_message(&mut stream, &response)).await??;
    }
}

/// Reads a message with its length prefix (RFC 1035, 4.2.2).
async fn read_message(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut message = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut message).await?;
    Ok(message)
}

async fn write_message(stream: &mut TcpStream, message: &[u8]) -> io::Result<()> {
    let length = u16::try_from(message.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), message].concat()).await
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddrV4;

    use super::super::query::tests::query;
    use super::*;

    /// Returns an address that is free for UDP and TCP. Each test server has its own IP address.
    fn free_address(host: u8) -> SocketAddrV4 {
        let ip = Ipv4Addr::new(127, 38, 53, host);
        let port = std::net::TcpListener::bind((ip, 0))
            .unwrap()
            .local_addr()
            .unwrap()
            .port();
        SocketAddrV4::new(ip, port)
    }

    /// Starts a server whose responses have this code, and end with the last byte of its address.
    fn server(host: u8, code: u8) -> SocketAddrV4 {
        let address = free_address(host);
        let (udp, tcp) = listen(address.into()).unwrap();
        let respond = move |query: &[u8]| [&query[..2], &[0x80, code], &query[4..], &[host]].concat();
        tokio::spawn(async move {
            let mut buffer = [0; 512];
            while let Ok((length, client)) = udp.recv_from(&mut buffer).await {
                udp.send_to(&respond(&buffer[..length]), client).await.unwrap();
            }
        });
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = tcp.accept().await {
                let query = read_message(&mut stream).await.unwrap();
                write_message(&mut stream, &respond(&query)).await.unwrap();
            }
        });
        address
    }

    /// A client's team is its IP address.
    fn start_forwarder(address: SocketAddr, schedulers: Vec<String>, resolver: Resolver) -> io::Result<Forwarder> {
        let identify = Box::new(|client: SocketAddr, _| Tenant::Team(client.ip().to_string()));
        Forwarder::start(
            address,
            "proffer".into(),
            LearnedAddresses::open(schedulers, None),
            resolver,
            &Shares::new(1, 1),
            identify,
        )
    }

    #[tokio::test]
    async fn slow_queries_and_idle_connections_of_one_team_leave_room_for_another() {
        let (address, upstream) = (SocketAddr::from(free_address(9)), free_address(10));
        let (silent, _silent_tcp) = listen(upstream.into()).unwrap();
        let schedulers = vec![server(11, 0).to_string()];
        let _forwarder = start_forwarder(address, schedulers, Resolver::new(vec![upstream], Vec::new())).unwrap();
        let (other, mut buffer) = (SocketAddr::from(([127, 38, 53, 12], 0)), [0; 512]);

        let flooder = UdpSocket::bind(other).await.unwrap();
        let slow = query("slow.example");
        // The forwarder fails a query at the share, or after its timeout on a stalled machine.
        let failure = async {
            for _ in 0..2000 {
                flooder.send_to(&slow, address).await.unwrap();
                tokio::select! {
                    _ = silent.recv(&mut buffer) => {}
                    _ = flooder.readable() => return true,
                }
            }
            false
        };
        assert!(failure.await);
        let wanted = query("wanted.example");
        let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        client.send_to(&wanted, address).await.unwrap();
        let forwarded = async { while silent.recv(&mut buffer).await.unwrap() != wanted.len() {} };
        timeout(Duration::from_secs(60), forwarded).await.unwrap();

        let mut idle = Vec::new();
        for _ in 0..65 {
            let socket = tokio::net::TcpSocket::new_v4().unwrap();
            socket.bind(other).unwrap();
            idle.push(socket.connect(address).await.unwrap());
        }
        assert!(read_message(&mut idle[64]).await.is_err());
        assert_eq!(
            ask(address, "web.services.proffer", Transport::Tcp).await.last(),
            Some(&11)
        );
    }

    async fn ask(forwarder: SocketAddr, name: &str, transport: Transport) -> Vec<u8> {
        let bytes = query(name);
        let query = Query::parse(&bytes).unwrap();
        let response = timeout(Duration::from_secs(60), exchange(&query, forwarder, transport)).await;
        response.unwrap().unwrap()
    }

    #[tokio::test]
    async fn each_name_goes_to_the_first_working_server_of_its_domain() {
        let (stopped, starting, active) = (free_address(1), server(2, 2), server(3, 0));
        let schedulers = [stopped, starting, active].map(|address| address.to_string());
        let resolver = Resolver::new(vec![server(4, 3)], Vec::new());
        let address = free_address(5).into();
        let start = || start_forwarder(address, schedulers.to_vec(), resolver.clone());
        let _forwarder = start().unwrap();
        assert_eq!(start().unwrap_err().kind(), io::ErrorKind::AddrInUse);
        for transport in [Transport::Udp, Transport::Tcp] {
            assert_eq!(ask(address, "web.services.proffer", transport).await.last(), Some(&3));
            assert_eq!(ask(address, "example.org", transport).await.last(), Some(&4));
        }
    }

    #[tokio::test]
    async fn without_a_scheduler_service_names_fail_and_are_not_passed_to_the_resolver() {
        let resolver = Resolver::new(vec![server(6, 3)], Vec::new());
        let (address, schedulers) = (free_address(7).into(), vec![free_address(8).to_string()]);
        let _forwarder = start_forwarder(address, schedulers, resolver).unwrap();
        let expected = Query::parse(&query("web.services.proffer")).unwrap().failure();
        assert_eq!(ask(address, "web.services.proffer", Transport::Udp).await, expected);
    }
}
