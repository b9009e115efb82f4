//! The OpenAPI description at `/openapi.json`.

use std::sync::LazyLock;

use axum::extract::State;
use axum::response::Response;
use proffer_http::Encoding;
use proffer_proto::json;
use serde_json::{Map, Value, json};

use super::routes::{self, Kind, Route};
use super::{Context, responses};

/// The description, built once.
static TEXT: LazyLock<Vec<u8>> = LazyLock::new(|| json::to_vec(&description()));

const VERSION: &str = env!("CARGO_PKG_VERSION");

pub(super) async fn page(State(_): State<Context>) -> Response {
    responses::answer(Encoding::Json.media_type(), TEXT.as_slice())
}

fn description() -> Value {
    let mut paths = Map::new();
    for route in routes::forwarded().into_iter().chain(routes::local()) {
        for prefix in ["", "/master"] {
            paths.insert(format!("{prefix}{}", route.path), operation(&route));
        }
    }
    let schedulers = calls(
        "Handles a call of the v1 scheduler API; SUBSCRIBE opens a RecordIO event stream",
        "mesos.v1.scheduler.Call",
        "mesos.v1.scheduler.Event",
    );
    paths.insert("/api/v1/scheduler".to_owned(), json!({ "post": schedulers }));
    let messages = [
        "mesos.v1.master.Call",
        "mesos.v1.master.Response",
        "mesos.v1.master.Event",
        "mesos.v1.scheduler.Call",
        "mesos.v1.scheduler.Event",
    ];
    json!({
        "openapi": "3.1.0",
        "info": { "title": "Proffer master", "version": VERSION, "license": { "name": "Apache-2.0" } },
        "paths": paths,
        "components": {
            "schemas": json::schemas(&messages),
            "responses": {
                "Refusal": {
                    "description": "The request was rejected; `error` gives the reason",
                    "content": { "application/json": { "schema": {
                        "type": "object", "properties": { "error": { "type": "string" } }, "required": ["error"],
                    } } },
                },
            },
        },
    })
}

fn operation(route: &Route) -> Value {
    let with_default = |status: &str, response: Value| {
        let rejection = json!({ "$ref": "#/components/responses/Refusal" });
        json!({ status: response, "default": rejection })
    };
    let typed_response = |media_type: &str, schema: Value| json!({ "description": "The response", "content": { media_type: { "schema": schema } } });
    match route.kind {
        Kind::Calls => json!({ "post": calls(route.summary, "mesos.v1.master.Call", "mesos.v1.master.Response") }),
        Kind::Page(parameters) => {
            let parameter = |(name, description): &routes::Parameter| json!({ "name": name, "in": "query", "description": description, "schema": { "type": "string" } });
            let parameters: Vec<Value> = parameters.iter().map(parameter).collect();
            let responses = with_default("200", typed_response("application/json", json!({ "type": "object" })));
            json!({ "get": { "summary": route.summary, "parameters": parameters, "responses": responses } })
        }
        Kind::List => {
            let responses = with_default("200", typed_response("application/json", json!({ "type": "array" })));
            json!({ "get": { "summary": route.summary, "responses": responses } })
        }
        Kind::Text => {
            let responses = with_default("200", typed_response("text/plain", json!({ "type": "string" })));
            json!({ "get": { "summary": route.summary, "responses": responses } })
        }
        Kind::Redirect => {
            let responses = with_default("307", json!({ "description": "`Location` has the address" }));
            json!({ "get": { "summary": route.summary, "responses": responses } })
        }
    }
}

/// Describes an endpoint whose calls and responses are JSON or protobuf.
fn calls(summary: &str, call: &str, response: &str) -> Value {
    let content = |message: &str| {
        json!({
            "application/json": { "schema": json::schema_of(message) },
            "application/x-protobuf": { "schema": { "type": "string", "format": "binary" } },
        })
    };
    json!({
        "summary": summary,
        "requestBody": { "required": true, "content": content(call) },
        "responses": {
            "200": { "description": "The response; empty for calls that make a change", "content": content(response) },
            "202": { "description": "Accepted; the agent applies the operation later" },
            "default": { "$ref": "#/components/responses/Refusal" },
        },
    })
}
