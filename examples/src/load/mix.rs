//! The request mix of the load generator.

use bytes::Bytes;
use http_body_util::Full;
use hyper::{Method, Request, header};

/// One kind of request.
#[derive(Clone, Copy, Debug)]
pub struct RequestKind {
    /// The pattern under which the web server logs it.
    pub route: &'static str,
    /// Builds the request from its sequence number.
    build: fn(u64) -> (Method, String, Bytes),
}

impl RequestKind {
    /// `GET /`.
    pub const HOME: Self = Self {
        route: "/",
        build: |_| (Method::GET, "/".to_owned(), Bytes::new()),
    };

    /// `GET /api/items/{n}` for changing items.
    pub const ITEM: Self = Self {
        route: "/api/items/{n}",
        build: |n| (Method::GET, format!("/api/items/{}", n % 1_000), Bytes::new()),
    };

    /// `POST /api/orders`.
    pub const ORDER: Self = Self {
        route: "/api/orders",
        build: |n| {
            let order = serde_json::json!({ "item": n % 1_000, "quantity": 1 + n % 5 });
            (Method::POST, "/api/orders".to_owned(), Bytes::from(order.to_string()))
        },
    };

    /// `GET /slow`, for 1 to 5 milliseconds.
    pub const SLOW: Self = Self {
        route: "/slow",
        build: |n| (Method::GET, format!("/slow?ms={}", 1 + n % 5), Bytes::new()),
    };

    pub(super) fn request(
        &self,
        number: u64,
        id: &str,
        host: &str,
    ) -> Result<Request<Full<Bytes>>, hyper::http::Error> {
        let (method, path, body) = (self.build)(number);
        Request::builder()
            .method(method)
            .uri(path)
            .header(header::HOST, host)
            .header("x-request-id", id)
            .body(Full::new(body))
    }
}

/// Returns a mix of mostly item requests, some orders, and a few slow requests.
pub fn default_mix() -> Vec<RequestKind> {
    let (home, item, order, slow) = (
        RequestKind::HOME,
        RequestKind::ITEM,
        RequestKind::ORDER,
        RequestKind::SLOW,
    );
    vec![item, item, order, item, home, item, item, order, item, slow]
}
