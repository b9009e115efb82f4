{% set voters = (3 if brokers >= 3 else 1) if controllers == "auto" else controllers | int %}
{% if previous %}
{%   set installed = (3 if previous.brokers >= 3 else 1) if previous.controllers == "auto" else previous.controllers | int %}
{%   if brokers < installed %}
${{    fail("brokers must be at least " ~ installed ~ ", because the first " ~ installed ~ " are the controllers") }}
{%   elif voters != installed %}
${{    fail("the number of controllers cannot change from " ~ installed ~ " to " ~ voters ~ ": set controllers=" ~ installed) }}
{%   elif [auth, tls] != [previous.auth | default(false), previous.tls | default(false)] %}
${{    fail("auth and tls cannot change in a rolling update, because the brokers would lose contact: run `proffer package remove "
         ~ name ~ "`, which keeps the data, and install it again with the new options") }}
{%   endif %}
{% endif %}
{% if brokers < voters %}
${{  fail("controllers=" ~ voters ~ " needs at least as many brokers") }}
{% endif %}
{% for topic in topics %}
{%   set parts = topic | split(":") | list %}
{%   set legal = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789._-" %}
{%   if parts | length > 2 or parts[0] in ["", ".", ".."] or parts[0] | length > 249 or parts[0] | trim(legal)
       or (parts | length == 2 and (parts[1] | trim("0123456789") or not parts[1] | trim("0"))) %}
${{    fail("topics: `" ~ topic ~ "` is not NAME or NAME:PARTITIONS; a name has letters, digits, `.`, `_` and `-`") }}
{%   endif %}
{% endfor %}
{% for key in settings %}
{%   if key in ["node.id", "broker.id", "process.roles", "listeners", "advertised.listeners", "log.dir", "log.dirs", "metadata.log.dir",
       "controller.listener.names", "controller.quorum.voters", "controller.quorum.bootstrap.servers", "inter.broker.listener.name",
       "security.inter.broker.protocol", "listener.security.protocol.map", "metadata.max.idle.interval.ms"]
       or (tls and (key[:13] == "ssl.keystore." or key[:15] == "ssl.truststore.")) %}
${{    fail("settings: the package sets " ~ key ~ " itself") }}
{%   elif key == "broker.rack" %}
${{    fail("settings: broker.rack would put all brokers into one rack: set rack=ATTRIBUTE instead") }}
{%   elif (key[:4] == "ssl." and not tls) or (key[:5] == "sasl." and not auth) %}
${{    fail("settings: " ~ key ~ " has no effect without " ~ ("tls" if key[:4] == "ssl." else "auth") ~ "=true") }}
{%   elif key == "min.insync.replicas" or key[-19:] == ".replication.factor" %}
{%     if settings[key] | trim("0123456789") or not settings[key] | trim("0") or settings[key] | int > brokers %}
${{      fail("settings: " ~ key ~ " must be from 1 to the number of brokers, which is " ~ brokers) }}
{%     endif %}
{%   endif %}
{%   if previous and settings[key] != previous.settings[key] | default(none) and key in [
       "offsets.topic.num.partitions", "offsets.topic.replication.factor",
       "transaction.state.log.num.partitions", "transaction.state.log.replication.factor", "transaction.state.log.min.isr",
       "share.coordinator.state.topic.num.partitions", "share.coordinator.state.topic.replication.factor", "share.coordinator.state.topic.min.isr"] %}
${{    fail("settings: " ~ key ~ " can be set only at installation, because Kafka reads it when it creates that topic") }}
{%   endif %}
{% endfor %}
{% set protocol = ("SASL_" if auth else "") ~ ("SSL" if tls else "PLAINTEXT") %}
{% set replicas = [brokers, 3] | min %}
{% set in_sync = 2 if voters >= 3 else 1 %}
id: ${{ name }}
{% if not home %}
image: ${{ image }}
{% endif %}
instances: ${{ brokers }}
cpus: ${{ cpus }}
limits: {cpus: ${{ [2 * cpus, 2] | max }}}
mem: ${{ mem }}
ports:
  - {name: client}
  - {name: controller}
{% if metrics %}
  - {name: metrics}
artifacts:
  - uri: ${{ metrics_agent }}
    path: jmx-exporter.jar
    cache: true
{%   if metrics_agent | split("/") | list | last == "jmx_prometheus_javaagent-1.0.1.jar" %}
    checksum: sha256:7d61f737fd661610ccc14aea79764faa1ea94a340cbc8f0029b3d2edea3d80c1
{%   endif %}
{% endif %}
volumes: [{persistent: {size: ${{ volume_size }}}, path: data}]
constraints: [[hostname, UNIQUE]]
partition: keep
generated:
  cluster-id: base64-uuid
{% if auth %}
  password: password
{% endif %}
{% if tls %}
  tls: certificate
{% endif %}
env:
  KAFKA_HOME: ${{ home or "/opt/kafka" }}
  JAVA_OPTIONS: -Xmx${{ mem // 2 }}m ${{ java_options }}
  # glibc otherwise keeps up to eight arenas for each core of the host, which count against the memory limit.
  MALLOC_ARENA_MAX: "4"
  PROTOCOL: ${{ protocol }}
{% if rack %}
  RACK: "{{attribute.${{ rack }}}}"
{% endif %}
  BIND_ADDRESS: "{{bind_address}}"
  CLUSTER_ID: "{{generated.cluster-id}}"
  CONTROLLERS: "${{ voters }}"
  MEMBERS: '{{members "{index}@{host}:{port.controller}"}}'
  BROKERS: '{{members "{host}:{port.client}"}}'

init:
  - {name: configure, command: 'bash "$MESOS_SANDBOX/kafka.sh" configure'}
  - {name: format, once: volume, command: 'bash "$MESOS_SANDBOX/kafka.sh" format'}
command: exec bash "$MESOS_SANDBOX/kafka.sh" start
readiness: {command: 'exec bash "$MESOS_SANDBOX/kafka.sh" ready', interval_seconds: 2}
kill_grace_seconds: 120
members:
  gate: bash "$MESOS_SANDBOX/kafka.sh" gate {{instances}} ${{ "move" if rebalance else "wait" }}
  gate_timeout_seconds: 120
{% if brokers > voters %}
  voters: ${{ voters }}
{% endif %}
# Replicas may need long to catch up, and a rollback would not cancel their reassignment.
update: {progress_deadline_seconds: 86400, on_failure: pause}
after_ready:
  - name: settings-${{ revision }}
    command: bash "$MESOS_SANDBOX/kafka.sh" apply-settings
{% if rebalance and brokers > 1 %}
  - name: rebalance-${{ brokers }}
    command: bash "$MESOS_SANDBOX/kafka.sh" rebalance {{instances}}
    timeout_seconds: 3600
{% endif %}
{% if revision > 1 %}
  # A broker that is down is removed without its gate. The upgrade must not report success while it has replicas.
  - name: check-${{ revision }}
    command: bash "$MESOS_SANDBOX/kafka.sh" gate {{instances}} ${{ "move" if rebalance else "wait" }}
{% endif %}
{% if topics %}
  - name: topics-${{ topics | digest }}
    command: bash "$MESOS_SANDBOX/kafka.sh" create-topics ${{ topics | join(" ") }}
    timeout_seconds: 3600
{% endif %}

files:
  - path: defaults.properties
    content: |
      num.partitions=3
      default.replication.factor=${{ replicas }}
      min.insync.replicas=${{ in_sync }}
      offsets.topic.replication.factor=${{ replicas }}
      transaction.state.log.replication.factor=${{ replicas }}
      transaction.state.log.min.isr=${{ in_sync }}
      share.coordinator.state.topic.replication.factor=${{ replicas }}
      share.coordinator.state.topic.min.isr=${{ in_sync }}
{% if in_sync == 1 %}
      # An acknowledged write may have only one copy.
      log.flush.interval.messages=1
{% endif %}
      # The defaults, 1 GiB and 128 MiB, would not fit a small volume or heap.
      log.segment.bytes=${{ [[volume_size // 32, 8] | max, 1024] | min * 1048576 }}
      metadata.log.segment.bytes=${{ [[volume_size // 32, 8] | max, 1024] | min * 1048576 }}
      log.cleaner.dedupe.buffer.size=${{ [mem // 32, 128] | min * 1048576 }}
      # The other controllers may still be pulling the image.
      initial.broker.registration.timeout.ms=600000
{% if auth %}
      sasl.enabled.mechanisms=PLAIN
      sasl.mechanism.inter.broker.protocol=PLAIN
      sasl.mechanism.controller.protocol=PLAIN
{% endif %}
{% if tls %}
      ssl.keystore.type=PEM
      ssl.keystore.location=keystore.pem
      ssl.truststore.type=PEM
      ssl.truststore.location=ca.pem
      listener.name.controller.ssl.client.auth=required
{% endif %}
  - path: settings.properties
    content: |
{% for key in settings %}
      ${{ key }}=${{ settings[key] | replace("\\", "\\\\") }}
{% endfor %}
{% if auth or tls %}
  - path: client.properties
    content: |
      security.protocol=${{ protocol }}
{%   if auth %}
      sasl.mechanism=PLAIN
{%   endif %}
{%   if tls %}
      ssl.keystore.type=PEM
      ssl.keystore.location=keystore.pem
      ssl.truststore.type=PEM
      ssl.truststore.location=ca.pem
{%   endif %}
{% endif %}
{% if auth %}
  - path: jaas.conf
    content: |
      KafkaServer {
        org.apache.kafka.common.security.plain.PlainLoginModule required
          username="admin" password="{{generated.password}}" user_admin="{{generated.password}}";
      };
      KafkaClient {
        org.apache.kafka.common.security.plain.PlainLoginModule required
          username="admin" password="{{generated.password}}";
      };
{% endif %}
{% if tls %}
  - {path: ca.pem, content: "{{generated.tls}}"}
  - {path: keystore.pem, content: "{{generated.tls.key}}{{generated.tls.certificate}}"}
{% endif %}
{% if metrics %}
  - path: jmx-exporter.yaml
    content: |
      lowercaseOutputName: true
      lowercaseOutputLabelNames: true
      includeObjectNames: ["kafka.*:*"]
      rules:
        - pattern: 'kafka.server<type=(raft-metrics|broker-metadata-metrics)><>([a-z-]+):'
          name: kafka_server_$1_$2
          type: UNTYPED
          cache: true
{%   for attribute, suffix, type in [["Value", "", "GAUGE"], ["Count", "_total", "COUNTER"], ["99thPercentile", "_p99", "GAUGE"]] %}
{%     for tags in range(4) %}
        - pattern: 'kafka.(\w+)<type=(\w+), name=(\w+)${{ ", (\\w+)=([^,>]+)" * tags }}><>${{ attribute }}:'
          name: kafka_$1_$2_$3${{ suffix }}
          type: ${{ type }}
          cache: true
          labels: { {% for tag in range(tags) %}"$${{ 4 + 2 * tag }}": "$${{ 5 + 2 * tag }}", {% endfor %} }
{%     endfor %}
{%   endfor %}
{% endif %}
  - {path: log4j2.properties, source: log4j2.properties, template: false}
  - {path: kafka.sh, source: kafka.sh, template: false}
  - {path: plan.awk, source: plan.awk, template: false}
  - {path: settings.awk, source: settings.awk, template: false}
