//! Interoperability with third-party programs: the distribution registry, tinyproxy, openssl, umoci and skopeo.

use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use super::fixture::*;

/// `ada:secret` for the registry's `htpasswd`.
const PASSWORDS: &str = "ada:$2b$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW";

/// A server on an ephemeral port.
struct Daemon {
    child: Child,
    address: String,
}

impl Daemon {
    /// Runs the command with a config file, in which `PORT` is replaced with the port.
    fn start(directory: &Path, command: &[&str], settings: &str) -> Self {
        let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
        let file = directory.join(port.to_string());
        std::fs::write(&file, settings.replace("PORT", &port.to_string())).unwrap();
        let mut process = Command::new(command[0]);
        process.args(&command[1..]).arg(file).current_dir(directory);
        let daemon = Daemon {
            child: process.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap(),
            address: format!("127.0.0.1:{port}"),
        };
        let deadline = Instant::now() + Duration::from_secs(60);
        while TcpStream::connect(&daemon.address).is_err() {
            assert!(Instant::now() < deadline, "{command:?} does not listen");
            std::thread::yield_now();
        }
        daemon
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn shell(directory: &Path, script: &str) -> std::process::Output {
    let mut shell = Command::new("sh");
    shell.args(["-ec", script]).current_dir(directory).output().unwrap()
}

#[test]
fn an_image_of_umoci_comes_from_a_self_signed_registry_through_a_proxy_with_a_login() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let tools = "for tool in docker-registry tinyproxy openssl umoci skopeo; do command -v $tool; done";
    if !is_root() || !shell(directory, tools).status.success() {
        proffer_skip::skip!("no docker-registry, tinyproxy, openssl, umoci or skopeo");
        return;
    }
    let run = |script: &str| {
        let output = shell(directory, script);
        assert!(output.status.success(), "{script}: {output:?}");
    };
    run(
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=registry \
             -addext subjectAltName=IP:127.0.0.1,IP:0.0.0.0 -keyout own.key -out own.crt
         mkdir root; echo hello > root/z; chown 1516583083:2042662593 root/z
         umoci init --layout oci; umoci new --image oci:1; umoci insert --image oci:1 root /",
    );
    std::fs::write(directory.join("passwords"), PASSWORDS).unwrap();
    let registry = |tls: &str| {
        let settings = format!(
            "version: 0.1\nstorage: {{filesystem: {{rootdirectory: {}/data}}}}\n\
             auth: {{htpasswd: {{realm: test, path: passwords}}}}\nhttp: {{addr: '127.0.0.1:PORT'{tls}}}\n",
            directory.display()
        );
        Daemon::start(directory, &["docker-registry", "serve"], &settings)
    };
    let (secure, plain) = (registry(", tls: {certificate: own.crt, key: own.key}"), registry(""));
    let settings = "Port PORT\nListen 127.0.0.1\nAllow 127.0.0.1\nBasicAuth build s-cret\n";
    let proxy = Daemon::start(directory, &["tinyproxy", "-d", "-c"], settings);
    run(&format!(
        "skopeo copy --dest-tls-verify=false --dest-creds ada:secret oci:oci:1 docker://{}/team/app:1",
        secure.address
    ));

    // 127.0.0.1 is exempt from proxies. A connection to 0.0.0.0 also arrives on loopback.
    let proxied = |daemon: &Daemon| daemon.address.replace("127.0.0.1", "0.0.0.0");
    let pull = |host: &str, table: &str| {
        let test = TestStore::with(|settings| {
            let logins = format!(r#"{{"auths": {{"{host}/team": {{"username": "ada", "password": "secret"}}}}}}"#);
            std::fs::write(directory.join("config.json"), logins).unwrap();
            std::fs::write(directory.join("hosts.toml"), format!("['{host}']\n{table}")).unwrap();
            settings.docker_config = Some(directory.join("config.json"));
            settings.registries = Some(directory.join("hosts.toml"));
        });
        let (pulled, log) = test.get_with_log(&order(&format!("{host}/team/app:1")));
        assert!(pulled.is_err() || log.contains("beyond --image-uids"), "{log}");
        pulled.map_or_else(|error| error, |pulled| Mounted::new(&pulled.image).read("z"))
    };
    let ca = format!("ca = '{}/own.crt'\n", directory.display());
    let through = |login: &str| format!("proxy = 'http://{login}{}'\n", proxy.address);
    for (host, table, expected) in [
        (secure.address.clone(), ca.clone(), "hello"),
        (secure.address.clone(), String::new(), "name the certificate itself"),
        (
            secure.address.replace("127.0.0.1", "localhost"),
            ca.clone(),
            "not valid for name \"localhost\"",
        ),
        (proxied(&secure), ca.clone() + &through("build:s%2Dcret@"), "hello"),
        (proxied(&secure), ca.clone() + &through(""), "needs a login (407)"),
        (proxied(&plain), through("build:s%2Dcret@") + "plain = true", "hello"),
        (proxied(&plain), through("") + "plain = true", "needs a login (407)"),
    ] {
        let result = pull(&host, &table);
        assert!(result.contains(expected), "{host} with {table}: {result}");
    }
}
