//! A limit on the version of `AddPartitionsToTxn`, which the transaction protocol of Kafka 3 needs.
//!
//! Brokers send versions from 4 on to each other, and an authorizer allows them only with CLUSTER_ACTION. The client
//! library takes the newest version that a broker offers, and has no setting for it. So the [tunnel](super::tunnel)
//! lowers the offer in the broker's `ApiVersions` response.

use std::io;

use krafka::__private::protocol::ApiKey;
use krafka::__private::{kafka_metadata, kafka_pool};
use krafka::Kafka;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

const API_VERSIONS: u8 = 18;
const ADD_PARTITIONS_TO_TXN: u8 = 24;
const CLIENT_VERSION_MAX: u8 = 3;
const HANDSHAKE_BYTES_MAX: u32 = 1 << 20;

/// Returns true if the library's transactional producer would send a version that is reserved for brokers.
pub(super) async fn need_limit(kafka: &Kafka) -> bool {
    for broker in kafka_metadata(kafka).brokers() {
        let connected = kafka_pool(kafka).get_connection_by_id(broker.id(), broker.address());
        let Ok(connection) = connected.await else { continue };
        if connection.broker_features().finalized_level("transaction.version") >= Some(2) {
            return false;
        }
        let offered = connection.get_api_version(ApiKey::AddPartitionsToTxn);
        if offered.is_some_and(|versions| versions.max_version > i16::from(CLIENT_VERSION_MAX)) {
            return true;
        }
    }
    false
}

/// Relays the start of a connection. The library sends one request at a time: those of SASL, and then `ApiVersions`
/// until one succeeds.
pub(super) async fn relay_handshake(
    client: &mut (impl AsyncRead + AsyncWrite + Unpin),
    broker: &mut (impl AsyncRead + AsyncWrite + Unpin),
) -> io::Result<()> {
    loop {
        let request = read_frame(client).await?;
        write_frame(broker, &request).await?;
        let mut response = read_frame(broker).await?;
        // A request begins with its key and version. This response begins with a correlation id and an error code.
        if let [0, API_VERSIONS, 0, version, ..] = request[..]
            && let [_, _, _, _, 0, 0, offers @ ..] = &mut response[..]
        {
            limit_offers(offers, version);
            return write_frame(client, &response).await;
        }
        write_frame(client, &response).await?;
    }
}

/// Each element of the array `offers` has an API key, its oldest version and its newest one.
fn limit_offers(offers: &mut [u8], response_version: u8) {
    // From version 3 on, the array's length is a varint, and each element ends with an empty list of tagged fields.
    let (length_bytes, element_bytes) = match response_version {
        0..3 => (4, 6),
        3.. => (1 + offers.iter().take_while(|byte| **byte >= 0x80).count(), 7),
    };
    let elements = offers.get_mut(length_bytes..).unwrap_or_default();
    for element in elements.chunks_exact_mut(element_bytes) {
        if let [0, ADD_PARTITIONS_TO_TXN, 0, _, 0, newest, ..] = element {
            *newest = CLIENT_VERSION_MAX.min(*newest);
            return;
        }
    }
}

async fn read_frame(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let length = stream.read_u32().await?;
    if length > HANDSHAKE_BYTES_MAX {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut frame = vec![0; length as usize];
    stream.read_exact(&mut frame).await?;
    Ok(frame)
}

async fn write_frame(stream: &mut (impl AsyncWrite + Unpin), frame: &[u8]) -> io::Result<()> {
    let length = (frame.len() as u32).to_be_bytes();
    stream.write_all(&[&length[..], frame].concat()).await?;
    stream.flush().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_reserved_version_is_lowered() {
        let offers = |response_version: u8, newest: u8| match response_version {
            0 => vec![0, 0, 0, 2, 0, 1, 0, 0, 0, 24, 0, 24, 0, 0, 0, newest],
            _ => vec![3, 0, 1, 0, 0, 0, 24, 0, 0, 24, 0, 0, 0, newest, 0],
        };
        for (response_version, offered, expected) in [(0, 5, 3), (3, 4, 3), (4, 2, 2)] {
            let mut bytes = offers(response_version, offered);
            limit_offers(&mut bytes, response_version);
            assert_eq!(bytes, offers(response_version, expected));
        }
    }
}
