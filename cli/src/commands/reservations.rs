//! `proffer reserve` and `proffer unreserve`.

use proffer_proto::resources::{Key, Reservation, Resources};
use proffer_proto::v1::master::call::{ReserveResources, Type, UnreserveResources};
use proffer_proto::v1::master::{Call, response::get_agents::Agent};

use super::{ClusterArgs, OrFail, agents};
use crate::exit::Failure;

/// Arguments of `proffer reserve`.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct ReserveArgs {
    /// Agent: its id, a unique prefix of the id, or its host name.
    agent: String,
    /// Resources, such as `cpus:4;mem:1024;disk:2048`; mem and disk are in MiB.
    resources: String,
    /// Role that gets the resources; its child roles can use them too.
    #[arg(long)]
    role: String,
    /// Name of the reservation.
    #[arg(long)]
    id: Option<String>,
    /// Label of the reservation; can be repeated.
    #[arg(long, value_name = "KEY=VALUE")]
    label: Vec<String>,
}

/// Arguments of `proffer unreserve`.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct UnreserveArgs {
    /// Agent: its id, a unique prefix of the id, or its host name.
    agent: String,
    /// Resources, as for `proffer reserve`; by default all that match. Disk space of persistent volumes stays reserved.
    resources: Option<String>,
    /// Role of the reservation.
    #[arg(long)]
    role: String,
    /// Name of the reservation.
    #[arg(long)]
    id: Option<String>,
}

pub(crate) async fn reserve(cluster: &ClusterArgs, args: &ReserveArgs) -> Result<(), Failure> {
    let mut operator = cluster.operator();
    let agents = operator.get_agents().await.or_fail(cluster)?;
    let agent_id = agents::find(&agents, &args.agent)?;
    let label = |text: &String| match text.split_once('=') {
        Some((key, value)) => (key.to_owned(), Some(value.to_owned())),
        None => (text.clone(), None),
    };
    let mut labels: Vec<_> = args.label.iter().map(label).collect();
    labels.sort();
    let reservation = Reservation {
        role: args.role.clone(),
        dynamic: true,
        labels,
        id: args.id.clone(),
        ..Reservation::default()
    };
    let resources = parse(&args.resources)?.reserve(&reservation);
    let call = Call {
        r#type: Some(Type::ReserveResources.into()),
        reserve_resources: Some(ReserveResources {
            agent_id,
            resources: resources.to_wire(),
            source: Vec::new(),
        }),
        ..Call::default()
    };
    operator.submit(call).await.or_fail(cluster)?;
    Ok(())
}

pub(crate) async fn unreserve(cluster: &ClusterArgs, args: &UnreserveArgs) -> Result<(), Failure> {
    let mut operator = cluster.operator();
    let agents = operator.get_agents().await.or_fail(cluster)?;
    let agent_id = agents::find(&agents, &args.agent)?;
    let agent = agents::registered(&agents, &agent_id);
    let reserved = reserved(agent, &args.role, args.id.as_deref());
    let resources = match &args.resources {
        None => reserved,
        Some(text) => match_reservations(&reserved, &parse(text)?)?,
    };
    if resources.is_empty() {
        let text = format!("the agent has no such reservation for the role `{}`", args.role);
        return Err(Failure::not_found(text));
    }
    let call = Call {
        r#type: Some(Type::UnreserveResources.into()),
        unreserve_resources: Some(UnreserveResources {
            agent_id,
            resources: resources.to_wire(),
        }),
        ..Call::default()
    };
    operator.submit(call).await.or_fail(cluster)?;
    Ok(())
}

/// Returns the resources that are dynamically reserved for a role, excluding volumes.
pub(super) fn reserved(agent: Option<&Agent>, role: &str, id: Option<&str>) -> Resources {
    let total = agent.and_then(|agent| Resources::from_wire(&agent.total_resources).ok());
    total.unwrap_or_default().unallocate().filter(|entry| {
        let last = entry.key().reservations().last();
        let wanted = last.is_some_and(|last| last.dynamic && last.role == role);
        let has_id = id.is_none() || last.is_some_and(|last| last.id.as_deref() == id);
        wanted && has_id && entry.key().volume_id().is_none()
    })
}

/// Gives each resource in `wanted` the reservation of the resource with the same name in `reserved`. Fails unless
/// exactly one reservation matches.
fn match_reservations(reserved: &Resources, wanted: &Resources) -> Result<Resources, Failure> {
    let mut matched = Resources::new();
    for entry in wanted {
        let same_name = reserved.iter().filter(|candidate| candidate.name() == entry.name());
        let keys: Vec<&Key> = same_name.map(|candidate| candidate.key()).collect();
        let [key] = keys[..] else {
            let problem = if keys.is_empty() {
                "no reservation"
            } else {
                "more than one reservation"
            };
            let text = format!("`{}` has {problem} for this role; select one with --id", entry.name());
            return Err(Failure::not_found(text));
        };
        let unreserved = wanted.filter(|other| other.key() == entry.key());
        matched += key.reservations().iter().fold(unreserved, Resources::reserve);
    }
    Ok(matched)
}

pub(super) fn parse(text: &str) -> Result<Resources, Failure> {
    Resources::parse(text).map_err(Failure::usage)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreserved_resources_must_match_one_reservation() {
        let last = |id: &str| Reservation {
            role: "web".into(),
            dynamic: true,
            id: Some(id.into()),
            ..Reservation::default()
        };
        let of = |text: &str, id: &str| parse(text).expect("resources").reserve(&last(id));
        let both = of("cpus:4;mem:100", "a") + of("cpus:2", "b");
        let agent = Agent {
            total_resources: both.to_wire(),
            ..Agent::default()
        };
        assert_eq!(reserved(Some(&agent), "web", None), both);
        assert_eq!(reserved(Some(&agent), "web", Some("b")), of("cpus:2", "b"));
        assert!(reserved(Some(&agent), "db", None).is_empty());
        let wanted = parse("mem:10").expect("resources");
        assert_eq!(
            match_reservations(&both, &wanted).expect("one has memory"),
            of("mem:10", "a")
        );
        assert!(
            match_reservations(&both, &parse("cpus:1").expect("resources")).is_err(),
            "two have cpus"
        );
    }
}
