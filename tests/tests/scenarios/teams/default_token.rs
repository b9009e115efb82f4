//! The harness gives tests an ordinary token, on every path by which they call a cluster.

use anyhow::ensure;
use proffer_proto::access::Right;
use proffer_proto::access::{Call, ShowAccess, call};
use proffer_proto::api::access_client::AccessClient as GrpcClient;
use proffer_sdk::operator::AccessClient;
use proffer_tests::{Caller, Cluster, credential};
use tonic::Code;

use crate::{administer, proffer};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_default_caller_is_no_administrator() -> anyhow::Result<()> {
    let mut cluster = Cluster::builder("default-token").agents(0).start().await?;
    let masters = cluster.addresses();
    let raw = Caller::new("raw", &masters, credential::token(&masters).as_deref())?;
    for masters in [cluster.masters(), raw.masters()] {
        let me = AccessClient::new(masters).whoami().await?;
        ensure!(me.closed && me.name() == credential::PRINCIPAL, "{me:?}");
        let has = |right| me.grants.has(right);
        ensure!(
            ![Right::Admin, Right::Operate, Right::Manage].into_iter().any(has),
            "{me:?}"
        );
        ensure!(!me.grants.may(Right::List, "another-role"), "{me:?}");
    }

    let show = Call {
        body: Some(call::Body::Show(ShowAccess::default())),
    };
    let refused = GrpcClient::new(credential::connect(&masters).await?).submit(show).await;
    ensure!(refused.is_err_and(|status| status.code() == Code::PermissionDenied));

    let refused = proffer(&masters, &["access", "ls"]).await?;
    ensure!(refused.status.code() == Some(5), "{refused:?}");
    let (principals, _) = administer(&masters, &["access", "ls"]).await?;
    ensure!(principals.contains(credential::PRINCIPAL), "{principals}");
    cluster.stop().await
}
