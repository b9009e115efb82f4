{% for key in settings if key in [
  "fs.defaultFS", "dfs.hosts.exclude", "dfs.namenode.name.dir", "dfs.namenode.edits.dir", "dfs.namenode.checkpoint.dir",
  "dfs.namenode.rpc-address", "dfs.namenode.http-address", "dfs.namenode.secondary.http-address",
  "dfs.datanode.data.dir", "dfs.datanode.hostname", "dfs.datanode.address", "dfs.datanode.ipc.address", "dfs.datanode.http.address",
] %}
${{ fail("settings." ~ key ~ " is managed by the package") }}
{% endfor %}
{% set server = "namenode" %}
id: ${{ name }}-namenode
cpus: ${{ namenode_cpus }}
mem: ${{ namenode_mem }}
ports: [{name: rpc}, {name: http}]
volumes: [{persistent: {size: ${{ namenode_volume_size }}}, path: data}]
{% include "common.inc" %}
  - path: namenode.sh
    content: |
      {% filter indent(6, true) %}{% include "namenode.sh" %}{% endfilter +%}
init:
  - {name: format, once: volume, command: sh "$MESOS_SANDBOX/namenode.sh" format}
command: exec sh "$MESOS_SANDBOX/namenode.sh" start
# Safe mode must not count: it ends only when the DataNodes report, and they start only once the NameNode is ready.
readiness: {command: sh "$MESOS_SANDBOX/namenode.sh" ready, interval_seconds: 3}
after_ready:
  - {name: directories, command: sh "$MESOS_SANDBOX/namenode.sh" create_directories}
kill_grace_seconds: 60
---
{% set server = "datanode" %}
id: ${{ name }}-datanode
instances: ${{ datanodes }}
cpus: ${{ cpus }}
mem: ${{ mem }}
ports: [{name: data}, {name: ipc}, {name: http}]
volumes: [{persistent: {size: ${{ volume_size }}}, path: data}]
constraints: [[hostname, UNIQUE]]
{% include "common.inc" %}
  - path: datanode.sh
    content: |
      {% filter indent(6, true) %}{% include "datanode.sh" %}{% endfilter +%}
  - path: BoundSocketFactory.java
    content: |
      {% filter indent(6, true) %}{% include "BoundSocketFactory.java" %}{% endfilter +%}
command: exec sh "$MESOS_SANDBOX/datanode.sh" start
readiness: {command: sh "$MESOS_SANDBOX/datanode.sh" ready, interval_seconds: 3}
members:
  # A DataNode with the old address of the NameNode serves nobody, and cannot ask it.
  # The current address is empty while the NameNode is not ready.
  gate: case "{{service.${{ name }}-namenode.http}}" in "" | "$NAMENODE_HTTP") sh "$MESOS_SANDBOX/datanode.sh" gate ${{ datanodes }} ;; esac
before_stop: '[ "$STOP_REASON" != remove ] || sh "$MESOS_SANDBOX/datanode.sh" decommission'
{% if revision > 1 %}
# A DataNode is removed even if its decommission fails. The upgrade must not report success then.
after_ready:
  - {name: check-${{ revision }}, command: sh "$MESOS_SANDBOX/datanode.sh" check ${{ datanodes }}}
{% endif %}
# before_stop may use four fifths of this.
kill_grace_seconds: ${{ decommission_timeout_seconds * 5 // 4 }}
{% if secondary %}
---
{% set server = "secondary" %}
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
