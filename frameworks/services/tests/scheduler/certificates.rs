//! Generated certificates, verified by OpenSSL.

use std::process::Command;

use proffer_sdk::proto::secrets;
use proffer_sdk::proto::v1::{Address, Url};
use proffer_services::DnsConfig;

use super::adoption::offer_until_accepted;
use super::*;

const STORED: &str = include_str!("service-with-certificate.json");

/// The trusted CAs, the certificate and the key that a task has in its variables.
struct Identity {
    task: TaskInfo,
    trusted: String,
    certificate: String,
    key: String,
}

impl Identity {
    async fn launch_on(master: &mut FakeMaster, host: &str, ip: &str) -> Self {
        let address = Address {
            ip: Some(ip.to_owned()),
            ..Address::default()
        };
        let offer = Offer {
            url: Some(Url {
                address,
                ..Url::default()
            }),
            ..big("", host)
        };
        let mut accept = offer_until_accepted(master, &[offer]).await;
        let mut task = accept.operations.remove(0).launch.unwrap().task_infos.remove(0);
        let mut values = Vec::new();
        secrets::in_task(&mut task, &mut |secret| {
            values.push(String::from_utf8(secret.value.take().unwrap().data.to_vec()).unwrap());
        });
        assert!(
            !format!("{task:?}").contains("BEGIN"),
            "only secrets may have the values"
        );
        let [trusted, certificate, key, in_file] = <[String; 4]>::try_from(values).unwrap();
        assert_eq!(in_file, format!("{key}{certificate}"));
        let identity = Self {
            task,
            trusted,
            certificate,
            key,
        };
        let public_key = identity.openssl("", "pkey -pubout -in key").unwrap();
        assert_eq!(
            identity.openssl("", "x509 -pubkey -noout -in certificate"),
            Some(public_key)
        );
        identity
    }

    /// Runs OpenSSL beside the files `ca`, `certificate` and `key`. Returns its output if it succeeds.
    fn openssl(&self, ca: &str, arguments: &str) -> Option<String> {
        let directory = tempfile::tempdir().unwrap();
        for (name, text) in [("ca", ca), ("certificate", &self.certificate), ("key", &self.key)] {
            std::fs::write(directory.path().join(name), text).unwrap();
        }
        let mut command = Command::new("openssl");
        let output = command.args(arguments.split(' ')).current_dir(&directory).output();
        let output = output.expect("openssl is installed");
        (output.status.success()).then(|| String::from_utf8(output.stdout).unwrap())
    }

    fn is_valid(&self, ca: &str, options: &str) -> bool {
        let arguments = format!("verify -x509_strict -auth_level 3 -CAfile ca {options} certificate");
        self.openssl(ca, &arguments).is_some()
    }
}

fn spec(names: &str, trusted: &str, issuer: &str) -> ServiceSpec {
    let text = format!(
        "{{id: db, command: x, generated: {{{names}}}, update: {{min_ready_seconds: 0}},
          env: {{CA: '{trusted}', CERTIFICATE: '{{{{generated.{issuer}.certificate}}}}', KEY: '{{{{generated.{issuer}.key}}}}'}},
          files: [{{path: both.pem, content: '{{{{generated.{issuer}.key}}}}{{{{generated.{issuer}.certificate}}}}'}}]}}"
    );
    ServiceSpec::from_yaml(&text).unwrap()
}

async fn generated(services: &Handle, name: &str) -> String {
    services.remote().generated("db").await.unwrap().unwrap()[name].clone()
}

#[tokio::test]
async fn a_stored_ca_certifies_an_instance_under_the_names_of_its_present_agent() {
    let mut master = FakeMaster::start().await;
    let state = Kept::of(master.masters(), "services/old");
    state.put("service/db", STORED).await.unwrap();
    let mut config = Config::replicated(master.masters(), "old");
    config.dns = Some(DnsConfig::new(([127, 0, 0, 1], 0).into()));
    let services = run(config).await.unwrap();
    master.subscribe().await;
    let stored: serde_json::Value = serde_json::from_str(STORED).unwrap();
    let ca = stored["generated"]["tls"]["value"].as_str().unwrap();

    let first = Identity::launch_on(&mut master, "a1.example", "10.0.0.1").await;
    assert_eq!(first.trusted, ca);
    for options in [
        "-purpose sslserver -verify_hostname a1.example",
        "-purpose sslclient -verify_ip 10.0.0.1",
        "-verify_hostname localhost -verify_ip 127.0.0.1",
        "-verify_hostname db.default.proffer",
        "-verify_hostname 0.db.default.proffer",
        "-verify_hostname primary.db.default.proffer",
        // The years 1970 and 2100.
        "-attime 1",
        "-attime 4102444800",
    ] {
        assert!(first.is_valid(ca, options), "{options}");
    }
    assert!(!first.is_valid(ca, "-verify_hostname a2.example"));

    master.update(testing::status(&first.task.task_id, "a1.example", TaskState::TaskLost));
    let second = Identity::launch_on(&mut master, "10.0.0.2", "fd00::2").await;
    assert!(second.is_valid(ca, "-verify_ip 10.0.0.2") && second.is_valid(ca, "-verify_ip fd00::2"));
    assert!(!second.is_valid(ca, "-verify_hostname a1.example") && second.key != first.key);

    assert_eq!(generated(&services, "tls").await, ca);
    let ca_key = stored["generated"]["tls"]["key"].as_str().unwrap();
    for path in [
        "catalogue",
        "services/db",
        "services/db/generated",
        "services/db/versions",
    ] {
        let (status, body) = ask(&services, &format!("GET /v1/{path}"), "").await;
        assert!(status == 200 && !body.to_string().contains(ca_key), "{path}: {body}");
    }
    services.remote().change("db", Change::Scale(2), None).await.unwrap();
    let rewritten = state.get("service/db").await.unwrap().unwrap();
    let rewritten: serde_json::Value = serde_json::from_slice(&rewritten.value).unwrap();
    assert_eq!(rewritten["generated"], stored["generated"]);
}

#[tokio::test]
async fn instances_of_consecutive_versions_trust_each_other_while_the_ca_is_replaced() {
    let mut bench = Bench::start().await;
    let (both, trust_both) = (
        "tls: certificate, tls-2: certificate",
        "{{generated.tls}}{{generated.tls-2}}",
    );
    bench.put(spec("tls: certificate", "{{generated.tls}}", "tls")).await;
    let mut old = Identity::launch_on(&mut bench.master, "a1", "10.0.0.1").await;
    let old_ca = generated(&bench.services, "tls").await;
    for step in [
        spec(both, trust_both, "tls"),
        spec(both, trust_both, "tls-2"),
        spec("tls-2: certificate", "{{generated.tls-2}}", "tls-2"),
    ] {
        bench.says(&old.task, TaskState::TaskLost);
        bench
            .await_catalogue(|catalogue| {
                let mut instances = catalogue.services["db"].instances.iter();
                instances.all(|instance| instance.task_id.as_ref() != Some(&old.task.task_id.value))
            })
            .await;
        bench.put(step).await;
        let new = Identity::launch_on(&mut bench.master, "a1", "10.0.0.1").await;
        assert!(new.is_valid(&old.trusted, "-purpose sslserver") && old.is_valid(&new.trusted, "-purpose sslserver"));
        old = new;
    }
    assert!(!old.is_valid(&old_ca, "-purpose sslserver"));
}

#[test]
fn the_number_of_placeholders_for_certificates_is_limited() {
    let parse = |count| {
        let content = "{{generated.tls.key}}".repeat(count);
        let files = format!("files: [{{path: a, content: '{content}'}}]");
        ServiceSpec::from_yaml(&format!(
            "{{id: db, command: x, generated: {{tls: certificate}}, {files}}}"
        ))
    };
    parse(64).unwrap();
    assert_eq!(parse(65).unwrap_err().field, "files[0].content");
}
