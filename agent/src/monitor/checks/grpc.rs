//! The gRPC probe, by the health checking protocol (`grpc.health.v1`).

use std::io;
use std::net::IpAddr;

use hyper_util::rt::TokioIo;
use tonic::Code;
use tonic::client::Grpc;
use tonic::transport::Endpoint;
use tonic_prost::ProstCodec;

use super::{Host, Output, Result, connect};
use crate::core::checks::ProbeOutcome;

/// `grpc.health.v1.HealthCheckRequest`.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct HealthCheckRequest {
    #[prost(string, tag = "1")]
    pub(super) service: String,
}

/// `grpc.health.v1.HealthCheckResponse`.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct HealthCheckResponse {
    #[prost(int32, tag = "1")]
    pub(super) status: i32,
}

const SERVING: i32 = 1;

pub(super) async fn probe(address: (IpAddr, u16), service: &str, host: Host<'_>, output: &Output) -> Result {
    let (stream, address) = connect(address, host).await?;
    let mut stream = Some(TokioIo::new(stream));
    let endpoint = Endpoint::from_shared(format!("http://{address}")).map_err(|error| error.to_string())?;
    // Allow only this connection; the channel would otherwise reconnect by itself.
    let dial = move |_| {
        let stream = stream
            .take()
            .ok_or_else(|| io::Error::from(io::ErrorKind::ConnectionReset));
        std::future::ready(stream)
    };
    let channel = proffer_http::channel::open_by(endpoint, dial).await;
    let channel = channel.map_err(|error| format!("{address}: {}", cause(&error)))?;
    let mut client = Grpc::new(channel);
    client.ready().await.map_err(|error| format!("{address}: {error}"))?;
    let path = http::uri::PathAndQuery::from_static("/grpc.health.v1.Health/Check");
    let request = tonic::Request::new(HealthCheckRequest {
        service: service.to_owned(),
    });
    let codec: ProstCodec<HealthCheckRequest, HealthCheckResponse> = ProstCodec::default();
    match client.unary(request, path, codec).await {
        Ok(response) => {
            let status = response.into_inner().status;
            let is_serving = status == SERVING;
            let message = if is_serving {
                "SERVING".into()
            } else {
                format!("not SERVING: status {status}")
            };
            Ok((ProbeOutcome::Serving(is_serving), message))
        }
        // The protocol's response for an unknown service.
        Err(status) if status.code() == Code::NotFound => Ok((
            ProbeOutcome::Serving(false),
            format!("service {service:?} is not known"),
        )),
        Err(status) => {
            output.push(status.message().as_bytes());
            Err(format!("{address}: {}", status.code()))
        }
    }
}

fn cause(error: &dyn std::error::Error) -> String {
    error.source().map_or_else(|| error.to_string(), cause)
}
