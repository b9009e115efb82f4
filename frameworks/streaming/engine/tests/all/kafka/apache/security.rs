//! TLS and SASL against the broker's own listeners.

use std::process::Command;

use proffer_test_kafka::{Builder, Kafka};
use tempfile::TempDir;

use super::{committed, copy, numbered};

/// Keys and certificates from `openssl`.
pub(super) struct Certificates(TempDir);

impl Certificates {
    /// Makes the CA `root` and the certificate `client`. Returns `None`, and reports a skipped test, without `openssl`.
    pub(super) fn new() -> Option<Certificates> {
        let certificates = Certificates(tempfile::tempdir().unwrap());
        if !(certificates.make("root", "") && certificates.make("client", ISSUED)) {
            proffer_skip::skip!("no openssl 3");
            return None;
        }
        Some(certificates)
    }

    /// Writes `NAME.crt`, `NAME.key`, and both as `NAME.pem`.
    fn make(&self, name: &str, flags: &str) -> bool {
        let script = format!(
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={name} {flags} \
             -keyout {name}.key -out {name}.crt && cat {name}.key {name}.crt > {name}.pem"
        );
        let made = Command::new("sh").args(["-c", &script]).current_dir(&self.0).output();
        made.unwrap().status.success()
    }

    pub(super) fn path(&self, file: &str) -> String {
        self.0.path().join(file).display().to_string()
    }

    /// Adds the listeners `mutual` (private CA, client certificates), `own` (self-signed, logins) and `login` (no TLS).
    pub(super) fn configure(&self, kafka: Builder) -> Builder {
        let address = format!("-addext subjectAltName=IP:{}", kafka.host());
        assert!(self.make("issued", &format!("{address} {ISSUED}")) && self.make("own", &address));
        let mut kafka = kafka
            .listener("mutual", "SSL")
            .listener("own", "SASL_SSL")
            .listener("login", "SASL_PLAINTEXT")
            .property("ssl.keystore.type", "PEM")
            .property("ssl.truststore.type", "PEM")
            .property("ssl.truststore.location", &self.path("root.crt"))
            .property("listener.name.mutual.ssl.keystore.location", &self.path("issued.pem"))
            .property("listener.name.mutual.ssl.client.auth", "required")
            .property("listener.name.own.ssl.keystore.location", &self.path("own.pem"))
            .property("sasl.enabled.mechanisms", "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512")
            .format_flag("--add-scram", "SCRAM-SHA-256=[name=ada,password=swordfish]")
            .format_flag("--add-scram", "SCRAM-SHA-512=[name=ada,password=swordfish]");
        let plain = r#"org.apache.kafka.common.security.plain.PlainLoginModule required user_ada="swordfish";"#;
        let scram = "org.apache.kafka.common.security.scram.ScramLoginModule required;";
        for listener in ["own", "login"] {
            for (mechanism, module) in [("plain", plain), ("scram-sha-256", scram), ("scram-sha-512", scram)] {
                kafka = kafka.property(
                    &format!("listener.name.{listener}.{mechanism}.sasl.jaas.config"),
                    module,
                );
            }
        }
        kafka
    }
}

const ISSUED: &str = "-CA root.crt -CAkey root.key -addext basicConstraints=CA:FALSE";

pub(super) fn tls_and_logins_work(kafka: &Kafka, certificates: &Certificates) {
    kafka.create_topic("secret", 1);
    kafka.create_topic("copies", 1);
    kafka.produce("secret", numbered(7..8));
    let [root, own, client] = ["root.crt", "own.crt", "client.pem"].map(|file| certificates.path(file));
    let copy = |listener: &str, options: &[&[(&str, &str)]]| {
        let brokers = kafka.listener(listener);
        let at = |topic| [&options.concat()[..], &[("brokers", &*brokers), ("topic", topic)]].concat();
        copy(kafka, &at("secret"), &at("copies")).map_err(|error| error.to_string())
    };
    let tls = |ca| [("tls", "true"), ("tls.ca", ca)];
    let login = |sasl, password| [("sasl", sasl), ("sasl.user", "ada"), ("sasl.password", password)];

    copy(
        "mutual",
        &[&tls(&root), &[("tls.certificate", &client), ("tls.key", &client)]],
    )
    .unwrap();
    // The docs explain these symptoms.
    for (listener, options, symptom) in [
        ("mutual", &tls(&root)[..], "failed to connect to Kafka"),
        ("mutual", &[], "exceeds maximum"),
        ("login", &[], "failed to connect to Kafka"),
        ("plaintext", &tls(&root), "failed to connect to Kafka"),
    ] {
        let error = copy(listener, &[options]).unwrap_err();
        assert!(error.contains(symptom), "{error}");
    }
    let error = copy("own", &[&tls(&root), &login("plain", "swordfish")]).unwrap_err();
    assert!(error.contains("name the certificate itself in tls.ca"), "{error}");
    for sasl in ["plain", "scram-sha-256", "scram-sha-512"] {
        copy("own", &[&tls(&own), &login(sasl, "swordfish")]).unwrap();
        let error = copy("login", &[&login(sasl, "herring")]).unwrap_err();
        assert!(error.contains("uthentication") && !error.contains("herring"), "{error}");
    }
    copy("login", &[&login("scram-sha-256", "swordfish")]).unwrap();
    assert_eq!(committed(kafka, "copies"), [7; 5]);
}
