//! The wire format of the handshake between two workers of an attempt (one execution of a job).
//!
//! The connecting side identifies itself, and the accepting side responds, both in the clear. If the connection leaves
//! the host it is then encrypted. Each side proves that it knows the attempt's secret, after which the connection is
//! trusted.
//!
//! ```text
//! hello:    magic 8 · length of the rest u16 · attempt u64 · index u32 · peers u32 · channel u8 · same host u8 ·
//!           nonce 32 · job (utf-8)
//! response: verdict u8 · attempt u64 · encrypted u8 · nonce 32
//! TLS, if the response says so
//! proofs:   32 bytes from the connecting side, then 32 from the accepting side
//! ```
//!
//! A bare number after a field is its length in bytes. Integers are big-endian.

use std::fmt;

/// The last byte changes with each release whose dataflow, messages or functions differ.
const MAGIC: &[u8; 8] = b"prffrst\x05";
const NONCE_BYTES: usize = 32;
const FIXED_BYTES: usize = 8 + 4 + 4 + 1 + 1 + NONCE_BYTES;

/// The first byte of a hello, which distinguishes it from an HTTP request.
pub(super) const FIRST_BYTE: u8 = MAGIC[0];

/// The size limit of a job id.
pub(super) const JOB_BYTES_MAX: usize = 128;

/// The length of the magic and the length field.
pub(super) const HEAD_BYTES: usize = 10;

pub(super) const RESPONSE_BYTES: usize = 1 + 8 + 1 + NONCE_BYTES;

/// The purpose of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub(super) enum Channel {
    /// Dataflow traffic.
    Data = 0,
    /// Control messages to and from worker 0.
    Control = 1,
}

/// The identity of a worker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct WorkerId {
    pub(super) job: String,
    pub(super) attempt: u64,
    pub(super) index: u32,
    pub(super) peers: u32,
}

/// The message of the connecting side.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Hello {
    pub(super) worker_id: WorkerId,
    pub(super) channel: Channel,
    /// True if the connecting side sees both ends on the same host.
    pub(super) is_same_host: bool,
    /// Prevents the replay of a proof.
    pub(super) nonce: [u8; NONCE_BYTES],
}

/// The response of the accepting side.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct HelloResponse {
    pub(super) verdict: Verdict,
    pub(super) attempt: u64,
    /// True if TLS starts after this response. TLS is skipped only if both sides see the other on the same host.
    pub(super) encrypted: bool,
    pub(super) nonce: [u8; NONCE_BYTES],
}

/// The result of a handshake.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Verdict {
    Accepted = 0,
    JobMismatch = 1,
    AttemptMismatch = 2,
    WorkerCountMismatch = 3,
    /// The peer has a different secret. This is never sent: each side finds out when it verifies the other's proof.
    SecretMismatch = 4,
    /// The index is unexpected or already connected.
    UnexpectedIndex = 5,
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Verdict::Accepted => "accepted",
            Verdict::JobMismatch => "belongs to another job",
            Verdict::AttemptMismatch => "belongs to another attempt",
            Verdict::WorkerCountMismatch => "expects a different number of workers",
            Verdict::SecretMismatch => "has a different secret",
            Verdict::UnexpectedIndex => "does not expect a connection from this worker index",
        })
    }
}

impl Hello {
    pub(super) fn encode(&self) -> Vec<u8> {
        let WorkerId {
            job,
            attempt,
            index,
            peers,
        } = &self.worker_id;
        let length = (FIXED_BYTES + job.len()) as u16;
        let mut bytes = Vec::with_capacity(HEAD_BYTES + usize::from(length));
        bytes.extend_from_slice(MAGIC);
        bytes.extend_from_slice(&length.to_be_bytes());
        bytes.extend_from_slice(&attempt.to_be_bytes());
        bytes.extend_from_slice(&index.to_be_bytes());
        bytes.extend_from_slice(&peers.to_be_bytes());
        bytes.push(self.channel as u8);
        bytes.push(self.is_same_host.into());
        bytes.extend_from_slice(&self.nonce);
        bytes.extend_from_slice(job.as_bytes());
        bytes
    }

    /// Reads the length of the rest from the head. Returns `None` if this is not a worker's hello.
    pub(super) fn rest_bytes(head: &[u8; HEAD_BYTES]) -> Option<usize> {
        let length = usize::from(u16::from_be_bytes([head[8], head[9]]));
        (head.starts_with(MAGIC) && (FIXED_BYTES..=FIXED_BYTES + JOB_BYTES_MAX).contains(&length)).then_some(length)
    }

    pub(super) fn decode(rest: &[u8]) -> Option<Hello> {
        let (attempt, rest) = rest.split_first_chunk()?;
        let (index, rest) = rest.split_first_chunk()?;
        let (peers, rest) = rest.split_first_chunk()?;
        let (channel, rest) = rest.split_first()?;
        let channel = [Channel::Data, Channel::Control]
            .into_iter()
            .find(|known| *known as u8 == *channel)?;
        let (is_same_host, rest) = rest.split_first()?;
        let (nonce, job) = rest.split_first_chunk()?;
        Some(Hello {
            worker_id: WorkerId {
                job: std::str::from_utf8(job).ok()?.to_owned(),
                attempt: u64::from_be_bytes(*attempt),
                index: u32::from_be_bytes(*index),
                peers: u32::from_be_bytes(*peers),
            },
            channel,
            is_same_host: *is_same_host == 1,
            nonce: *nonce,
        })
    }
}

impl WorkerId {
    /// Validates the hello of a connecting worker.
    pub(super) fn validate(&self, hello: &Hello) -> Verdict {
        let other = &hello.worker_id;
        match () {
            () if self.job != other.job => Verdict::JobMismatch,
            () if self.attempt != other.attempt => Verdict::AttemptMismatch,
            () if self.peers != other.peers => Verdict::WorkerCountMismatch,
            () if hello.channel == Channel::Control && self.index != 0 => Verdict::UnexpectedIndex,
            // Lower indices accept, higher ones connect.
            () if other.index <= self.index || other.index >= self.peers => Verdict::UnexpectedIndex,
            () => Verdict::Accepted,
        }
    }
}

impl HelloResponse {
    pub(super) fn encode(&self) -> [u8; RESPONSE_BYTES] {
        let mut bytes = [self.verdict as u8; RESPONSE_BYTES];
        bytes[1..9].copy_from_slice(&self.attempt.to_be_bytes());
        bytes[9] = self.encrypted.into();
        bytes[10..].copy_from_slice(&self.nonce);
        bytes
    }

    pub(super) fn decode(bytes: &[u8; RESPONSE_BYTES]) -> Option<Self> {
        use Verdict::{Accepted, AttemptMismatch, JobMismatch, UnexpectedIndex, WorkerCountMismatch};
        let verdict = [
            Accepted,
            JobMismatch,
            AttemptMismatch,
            WorkerCountMismatch,
            UnexpectedIndex,
        ]
        .into_iter()
        .find(|verdict| *verdict as u8 == bytes[0])?;
        let (attempt, rest) = bytes[1..].split_first_chunk()?;
        let (encrypted, nonce) = rest.split_first()?;
        Some(Self {
            verdict,
            attempt: u64::from_be_bytes(*attempt),
            encrypted: *encrypted != 0,
            nonce: *nonce.first_chunk()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn worker_id() -> WorkerId {
        WorkerId {
            job: "requests".into(),
            attempt: 3,
            index: 1,
            peers: 4,
        }
    }

    fn hello(worker_id: WorkerId) -> Hello {
        Hello {
            worker_id,
            channel: Channel::Data,
            is_same_host: true,
            nonce: [7; NONCE_BYTES],
        }
    }

    #[test]
    fn handshake_messages_round_trip() {
        let bytes = hello(worker_id()).encode();
        let (head, rest) = bytes.split_first_chunk().unwrap();
        assert_eq!(Hello::rest_bytes(head), Some(rest.len()));
        assert_eq!(Hello::decode(rest), Some(hello(worker_id())));
        assert_eq!(Hello::rest_bytes(b"GET / HTTP"), None);
        assert_eq!(Hello::decode(&rest[..20]), None);
        let response = HelloResponse {
            verdict: Verdict::WorkerCountMismatch,
            attempt: 3,
            encrypted: true,
            nonce: [9; NONCE_BYTES],
        };
        assert_eq!(HelloResponse::decode(&response.encode()), Some(response));
        assert_eq!(HelloResponse::decode(&[9; RESPONSE_BYTES]), None);
    }

    #[test]
    fn only_the_same_job_attempt_and_size_is_let_in() {
        let (identity, peer) = (
            worker_id(),
            WorkerId {
                index: 2,
                ..worker_id()
            },
        );
        let judge = |identity: &WorkerId, worker_id| identity.validate(&hello(worker_id));
        assert_eq!(judge(&identity, peer.clone()), Verdict::Accepted);
        let other = WorkerId {
            job: "other".into(),
            ..peer.clone()
        };
        assert_eq!(judge(&identity, other), Verdict::JobMismatch);
        let other = WorkerId {
            attempt: 2,
            ..peer.clone()
        };
        assert_eq!(judge(&identity, other), Verdict::AttemptMismatch);
        let other = WorkerId {
            peers: 5,
            ..peer.clone()
        };
        assert_eq!(judge(&identity, other), Verdict::WorkerCountMismatch);
        for index in [1, 4] {
            let other = WorkerId { index, ..peer.clone() };
            assert_eq!(judge(&identity, other), Verdict::UnexpectedIndex);
        }
        let control = Hello {
            channel: Channel::Control,
            ..hello(peer)
        };
        assert_eq!(identity.validate(&control), Verdict::UnexpectedIndex);
        assert_eq!(WorkerId { index: 0, ..identity }.validate(&control), Verdict::Accepted);
    }
}
