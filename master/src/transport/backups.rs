//! The gRPC `Backups` service.
//!
//! The driver, which runs the master's state machine, hands out a snapshot of the registry. The service encodes it as a
//! backup file on a blocking thread, and streams the file in chunks.

use bytes::Bytes;
use proffer_proto::api::backups_server::Backups;
use proffer_proto::masters::{BackupPiece, TakeBackup};
use tokio_stream::Iter;
use tonic::{Request, Response, Status};

use super::{masters, status};
use crate::backup;
use crate::driver::{self, Handle};
use crate::peers::LocalMember;

/// The size of one chunk of a backup.
const CHUNK_BYTES: usize = 1 << 20;

#[derive(Debug)]
pub(super) struct Service {
    pub(super) handle: Handle,
    pub(super) me: LocalMember,
}

/// An iterator over the chunks of a backup file.
#[derive(Debug)]
pub(super) struct Chunks(Bytes);

impl Iterator for Chunks {
    type Item = Result<BackupPiece, Status>;

    fn next(&mut self) -> Option<Self::Item> {
        let length = self.0.len().min(CHUNK_BYTES);
        let data = self.0.split_to(length);
        (!data.is_empty()).then_some(Ok(BackupPiece { data: data.into() }))
    }
}

#[tonic::async_trait]
impl Backups for Service {
    type TakeStream = Iter<Chunks>;

    async fn take(&self, _: Request<TakeBackup>) -> Result<Response<Self::TakeStream>, Status> {
        let response = status::send(&self.handle, |reply| driver::Request::Backup { reply }).await?;
        let registry = response.map_err(|error| masters::to_status(&self.handle, error))?;
        let me = self.me.clone();
        let encoding =
            tokio::task::spawn_blocking(move || backup::encode(&me.cluster_id, &me.cluster, &me.version, &registry));
        let file = encoding.await.map_err(|_| status::stopping())?;
        Ok(Response::new(tokio_stream::iter(Chunks(file.into()))))
    }
}
