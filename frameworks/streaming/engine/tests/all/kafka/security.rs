//! Tests with brokers that require TLS, client certificates and SASL.

use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use krafka::Record;
use proffer_errors::with_causes;
use proffer_identity::{Authority, Machine, provider};
use proffer_stream_engine::local::{Handle, Local, Outcome};
use proffer_stream_engine::sql;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use tokio::net::{TcpListener, TcpStream};

use super::broker::Kafka;
use super::source::open;

/// A broker with one record in `in`.
fn broker() -> Kafka {
    let kafka = Kafka::start(&[("in", 1), ("out", 1)]);
    kafka.write([Record::new("in", r#"{"n":7}"#.to_owned())]);
    kafka
}

/// Puts a mutual-TLS proxy in front of the broker, and advertises it as the broker's address. Writes `ca` and `client`.
/// The proxy presents the certificate and key `own`, or else a certificate issued by `ca`.
fn behind_tls(kafka: &Kafka, directory: &Path, own: Option<String>) -> String {
    let authority = Authority::generate();
    let client = authority.issue_credential(&Machine::new_agent(authority.pin()));
    std::fs::write(directory.join("ca"), authority.certificate_pem()).unwrap();
    std::fs::write(directory.join("client"), client.to_pem()).unwrap();
    let issued = || authority.issue_host_credential(&["127.0.0.1".to_owned()], SystemTime::now());
    let own = own.unwrap_or_else(|| issued().to_pem());
    let chain = CertificateDer::pem_slice_iter(own.as_bytes()).map(Result::unwrap);
    let mut roots = rustls::RootCertStore::empty();
    roots.add(authority.certificate().clone()).unwrap();
    let clients = WebPkiClientVerifier::builder_with_provider(roots.into(), provider());
    let settings = rustls::ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_client_cert_verifier(clients.build().unwrap())
        .with_single_cert(chain.collect(), PrivateKeyDer::from_pem_slice(own.as_bytes()).unwrap());
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(settings.unwrap()));
    let listener = kafka.runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
    let (address, plain) = (listener.local_addr().unwrap(), kafka.broker.broker_addr(0).unwrap());
    kafka
        .broker
        .with_state(|state| state.brokers[0].port = address.port().into());
    kafka.runtime.spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let accepted = acceptor.accept(stream);
            tokio::spawn(async move {
                tokio::io::copy_bidirectional(&mut accepted.await?, &mut TcpStream::connect(plain).await?).await
            });
        }
    });
    address.to_string()
}

/// Checks that a job with these options reads `in`, and writes `out` in a transaction.
fn check_copied(kafka: &Kafka, options: &[(&str, &str)]) {
    let options = kafka.options(options).into_iter();
    let with: String = options.map(|(name, value)| format!("'{name}' = '{value}', ")).collect();
    let script = format!(
        "CREATE SOURCE numbers (n BIGINT) WITH ({with} topic = 'in', end = 'latest');
         CREATE SINK copies WITH ({with} topic = 'out') AS SELECT n FROM numbers;"
    );
    let plan = sql::plan(&script).unwrap();
    let ended = Local::new("secure", 1).run(move || plan.graph().unwrap(), &Handle::default());
    assert_eq!(ended.unwrap(), Outcome::Finished);
    let copies = kafka.committed("out");
    let values: Vec<_> = copies.iter().map(|record| record.value.as_deref()).collect();
    assert_eq!(values, [Some(&br#"{"n":7}"#[..])]);
}

/// The error from opening a source with these options.
fn refusal(kafka: &Kafka, options: &[(&str, &str)]) -> String {
    let opened = open(kafka, &[options, &[("topic", "in")]].concat());
    with_causes(&opened.expect_err("it is refused"))
}

#[test]
fn a_password_logs_in_and_a_wrong_one_is_told_but_not_shown() {
    let kafka = broker();
    kafka.broker.require_sasl_plain("ada", "swordfish");
    let login = |password| [("sasl", "plain"), ("sasl.user", "ada"), ("sasl.password", password)];
    let said = refusal(&kafka, &login("herring"));
    assert!(
        said.to_lowercase().contains("authentication") && !said.contains("herring"),
        "{said}"
    );
    check_copied(&kafka, &login("swordfish"));
}

#[test]
fn both_ends_show_certificates_and_a_broker_of_another_authority_is_refused() {
    let (kafka, directory) = (broker(), tempfile::tempdir().unwrap());
    let brokers = behind_tls(&kafka, directory.path(), None);
    let [ca, other, client, password] =
        ["ca", "other", "client", "password"].map(|name| directory.path().join(name).display().to_string());
    std::fs::write(&other, Authority::generate().certificate_pem()).unwrap();
    std::fs::write(&password, "swordfish\r\n").unwrap();
    kafka.broker.require_sasl_plain("ada", "swordfish");
    let trusting = |ca| {
        [
            ("brokers", &*brokers),
            ("tls", "true"),
            ("tls.ca", ca),
            ("tls.certificate", &client),
            ("tls.key", &client),
            ("sasl", "plain"),
            ("sasl.user", "ada"),
            ("sasl.password_file", &password),
        ]
    };
    let said = refusal(&kafka, &trusting(&other));
    assert!(
        said.contains("certificate") && said.contains("name its CA in tls.ca"),
        "{said}"
    );
    check_copied(&kafka, &trusting(&ca));
}

#[test]
fn certificates_of_openssl_are_trusted_if_self_signed_or_with_a_common_name_only() {
    let request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
    let signed = "-CA root.crt -CAkey root.key -addext basicConstraints=CA:FALSE";
    for (options, trusted, refused) in [
        ("-subj /CN=broker -addext subjectAltName=IP:127.0.0.1", "own.crt", None),
        (&*format!("-subj /CN=127.0.0.1 {signed}"), "root.crt", None),
        (
            &*format!("-subj /CN=other.test {signed}"),
            "root.crt",
            Some("only valid for other.test"),
        ),
        (
            "-subj /CN=127.0.0.1",
            "root.crt",
            Some("name the certificate itself in tls.ca"),
        ),
    ] {
        let (kafka, directory) = (broker(), tempfile::tempdir().unwrap());
        let script = format!(
            "{request} -subj /CN=root -keyout root.key -out root.crt && {request} {options} -keyout own.key -out own.crt && cat own.*"
        );
        let mut shell = std::process::Command::new("sh");
        let made = shell.args(["-c", &script]).current_dir(&directory).output().unwrap();
        if !made.status.success() {
            proffer_skip::skip!("no openssl 3");
            return;
        }
        let brokers = behind_tls(&kafka, directory.path(), String::from_utf8(made.stdout).ok());
        let [trusted, client] = [trusted, "client"].map(|name| directory.path().join(name).display().to_string());
        kafka.broker.require_sasl_plain("ada", "swordfish");
        let options = [
            ("brokers", &*brokers),
            ("tls", "true"),
            ("tls.ca", &trusted),
            ("tls.certificate", &client),
            ("tls.key", &client),
            ("sasl", "plain"),
            ("sasl.user", "ada"),
            ("sasl.password", "swordfish"),
        ];
        match refused {
            None => check_copied(&kafka, &options),
            Some(reason) => {
                let said = refusal(&kafka, &options);
                assert!(said.contains(reason), "{said}");
            }
        }
    }
}
