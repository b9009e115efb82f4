//! Writes lines to whoever listens.
//!
//! Rows are sent at once. After a restart those behind the last snapshot are sent again; of those that were on their way when
//! a connection broke, the last are sent again and others may be lost: nobody says there what has arrived.

use std::io;
use std::time::Duration;

use tokio::io::AsyncWriteExt;

use crate::batch::{RecordBatch, SchemaRef};
use crate::connect::network::{Address, Background, Stream};
use crate::connect::outbox::{Outbox, Outgoing, outbox};
use crate::connect::{ConnectError, OptionError, Options, Sink};
use crate::format::{Encoder, Encoding, Records};

const RETRY_BACKOFF: Duration = Duration::from_millis(50);
const RETRY_BACKOFF_MAX: Duration = Duration::from_secs(2);

/// What a sink of sockets was asked for.
#[derive(Debug)]
pub(in crate::connect) struct SinkConfig {
    address: Address,
    encoding: Encoding,
}

impl SinkConfig {
    pub(in crate::connect) fn parse(schema: &SchemaRef, options: &mut Options) -> Result<SinkConfig, OptionError> {
        let address = options.required("address", "tcp://HOST:PORT or unix:///PATH")?;
        Ok(SinkConfig {
            address: Address::parse("address", &address)?,
            encoding: Encoding::parse_lines(schema, options)?,
        })
    }

    pub(in crate::connect) fn open(self) -> Result<SocketSink, ConnectError> {
        let (outbox, outgoing) = outbox();
        let mut encoder = self.encoding.encoder();
        let mut header = Records::default();
        if self.encoding.has_header() {
            encoder.header(&mut header);
        }
        let sender = Sender {
            address: self.address,
            header: header.bytes().to_vec(),
            stream: None,
        };
        Ok(SocketSink {
            encoder,
            outbox,
            _background: Background::start("socket", sender.run(outgoing))?,
        })
    }
}

/// The sink.
#[derive(Debug)]
pub(in crate::connect) struct SocketSink {
    encoder: Box<dyn Encoder>,
    outbox: Outbox<Records>,
    _background: Background,
}

struct Sender {
    address: Address,
    /// What every connection begins with.
    header: Vec<u8>,
    stream: Option<Box<dyn Stream>>,
}

impl Sender {
    async fn run(mut self, mut outgoing: Outgoing<Records>) {
        while let Some(records) = outgoing.next().await {
            let mut backoff = RETRY_BACKOFF;
            while let Err(error) = self.send(records.bytes()).await {
                self.stream = None;
                outgoing.trouble(format!("cannot send to {}", self.address), &error);
                tokio::time::sleep(backoff).await;
                backoff = (backoff * 2).min(RETRY_BACKOFF_MAX);
            }
            outgoing.delivered();
        }
    }

    async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        let stream = match &mut self.stream {
            Some(stream) => stream,
            None => {
                let mut stream = self.address.connect().await?;
                stream.write_all(&self.header).await?;
                self.stream.insert(stream)
            }
        };
        stream.write_all(bytes).await?;
        stream.flush().await
    }
}

impl Sink for SocketSink {
    fn write(&mut self, batch: &RecordBatch) -> Result<(), ConnectError> {
        self.outbox.give(|| {
            let mut records = Records::default();
            self.encoder.encode(batch, &mut records);
            records
        })
    }

    fn prepare(&mut self, _epoch: u64) -> Result<Option<Vec<u8>>, ConnectError> {
        self.outbox.settle().map(|()| None)
    }

    fn commit(&mut self, _handle: &[u8]) -> Result<(), ConnectError> {
        Ok(())
    }
}
