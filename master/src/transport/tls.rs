//! Server-side TLS: selects the certificate, and identifies the client's machine.
//!
//! A machine is a master or an agent with a client certificate. A client can ask through ALPN for the leader only; a
//! follower then fails the handshake, so that the client tries its next address.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use proffer_identity::{LEADER_ONLY, Machine, server};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;

/// This master's certificates, once it has the cluster key.
pub type Certificates = watch::Receiver<Option<Arc<server::Server>>>;

/// True while this master is the leader. The value is sent again on each message from another leader, which shows that
/// the other leader is alive.
type LeadershipWatch = watch::Receiver<bool>;

/// How long a client that wants the leader waits for an election. After that it is accepted, and gets this master's
/// usual response.
const ELECTION_WAIT: Duration = Duration::from_secs(2);

/// Performs the TLS handshake.
pub(super) async fn accept(
    stream: TcpStream,
    certificates: &server::Server,
    is_leader: &LeadershipWatch,
) -> io::Result<(TlsStream<TcpStream>, Option<Machine>)> {
    let handshake = LazyConfigAcceptor::new(rustls::server::Acceptor::default(), stream).await?;
    let wants_leader = handshake
        .client_hello()
        .alpn()
        .is_some_and(|mut protocols| protocols.any(|protocol| protocol == LEADER_ONLY));
    if wants_leader && has_other_leader(is_leader.clone()).await {
        return Err(io::Error::other(
            "rejected a TLS connection that is meant for the leader, because another master is the leader",
        ));
    }
    let settings = certificates.settings(handshake.client_hello().server_name());
    let stream = handshake.into_stream(settings).await?;
    let machine = server::peer(stream.get_ref().1.peer_certificates());
    Ok((stream, machine))
}

/// Returns true if another master is confirmed as the leader. Only an update that arrives during the wait counts,
/// because the last known leader may be the master that the client has just failed to reach.
async fn has_other_leader(mut is_leader: LeadershipWatch) -> bool {
    if *is_leader.borrow_and_update() {
        return false;
    }
    let changed = tokio::time::timeout(ELECTION_WAIT, is_leader.changed()).await;
    matches!(changed, Ok(Ok(()))) && !*is_leader.borrow()
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_client_that_wants_the_leader_waits_for_the_election() {
        let (sender, is_leader) = watch::channel(false);
        for wins in [false, true] {
            sender.send_replace(false);
            let mut waiting = Box::pin(has_other_leader(is_leader.clone()));
            assert_eq!(
                (&mut waiting).now_or_never(),
                None,
                "an update from before the wait is ignored"
            );
            sender.send_replace(wins);
            assert_eq!(waiting.await, !wins);
        }
        assert_eq!(has_other_leader(is_leader.clone()).now_or_never(), Some(false));
        sender.send_replace(false);
        assert!(!has_other_leader(is_leader).await, "nobody is elected");
    }
}
