//! Tests of bad labels against the real nginx and HAProxy.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::{Child, Command};

use tempfile::TempDir;

use super::*;
use crate::proxy_config::BUILT_IN;

struct Bench {
    renderer: Renderer,
    directory: TempDir,
    /// The shell command that runs the proxy.
    run: String,
}

impl Bench {
    /// `None` if the proxy is not installed.
    fn new(name: &str, params: &[(&str, &str)], reload: Option<&str>) -> Option<Self> {
        if Command::new(name).arg("-v").output().is_err() {
            proffer_skip::skip!("no {name} here");
            return None;
        }
        let directory = tempfile::tempdir().unwrap();
        let at = directory.path().display();
        let (mut run, mut check) = (format!("haproxy -db -f {at}/out"), "haproxy -c -q -f $FILE".to_owned());
        if name == "nginx" {
            let http = format!("access_log off; client_body_temp_path {at}/body; include {at}/out;");
            let whole = format!("daemon off; master_process off; pid {at}/pid; events {{}} http {{ {http} }}");
            std::fs::write(directory.path().join("conf"), whole).unwrap();
            run = format!("nginx -p {at} -e stderr -c {at}/conf");
            check = format!("{run} -t -q");
        }
        let output = Output {
            path: directory.path().join("out"),
            check: Some(check),
            reload: reload.map(str::to_owned),
        };
        let params = params.iter().map(|(name, value)| ((*name).into(), (*value).into()));
        let renderer = Renderer::new(Template::open(name, params.collect()).unwrap(), output, None);
        Some(Self {
            renderer,
            directory,
            run,
        })
    }

    async fn update(&mut self, services: &Value) -> String {
        self.renderer.update(&json!({ "services": services })).await.unwrap();
        std::fs::read_to_string(self.directory.path().join("out")).unwrap()
    }

    /// The services with warnings.
    fn warnings(&self) -> Vec<String> {
        let warnings = self.renderer.warnings();
        let mut ids: Vec<_> = warnings
            .iter()
            .map(|text| text.split(':').next().unwrap().to_owned())
            .collect();
        ids.sort();
        ids
    }
}

struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn service(created: u64, label: &str, value: &str, port: u16) -> Value {
    let instance = json!({"index": 0, "address": "127.0.0.1", "ports": {"http": port}});
    json!({"created": created, "ports": ["http"], "labels": {format!("proxy.http.{label}"): value}, "instances": [instance]})
}

fn bound() -> (TcpListener, u16) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    (listener, port)
}

/// Starts an instance that answers with its name.
fn instance(name: &'static str) -> u16 {
    let (listener, port) = bound();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().map_while(Result::ok) {
            let _ = stream.read(&mut [0; 4096]);
            let _ =
                stream.write_all(format!("HTTP/1.0 200 OK\r\nContent-Length: {}\r\n\r\n{name}", name.len()).as_bytes());
        }
    });
    port
}

async fn get(port: u16, host: &str) -> String {
    get_with_headers(port, &format!("Host: {host}\r\n")).await
}

async fn get_with_headers(port: u16, headers: &str) -> String {
    let deadline = Instant::now() + Duration::from_secs(60);
    let mut stream = loop {
        match TcpStream::connect(("127.0.0.1", port)) {
            Ok(stream) => break stream,
            Err(error) => assert!(Instant::now() < deadline, "{error}"),
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    };
    write!(stream, "GET / HTTP/1.0\r\n{headers}\r\n").unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    answer
}

#[tokio::test]
async fn labels_cannot_hijack_traffic_or_break_the_proxy() {
    let (shop, other) = (instance("shop"), instance("other"));
    for (name, _) in BUILT_IN {
        let ((_taken, taken), shared, own) = (bound(), bound().1, bound().1);
        let Some(mut bench) = Bench::new(name, &[("http", &format!("127.0.0.1:{shared}"))], None) else {
            continue;
        };
        let listen = |value: String| service(9, "listen", &value, other);
        let services = json!({
            "shop": service(1, "host", "shop.test", shop),
            "own": service(2, "listen", &format!("127.0.0.1:{own}"), shop),
            "case": service(9, "host", "SHOP.Test", other),
            "flag": service(9, "host", "-f", other),
            "in-use": listen(format!("127.0.0.1:{taken}")),
            "mapped": listen(format!("[::ffff:127.0.0.1]:{own}")),
            "missing": listen("192.0.2.1:8080".to_owned()),
            "overlap": listen(format!("0.0.0.0:{own}")),
            "wildcard": listen(format!("[::]:{shared}")),
        });
        let text = bench.update(&services).await;
        let expected = ["case", "flag", "in-use", "mapped", "missing", "overlap", "wildcard"];
        assert_eq!(bench.warnings(), expected, "{name}");
        let run = format!("exec {}", bench.run);
        let _proxy = Running(Command::new("sh").args(["-c", &run]).spawn().unwrap());
        assert!(get(shared, "Shop.test").await.ends_with("shop"), "{name}");
        assert!(get(own, "any.test").await.ends_with("shop"), "{name}");
        assert_eq!(
            bench.update(&services).await,
            text,
            "a port that the proxy has is not in use"
        );
    }
}

#[test]
fn a_specific_address_is_no_way_around_the_shared_listener() {
    for (name, _) in BUILT_IN {
        let params = [("listen_ports".to_owned(), "80-90".to_owned())];
        let template = Template::open(name, params.into()).unwrap();
        for (listen, is_granted) in [
            ("127.0.0.1:80", false),
            ("80", name == "nginx"),
            ("90", true),
            ("91", false),
        ] {
            let rendered = template.render_with_warnings(&json!({"services": {"a": service(1, "listen", listen, 1)}}));
            assert_eq!(
                rendered.unwrap().listeners.len(),
                usize::from(is_granted),
                "{name}: {listen}"
            );
        }
    }
}

#[tokio::test]
async fn a_service_whose_labels_fail_the_check_keeps_its_old_ones_and_the_others_go_on() {
    // The template accepts names that are too long for this nginx.
    let shared = format!("127.0.0.1:{}", bound().1);
    let params = [("http", shared.as_str()), ("server_names_hash_bucket_size", "512")];
    let Some(mut bench) = Bench::new("nginx", &params, None) else {
        return;
    };
    let long = vec!["x".repeat(60); 4].join(".");
    let mut services = json!({"a": service(1, "host", "a.test", 1), "b": service(2, "host", "b.test", 2)});
    bench.update(&services).await;
    services["a"] = service(1, "host", &long, 1001);
    services["c"] = service(3, "host", "c.test", 3);
    services["d"] = service(4, "host", &long[1..], 4);
    services["e"] = service(5, "host", "e.test", 5);
    let text = bench.update(&services).await;
    assert_eq!(bench.warnings(), ["a", "d"]);
    for part in ["a.test", ":1001;", "b.test", "c.test", "e.test"] {
        assert!(text.contains(part), "{part}: {text}");
    }
    services["a"] = service(1, "host", "new.test", 1);
    assert!(bench.update(&services).await.contains("new.test"));
    assert_eq!(bench.warnings(), ["d"]);

    bench.renderer.output.check = Some("false".to_owned());
    services["b"] = service(2, "host", "other.test", 2);
    assert!(bench.renderer.update(&json!({ "services": services })).await.is_err());
    assert_eq!(
        bench.warnings(),
        ["d"],
        "a check that always fails is no service's fault"
    );
}

#[tokio::test]
async fn a_listener_that_fails_the_reload_is_left_out() {
    // HAProxy binds only at start-up, and with `-D` the command exits once it has bound. The daemon is killed
    // immediately.
    let reload = "haproxy -D -p $FILE.pid -f $FILE && kill -9 $(cat $FILE.pid)";
    let Some(mut bench) = Bench::new("haproxy", &[("http", "off"), ("probe", "off")], Some(reload)) else {
        return;
    };
    let ((_taken, taken), own) = (bound(), bound().1);
    let mut services = json!({"a": service(1, "listen", &format!("127.0.0.1:{own}"), 1)});
    bench.update(&services).await;
    services["a"]["instances"][0]["ports"]["http"] = 1001.into();
    services["b"] = service(2, "listen", &format!("127.0.0.1:{taken}"), 2);
    let text = bench.update(&services).await;
    assert!(
        text.contains(":1001\n") && !text.contains(&format!(":{taken}\n")),
        "{text}"
    );
    assert!(bench.warnings() == ["b"] && bench.renderer.wants_retry());
}

#[tokio::test]
async fn a_listener_that_a_slow_reload_has_bound_is_not_in_use() {
    let reload = "! grep -q late_http_listener $FILE";
    let Some(mut bench) = Bench::new("haproxy", &[("http", "off")], Some(reload)) else {
        return;
    };
    let mut services = json!({"a": service(1, "listen", &format!("127.0.0.1:{}", bound().1), 1)});
    bench.update(&services).await;
    let address = format!("127.0.0.2:{}", bound().1);
    services["late"] = service(2, "listen", &address, 2);
    assert!(!bench.update(&services).await.contains(&address));

    let _held_by_proxy = TcpListener::bind(&address).unwrap();
    bench.renderer.output.reload = None;
    bench.renderer.quarantined.get_mut("late").unwrap().retry_at = Instant::now();
    assert!(bench.update(&services).await.contains(&address));
    assert!(bench.warnings().is_empty());
}

/// Starts an instance that answers with the head of the request.
fn echoing_instance() -> u16 {
    let (listener, port) = bound();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().map_while(Result::ok) {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head = Vec::from_iter(lines.take_while(|line| !line.is_empty())).join("\n");
            let _ = write!(
                stream,
                "HTTP/1.0 200 OK\r\nContent-Length: {}\r\n\r\n{head}",
                head.len()
            );
        }
    });
    port
}

/// Returns the forwarding headers that reach an echoing instance, sorted and in lower case.
async fn forwarded(port: u16, headers: &str) -> String {
    let answer = get_with_headers(port, &format!("Host: a.test\r\n{headers}"))
        .await
        .to_lowercase();
    let mut lines = Vec::from_iter(
        answer
            .lines()
            .filter(|line| line.starts_with("x-") || line.starts_with("forwarded")),
    );
    lines.sort_unstable();
    lines.join("; ")
}

#[tokio::test]
async fn only_listed_proxies_can_set_forwarding_headers() {
    let sent = "Forwarded: for=192.0.2.7\r\nX-Forwarded-For: 192.0.2.6, 192.0.2.7\r\nX-Forwarded-Proto: https\r\n\
                X-Real-IP: 192.0.2.7\r\n";
    let overwritten = "x-forwarded-for: 127.0.0.1; x-forwarded-proto: http";
    let kept = "forwarded: for=192.0.2.7; x-forwarded-for: 192.0.2.6, 192.0.2.7, 127.0.0.1; x-forwarded-proto: https; \
                x-real-ip: 192.0.2.7";
    let instance = echoing_instance();
    for (name, _) in BUILT_IN {
        for (trusted, expected) in [
            ("", overwritten),
            ("192.0.2.0/24", overwritten),
            ("fd00::1,127.0.0.0/8", kept),
        ] {
            let [shared, own] = [bound(), bound()].map(|(_, port)| port);
            let http = format!("127.0.0.1:{shared}");
            let params = [("http", http.as_str()), ("probe", "off"), ("trusted_proxies", trusted)];
            let Some(mut bench) = Bench::new(name, &params, None) else {
                continue;
            };
            let services = json!({
                "a": service(1, "host", "a.test", instance),
                "b": service(2, "listen", &format!("127.0.0.1:{own}"), instance),
            });
            bench.update(&services).await;
            let run = format!("exec {}", bench.run);
            let _proxy = Running(Command::new("sh").args(["-c", &run]).spawn().unwrap());
            for port in [shared, own] {
                assert_eq!(forwarded(port, sent).await, expected, "{name}, {trusted}");
                assert_eq!(forwarded(port, "").await, overwritten, "{name}, {trusted}");
            }
        }
    }
}
