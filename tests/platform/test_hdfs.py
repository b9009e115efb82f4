"""The package `hdfs`, with Hadoop's Java client."""

import json
import os
import subprocess
import tarfile
import threading
import urllib.parse
import urllib.request
from contextlib import suppress
from pathlib import Path

import pytest
from cluster import FAST_JVM, TIMEOUT, wait_for
from homes import home
from load import Writer
from release import released_package
from stand_ins.hdfs import STAND_IN

NAMENODE, DATANODE, SECONDARY, JOURNAL = "hdfs-namenode", "hdfs-datanode", "hdfs-secondary", "hdfs-journal"
PAGE, HA, BACKUPS = "reference/packages/hdfs.md", "reference/packages/hdfs-ha.md", "reference/packages/hdfs-backups.md"
SMALL = {
    "mem": 640,
    "namenode_mem": 512,
    "volume_size": 1024,
    "namenode_volume_size": 256,
    "java_options": f"{FAST_JVM} -Xmx160m",
}
SHORT_TIMEOUTS = {
    # A silent DataNode is dead after 40 s, instead of 10.5 minutes.
    "dfs.namenode.heartbeat.recheck-interval": 5000,
    "dfs.namenode.reconstruction.pending.timeout-sec": 10,
    # Each failed copy to a stopped DataNode reserves a whole block on it for up to 20 minutes.
    "dfs.blocksize": "1m",
}
CHECKPOINT_EDITS = 100
CHECKPOINTS = {"dfs.namenode.checkpoint.txns": CHECKPOINT_EDITS, "dfs.namenode.checkpoint.check.period": "3s"}
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def small(**options):
    return SMALL | {"home": home("hdfs")} | options


class Client:
    """HdfsClient.java as the user `nobody`, with the settings that `connect` prints."""

    def __init__(self, cluster):
        self._cluster = cluster
        self._lock = threading.Lock()
        self._java = None
        self.reconnect()

    def reconnect(self):
        self._cluster.follow(PAGE, "Clients")
        share = home("hdfs") / "share/hadoop"
        command = [
            "java",
            *FAST_JVM.split(),
            "-Xmx128m",
            "-cp",
            f"{share}/common/*:{share}/common/lib/*:{share}/hdfs/*",
        ]
        command += [Path(__file__).with_name("HdfsClient.java"), self._cluster.workspace / "conf/core-site.xml"]
        environment = os.environ | {"HADOOP_USER_NAME": "nobody"}
        java = subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.__exit__()
        with self._lock:
            self._java = java

    def __enter__(self):
        return self

    def __exit__(self, *_):
        if self._java:
            self._java.kill()
            self._java.wait()

    def __call__(self, *words):
        with self._lock:
            print(*words, file=self._java.stdin, flush=True)
            status, _, result = self._java.stdout.readline().rstrip("\n").partition(" ")
        if status != "ok":
            raise OSError(result)
        return result

    def writer(self, directory):
        return Writer(lambda number: self("write", f"{directory}/{number}", 3, content(number)), interval=1)

    def lost(self, directory, numbers):
        return [number for number in list(numbers) if self("read", f"{directory}/{number}") != content(number)]


def content(number):
    return f"{number}," * 500


def request(address, path, method="GET"):
    with HTTP.open(urllib.request.Request(f"http://{address}{path}", method=method), timeout=60) as response:
        return response.read().decode()


def attribute(address, bean, name):
    return json.loads(request(address, f"/jmx?get=Hadoop:service=NameNode,name={bean}::{name}"))["beans"][0][name]


def active(cluster):
    """The HTTP address of the active NameNode."""

    def find():
        for instance in cluster.instances(NAMENODE):
            with suppress(OSError):
                if instance.ready and attribute(instance.address("http"), "NameNodeStatus", "State") == "active":
                    return instance.address("http")
        return None

    return wait_for("an active NameNode", find)


def get(cluster, path):
    return request(active(cluster), path)


def webhdfs(address, method, path, operation):
    return request(address, f"/webhdfs/v1{urllib.parse.quote(path)}?user.name=hdfs&op={operation}", method)


def tree(address, directory="/"):
    """The attributes of all files and directories, by path."""
    found = {}
    for status in json.loads(webhdfs(address, "GET", directory, "LISTSTATUS"))["FileStatuses"]["FileStatus"]:
        path = directory + status["pathSuffix"]
        if path != "/.proffer":
            fields = ["owner", "group", "permission", "length", "replication", "blockSize", "modificationTime"]
            found[path] = {field: status[field] for field in fields}
            if status.get("aclBit"):
                found[path]["acl"] = json.loads(webhdfs(address, "GET", path, "GETACLSTATUS"))["AclStatus"]["entries"]
            if status["type"] == "DIRECTORY":
                found |= tree(address, path + "/")
    return found


def namenode_info(cluster, name):
    return json.loads(attribute(active(cluster), "NameNodeInfo", name))


def live(cluster):
    return namenode_info(cluster, "LiveNodes")


def are_in_service(cluster):
    found = {name: node["adminState"] for name, node in live(cluster).items()}
    return found == dict.fromkeys(cluster.addresses(DATANODE, "data"), "In Service")


def tasks(cluster):
    return {instance.task for instance in cluster.instances(DATANODE)}


def explain(cluster, service):
    return cluster.run("service", "show", service)


def on_host(site, host, *services):
    """The indices of the instances on a host, by service."""
    return {service: one.index for service in services for one in site.instances(service) if one.host == host}


def declare_gone(site, host):
    """Saves the 75 s until the masters mark the agent unreachable."""
    site.operator("agents", "gone", host)
    site.add_host()


def make_checkpoint(cluster):
    """Afterwards, the next checkpoint is many edits away."""
    address = active(cluster)

    def transactions():
        found = json.loads(attribute(address, "NameNodeInfo", "JournalTransactionInfo"))
        return int(found["MostRecentCheckpointTxId"]), int(found["LastAppliedOrWrittenTxId"])

    def is_done():
        checkpointed, written = transactions()
        if checkpointed >= target and written - checkpointed < CHECKPOINT_EDITS / 2:
            return True
        # The Secondary NameNode counts from its first checkpoint, which the NameNode may have rejected as too early.
        for number in range(max(CHECKPOINT_EDITS - (written - checkpointed), 2)):
            webhdfs(address, "PUT", "/tmp", f"SETTIMES&modificationtime={written + number}")
        return False

    _, target = transactions()
    wait_for("a checkpoint", is_done)


def count_replicas(cluster):
    query = "/jmx?get=Hadoop:service=DataNode,name=DataNodeInfo::VolumeInfo"
    beans = (json.loads(request(address, query))["beans"][0] for address in cluster.addresses(DATANODE, "http"))
    return sum(volume["numBlocks"] for bean in beans for volume in json.loads(bean["VolumeInfo"]).values())


def test_first_commands_backup_and_recovery(start_cluster):
    cluster = start_cluster(agents=1, resources=None, images=[STAND_IN])
    text = "<a> & \"b\" 'c'"
    options = SMALL | {"volume_size": 256, "settings": CHECKPOINTS | {"some.text": text}}
    cluster.options["hdfs"] = options
    printed = cluster.follow(PAGE, "")
    assert f"fs.defaultFS=hdfs://{cluster.addresses(NAMENODE, 'rpc')[0]}" in printed
    assert printed.endswith("hello\n")
    assert are_in_service(cluster)
    with Client(cluster) as call:
        call("write", "/results/part-0", 3, "result")
        call("write", "relative", 3, "home")
        with pytest.raises(OSError, match="Permission denied"):
            call("delete", "/user")
        with pytest.raises(OSError, match="Permission denied"):
            call("write", "/.proffer/decommission/host_1", 3, "x")
        assert get(cluster, "/webhdfs/v1/user/nobody/relative?op=OPEN") == "home"
        assert "<value>&lt;a&gt; &amp; \"b\" 'c'</value>" in get(cluster, "/conf?name=some.text")

        # The blocks lack two of their three replicas, which must not close the gate.
        cluster.run("package", "run", "hdfs", "wait")

        # This prevents a snapshot of the root.
        webhdfs(active(cluster), "PUT", "/results", "ALLOWSNAPSHOT")
        cluster.follow(BACKUPS, "")
        [archive] = cluster.workspace.glob("hdfs-backups/**/files.tar")
        with tarfile.open(archive) as files:
            assert files.extractfile("./results/part-0").read() == b"result"

        call("write", "/results/part-1", 3, "newer")
        make_checkpoint(cluster)
        replicas = count_replicas(cluster)
        call("delete", "/results/part-0")
        wait_for("the deletion of the replica", lambda: count_replicas(cluster) < replicas)
        call("write", "/too-late", 3, "x")

    with pytest.raises(RuntimeError, match="nothing to recover"):
        cluster.run("package", "run", "hdfs", "recover")
    cluster.follow(BACKUPS, "Recover a single NameNode")
    await_refusal_to_format(cluster)
    assert "/results/part-0: MISSING" in cluster.follow(BACKUPS, "Use the last checkpoint")
    assert {"/results/part-0", "/too-late"}.isdisjoint(tree(active(cluster)))

    with pytest.raises(RuntimeError, match="HDFS has files; add `--set overwrite=true`"):
        cluster.follow(BACKUPS, "Restore")
    cluster.follow(BACKUPS, "Restore", {"restore": "restore --set overwrite=true"})
    blocks = json.loads(webhdfs(active(cluster), "GET", "/results/part-0", "GET_BLOCK_LOCATIONS"))
    block = blocks["LocatedBlocks"]["locatedBlocks"][0]["block"]
    # The ids of blocks that are newer than the checkpoint are not used again.
    assert block["blockId"] > 2**40

    cluster.run("package", "remove", "hdfs")
    options |= {"datanodes": 1, "cpus": 0.5, "secondary": False}
    cluster.install("hdfs", **options)
    assert [get(cluster, f"/webhdfs/v1/results/part-{number}?op=OPEN") for number in range(2)] == ["result", "newer"]
    assert are_in_service(cluster)

    cluster.follow(BACKUPS, "Start over")
    assert get(cluster, "/webhdfs/v1/results/part-0?op=OPEN") == "result"
    assert "/results/part-1" not in tree(active(cluster))


def await_refusal_to_format(cluster):
    wait_for("the remedy", lambda: "proffer package run hdfs recover" in explain(cluster, NAMENODE))
    wait_for("unready DataNodes", lambda: not any(one.ready for one in cluster.instances(DATANODE)))
    assert not cluster.instances(NAMENODE)[0].ready


def lose_namenode(site):
    host = site.instances(NAMENODE)[0].host
    datanodes = on_host(site, host, DATANODE)
    site.lose_host(host)
    declare_gone(site, host)
    site.follow(BACKUPS, "Recover a single NameNode")
    for index in datanodes.values():
        site.run("service", "replace", f"{DATANODE}.{index}", "--destroy-volumes")


# A restart leaves three or four blocks reserved, which fill the smaller volume.
@pytest.mark.parametrize("volume_size", [1024, 368])
def test_a_rolling_restart_with_the_default_block_size(start_site, volume_size):
    site = start_site(agents=3)
    settings = SHORT_TIMEOUTS | {"dfs.blocksize": "128m"}
    site.install("hdfs", **small(settings=settings, secondary=False, volume_size=volume_size))
    before = tasks(site)

    with Client(site) as call:
        with call.writer("/files") as writer:
            writer.progress("the start", 3)
            assert {status["blockSize"] for status in tree(active(site), "/files/").values()} == {128 << 20}
            site.run("service", "restart", DATANODE)

            def is_done_or_explained():
                return tasks(site).isdisjoint(before) or "pause the writers" in explain(site, DATANODE)

            wait_for("the restart, or its remedy", is_done_or_explained, interval=5)
        wait_for("the restart", lambda: tasks(site).isdisjoint(before))
        site.run("package", "run", "hdfs", "wait")
        assert call.lost("/files", writer.acknowledged) == []


def test_a_single_namenode(start_site):
    site = start_site(agents=4)
    site.install("hdfs", **small(settings=SHORT_TIMEOUTS | CHECKPOINTS))
    assert len(live(site)) == 3
    assert are_in_service(site)
    assert site.instances(SECONDARY)[0].host != site.instances(NAMENODE)[0].host

    with Client(site) as call:
        with call.writer("/early") as early:
            early.progress("the start", 3)

            victim = site.instances(DATANODE)[1].task
            site.kill_task(victim)
            early.progress("a killed DataNode", 3)
            site.wait_ready(DATANODE, 3, without=victim)

            victim = site.instances(NAMENODE)[0].task
            site.kill_task(victim)
            site.wait_ready(NAMENODE, 1, without=victim)
            early.progress("a killed NameNode", 3)

        site.run("package", "run", "hdfs", "wait")
        make_checkpoint(site)
        lose_namenode(site)
        await_refusal_to_format(site)
        site.follow(BACKUPS, "Use the last checkpoint")
        call.reconnect()
        assert call.lost("/early", early.acknowledged) == []
        assert site.instances(SECONDARY)[0].host != site.instances(NAMENODE)[0].host

        site.run("package", "run", "hdfs", "wait")
        call("write", "/four-replicas", 4, "x")
        before = tasks(site)
        site.run("service", "restart", f"{DATANODE}.2")
        wait_for("the gate", lambda: tasks(site) != before or "under-replicated blocks" in explain(site, DATANODE))
        assert tasks(site) == before
        call("delete", "/four-replicas")

        with call.writer("/late") as late:
            directory = {"/mnt/nfs/hdfs": f"{site.shared} --set 'java_options={FAST_JVM} -Xmx170m'"}
            site.follow(BACKUPS, "Keep a second name directory", directory)
            assert tasks(site).isdisjoint(before)
            late.progress("an update of all servers", 3)

            # With one replica each, some of these are only on the DataNode that is removed below.
            single = range(30)
            for number in single:
                call("write", f"/single/{number}", 1, content(number))
            removed = live(site)[site.instances(DATANODE)[2].address("data")]["xferaddr"]
            assert removed in get(site, "/fsck?ugi=hdfs&path=/single&files=1&blocks=1&locations=1")
            with pytest.raises(RuntimeError, match="3 DataNodes in service, not 2"):
                site.run("service", "exec", f"{DATANODE}.0", "--", "sh", "datanode.sh", "check", 2)
            site.upgrade("hdfs", datanodes=2)
            wait_for("the DataNode to stop", lambda: len(site.instances(DATANODE)) == 2)
            late.progress("one DataNode fewer", 3)
        assert call.lost("/single", single) == []
        call("delete", "/single")
        site.upgrade("hdfs", datanodes=3)
        assert are_in_service(site)

        site.run("package", "run", "hdfs", "wait")
        call("write", "/last", 3, "not-in-a-checkpoint")
        lose_namenode(site)
        site.run("package", "run", "hdfs", "wait")
        call.reconnect()
        assert call("read", "/last") == "not-in-a-checkpoint"
        assert call.lost("/early", early.acknowledged) + call.lost("/late", late.acknowledged) == []
    assert "is HEALTHY" in get(site, "/fsck?ugi=hdfs&path=/")


def install_released(site):
    directory = released_package(site, "hdfs")
    rolls = {"dfs.ha.log-roll.period": "10s", "dfs.ha.tail-edits.period": "5s"}
    site.install(directory, **SMALL | {"volume_size": 2048}, secondary=False, settings=SHORT_TIMEOUTS | rolls)


def write_unusual_files(address):
    """Returns their contents by path."""
    contents = {"/team/three-blocks": "ü" * 1_500_000, "/team/empty": ""}
    for path, text in contents.items():
        target = webhdfs(address, "PUT", path, "CREATE&noredirect=true&blocksize=1048576&replication=2&permission=640")
        HTTP.open(urllib.request.Request(json.loads(target)["Location"], text.encode(), method="PUT")).close()
        webhdfs(address, "PUT", path, f"SETOWNER&owner={'anna' * 10}&group=staff")
    webhdfs(address, "PUT", f"/team/{'long ' * 30}größe #1", "MKDIRS&permission=1750")
    webhdfs(address, "PUT", "/team/empty", "MODIFYACLENTRIES&aclspec=user:ben:rw-,mask::r--")
    webhdfs(address, "PUT", "/team", "MODIFYACLENTRIES&aclspec=default:group:staff:r-x")
    return contents


def replace_host(site, host, lost):
    declare_gone(site, host)
    commands = {}
    for service in [JOURNAL, NAMENODE, DATANODE]:
        if service in lost:
            commands[f"{service}.1"] = f"{service}.{lost[service]}"
        else:
            commands[f"proffer service replace {service}.1 --destroy-volumes"] = ""
    site.follow(HA, "Replace a lost host", commands | {"hdfs wait": f"hdfs wait --set timeout_seconds={2 * TIMEOUT}"})


def test_conversion_and_the_loss_of_every_host(start_site):
    site = start_site(agents=3, images=[STAND_IN])
    install_released(site)
    contents = write_unusual_files(active(site))
    site.follow(HA, "Convert an installation", {"ha=true": "ha=true --set metrics=true"})
    with pytest.raises(RuntimeError, match="ha cannot be turned off"):
        site.upgrade("hdfs", ha=False)
    assert len({instance.host for instance in site.instances(NAMENODE)}) == 2
    metrics = site.scrape("hdfs-.*", count=8)
    assert {"fs_namesystem_missing_blocks", "jvm_metrics_mem_heap_used_m"} <= metrics

    with Client(site) as call, call.writer("/load") as writer:
        writer.progress("the conversion", 3)
        first = active(site).partition(":")[0]
        for host in sorted(site.hosts, key=lambda host: host != first):
            lost = on_host(site, host, JOURNAL, NAMENODE, DATANODE)
            role = "the active NameNode" if active(site).startswith(f"{host}:") else "no active NameNode"
            site.lose_host(host)
            writer.progress(f"the loss of a host with {role}", 5)
            replace_host(site, host, lost)
            # The client still has the old settings.
            writer.progress(f"the replacement of {', '.join(lost)}", 3)
            assert call.lost("/load", writer.acknowledged) == []
            if NAMENODE in lost:
                call.reconnect()
                writer.progress("a restart of the client", 2)

    address = active(site)
    expected = tree(address)
    store = site.s3()
    site.follow(BACKUPS, "", {"hdfs-backups": f"{store.url}/hdfs"})
    assert "pathSuffix" not in webhdfs(address, "GET", "/", "GETSNAPSHOTTABLEDIRECTORYLIST")
    for host in list(site.hosts):
        site.lose_host(host)

    other = start_site(agents=3)
    other.use_s3(store)
    other.options["hdfs"] = small(datanodes=1, allow=f"{other.network.client}/32")
    other.follow(HA, "")
    other.follow(BACKUPS, "Restore", {"hdfs-backups": f"{store.url}/hdfs"})
    address = active(other)
    assert tree(address) == expected
    assert {path: webhdfs(address, "GET", path, "OPEN") for path in contents} == contents
    with Client(other) as call:
        assert call.lost("/load", writer.acknowledged) == []
        call("write", "/new", 1, "x")

    probe = ["--", "curl", "--silent", "--show-error", "--verbose", "--noproxy", "*", f"http://{address}/jmx?qry=a:b=c"]
    assert "beans" in other.run("run", *probe)
    with pytest.raises(RuntimeError, match="Operation not permitted"):
        other.operator("run", "--role", "web", *probe)
