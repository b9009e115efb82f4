//! A network of Debian's CNI plugins.

use std::path::Path;

use proffer_proto::v1::TaskState;
use proffer_tests::require_isolation;

use super::{SERVER, TwoHosts, addresses, get, mapped, on_hosts, server};
use crate::services::Services;
use crate::until;

#[test]
#[ignore = "run by .ci/run agent"]
fn a_task_joins_a_network_of_plugins() -> anyhow::Result<()> {
    require_isolation!();
    if !Path::new("/usr/lib/cni/bridge").exists() {
        proffer_skip::skip!("no CNI plugins here (Debian: containernetworking-plugins, iptables)");
        return Ok(());
    }
    on_hosts("plugins", async |scene: TwoHosts| {
        let data = scene.directory.join("data");
        let files = scene.directory.join("net.d");
        std::fs::create_dir_all(&files)?;
        let network = serde_json::json!({"cniVersion": "1.0.0", "name": "office", "plugins": [
            {"type": "bridge", "bridge": "cni0", "isGateway": true, "ipMasq": true, "ipam": {"type": "host-local", "dataDir": data,
                "ranges": [[{"subnet": "10.88.0.0/16"}]], "routes": [{"dst": "0.0.0.0/0"}]}},
            {"type": "portmap", "capabilities": {"portMappings": true}}]});
        std::fs::write(files.join("office.conflist"), network.to_string())?;
        std::fs::write("/proc/sys/net/ipv4/ip_forward", "1")?;
        let mut cluster = scene.cluster("networks-plugins").start().await?;
        let mut framework = cluster.framework("plugins").await?;
        let offer = framework.next_offer_of(0.1, 64.0).await?;
        let (web, port) = mapped(&offer, server("office", 80), "office", 80)?;
        framework.launch_infos(&offer, vec![web.clone()]).await?;
        let status = framework.wait_for(&web, TaskState::TaskRunning).await?;
        assert!(addresses(&status)[0].starts_with("10.88."), "{status:?}");
        let outside = format!("{}:{port}", scene.host());
        until("the server", async || {
            Ok(scene.asked_from_outside(&outside).as_deref() == Some("office"))
        })
        .await?;
        framework.kill(&web, None).await?;
        framework.wait_for(&web, TaskState::TaskKilled).await?;
        until("the address to be given back", async || {
            let given = std::fs::read_dir(data.join("office"))?;
            let mut names = given.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
            Ok(!names.any(|name| name.starts_with("10.88.")))
        })
        .await?;

        // It holds an offer.
        drop(framework);
        // A service without port mappings is discovered at its container address.
        let services = Services::start(&mut cluster).await?;
        let web = serde_json::json!({"id": "web", "network": "office", "ports": [{"name": "http"}], "env": {"NAME": "routed"},
            "command": format!("{SERVER} $PORT0"), "readiness": {"http": {"port": "http", "path": "/"}, "interval_seconds": 0.1}});
        services.put("web", &web).await?;
        services.running(1).await?;
        let known = services.ask("GET", "/v1/discovery?service=web", "", 200).await?;
        let instance = &known["services"]["web"]["instances"][0];
        let address = instance["address"].as_str().unwrap_or_default();
        assert!(address.starts_with("10.88."), "{known}");
        assert_eq!(get(&format!("{address}:{}", instance["ports"]["http"]), "/")?, "routed");
        services.stop().await?;
        cluster.stop().await
    })
}
