//! A connection in replication mode, which `tokio-postgres` lacks. Its server process is called a walsender.

use std::io;
use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use postgres_protocol::authentication::md5_hash;
use postgres_protocol::authentication::sasl::{ChannelBinding, SCRAM_SHA_256, ScramSha256};
use postgres_protocol::message::backend::{ErrorResponseBody, Header, Message};
use postgres_protocol::message::frontend;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, ReadHalf, WriteHalf};
use tokio::time::timeout;
use tokio_postgres::fallible_iterator::FallibleIterator as _;

use super::config::Replication;
use super::history::Server;
use super::position::Lsn;
use crate::connect::ConnectError;
use crate::connect::network::Stream;
use crate::connect::postgres::connection::{APPLICATION_NAME, CONNECT_TIMEOUT, Database, classify_code, quote};
use crate::connect::postgres::encode::EPOCH_MS;
use crate::connect::postgres::text;

/// The server's `wal_sender_timeout`. A busy server sends a keepalive after half of it.
pub(super) const SENDER_TIMEOUT: Duration = Duration::from_secs(60);
const READ_BYTES: usize = 256 << 10;
/// The tag of `CopyBothResponse`, which `postgres-protocol` does not know.
const COPY_BOTH: u8 = b'W';
/// Makes the server check every second that its client is still connected. Only a SQL statement after the setting
/// starts the timer. It then also runs during a replication command that follows at once.
const CHECK_CLIENT: &str = "SET client_connection_check_interval = '1s'; SELECT";

pub(super) struct Walsender {
    pub(super) incoming: Incoming,
    pub(super) outgoing: Outgoing,
}

pub(super) struct Incoming {
    stream: ReadHalf<Box<dyn Stream>>,
    buffer: BytesMut,
    error_prefix: String,
}

pub(super) struct Outgoing {
    stream: WriteHalf<Box<dyn Stream>>,
    error_prefix: String,
}

/// A database snapshot that sees exactly the transactions that commit before `lsn`. It can be imported until the next
/// command on its connection.
pub(super) struct ExportedSnapshot {
    pub(super) lsn: Lsn,
    /// Has only hexadecimal digits and hyphens.
    pub(super) name: String,
}

impl Walsender {
    pub(super) async fn connect(database: &Database) -> Result<Walsender, ConnectError> {
        let error_prefix = format!("replication from {database} failed");
        let password = database.password()?;
        let (reader, writer) = tokio::io::split(database.stream().await?);
        let mut walsender = Walsender {
            incoming: Incoming {
                stream: reader,
                buffer: BytesMut::new(),
                error_prefix: error_prefix.clone(),
            },
            outgoing: Outgoing {
                stream: writer,
                error_prefix: error_prefix.clone(),
            },
        };
        let started = timeout(CONNECT_TIMEOUT, walsender.start_up(database, password)).await;
        started.map_err(|error| ConnectError::retriable(error_prefix, error))??;
        Ok(walsender)
    }

    async fn start_up(&mut self, database: &Database, password: Option<String>) -> Result<(), ConnectError> {
        let sender_timeout = SENDER_TIMEOUT.as_millis().to_string();
        let parameters = [
            ("user", database.user.as_str()),
            ("database", &database.name),
            ("replication", "database"),
            ("application_name", APPLICATION_NAME),
            ("client_encoding", "UTF8"),
            ("wal_sender_timeout", &sender_timeout),
            ("idle_in_transaction_session_timeout", "0"),
            ("lock_timeout", "0"),
        ];
        let parameters = parameters.into_iter().chain(text::SETTINGS);
        let Walsender { incoming, outgoing } = self;
        outgoing
            .send(|bytes| frontend::startup_message(parameters, bytes))
            .await?;
        let error_prefix = incoming.error_prefix.clone();
        let missing = || ConnectError::permanent(&error_prefix, "the server requires a password");
        let password = || password.as_deref().map(str::as_bytes).ok_or_else(missing);
        loop {
            let response = match incoming.message().await? {
                Message::AuthenticationCleartextPassword => password()?.to_vec(),
                Message::AuthenticationMd5Password(body) => {
                    md5_hash(database.user.as_bytes(), password()?, body.salt()).into_bytes()
                }
                Message::AuthenticationSasl(_) => {
                    scram(incoming, outgoing, password()?).await?;
                    continue;
                }
                Message::AuthenticationOk | Message::BackendKeyData(_) => continue,
                Message::ReadyForQuery(_) => return Ok(()),
                _ => return Err(incoming.unexpected()),
            };
            outgoing
                .send(|bytes| frontend::password_message(&response, bytes))
                .await?;
        }
    }

    /// Creates a slot. The server first waits for the transactions that have written something to finish.
    pub(super) async fn create_slot(
        &mut self,
        name: &str,
        is_temporary: bool,
    ) -> Result<ExportedSnapshot, ConnectError> {
        self.watch_for_disconnect().await?;
        let (name, temporary) = (quote(name), if is_temporary { "TEMPORARY" } else { "" });
        let command = format!("CREATE_REPLICATION_SLOT {name} {temporary} LOGICAL pgoutput EXPORT_SNAPSHOT");
        let row = self.command(&command).await?;
        let is_name = |name: &&String| name.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-');
        let (lsn, name) = (
            row.get(1).and_then(|lsn| Lsn::parse(lsn)),
            row.get(2).filter(is_name).cloned(),
        );
        let snapshot = lsn.zip(name).map(|(lsn, name)| ExportedSnapshot { lsn, name });
        snapshot.ok_or_else(|| self.incoming.unexpected())
    }

    /// Makes the server abort the next command if this connection closes. Otherwise each worker that is killed while it
    /// creates a slot would occupy the slot and a walsender, until the server's open transactions have finished.
    async fn watch_for_disconnect(&mut self) -> Result<(), ConnectError> {
        self.outgoing.send(|bytes| frontend::query(CHECK_CLIENT, bytes)).await?;
        let mut is_refused = false;
        loop {
            match self.incoming.message().await {
                Ok(Message::ReadyForQuery(_)) => return Ok(()),
                Ok(_) => {}
                // A server on Windows refuses the setting. If the connection is lost, the next read fails too.
                Err(_) if !is_refused => is_refused = true,
                Err(error) => return Err(error),
            }
        }
    }

    /// Lets standbys synchronize the slot. This requires PostgreSQL 17.
    pub(super) async fn enable_failover(&mut self, slot: &str) -> Result<(), ConnectError> {
        let command = format!("ALTER_REPLICATION_SLOT {} (FAILOVER true)", quote(slot));
        self.command(&command).await.map(drop)
    }

    pub(super) async fn identify_system(&mut self) -> Result<Server, ConnectError> {
        let row = self.command("IDENTIFY_SYSTEM").await?;
        let server = || {
            let (system, timeline) = (row.first()?.parse().ok()?, row.get(1)?.parse().ok()?);
            Some(Server { system, timeline })
        };
        server().ok_or_else(|| self.incoming.unexpected())
    }

    /// Returns the history file of a timeline after the first.
    pub(super) async fn timeline_history(&mut self, timeline: u32) -> Result<String, ConnectError> {
        let mut row = self.command(&format!("TIMELINE_HISTORY {timeline}")).await?;
        row.pop().ok_or_else(|| self.incoming.unexpected())
    }

    /// Runs a command, and returns the values of its row, if it has one. NULL is an empty text.
    async fn command(&mut self, command: &str) -> Result<Vec<String>, ConnectError> {
        self.outgoing.send(|bytes| frontend::query(command, bytes)).await?;
        let mut values = Vec::new();
        loop {
            match self.incoming.message().await? {
                Message::DataRow(row) => {
                    let text = |range: Option<_>| {
                        Ok(String::from_utf8_lossy(&row.buffer()[range.unwrap_or(0..0)]).into_owned())
                    };
                    values = row
                        .ranges()
                        .map(text)
                        .collect()
                        .map_err(|error| self.incoming.invalid(error))?;
                }
                Message::ReadyForQuery(_) => return Ok(values),
                _ => {}
            }
        }
    }

    /// Acquires the slot, and requests the transactions whose commit record begins at `lsn` or later.
    pub(super) async fn start_replication(&mut self, replication: &Replication, lsn: Lsn) -> Result<(), ConnectError> {
        let (slot, publication) = (
            quote(&replication.slot),
            quote(&replication.publication).replace('\'', "''"),
        );
        let command = format!(
            "START_REPLICATION SLOT {slot} LOGICAL {lsn} \
             (proto_version '1', publication_names '{publication}')"
        );
        self.outgoing.send(|bytes| frontend::query(&command, bytes)).await?;
        match self.incoming.next().await? {
            Reply::CopyBoth => Ok(()),
            Reply::Other(_) => Err(self.incoming.unexpected()),
        }
    }

    /// Disconnects, and waits until the server has released the connection's slot.
    pub(super) async fn close(mut self) {
        let terminate = |bytes: &mut BytesMut| {
            frontend::terminate(bytes);
            Ok(())
        };
        let closed = async {
            if self.outgoing.send(terminate).await.is_ok() {
                let _ = tokio::io::copy(&mut self.incoming.stream, &mut tokio::io::sink()).await;
            }
        };
        // A slot that is still in use only causes a retry.
        let _ = timeout(CONNECT_TIMEOUT, closed).await;
    }
}

async fn scram(incoming: &mut Incoming, outgoing: &mut Outgoing, password: &[u8]) -> Result<(), ConnectError> {
    let mut scram = ScramSha256::new(password, ChannelBinding::unsupported());
    let first = |bytes: &mut BytesMut| frontend::sasl_initial_response(SCRAM_SHA_256, scram.message(), bytes);
    outgoing.send(first).await?;
    let Message::AuthenticationSaslContinue(challenge) = incoming.message().await? else {
        return Err(incoming.unexpected());
    };
    scram
        .update(challenge.data())
        .map_err(|error| incoming.invalid(error))?;
    outgoing
        .send(|bytes| frontend::sasl_response(scram.message(), bytes))
        .await?;
    let Message::AuthenticationSaslFinal(proof) = incoming.message().await? else {
        return Err(incoming.unexpected());
    };
    scram.finish(proof.data()).map_err(|error| incoming.invalid(error))
}

enum Reply {
    CopyBoth,
    Other(Message),
}

impl Incoming {
    /// The next message of the replication stream. Cancelling this loses nothing.
    pub(super) async fn copy_data(&mut self) -> Result<Bytes, ConnectError> {
        match self.message().await? {
            Message::CopyData(body) => Ok(body.into_bytes()),
            Message::CopyDone | Message::CommandComplete(_) => Err(ConnectError::retriable(
                &self.error_prefix,
                "the server is shutting down",
            )),
            _ => Err(self.unexpected()),
        }
    }

    async fn message(&mut self) -> Result<Message, ConnectError> {
        match self.next().await? {
            Reply::Other(message) => Ok(message),
            Reply::CopyBoth => Err(self.unexpected()),
        }
    }

    /// Skips notices, and returns an error of the server as an error.
    async fn next(&mut self) -> Result<Reply, ConnectError> {
        loop {
            match self.parse().map_err(|error| self.invalid(error))? {
                Some(Reply::Other(Message::ErrorResponse(body))) => return Err(self.server_error(&body)),
                Some(Reply::Other(Message::NoticeResponse(_) | Message::ParameterStatus(_))) => {}
                Some(reply) => return Ok(reply),
                None => self.fill().await?,
            }
        }
    }

    fn parse(&mut self) -> io::Result<Option<Reply>> {
        let Some(header) = Header::parse(&self.buffer)? else {
            return Ok(None);
        };
        let length = header.len() as usize + 1;
        if self.buffer.len() < length {
            Ok(None)
        } else if header.tag() == COPY_BOTH {
            self.buffer.advance(length);
            Ok(Some(Reply::CopyBoth))
        } else {
            Ok(Message::parse(&mut self.buffer)?.map(Reply::Other))
        }
    }

    async fn fill(&mut self) -> Result<(), ConnectError> {
        self.buffer.reserve(READ_BYTES);
        match self.stream.read_buf(&mut self.buffer).await {
            Ok(1..) => Ok(()),
            Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => {
                Err(ConnectError::retriable(&self.error_prefix, error))
            }
            _ => Err(ConnectError::retriable(
                &self.error_prefix,
                "the server closed the connection",
            )),
        }
    }

    fn server_error(&self, body: &ErrorResponseBody) -> ConnectError {
        let field = |tag| {
            let found = body.fields().find(|field| Ok(field.type_() == tag)).ok().flatten();
            found.map(|field| String::from_utf8_lossy(field.value_bytes()).replace(char::is_control, " "))
        };
        let parts: Vec<String> = [b'M', b'D', b'H'].into_iter().filter_map(field).collect();
        classify_code(&self.error_prefix, &field(b'C').unwrap_or_default(), parts.join(": "))
    }

    pub(super) fn unexpected(&self) -> ConnectError {
        ConnectError::permanent(&self.error_prefix, "the server sent an unexpected message")
    }

    pub(super) fn timed_out(&self) -> ConnectError {
        ConnectError::retriable(&self.error_prefix, "timed out waiting for the server")
    }

    fn invalid(&self, error: io::Error) -> ConnectError {
        ConnectError::permanent(&self.error_prefix, error)
    }
}

impl Outgoing {
    /// Sends a standby status update. The slot advances to `confirmed`, unless that is [`Lsn::NONE`].
    pub(super) async fn status(
        &mut self,
        received: Lsn,
        confirmed: Lsn,
        wants_reply: bool,
    ) -> Result<(), ConnectError> {
        let mut update = BytesMut::from(&b"r"[..]);
        for lsn in [received, confirmed, confirmed] {
            update.put_u64(lsn.0);
        }
        update.put_i64(jiff::Timestamp::now().as_microsecond() - EPOCH_MS * 1_000);
        update.put_u8(wants_reply.into());
        self.send(|bytes| frontend::CopyData::new(update).map(|data| data.write(bytes)))
            .await
    }

    async fn send(&mut self, write: impl FnOnce(&mut BytesMut) -> io::Result<()>) -> Result<(), ConnectError> {
        let mut bytes = BytesMut::new();
        write(&mut bytes).map_err(|error| ConnectError::permanent(&self.error_prefix, error))?;
        let failed = |error: io::Error| ConnectError::retriable(&self.error_prefix, error);
        self.stream.write_all(&bytes).await.map_err(failed)?;
        self.stream.flush().await.map_err(failed)
    }
}
