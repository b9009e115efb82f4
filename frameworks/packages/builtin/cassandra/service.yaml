{% set managed = [
  "listen_address", "storage_port", "rpc_address", "native_transport_port", "seed_provider", "auto_bootstrap",
  "data_file_directories", "commitlog_directory", "hints_directory", "saved_caches_directory", "cdc_raw_directory",
] %}
{% set login = {"authenticator": "PasswordAuthenticator", "authorizer": "CassandraAuthorizer", "role_manager": "CassandraRoleManager"} %}
{% set defaults = {
  "cluster_name": name | json,
  "partitioner": "org.apache.cassandra.dht.Murmur3Partitioner",
  "endpoint_snitch": "GossipingPropertyFileSnitch" if rack else "SimpleSnitch",
  "num_tokens": "16",
  "allocate_tokens_for_local_replication_factor": "3",
  "commitlog_sync": "batch",
  "commit_failure_policy": "die",
  "disk_failure_policy": "die",
} %}
{% for key in managed if key in settings %}
${{ fail("settings." ~ key ~ " is set by the package") }}
{% endfor %}
{% for key in settings %}
{% set section = key | split(".") | first %}
{% if auth and section in login or tls and section in ["client_encryption_options", "server_encryption_options"] or rack and section == "endpoint_snitch" %}
${{ fail("settings." ~ key ~ " conflicts with " ~ ("auth" if section in login else "rack" if section == "endpoint_snitch" else "tls")) }}
{% endif %}
{% endfor %}
{% if previous and rack != previous.rack | default("") %}
${{ fail("rack cannot change, because racks decide which nodes hold a row; restore a backup into a new installation") }}
{% endif %}
{% if previous and tls != previous.tls | default(false) %}
${{ fail("tls cannot change while the ring runs, because nodes with and without it cannot talk; remove the package, which keeps its data, and install it again") }}
{% endif %}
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
ports: [{name: cql, port: ${{ port }}}, {name: storage}, {name: jmx}{% if metrics %}, {name: metrics}{% endif %}]
volumes: [{persistent: {size: ${{ volume_size }}}, path: data}]
constraints: [[hostname, UNIQUE]]
partition: keep
generated:
  jmx-password: password
{% if auth %}
  password: password
{% endif %}
{% if tls %}
  tls: certificate
{% endif %}
{% if metrics %}
artifacts:
  - uri: ${{ metrics_agent }}
    path: jmx-exporter.jar
    extract: false
{% if metrics_agent is endingwith("/jmx_prometheus_javaagent-1.0.1.jar") %}
    checksum: sha256:7d61f737fd661610ccc14aea79764faa1ea94a340cbc8f0029b3d2edea3d80c1
{% endif %}
{% endif %}

env:
  CASSANDRA_HOME: ${{ home or "/opt/cassandra" }}
  JAVA_OPTIONS: >-
    -Xms${{ mem // 2 }}m -Xmx${{ mem // 2 }}m -XX:MaxDirectMemorySize=${{ mem // 4 }}m
{% if metrics %}
    -javaagent:jmx-exporter.jar={{bind_address}}:{{port.metrics}}:metrics.conf
{% endif %}
    ${{ java_options }}
  MALLOC_ARENA_MAX: "4"
  NODES: "{{instances}}"
  # Unlike the list of members, the list of peers does not restart the nodes when it changes.
  STORAGE_PEERS: "{{peers.storage}}"
  CQL_PEERS: "{{peers.cql}}"
  JMX_PEERS: "{{peers.jmx}}"
# In an image, commands do not start in the sandbox.
command: exec bash "$MESOS_SANDBOX/start.sh"
# Cassandra drains itself on SIGTERM.
kill_grace_seconds: 300

readiness:
  command: sh "$MESOS_SANDBOX/ready.sh"
  interval_seconds: 2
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
{% for key, value in login | items if auth %}
      ${{ key }}: ${{ value }}
{% endfor %}
{% if tls %}
      client_encryption_options:
        enabled: true
        optional: false
        ssl_context_factory: {class_name: org.apache.cassandra.security.PEMBasedSslContextFactory}
        keystore: node.pem
        truststore: ca.pem
      server_encryption_options:
        internode_encryption: all
        optional: false
        require_client_auth: true
        ssl_context_factory: {class_name: org.apache.cassandra.security.PEMBasedSslContextFactory}
        keystore: node.pem
        truststore: ca.pem
  - {path: node.pem, content: "{{generated.tls.key}}{{generated.tls.certificate}}", mode: "0400"}
  - {path: ca.pem, content: "{{generated.tls}}"}
{% endif %}
  - path: jmx.options
    content: |
      -Dcom.sun.management.jmxremote.ssl=${{ tls | json }}
{% if tls %}
      -Dssl.enable=true
      # The file's mode protects the keystore. Its format requires a password all the same.
      -Djavax.net.ssl.keyStore=jmx.p12 -Djavax.net.ssl.keyStorePassword=unused
      -Djavax.net.ssl.trustStore=jmx.p12 -Djavax.net.ssl.trustStorePassword=unused
{% endif %}
{% if auth %}
  - {path: admin.password, content: "{{generated.password}}", mode: "0400"}
{% endif %}
{% if rack %}
  - path: rack.properties
    content: |
      dc=datacenter1
      rack={{attribute.${{ rack }}}}
{% endif %}
{% if metrics %}
  - {path: metrics.conf, source: metrics.conf, template: false}
{% endif %}
  - {path: jmx.password, content: "admin {{generated.jmx-password}}\n", mode: "0400"}
  - {path: start.sh, source: start.sh, template: false}
  - {path: Node.java, source: Node.java, template: false}
  - {path: Admin.java, source: Admin.java, template: false}
  - {path: admin.sh, source: admin.sh, template: false}
  - {path: ready.sh, source: ready.sh, template: false}
  - {path: gate.sh, source: gate.sh, template: false}
  - {path: check-ring.sh, source: check-ring.sh, template: false}
  - {path: nodetool, source: nodetool, template: false, mode: "0555"}
  - {path: modules.options, source: modules.options, template: false}
  - {path: logback.xml, source: logback.xml, template: false}
