//! Request handlers of the example web server.

use std::collections::HashMap;
use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper::{Method, Request, Response, StatusCode, header};
use serde_json::{Value, json};

use super::access_log::{AccessLog, Entry};

/// The largest body of an order, in bytes.
const BODY_BYTES_MAX: usize = 64 * 1024;

/// The longest time `/slow` can be asked for.
const SLOW_MS_MAX: u64 = 60_000;

/// The longest `x-request-id` that is logged, in bytes.
const ID_BYTES_MAX: usize = 128;

/// A handler's response.
struct Reply {
    route: &'static str,
    status: StatusCode,
    body: Value,
    logged: bool,
}

impl Reply {
    fn new(route: &'static str, status: StatusCode, body: Value) -> Self {
        Self {
            route,
            status,
            body,
            logged: true,
        }
    }

    fn ok(route: &'static str, body: Value) -> Self {
        Self::new(route, StatusCode::OK, body)
    }

    fn rejected(route: &'static str, field: &str, accepted: &str) -> Self {
        let body = json!({ "error": format!("{field}: {accepted}"), "field": field });
        Self::new(route, StatusCode::BAD_REQUEST, body)
    }

    fn unlogged(self) -> Self {
        Self { logged: false, ..self }
    }
}

/// Handles and logs one request. An error closes the connection without a response.
pub(super) async fn handle(log: Rc<AccessLog>, request: Request<Incoming>) -> io::Result<Response<Full<Bytes>>> {
    let started = Instant::now();
    let method = request.method().clone();
    let id = request.headers().get("x-request-id").and_then(|id| id.to_str().ok());
    let id = id.filter(|id| id.len() <= ID_BYTES_MAX).unwrap_or_default().to_owned();
    let reply = route(request).await?;
    if reply.logged {
        let latency_us = u64::try_from(started.elapsed().as_micros()).unwrap_or(u64::MAX);
        let status = reply.status.as_u16();
        let entry = Entry {
            route: reply.route,
            method: method.as_str(),
            status,
            latency_us,
            id: &id,
        };
        log.append(entry)
            .inspect_err(|error| tracing::error!(%error, "failed to append to the access log"))?;
    }
    let mut response = Response::new(Full::new(Bytes::from(reply.body.to_string())));
    *response.status_mut() = reply.status;
    let json = header::HeaderValue::from_static("application/json");
    response.headers_mut().insert(header::CONTENT_TYPE, json);
    Ok(response)
}

async fn route(request: Request<Incoming>) -> io::Result<Reply> {
    let path = request.uri().path().to_owned();
    let query = query(request.uri().query().unwrap_or_default());
    let is_get = request.method() == Method::GET || request.method() == Method::HEAD;
    let reply = match path.as_str() {
        "/api/orders" if request.method() == Method::POST => order(request.into_body()).await?,
        "/api/orders" => not_allowed("/api/orders", "POST"),
        "/" if is_get => Reply::ok(
            "/",
            json!({ "service": "web", "routes": ["/api/items/{n}", "/api/orders"] }),
        ),
        "/health" if is_get => Reply::ok("/health", json!({ "healthy": true })).unlogged(),
        "/bind" if is_get => bind(&query).unlogged(),
        "/slow" if is_get => slow(&query).await,
        "/" | "/health" | "/bind" | "/slow" => not_allowed("other", "GET"),
        _ => match path.strip_prefix("/api/items/") {
            Some(item) if is_get => items(item),
            Some(_) => not_allowed("/api/items/{n}", "GET"),
            None => Reply::new("other", StatusCode::NOT_FOUND, json!({ "error": "no such route" })),
        },
    };
    Ok(reply)
}

fn not_allowed(route: &'static str, accepted: &str) -> Reply {
    let body = json!({ "error": format!("method: expected {accepted}"), "field": "method" });
    Reply::new(route, StatusCode::METHOD_NOT_ALLOWED, body)
}

fn items(item: &str) -> Reply {
    const ROUTE: &str = "/api/items/{n}";
    match item.parse::<u64>() {
        Ok(n) => {
            let price_cents = 100 + n % 9_900 * 37 % 9_900;
            Reply::ok(
                ROUTE,
                json!({ "item": n, "name": format!("item {n}"), "price_cents": price_cents }),
            )
        }
        Err(_) => Reply::rejected(ROUTE, "n", "expected a non-negative integer"),
    }
}

async fn order(body: Incoming) -> io::Result<Reply> {
    const ROUTE: &str = "/api/orders";
    let body = match Limited::new(body, BODY_BYTES_MAX).collect().await {
        Ok(body) => body.to_bytes(),
        Err(error) if error.is::<http_body_util::LengthLimitError>() => {
            return Ok(Reply::rejected(ROUTE, "body", "expected at most 65536 bytes"));
        }
        Err(error) => return Err(io::Error::other(error)),
    };
    let Ok(order) = serde_json::from_slice::<Value>(&body) else {
        return Ok(Reply::rejected(ROUTE, "body", "expected JSON"));
    };
    let Some(item) = order["item"].as_u64() else {
        return Ok(Reply::rejected(ROUTE, "item", "expected a non-negative integer"));
    };
    let Some(quantity @ 1..=1_000) = order["quantity"].as_u64() else {
        return Ok(Reply::rejected(ROUTE, "quantity", "expected a number from 1 to 1000"));
    };
    Ok(Reply::new(
        ROUTE,
        StatusCode::CREATED,
        json!({ "item": item, "quantity": quantity, "accepted": true }),
    ))
}

async fn slow(query: &HashMap<String, String>) -> Reply {
    const ROUTE: &str = "/slow";
    let ms = query.get("ms").map_or(Ok(100), |ms| ms.parse::<u64>());
    match ms {
        Ok(ms @ ..=SLOW_MS_MAX) => {
            tokio::time::sleep(Duration::from_millis(ms)).await;
            Reply::ok(ROUTE, json!({ "slept_ms": ms }))
        }
        _ => Reply::rejected(ROUTE, "ms", "expected a number from 0 to 60000"),
    }
}

/// Tries to bind a port from inside the container, so that its port isolation can be seen from outside.
fn bind(query: &HashMap<String, String>) -> Reply {
    const ROUTE: &str = "/bind";
    let port = query.get("port").and_then(|port| port.parse::<u16>().ok());
    let Some(port @ 1..) = port else {
        return Reply::rejected(ROUTE, "port", "expected a number from 1 to 65535");
    };
    match TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)) {
        Ok(_) => Reply::ok(ROUTE, json!({ "port": port, "bound": true, "errno": null })),
        Err(error) => Reply::ok(ROUTE, json!({ "port": port, "bound": false, "errno": errno(&error) })),
    }
}

fn errno(error: &io::Error) -> String {
    use rustix::io::Errno;
    let Some(errno) = Errno::from_io_error(error) else {
        return error.to_string();
    };
    match errno {
        Errno::PERM => "EPERM".to_owned(),
        Errno::ACCESS => "EACCES".to_owned(),
        Errno::ADDRINUSE => "EADDRINUSE".to_owned(),
        Errno::ADDRNOTAVAIL => "EADDRNOTAVAIL".to_owned(),
        Errno::AFNOSUPPORT => "EAFNOSUPPORT".to_owned(),
        Errno::MFILE => "EMFILE".to_owned(),
        other => format!("errno {}", other.raw_os_error()),
    }
}

/// Splits a query string. None of the parameters here needs percent-decoding: they are numbers.
fn query(text: &str) -> HashMap<String, String> {
    let pairs = text.split('&').filter(|pair| !pair.is_empty());
    pairs
        .map(|pair| {
            let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
            (key.to_owned(), value.to_owned())
        })
        .collect()
}
