//! Tests of master groups: formation, joining, and lost, wiped or replaced members.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Instant;

use proffer_master::config::Bootstrap;
use proffer_master::work_directory::{BootstrapMethod, Membership, WorkDirectory};
use proffer_master::{Config, Server};
use proffer_proto::api::masters_client::MastersClient;
use proffer_proto::api::scheduler_client::SchedulerClient;
use proffer_proto::internal::api::agent_link_client::AgentLinkClient;
use proffer_proto::internal::link::AgentMessage;
use proffer_proto::internal::registry::Member;
use proffer_proto::masters::master::Role;
use proffer_proto::masters::{AddMaster, ListMasters, Master, MastersList, TransferLeadership};
use proffer_skip::wait::Wait;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};
use tonic::Code;

use crate::common::{Line, PATIENCE, basic, config, connect_to, framework, subscribe, subscribed};

const WAIT: Wait = Wait::up_to(PATIENCE).every_ms(10);

/// The address and directory of one master, which may be running or stopped.
pub(crate) struct Place {
    pub(crate) directory: TempDir,
    pub(crate) address: SocketAddr,
    pub(crate) server: Option<Server>,
    /// Bound but not listening, so that no other process takes the port while the master is down.
    port: TcpSocket,
}

impl Place {
    pub(crate) fn new() -> anyhow::Result<Self> {
        let (port, address) = reserved()?;
        Ok(Self {
            directory: tempfile::tempdir()?,
            address,
            server: None,
            port,
        })
    }

    pub(crate) fn work_dir(&self) -> PathBuf {
        self.directory.path().join("work")
    }

    pub(crate) async fn start(&mut self, bootstrap: Bootstrap) -> anyhow::Result<()> {
        let config = Config {
            listen: self.address,
            bootstrap,
            ..config(&self.work_dir())?
        };
        self.server = Some(Server::start(config).await?);
        Ok(())
    }

    pub(crate) async fn stop(&mut self) -> anyhow::Result<()> {
        match self.server.take() {
            Some(server) => server.stop().await,
            None => Ok(()),
        }
    }

    /// Switches to another port.
    fn move_away(&mut self) -> anyhow::Result<()> {
        (self.port, self.address) = reserved()?;
        Ok(())
    }

    pub(crate) fn wipe(&self) -> anyhow::Result<()> {
        Ok(std::fs::remove_dir_all(self.work_dir())?)
    }

    pub(crate) async fn channel(&self) -> anyhow::Result<Line> {
        connect_to(&self.address.to_string()).await
    }

    pub(crate) async fn masters(&self) -> anyhow::Result<MastersClient<Line>> {
        Ok(MastersClient::new(self.channel().await?))
    }

    /// Returns this master's view of the group.
    pub(crate) async fn list(&self) -> anyhow::Result<MastersList> {
        Ok(self.masters().await?.list(ListMasters {}).await?.into_inner())
    }

    /// Waits until this master's view of the group satisfies `is`.
    pub(crate) async fn wait_for(&self, what: &str, is: impl Fn(&MastersList) -> bool) -> anyhow::Result<MastersList> {
        let poll = async || match self.list().await {
            Ok(list) if is(&list) => Ok(Ok(list)),
            list => Ok(Err(format!("{list:?}"))),
        };
        WAIT.until(what, poll).await
    }

    /// Waits until this master is the leader and has applied all earlier commits.
    pub(crate) async fn leads(&self) -> anyhow::Result<()> {
        let poll = async || {
            let (_, _, health) = self.get("/health").await?;
            Ok((health["leading"] == true)
                .then_some(())
                .ok_or_else(|| health.to_string()))
        };
        WAIT.until("leadership", poll).await
    }

    /// Transfers leadership to `other`, and waits until it leads. Retries, because a transfer can time out on a busy
    /// machine.
    async fn transfer_to(&self, other: &Place) -> anyhow::Result<()> {
        let deadline = Instant::now() + PATIENCE;
        loop {
            // An attempt that timed out may still have succeeded.
            let (_, _, health) = other.get("/health").await?;
            if health["leading"] == true {
                return Ok(());
            }
            let to = Some(other.address.to_string());
            match self.masters().await?.transfer(TransferLeadership { to }).await {
                Ok(_) => return other.leads().await,
                Err(refused) => anyhow::ensure!(Instant::now() < deadline, "{refused:?}"),
            }
        }
    }

    /// Sends an HTTP GET, and returns the status, headers and body.
    async fn get(&self, path: &str) -> anyhow::Result<(u16, String, serde_json::Value)> {
        let mut stream = TcpStream::connect(self.address).await?;
        let authorization = basic();
        let request = format!(
            "GET {path} HTTP/1.1\r\nhost: master\r\nauthorization: {authorization}\r\nconnection: close\r\n\r\n"
        );
        stream.write_all(request.as_bytes()).await?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await?;
        let (head, body) = response.split_once("\r\n\r\n").unwrap_or_default();
        let status = head.split(' ').nth(1).unwrap_or_default().parse()?;
        Ok((status, head.to_owned(), serde_json::from_str(body)?))
    }

    /// Waits until the master reports a waiting reason that contains `text`.
    async fn waits_for(&self, text: &str) -> anyhow::Result<()> {
        let poll = async || {
            let (status, _, health) = self.get("/health").await?;
            let waits = status == 503 && health["waits_for"].to_string().contains(text);
            Ok(waits.then_some(()).ok_or_else(|| format!("{status} {health}")))
        };
        WAIT.until(text, poll).await
    }
}

/// Reserves an ephemeral port.
fn reserved() -> anyhow::Result<(TcpSocket, SocketAddr)> {
    let port = TcpSocket::new_v4()?;
    port.set_reuseaddr(true)?;
    port.bind(SocketAddr::from(([127, 0, 0, 1], 0)))?;
    let address = port.local_addr()?;
    Ok((port, address))
}

pub(crate) struct Group(pub(crate) Vec<Place>);

impl Group {
    fn new(size: usize) -> anyhow::Result<Self> {
        let places: anyhow::Result<Vec<Place>> = (0..size).map(|_| Place::new()).collect();
        let mut places = places?;
        places.sort_by_key(|place| place.address.to_string());
        Ok(Self(places))
    }

    pub(crate) fn peers(&self) -> Bootstrap {
        Bootstrap::Peers(self.0.iter().map(|place| place.address.to_string()).collect())
    }

    pub(crate) fn join(&self) -> Bootstrap {
        Bootstrap::Join(self.0.iter().map(|place| place.address.to_string()).collect())
    }

    /// Starts all masters, and waits until each knows the leader.
    pub(crate) async fn formed(size: usize) -> anyhow::Result<Self> {
        let mut group = Self::new(size)?;
        let peers = group.peers();
        for place in &mut group.0 {
            place.start(peers.clone()).await?;
        }
        for place in &group.0 {
            let all_vote = |list: &MastersList| list.leader.is_some() && voters(list).len() == size;
            place.wait_for("formed", all_vote).await?;
        }
        Ok(group)
    }

    /// Returns the leader's index once all running masters agree on it.
    pub(crate) async fn leader(&self) -> anyhow::Result<usize> {
        let poll = async || {
            let mut leaders = Vec::new();
            for place in self.0.iter().filter(|place| place.server.is_some()) {
                leaders.push(place.list().await.ok().and_then(|list| leader(&list)));
            }
            let first = leaders.first().cloned().flatten();
            let at = |address: &String| self.0.iter().position(|place| place.address.to_string() == *address);
            if let Some(place) = first.as_ref().and_then(at)
                && self.0[place].server.is_some()
                && leaders.iter().all(|leader| *leader == first)
            {
                return Ok(Ok(place));
            }
            Ok(Err(format!("{leaders:?}")))
        };
        let place = WAIT.until("agreement on a leader", poll).await?;
        self.0[place].leads().await?;
        Ok(place)
    }

    /// Waits until every running master's registry has this master's address.
    async fn registered(&self, place: usize) -> anyhow::Result<()> {
        let address = self.0[place].address;
        for place in &self.0 {
            let is_there = |list: &MastersList| role(list, address) == [Role::Voter];
            place.wait_for(&format!("at {address}"), is_there).await?;
        }
        Ok(())
    }

    pub(crate) async fn stop(mut self) -> anyhow::Result<()> {
        for place in &mut self.0 {
            place.stop().await?;
        }
        Ok(())
    }
}

pub(crate) fn voters(list: &MastersList) -> Vec<&Master> {
    let masters = list.masters.iter();
    masters.filter(|master| master.role() == Role::Voter).collect()
}

fn leader(list: &MastersList) -> Option<String> {
    let mut masters = list.masters.iter();
    let leader = masters.find(|master| master.leads).map(|master| master.address.clone());
    leader.filter(|address| !address.is_empty())
}

pub(crate) fn role(list: &MastersList, address: SocketAddr) -> Vec<Role> {
    let at = list
        .masters
        .iter()
        .filter(|master| master.address == address.to_string());
    at.map(Master::role).collect()
}

#[tokio::test]
async fn three_masters_form_a_group_that_outlives_its_leader() -> anyhow::Result<()> {
    let mut group = Group::formed(3).await?;
    let first = group.leader().await?;
    let info = framework("lasting", 3600.0);
    let mut client = SchedulerClient::new(group.0[first].channel().await?);
    let framework = subscribed(&mut client, info.clone()).await?;
    let before = group.0[first].list().await?;
    assert_eq!((before.level, voters(&before).len()), (proffer_master_core::LEVEL, 3));

    group.0[first].stop().await?;
    let second = group.leader().await?;
    assert_ne!(first, second);
    let mut info = info;
    info.id = Some(framework.id.clone());
    let mut client = SchedulerClient::new(group.0[second].channel().await?);
    assert_eq!(subscribed(&mut client, info).await?.id, framework.id);

    // It rejoins with its old id; the bootstrap option is now ignored.
    group.0[first].start(Bootstrap::Alone).await?;
    let back = group.0[second].wait_for("whole again", |list| {
        voters(list)
            .iter()
            .all(|master| master.reachable == Some(true) && master.behind_entries == Some(0))
    });
    let after = back.await?;
    let ids = |list: &MastersList| list.masters.iter().map(|master| master.id).collect::<Vec<_>>();
    assert_eq!(ids(&before), ids(&after));
    assert_eq!(before.cluster_id, after.cluster_id);
    group.stop().await
}

#[tokio::test]
#[ignore = "run by .ci/run master"]
async fn a_wiped_master_cannot_vote_under_its_old_id_and_comes_back_as_another() -> anyhow::Result<()> {
    let mut group = Group::formed(3).await?;
    let leader = group.leader().await?;
    let wiped = (leader + 1) % 3;
    let old = group.0[leader].list().await?;
    group.0[wiped].stop().await?;
    group.0[wiped].wipe()?;
    let peers = group.peers();
    group.0[wiped].start(peers).await?;
    group.0[wiped].waits_for("start it with --join=").await?;
    // The other two continue, and see its old id as unreachable.
    let now = group.0[leader].wait_for("without it", |list| {
        list.masters
            .iter()
            .filter(|master| master.reachable == Some(false))
            .count()
            == 1
    });
    assert_eq!(voters(&now.await?).len(), voters(&old).len());

    group.0[wiped].stop().await?;
    let join = group.join();
    group.0[wiped].start(join).await?;
    let address = group.0[wiped].address;
    let learns = |list: &MastersList| role(list, address).contains(&Role::Learner);
    group.0[leader].wait_for("joined", learns).await?;
    let lost = voters(&old)
        .into_iter()
        .find(|master| master.address == address.to_string());
    let add = AddMaster {
        master: address.to_string(),
        replaces: lost.map(|master| master.id.to_string()),
    };
    let leads = group.leader().await?;
    let changed = group.0[leads].masters().await?.add(add).await?.into_inner().masters;
    assert_eq!(role(&changed, address), [Role::Voter], "{changed:?}");
    let votes = |list: &MastersList| role(list, address) == [Role::Voter] && list.masters.len() == 3;
    group.0[wiped].wait_for("a voter to itself", votes).await?;

    // It is a voter: with one of the others stopped, it helps to elect a leader.
    let other = (0..3).find(|index| *index != wiped && *index != leads);
    group.0[other.unwrap_or_default()].stop().await?;
    group.0[leads].transfer_to(&group.0[wiped]).await?;
    group.stop().await
}

#[tokio::test]
#[ignore = "run by .ci/run master"]
async fn a_founder_that_stopped_before_it_told_anyone_goes_on() -> anyhow::Result<()> {
    let mut group = Group::new(3)?;
    let mut members = Vec::new();
    let mut directories = Vec::new();
    for place in &group.0 {
        let mut directory = WorkDirectory::open(&place.work_dir())?;
        members.push(Member {
            id: directory.member(BootstrapMethod::Peers)?,
            address: place.address.to_string(),
            level: 2,
            version: "test".to_owned(),
        });
        directories.push(directory);
    }
    directories[0].bootstrap("the-cluster", "proffer", &members)?;
    drop(directories);
    let peers = group.peers();
    for index in [1, 2, 0] {
        group.0[index].start(peers.clone()).await?;
    }
    for place in &group.0 {
        let list = place.wait_for("formed", |list| list.leader.is_some()).await?;
        assert_eq!(list.cluster_id, "the-cluster");
        let ids: Vec<u64> = voters(&list).iter().map(|master| master.id).collect();
        assert!(
            members.iter().all(|member| ids.contains(&member.id)),
            "{ids:?} {members:?}"
        );
    }
    group.stop().await
}

#[tokio::test]
#[ignore = "run by .ci/run master"]
async fn a_group_of_one_grows_by_masters_that_join() -> anyhow::Result<()> {
    let first = Group::formed(1).await?;
    let mut client = SchedulerClient::new(first.0[0].channel().await?);
    let framework = subscribed(&mut client, framework("early", 3600.0)).await?;
    let mut second = Place::new()?;
    // The first address has no master, so the next one is tried.
    let nobody = Place::new()?;
    let join = Bootstrap::Join(vec![nobody.address.to_string(), first.0[0].address.to_string()]);
    second.start(join).await?;
    let address = second.address;
    let learns = |list: &MastersList| role(list, address) == [Role::Learner];
    first.0[0].wait_for("joined", learns).await?;
    let list = second.wait_for("joined to itself", learns).await?;
    assert_eq!(list.cluster_id, first.0[0].list().await?.cluster_id);
    let (_, _, health) = second.get("/health").await?;
    assert_eq!(health["role"], "learner");

    let add = AddMaster {
        master: address.to_string(),
        replaces: None,
    };
    first.0[0].masters().await?.add(add).await?;
    first.0[0].transfer_to(&second).await?;
    // It has the state from before it joined.
    let mut info = crate::common::framework("early", 3600.0);
    info.id = Some(framework.id.clone());
    let mut client = SchedulerClient::new(second.channel().await?);
    assert_eq!(subscribed(&mut client, info).await?.id, framework.id);
    second.stop().await?;
    first.stop().await
}

#[tokio::test]
async fn a_master_that_waits_says_so_and_stops_at_once() -> anyhow::Result<()> {
    let mut group = Group::new(3)?;
    let peers = group.peers();
    group.0[1].start(peers).await?;
    group.0[1]
        .waits_for(&format!(
            "waiting for the master at {}, which is not reachable yet",
            group.0[0].address
        ))
        .await?;
    let mut client = SchedulerClient::new(group.0[1].channel().await?);
    let refused = client.submit(subscribe(framework("early", 1.0))).await.unwrap_err();
    assert_eq!(refused.code(), Code::Unavailable, "{refused:?}");
    let refused = group.0[1].masters().await?.list(ListMasters {}).await.unwrap_err();
    assert_eq!(refused.code(), Code::Unavailable, "{refused:?}");
    let (status, _, _) = group.0[1].get("/version").await?;
    assert_eq!(status, 200);
    let (status, _, _) = group.0[1].get("/api/v1").await?;
    assert_eq!(status, 503);

    // A master with a different peer list is reported, with both lists.
    let pair = Bootstrap::Peers(vec![group.0[0].address.to_string(), group.0[1].address.to_string()]);
    group.0[0].start(pair).await?;
    group.0[1].waits_for("was started with --peers").await?;
    group.0[0].waits_for("was started with --peers").await?;
    let id = |place: &Place| match WorkDirectory::open(&place.work_dir()).map(|open| open.membership().cloned()) {
        Ok(Some(Membership::Unformed(apart))) => Ok(apart.member),
        other => Err(anyhow::anyhow!("{other:?}")),
    };
    group.0[0].stop().await?;
    group.0[1].stop().await?;
    let waited = id(&group.0[1])?;
    // It keeps its id, and refuses to start alone after it was started with peers.
    let refused = group.0[1].start(Bootstrap::Alone).await.unwrap_err().to_string();
    assert!(
        refused.contains("start it with the same --peers or --join as before"),
        "{refused}"
    );
    let alone = Bootstrap::Peers(vec![group.0[0].address.to_string()]);
    let refused = group.0[1].start(alone).await.unwrap_err().to_string();
    assert!(
        refused.contains(&format!("this master's advertised address {}", group.0[1].address)),
        "{refused}"
    );
    assert_eq!(id(&group.0[1])?, waited);
    Ok(())
}

#[tokio::test]
#[ignore = "run by .ci/run master"]
async fn masters_that_moved_find_each_other() -> anyhow::Result<()> {
    let mut group = Group::formed(3).await?;
    let moved = (group.leader().await? + 1) % 3;
    // If only one master moves, it contacts the others at their known addresses.
    group.0[moved].stop().await?;
    group.0[moved].move_away()?;
    group.0[moved].start(Bootstrap::Alone).await?;
    group.registered(moved).await?;
    // If all of them move, they find each other through the flag.
    for place in &mut group.0 {
        place.stop().await?;
        place.move_away()?;
    }
    let peers = group.peers();
    for place in &mut group.0 {
        place.start(peers.clone()).await?;
    }
    for index in 0..3 {
        group.registered(index).await?;
    }
    group.stop().await
}

#[tokio::test]
#[ignore = "run by .ci/run master"]
async fn followers_say_where_the_leader_is() -> anyhow::Result<()> {
    let group = Group::formed(3).await?;
    let leader = group.leader().await?;
    let follower = &group.0[(leader + 1) % 3];
    let leader = &group.0[leader];
    let redirected = crate::plain::get(follower.address, "/redirect").await?;
    let location = format!("//{}", leader.address);
    assert_eq!(
        (redirected.status, redirected.header("location")),
        (307, Some(location.as_str()))
    );
    let (_, _, health) = follower.get("/health").await?;
    assert_eq!(health["leader"], leader.address.to_string());
    assert_eq!(
        (&health["role"], &health["leading"]),
        (&"follower".into(), &false.into())
    );
    assert!(health["term"].as_u64().is_some_and(|term| term > 0), "{health}");
    let (_, _, health) = leader.get("/health").await?;
    assert_eq!((&health["role"], &health["leading"]), (&"leader".into(), &true.into()));

    let names_leader = |refused: &tonic::Status| {
        let named = refused
            .metadata()
            .get("proffer-leader")
            .and_then(|leader| leader.to_str().ok());
        refused.code() == Code::Unavailable && named == Some(leader.address.to_string().as_str())
    };
    let mut client = SchedulerClient::new(follower.channel().await?);
    let refused = client.subscribe(subscribe(framework("lost", 1.0))).await.unwrap_err();
    assert!(names_leader(&refused), "{refused:?}");
    let transfer = TransferLeadership { to: None };
    let refused = follower.masters().await?.transfer(transfer).await.unwrap_err();
    assert!(names_leader(&refused), "{refused:?}");

    let mut link = AgentLinkClient::new(follower.channel().await?);
    let register = proffer_proto::internal::link::Register {
        agent: proffer_proto::v1::AgentInfo {
            hostname: "here".to_owned(),
            ..Default::default()
        },
        ..Default::default()
    };
    let register = AgentMessage {
        body: Some(proffer_proto::internal::link::agent_message::Body::Register(register)),
    };
    let refused = async {
        let mut stream = link.attach(tokio_stream::iter([register])).await?.into_inner();
        while stream.message().await?.is_some() {}
        Ok::<_, tonic::Status>(())
    };
    let refused = tokio::time::timeout(PATIENCE, refused).await?.unwrap_err();
    assert!(names_leader(&refused), "{refused:?}");
    group.stop().await
}
