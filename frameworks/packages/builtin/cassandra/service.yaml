{% set managed = [
  "listen_address", "storage_port", "rpc_address", "native_transport_port", "seed_provider", "auto_bootstrap",
  "data_file_directories", "commitlog_directory", "hints_directory", "saved_caches_directory", "cdc_raw_directory",
] %}
{% set defaults = {
  "cluster_name": name | json,
  "partitioner": "org.apache.cassandra.dht.Murmur3Partitioner",
  "endpoint_snitch": "SimpleSnitch",
  "num_tokens": "16",
  "allocate_tokens_for_local_replication_factor": "3",
  "commitlog_sync": "batch",
  "commit_failure_policy": "die",
  "disk_failure_policy": "die",
} %}
{% for key in managed if key in settings %}
${{ fail("settings." ~ key ~ " is set by the package") }}
{% endfor %}
{% for key in ["cluster_name", "partitioner", "num_tokens"] if previous %}
{% if settings[key] | default(defaults[key]) != previous.settings[key] | default(defaults[key]) %}
${{ fail("settings." ~ key ~ " cannot change, because the nodes store it with their data") }}
{% endif %}
{% endfor %}
{% if mem < 768 %}
${{ fail("mem must be at least 768 MiB") }}
{% endif %}
id: ${{ name }}
instances: ${{ nodes }}
{% if not home %}
image: ${{ image }}
user: cassandra
{% endif %}
cpus: ${{ cpus }}
mem: ${{ mem }}
ports: [{name: cql, port: ${{ port }}}, {name: storage}, {name: jmx}]
volumes: [{persistent: {size: ${{ volume_size }}}, path: data}]
constraints: [[hostname, UNIQUE]]
partition: keep
generated: {jmx-password: password}

env:
  CASSANDRA_HOME: ${{ home or "/opt/cassandra" }}
  JAVA_OPTIONS: -Xms${{ mem // 2 }}m -Xmx${{ mem // 2 }}m ${{ java_options }}
  # Unlike the list of members, the list of peers does not restart the nodes when it changes.
  STORAGE_PEERS: "{{peers.storage}}"
  CQL_PEERS: "{{peers.cql}}"
  JMX_PEERS: "{{peers.jmx}}"
# In an image, commands do not start in the sandbox.
command: exec bash "$MESOS_SANDBOX/start.sh"
# Cassandra drains itself on SIGTERM.
kill_grace_seconds: 300

# Cassandra opens the CQL port once it has joined the ring.
readiness:
  tcp: {port: cql}
# Restarts a node whose scale-down was cancelled too late, so that it joins again.
health:
  command: test ! -e "$MESOS_SANDBOX/data/node/decommissioned"
members:
  start: serial
  # The gate decommissions: unlike before_stop it keeps the node if it fails, and stopping the service skips it.
  gate: bash "$MESOS_SANDBOX/gate.sh" {{instances}}
  gate_timeout_seconds: 3600
{% if revision > 1 %}
# A node that is down is removed without its gate. The upgrade must not report success while the ring still has it.
after_ready:
  - name: check-ring-${{ revision }}
    command: bash "$MESOS_SANDBOX/check-ring.sh" {{instances}}
{% endif %}
# Streaming can take hours, and an older Cassandra may be unable to read the files of a newer one.
update: {progress_deadline_seconds: 86400, on_failure: pause}

files:
  - path: settings.yaml
    content: |
      listen_address: "{{host}}"
      storage_port: {{port.storage}}
      rpc_address: "{{host}}"
      native_transport_port: {{port.cql}}
{% for key, value in defaults | items if key not in settings %}
      ${{ key }}: ${{ value }}
{% endfor %}
{% for key, value in settings | items %}
      ${{ key }}: ${{ value }}
{% endfor %}
  - {path: jmx.password, content: "admin {{generated.jmx-password}}\n", mode: "0400"}
  - {path: start.sh, source: start.sh, template: false}
  - {path: gate.sh, source: gate.sh, template: false}
  - {path: check-ring.sh, source: check-ring.sh, template: false}
  - {path: nodetool, source: nodetool, template: false, mode: "0555"}
  - {path: modules.options, source: modules.options, template: false}
  - {path: logback.xml, source: logback.xml, template: false}
