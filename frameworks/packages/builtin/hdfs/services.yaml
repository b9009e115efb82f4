{% set managed = [
  "fs.defaultFS", "dfs.hosts.exclude", "dfs.namenode.edits.dir", "dfs.namenode.checkpoint.dir",
  "dfs.namenode.rpc-address", "dfs.namenode.http-address", "dfs.namenode.secondary.http-address",
  "dfs.datanode.data.dir", "dfs.datanode.hostname", "dfs.datanode.address", "dfs.datanode.ipc.address", "dfs.datanode.http.address",
] + ([
  "dfs.nameservices", "dfs.nameservice.id", "dfs.ha.namenode.id", "dfs.ha.zkfc.port", "dfs.ha.automatic-failover.enabled",
  "dfs.namenode.shared.edits.dir", "ha.zookeeper.quorum",
  "dfs.journalnode.edits.dir", "dfs.journalnode.rpc-address", "dfs.journalnode.http-address",
] if ha else []) %}
{% for key in settings if key in managed %}
${{ fail("settings." ~ key ~ " is managed by the package") }}
{% endfor %}
{% if "dfs.namenode.name.dir" in settings %}
${{ fail("settings.dfs.namenode.name.dir is managed by the package; the option second_name_dir adds a directory") }}
{% elif previous and previous.ha is defined and previous.ha and not ha %}
${{ fail("ha cannot be turned off, because only the JournalNodes have the whole edit log; restore a backup into a new installation") }}
{% elif ha and second_name_dir %}
${{ fail("second_name_dir cannot be combined with ha, whose JournalNodes keep copies of the edit log") }}
{% endif %}
# A DataNode reserves a whole block for each open file.
{% set block_size = settings["dfs.blocksize"] if "dfs.blocksize" in settings else "16m" if volume_size < 1024 else "128m" %}
{% if ha %}
{% set server, scripts = "journal", ["journal.sh"] %}
{% set variables = {"JOURNAL_HTTP": '{{members "{host}:{port.http}"}}'} %}
id: ${{ name }}-journal
instances: 3
cpus: 0.5
limits: {cpus: 2}
mem: ${{ journal_mem }}
ports: [{name: rpc}, {name: http}, {name: zookeeper}, {name: quorum}, {name: election}]
volumes: [{persistent: {size: ${{ namenode_volume_size }}}, path: data}]
constraints: [[hostname, UNIQUE]]
{% include "common.inc" %}
  - path: conf/zoo.cfg
    content: |
      tickTime=1000
      initLimit=20
      syncLimit=5
      admin.enableServer=false
      preAllocSize=1024
      autopurge.purgeInterval=1
      dataDir=data/zookeeper
      clientPortAddress={{bind_address}}
      clientPort={{port.zookeeper}}
      {{members "server.{index+1}={host}:{port.quorum}:{port.election}" "\n"}}
command: exec sh "$MESOS_SANDBOX/journal.sh" start
readiness: {command: sh "$MESOS_SANDBOX/journal.sh" ready, interval_seconds: 5, timeout_seconds: 20}
members:
  gate: |
    sh "$MESOS_SANDBOX/journal.sh" gate {{members "{host}:{port.http}" " "}}
kill_grace_seconds: 30
---
{% endif %}
{% set server, scripts = "namenode", ["namenode.sh"] + ([] if ha else ["recover.sh"]) %}
{% set variables = dict({
  "NAMENODE_HTTP": '{{members "{host}:{port.http}"}}',
  "JOURNAL_RPC": "{{service." ~ name ~ "-journal.rpc.all}}",
  "JOURNAL_HTTP": "{{service." ~ name ~ "-journal.http.all}}",
  "ZOOKEEPER": "{{service." ~ name ~ "-journal.zookeeper.all}}",
} if ha else {
  "NAMENODE_HTTP": "{{host}}:{{port.http}}",
  "SECOND_NAME_DIR": "second/" ~ name if second_name_dir else "",
}, DATANODE_VOLUMES="{{volumes." ~ name ~ "-datanode}}") %}
id: ${{ name }}-namenode
cpus: ${{ namenode_cpus }}
{% if ha %}
instances: 2
# With the failover controller.
mem: ${{ namenode_mem + 256 }}
ports: [{name: rpc}, {name: http}, {name: zkfc}]
constraints: [[hostname, UNIQUE]]
members:
  voters: 0
  # During a conversion, this also runs in the single NameNode.
  gate: |
    [ -z "${NAMESERVICE:-}" ] || sh "$MESOS_SANDBOX/namenode.sh" gate {{members "{host}:{port.http}"}}
{% else %}
mem: ${{ namenode_mem }}
ports: [{name: rpc}, {name: http}]
{% endif %}
{% if secondary and not ha %}
affinity: [{service: ${{ name }}-secondary, weight: -100}]
{% endif %}
volumes:
  - {persistent: {size: ${{ namenode_volume_size }}}, path: data}
{% if second_name_dir %}
  - {host: ${{ second_name_dir | json }}, path: second, mode: rw}
{% endif %}
{% include "common.inc" %}
command: exec sh "$MESOS_SANDBOX/namenode.sh" start
# Safe mode must not count: it ends only when the DataNodes report, and they start only once a NameNode is ready.
readiness: {command: sh "$MESOS_SANDBOX/namenode.sh" ready, interval_seconds: 5, timeout_seconds: 20}
after_ready:
  - {name: directories, command: sh "$MESOS_SANDBOX/namenode.sh" create_directories}
kill_grace_seconds: 60
---
{% set namenode_http = "{{service." ~ name ~ "-namenode.http" ~ (".all" if ha else "") ~ "}}" %}
{% set server, scripts = "datanode", ["datanode.sh", "BoundSocketFactory.java", "backup.sh", "Archive.java"] %}
{% set variables = dict(
  {"NAMENODE_RPC": "{{service." ~ name ~ "-namenode.rpc.all}}"} if ha else {},
  NAMENODE_HTTP=namenode_http,
  BLOCK_SIZE=block_size | upper,
) %}
id: ${{ name }}-datanode
instances: ${{ datanodes }}
cpus: ${{ cpus }}
mem: ${{ mem }}
ports: [{name: data}, {name: ipc}, {name: http}]
volumes: [{persistent: {size: ${{ volume_size }}}, path: data}]
constraints: [[hostname, UNIQUE]]
{% include "common.inc" %}
command: exec sh "$MESOS_SANDBOX/datanode.sh" start
readiness: {command: sh "$MESOS_SANDBOX/datanode.sh" ready, interval_seconds: 5, timeout_seconds: 20}
members:
  # A DataNode must learn the address of a new NameNode without waiting for the replicas of a lost host.
  # The current addresses are empty while no NameNode is ready.
  gate: |
{% if ha %}
    case "${NAMESERVICE:+,}${{ namenode_http }}" in *,*) ;; *) echo "the second NameNode is not placed"; exit 1 ;; esac
{% endif %}
    case "${{ namenode_http }}" in "" | "$NAMENODE_HTTP") sh "$MESOS_SANDBOX/datanode.sh" gate ${{ datanodes }} ;; esac
before_stop: '[ "$STOP_REASON" != remove ] || sh "$MESOS_SANDBOX/datanode.sh" decommission'
{% if revision > 1 %}
# A DataNode is removed even if its decommission fails. The upgrade must not report success then.
after_ready:
  - {name: check-${{ revision }}, command: sh "$MESOS_SANDBOX/datanode.sh" check ${{ datanodes }}}
{% endif %}
# before_stop may use four fifths of this.
kill_grace_seconds: ${{ decommission_timeout_seconds * 5 // 4 }}
{% if secondary and not ha %}
---
{% set server, scripts, variables = "secondary", ["recover.sh"], {"NAMENODE_HTTP": namenode_http} %}
id: ${{ name }}-secondary
cpus: 0.1
limits: {cpus: ${{ namenode_cpus }}}
mem: ${{ namenode_mem }}
ports: [{name: http}]
volumes: [{persistent: {size: ${{ namenode_volume_size }}}, path: data}]
affinity: [{service: ${{ name }}-namenode, weight: -100}]
{% include "common.inc" %}
command: exec "$MESOS_SANDBOX/hdfs" secondarynamenode
readiness: {http: {port: http, path: "/jmx?qry=java.lang:type=Runtime"}, interval_seconds: 10}
{% endif %}
