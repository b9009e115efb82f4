//! The socket sink, which connects to a listener and writes lines.
//!
//! Rows are sent immediately, without acknowledgements. After a restart, the rows since the last snapshot are sent
//! again. When a connection breaks, the current batch is sent again, and earlier rows in flight may be lost.

use std::io;
use std::time::Duration;

use proffer_units::backoff::Backoff;
use tokio::io::AsyncWriteExt;

use crate::batch::{RecordBatch, SchemaRef};
use crate::connect::network::{Address, Background, Stream};
use crate::connect::outbox::{Outbox, OutboxReceiver, outbox};
use crate::connect::{ConnectError, OptionError, Options, Sink, SinkContext, SinkFactory, probe};
use crate::format::{Encoder, Encoding, Records};
use crate::options::table;

const RETRY_BACKOFF: Duration = Duration::from_millis(50);
const RETRY_BACKOFF_MAX: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(in crate::connect) struct SinkConfig {
    address: Address,
    encoding: Encoding,
}

impl SinkConfig {
    pub(in crate::connect) fn parse(schema: &SchemaRef, options: &mut Options) -> Result<SinkConfig, OptionError> {
        Ok(SinkConfig {
            address: Address::from_options(options, table::socket_sink::ADDRESS)?,
            encoding: Encoding::parse_lines(schema, options)?,
        })
    }
}

impl SinkFactory for SinkConfig {
    fn open(self: Box<Self>, _: &SinkContext) -> Result<Box<dyn Sink>, ConnectError> {
        let (outbox, outgoing) = outbox();
        let sender = Sender {
            address: self.address,
            header: self.encoding.header_line(),
            stream: None,
        };
        Ok(Box::new(SocketSink {
            encoder: self.encoding.encoder(),
            outbox,
            _background: Background::start("socket", sender.run(outgoing))?,
        }))
    }

    fn probe(self: Box<Self>) -> Result<(), ConnectError> {
        probe::connect(&self.address)
    }
}

/// Encodes batches, and queues them for the background thread.
#[derive(Debug)]
struct SocketSink {
    encoder: Box<dyn Encoder>,
    outbox: Outbox<Records>,
    _background: Background,
}

struct Sender {
    address: Address,
    /// The header line, sent at the start of every connection.
    header: Vec<u8>,
    stream: Option<Box<dyn Stream>>,
}

impl Sender {
    async fn run(mut self, mut outgoing: OutboxReceiver<Records>) {
        while let Some(records) = outgoing.next().await {
            let mut backoff = Backoff::doubling(RETRY_BACKOFF, RETRY_BACKOFF_MAX);
            while let Err(error) = self.send(records.bytes()).await {
                self.stream = None;
                outgoing.record_error(format!("failed to send to {}", self.address), &error);
                tokio::time::sleep(backoff.next_delay()).await;
            }
            outgoing.mark_delivered();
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
        self.outbox.push(|| {
            let mut records = Records::default();
            self.encoder.encode(batch, &mut records);
            records
        })
    }

    fn prepare(&mut self, _epoch: u64) -> Result<Option<Vec<u8>>, ConnectError> {
        self.outbox.check_delivered().map(|()| None)
    }

    fn commit(&mut self, _handle: &[u8]) -> Result<(), ConnectError> {
        Ok(())
    }
}
