//! In-memory TLS handshakes between masters or schedulers and their clients.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use proffer_identity::{
    AGENT_NAME, Authority, Credential, MASTER_NAME, Machine, MachineKey, Pin, SCHEDULER_NAME, client, server,
};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, ServerConfig, ServerConnection};

/// The client's and the server's error.
type Errors = (Option<rustls::Error>, Option<rustls::Error>);

/// Runs the handshake until it completes or fails. Returns the server's connection.
fn shake(server: &server::Server, settings: Arc<ClientConfig>, name: &str) -> Result<ServerConnection, Box<Errors>> {
    let name = ServerName::try_from(name.to_owned()).unwrap();
    let asked = match &name {
        ServerName::DnsName(name) => Some(name.as_ref().to_owned()),
        _ => None,
    };
    shake_with(server.settings(asked.as_deref()), settings, name)
}

fn shake_with(
    server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
    name: ServerName<'static>,
) -> Result<ServerConnection, Box<Errors>> {
    let mut client = ClientConnection::new(client, name).unwrap();
    let mut server = ServerConnection::new(server).unwrap();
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

/// Returns the key and the chain of a scheduler.
fn scheduler(authority: &Authority, principal: &str, serves_all: bool, now: SystemTime) -> (MachineKey, Vec<Vec<u8>>) {
    let key = MachineKey::generate();
    let certificate = authority.certify_scheduler(Some(principal), serves_all, key.public(), now);
    let chain = vec![certificate.unwrap().to_vec(), authority.certificate().to_vec()];
    (key, chain)
}

#[test]
fn a_scheduler_is_trusted_only_under_the_name_of_its_principal() {
    let (authority, now) = (Arc::new(Authority::generate()), SystemTime::now());
    let pin = authority.pin();
    let is_trusted = |(key, chain), client, name: &'static str| {
        let server = server::of_scheduler(key, chain).unwrap();
        shake_with(server, client, name.try_into().unwrap()).is_ok()
    };
    let trusting = |principals: &[&str]| client::settings_for_scheduler(pin, principals);
    let of_team = |principal| scheduler(&authority, principal, false, now);
    let shared = |authority, now| scheduler(authority, "services", true, now);
    assert!(is_trusted(of_team("anna"), trusting(&["bert", "anna"]), SCHEDULER_NAME));
    assert!(is_trusted(shared(&authority, now), trusting(&[]), SCHEDULER_NAME));
    for principal in ["anna", "Bert", "*", "", MASTER_NAME, SCHEDULER_NAME] {
        assert!(!is_trusted(of_team(principal), trusting(&["bert"]), SCHEDULER_NAME));
        for name in [MASTER_NAME, AGENT_NAME, "localhost"] {
            assert!(!is_trusted(of_team(principal), client::settings(pin, None), name));
        }
    }
    let expired = shared(&authority, now - Duration::from_secs(2 * 3600 + 60));
    assert!(!is_trusted(expired, trusting(&[]), SCHEDULER_NAME));
    let other = Authority::generate();
    assert!(!is_trusted(shared(&other, now), trusting(&[]), SCHEDULER_NAME));
    assert!(shake(&master(&authority), trusting(&[]), SCHEDULER_NAME).is_err());
    // The masters do not accept it as a client certificate.
    let (key, chain) = shared(&authority, now);
    let credential = Credential::new(key, chain.into_iter().map(Into::into).collect());
    assert!(shake(&master(&authority), caller(&authority, Some(&credential)), MASTER_NAME).is_err());
}
