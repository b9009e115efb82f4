//! In-memory TLS handshakes between masters and their clients.

use std::sync::Arc;

use proffer_identity::{Authority, Credential, MASTER_NAME, Machine, Pin, client, server};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, ServerConnection};

/// The client's and the server's error.
type Errors = (Option<rustls::Error>, Option<rustls::Error>);

/// Runs the handshake until it completes or fails. Returns the server's connection.
fn shake(server: &server::Server, settings: Arc<ClientConfig>, name: &str) -> Result<ServerConnection, Box<Errors>> {
    let name = ServerName::try_from(name.to_owned()).unwrap();
    let asked = match &name {
        ServerName::DnsName(name) => Some(name.as_ref().to_owned()),
        _ => None,
    };
    let mut client = ClientConnection::new(settings, name).unwrap();
    let mut server = ServerConnection::new(server.settings(asked.as_deref())).unwrap();
    let (mut of_client, mut of_server) = (None, None);
    for _ in 0..10 {
        let mut bytes = Vec::new();
        while client.wants_write() {
            client.write_tls(&mut bytes).unwrap();
        }
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            server.read_tls(&mut rest).unwrap();
        }
        of_server = of_server.or(server.process_new_packets().err());
        let mut bytes = Vec::new();
        while server.wants_write() {
            server.write_tls(&mut bytes).unwrap();
        }
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            client.read_tls(&mut rest).unwrap();
        }
        of_client = of_client.or(client.process_new_packets().err());
    }
    match (of_client, of_server) {
        (None, None) => Ok(server),
        errors => Err(errors.into()),
    }
}

fn master(authority: &Arc<Authority>) -> server::Server {
    let hosts = vec!["blue.example".to_owned(), "10.0.0.1".to_owned()];
    server::Server::new(Arc::clone(authority), 7, hosts)
}

fn caller(authority: &Authority, credential: Option<&Credential>) -> Arc<ClientConfig> {
    client::settings(authority.pin(), credential)
}

#[test]
fn machines_know_each_other_and_others_need_no_certificate() {
    let authority = Arc::new(Authority::generate());
    let master = master(&authority);
    for machine in [Machine::Master { member: 8 }, Machine::new_agent(authority.pin())] {
        let credential = authority.issue_credential(&machine);
        let connection = shake(&master, caller(&authority, Some(&credential)), MASTER_NAME).unwrap();
        assert_eq!(server::peer(connection.peer_certificates()), Some(machine));
    }
    let connection = shake(&master, caller(&authority, None), MASTER_NAME).unwrap();
    assert_eq!(server::peer(connection.peer_certificates()), None);
}

#[test]
fn a_server_of_another_cluster_is_refused_and_so_is_an_agent_that_plays_master() {
    let (authority, other) = (Arc::new(Authority::generate()), Arc::new(Authority::generate()));
    let (error, _) = *shake(&master(&other), caller(&authority, None), MASTER_NAME).unwrap_err();
    let error = std::io::Error::new(std::io::ErrorKind::InvalidData, error.unwrap());
    assert!(client::is_other_cluster(&error), "{error}");

    // A name mismatch within the cluster is a different error.
    let (error, _) = *shake(&master(&authority), caller(&authority, None), "blue.example.org").unwrap_err();
    assert!(!client::is_other_cluster(&error.unwrap()));
}

#[test]
fn a_machine_of_another_cluster_is_refused() {
    let (authority, other) = (Arc::new(Authority::generate()), Authority::generate());
    let stranger = other.issue_credential(&Machine::Master { member: 8 });
    let (_, error) = *shake(&master(&authority), caller(&authority, Some(&stranger)), MASTER_NAME).unwrap_err();
    assert!(matches!(error, Some(rustls::Error::InvalidCertificate(_))), "{error:?}");
}

#[test]
fn foreign_programs_trust_the_authority_and_ask_for_a_host() {
    let authority = Arc::new(Authority::generate());
    let mut roots = rustls::RootCertStore::empty();
    roots.add(authority.certificate().clone()).unwrap();
    let settings = ClientConfig::builder_with_provider(proffer_identity::provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let settings = Arc::new(settings);
    for name in ["blue.example", "10.0.0.1", MASTER_NAME] {
        shake(&master(&authority), Arc::clone(&settings), name).unwrap();
    }
    assert!(shake(&master(&authority), settings, "green.example").is_err());
}

#[test]
fn a_pin_is_read_as_it_was_written() {
    let pin = Authority::generate().pin();
    assert_eq!(pin.to_string().parse::<Pin>(), Ok(pin));
}
