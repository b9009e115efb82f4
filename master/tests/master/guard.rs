//! Tests of the protection against cross-site requests.

use proffer_master::{Config, Server};

use crate::common::{config, identified, master};
use crate::plain::ask;

const GET_HEALTH: &[u8] = br#"{"type": "GET_HEALTH"}"#;
const JSON: (&str, &str) = ("content-type", "application/json");

/// The protection covers every route: web pages, HTTP APIs and gRPC services.
#[tokio::test]
async fn no_route_takes_requests_of_foreign_pages() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let server = master(directory.path()).await?;
    let address = server.address();
    let foreign: [(&str, &str); 3] = [
        ("origin", "http://evil.example"),
        ("sec-fetch-site", "cross-site"),
        ("host", "evil.example:5050"),
    ];
    for path in [
        "/version",
        "/api/v1/scheduler",
        "/nothing",
        "/mesos.v1.master.Operator/Submit",
    ] {
        for header in foreign {
            let answer = ask(address, &format!("GET {path}"), &[header], b"").await?;
            assert_eq!(answer.status, 403, "{path} {header:?}");
            assert!(answer.json()?["error"].is_string(), "{path} {header:?}");
        }
    }
    for header in foreign {
        let answer = ask(address, "POST /api/v1", &[JSON, header], GET_HEALTH).await?;
        assert_eq!(answer.status, 403, "{header:?}");
    }
    server.stop().await
}

/// Browsers send these content types to any site without a preflight request.
#[tokio::test]
async fn a_post_is_json_or_protobuf() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let server = master(directory.path()).await?;
    for (kind, status) in [
        ("text/plain", 415),
        ("application/x-www-form-urlencoded", 415),
        ("multipart/form-data; boundary=x", 415),
        ("application/grpc", 505),
    ] {
        let answer = ask(server.address(), "POST /api/v1", &[("content-type", kind)], GET_HEALTH).await?;
        assert_eq!(answer.status, status, "{kind}");
    }
    let answer = ask(server.address(), "POST /api/v1", &[], GET_HEALTH).await?;
    assert_eq!(answer.status, 400);
    server.stop().await
}

#[tokio::test]
async fn a_master_answers_to_its_names_and_to_those_that_operators_add() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let server = Server::start(Config {
        advertise: Some("m1.example.org:5050".to_owned()),
        allowed_hosts: vec!["proffer.example.org".to_owned()],
        ..config(directory.path())?
    })
    .await?;
    let port = server.address().port();
    for (host, status) in [
        (format!("127.0.0.1:{port}"), 200),
        (format!("localhost:{port}"), 200),
        ("master".to_owned(), 200),
        ("m1.example.org:5050".to_owned(), 200),
        ("proffer.example.org".to_owned(), 200),
        ("other.example.org".to_owned(), 403),
    ] {
        let answer = ask(server.address(), "GET /version", &[("host", &host)], b"").await?;
        assert_eq!(answer.status, status, "{host}");
    }
    // Health checks are exempt, because load balancers use arbitrary host names.
    let answer = ask(server.address(), "GET /health", &[("host", "other.example.org")], b"").await?;
    assert_eq!(answer.status, 200);
    server.stop().await
}

/// Browsers cannot use HTTP/2 without TLS, so any host name is allowed.
#[tokio::test]
async fn clients_of_grpc_may_use_any_name() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let server = master(directory.path()).await?;
    let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{}", server.address()))?
        .origin("http://other.example.org".parse()?);
    let mut client = proffer_proto::api::masters_client::MastersClient::new(identified(endpoint.connect().await?));
    let masters = client.list(proffer_proto::masters::ListMasters::default()).await?;
    assert_eq!(masters.into_inner().masters.len(), 1);
    server.stop().await
}
