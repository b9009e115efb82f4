//! The verified copy of a persistent volume to another one. The data passes through this process.

use super::client::{VolumeClient, VolumeRef};
use crate::commands::{ClusterArgs, OrFail as _};
use crate::exit::Failure;

#[derive(Debug)]
pub(crate) struct Copied {
    /// The size of the archive.
    pub(crate) bytes: u64,
    /// The digest of both volumes.
    pub(crate) digest: String,
}

/// Replaces the contents of `to`, and then compares the digests of both volumes. No task may use either. The source is
/// never changed, so a failed copy can be repeated.
pub(crate) async fn copy(cluster: &ClusterArgs, from: &VolumeRef, to: &VolumeRef) -> Result<Copied, Failure> {
    if from == to {
        return Err(Failure::usage(format!("cannot copy volume {} to itself", from.id)));
    }
    let agents = cluster.operator().get_agents().await.or_fail(cluster)?;
    let source = VolumeClient::new(cluster, &agents, from, None)?;
    let target = VolumeClient::new(cluster, &agents, to, None)?;
    let transfer = async {
        let mut export = source.export().await?;
        target.import(true, async || export.next().await).await?;
        let bytes = export.progress.bytes();
        drop(export);
        eprintln!("verifying the copy of volume {}", from.id);
        let (digest, copied) = tokio::try_join!(source.digest(), target.digest())?;
        match digest == copied {
            true => Ok(Copied { bytes, digest }),
            false => Err(Failure::failed(format!(
                "the copy of volume {} differs from the original ({copied}, not {digest}); the original is kept",
                from.id
            ))),
        }
    };
    source.while_reachable(target.while_reachable(transfer)).await
}
