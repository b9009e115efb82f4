//! Connection options, TLS negotiation, identifiers and error classification, shared by the sink, the source and
//! lookups.

use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use proffer_identity::trust;
use rustix::net::sockopt;
use rustls::pki_types::ServerName;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_postgres::config::SslMode;
use tokio_postgres::error::DbError;
use tokio_postgres::{Client, NoTls};
use tokio_rustls::TlsConnector;

use super::ca_verifier::{CaVerifier, is_name_refused};
use crate::connect::network::Stream;
use crate::connect::secret::Secret;
use crate::connect::tls::Tls;
use crate::connect::{ConnectError, OptionError, Options};
use crate::options::{OptionSpec, table};
use crate::platform;

/// The timeout for connecting, including the TLS handshake, and again for authenticating.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
pub(super) const APPLICATION_NAME: &str = "proffer";
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// A connection is closed if its data or keepalive probes stay unacknowledged for this long.
const TCP_TIMEOUT_MS: u32 = 60_000;
/// PostgreSQL truncates longer identifiers, which could then name another object.
const IDENTIFIER_BYTES_MAX: usize = 63;
/// The `SSLRequest` message: its length and its code.
const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f];

/// A database and the credentials for it. `Display` names it in messages.
#[derive(Debug, Clone)]
pub(super) struct Database {
    /// A host name, an IP address, or the directory of a Unix socket.
    host: String,
    port: u16,
    pub(super) name: String,
    pub(super) user: String,
    password: Option<Secret>,
    tls: Option<Tls>,
    /// False if any certificate from `tls.ca` identifies the server.
    verifies_name: bool,
}

impl Database {
    /// Takes `host`, `port`, `database`, `user`, and the password and TLS options.
    pub(super) fn parse(options: &mut Options) -> Result<Database, OptionError> {
        let host = options.string(table::postgres::HOST)?;
        let is_socket = host.starts_with('/');
        if !is_socket && ServerName::try_from(host.as_str()).is_err() {
            return Err(table::postgres::HOST.invalid());
        }
        let database = Database {
            host,
            port: options.value(table::postgres::PORT)?,
            name: required_name(options, table::postgres::DATABASE)?,
            user: required_name(options, table::postgres::USER)?,
            password: Secret::parse(options, table::postgres::PASSWORD)?,
            tls: Tls::parse(options)?,
            verifies_name: options.string(table::postgres::TLS_VERIFY)? == "full",
        };
        // Anyone can get a certificate from a public CA.
        if !database.verifies_name && database.tls.as_ref().is_none_or(|tls| tls.ca.is_none()) {
            return Err(OptionError::new("tls.verify", "full, unless tls and tls.ca are set"));
        }
        if is_socket && database.tls.is_some() {
            return Err(OptionError::new("tls", "false, because host is a Unix socket"));
        }
        Ok(database)
    }

    /// Reads the password, if there is one.
    pub(super) fn password(&self) -> Result<Option<String>, ConnectError> {
        self.password.as_ref().map(Secret::read).transpose()
    }

    /// Connects and negotiates TLS. The next message on the stream must be the startup message.
    pub(super) async fn stream(&self) -> Result<Box<dyn Stream>, ConnectError> {
        let connected = tokio::time::timeout(CONNECT_TIMEOUT, self.negotiate()).await;
        connected.map_err(|_| self.unreachable(io::ErrorKind::TimedOut.into()))?
    }

    /// Connects and authenticates. The connection runs as a task of the current runtime until the client is dropped.
    pub(super) async fn client(&self) -> Result<Client, ConnectError> {
        let mut config = tokio_postgres::Config::new();
        config.dbname(&self.name).user(&self.user);
        // `stream` has negotiated TLS.
        config.application_name(APPLICATION_NAME).ssl_mode(SslMode::Disable);
        if let Some(password) = self.password()? {
            config.password(password);
        }
        let stream = self.stream().await?;
        let (client, connection) = tokio::time::timeout(CONNECT_TIMEOUT, config.connect_raw(stream, NoTls))
            .await
            .map_err(|_| self.unreachable(io::ErrorKind::TimedOut.into()))?
            .map_err(|error| classify(self.error_context(), error))?;
        // If the connection fails, so does each request of the client.
        tokio::spawn(connection);
        Ok(client)
    }

    async fn negotiate(&self) -> Result<Box<dyn Stream>, ConnectError> {
        let unreachable = |error| self.unreachable(error);
        if self.host.starts_with('/') {
            let path = format!("{}/.s.PGSQL.{}", self.host, self.port);
            return Ok(Box::new(platform::connect_unix(path).await.map_err(unreachable)?));
        }
        let mut stream = self.connect_tcp().await.map_err(unreachable)?;
        let Some(tls) = &self.tls else {
            return Ok(Box::new(stream));
        };
        let mut config = tls.client_config()?;
        if !self.verifies_name {
            let verifier = CaVerifier::read(tls)?;
            config.dangerous().set_certificate_verifier(Arc::new(verifier));
        }
        let connector = TlsConnector::from(Arc::new(config));
        stream.write_all(&SSL_REQUEST).await.map_err(unreachable)?;
        // Exactly one byte is read, so no plaintext can be injected before the handshake.
        match stream.read_u8().await.map_err(unreachable)? {
            b'S' => {}
            b'N' => {
                return Err(ConnectError::permanent(
                    self.error_context(),
                    "the server does not accept TLS",
                ));
            }
            _ => return Err(unreachable(io::Error::other("unexpected reply to the TLS request"))),
        }
        let name = ServerName::try_from(self.host.clone()).expect("the host was validated");
        match connector.connect(name, stream).await {
            Ok(stream) => Ok(Box::new(stream)),
            Err(error) => Err(match trust::refusal(&error, &self.host, "tls.ca") {
                Some(reason) if is_name_refused(&error) => {
                    let remedy = "if the server has a CA of its own, set tls.verify = 'ca'";
                    ConnectError::permanent(self.error_context(), format!("{reason}; {remedy}"))
                }
                Some(reason) => ConnectError::permanent(self.error_context(), reason),
                None => unreachable(error),
            }),
        }
    }

    async fn connect_tcp(&self) -> io::Result<TcpStream> {
        let stream = TcpStream::connect((self.host.as_str(), self.port)).await?;
        stream.set_nodelay(true)?;
        sockopt::set_socket_keepalive(&stream, true)?;
        sockopt::set_tcp_keepidle(&stream, KEEPALIVE_INTERVAL)?;
        sockopt::set_tcp_keepintvl(&stream, KEEPALIVE_INTERVAL)?;
        platform::limit_unacknowledged_time(&stream, TCP_TIMEOUT_MS)?;
        Ok(stream)
    }

    fn error_context(&self) -> String {
        format!("failed to connect to {self}")
    }

    fn unreachable(&self, error: io::Error) -> ConnectError {
        ConnectError::retriable(self.error_context(), error)
    }
}

impl fmt::Display for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PostgreSQL database {} at {}:{}", self.name, self.host, self.port)
    }
}

/// The name of a table. `Display` quotes it, for messages and for SQL, such as the argument of `to_regclass`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct TableName {
    /// `None` leaves the schema to the server's `search_path`.
    pub(super) schema: Option<String>,
    pub(super) name: String,
}

impl TableName {
    /// Takes the option `table`.
    pub(super) fn parse(options: &mut Options) -> Result<TableName, OptionError> {
        TableName::parse_text(&options.string(table::postgres::TABLE)?).ok_or_else(|| table::postgres::TABLE.invalid())
    }

    /// Parses `TABLE` or `SCHEMA.TABLE` as PostgreSQL does: names without double quotes are folded to lower case.
    pub(super) fn parse_text(text: &str) -> Option<TableName> {
        let (first, rest) = split_identifier(text)?;
        if rest.is_empty() {
            return Some(TableName {
                schema: None,
                name: first,
            });
        }
        let (name, rest) = split_identifier(rest.strip_prefix('.')?)?;
        let schema = Some(first);
        rest.is_empty().then_some(TableName { schema, name })
    }
}

impl fmt::Display for TableName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(schema) = &self.schema {
            write!(f, "{}.", quote(schema))?;
        }
        f.write_str(&quote(&self.name))
    }
}

/// Returns the identifier at the start of `text`, and the rest.
fn split_identifier(text: &str) -> Option<(String, &str)> {
    let Some(mut rest) = text.strip_prefix('"') else {
        let (name, rest) = text.split_at(text.find(['.', '"']).unwrap_or(text.len()));
        return is_identifier(name).then(|| (name.to_ascii_lowercase(), rest));
    };
    let mut name = String::new();
    loop {
        let (part, after) = rest.split_once('"')?;
        name.push_str(part);
        match after.strip_prefix('"') {
            Some(after) => rest = after,
            None => return is_identifier(&name).then_some((name, after)),
        }
        name.push('"');
    }
}

/// Returns true if PostgreSQL stores this name unchanged.
pub(super) fn is_identifier(name: &str) -> bool {
    (1..=IDENTIFIER_BYTES_MAX).contains(&name.len()) && !name.contains('\0')
}

fn required_name(options: &mut Options, option: &OptionSpec) -> Result<String, OptionError> {
    let name = options.optional::<String>(option)?.filter(|name| is_identifier(name));
    name.ok_or_else(|| option.invalid())
}

/// Quotes an identifier for SQL.
pub(super) fn quote(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// Classifies an error of the client. `operation` says what failed.
pub(super) fn classify(operation: impl Into<String>, error: tokio_postgres::Error) -> ConnectError {
    if let Some(error) = error.as_db_error() {
        return classify_code(operation, error.code().code(), describe(error));
    }
    let is_io = std::error::Error::source(&error).is_some_and(|cause| cause.is::<io::Error>());
    if is_io || error.is_closed() {
        ConnectError::retriable(operation, error)
    } else {
        ConnectError::permanent(operation, error)
    }
}

/// Classifies an error of the server by its SQLSTATE.
pub(super) fn classify_code(operation: impl Into<String>, code: &str, message: String) -> ConnectError {
    // Connection failures, deadlocks and serialization failures, lack of resources, shutdowns and cancellations, and
    // I/O errors. Then a standby before its promotion, an object in use, and a lock timeout.
    let is_retriable = ["08", "40", "53", "57", "58", "25006", "55006", "55P03"];
    if is_retriable.iter().any(|prefix| code.starts_with(prefix)) {
        ConnectError::retriable(operation, message)
    } else {
        ConnectError::permanent(operation, message)
    }
}

/// Formats an error of the server on one line.
pub(super) fn describe(error: &DbError) -> String {
    let text = match error.detail() {
        Some(detail) => format!("{} ({})", error.message(), detail.trim_end_matches('.')),
        None => error.message().to_owned(),
    };
    let printable = |character: char| if character.is_control() { ' ' } else { character };
    text.chars().take(1_000).map(printable).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn a_quoted_name_is_parsed_as_itself(schema in prop::option::of("[aB.\"é ]{1,6}"), name in "[aB.\"é ]{1,6}") {
            let table = TableName { schema, name };
            prop_assert_eq!(TableName::parse_text(&table.to_string()), Some(table));
        }

        #[test]
        fn any_text_is_a_valid_name_or_rejected(text in "[aB.\"é\\x00]{0,8}") {
            if let Some(TableName { schema, name }) = TableName::parse_text(&text) {
                prop_assert!(schema.iter().chain([&name]).all(|name| is_identifier(name)));
            }
        }
    }
}
