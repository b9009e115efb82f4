{% set voters = (3 if brokers >= 3 else 1) if controllers == "auto" else controllers | int %}
{% if previous %}
{%   set installed = (3 if previous.brokers >= 3 else 1) if previous.controllers == "auto" else previous.controllers | int %}
{%   if brokers < installed %}
${{    fail("brokers must be at least " ~ installed ~ ", because the first " ~ installed ~ " are the controllers") }}
{%   elif voters != installed %}
${{    fail("the number of controllers cannot change from " ~ installed ~ " to " ~ voters ~ ": set controllers=" ~ installed) }}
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
       "controller.listener.names", "controller.quorum.voters", "controller.quorum.bootstrap.servers"] %}
${{    fail("settings: the package sets " ~ key ~ " itself") }}
{%   endif %}
{% endfor %}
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
ports: [{name: client}, {name: controller}]
volumes: [{persistent: {size: ${{ volume_size }}}, path: data}]
constraints: [[hostname, UNIQUE]]
partition: keep
generated: {cluster-id: base64-uuid}
env:
  KAFKA_HOME: ${{ home or "/opt/kafka" }}
  JAVA_OPTIONS: -Xmx${{ mem // 2 }}m ${{ java_options }}
  BIND_ADDRESS: "{{bind_address}}"
  CLUSTER_ID: "{{generated.cluster-id}}"
  CONTROLLERS: "${{ voters }}"
  MEMBERS: '{{members "{index}@{host}:{port.controller}"}}'
  BROKERS: '{{members "{host}:{port.client}"}}'

init:
  - {name: configure, command: 'bash "$MESOS_SANDBOX/kafka.sh" configure'}
  - {name: format, once: volume, command: 'bash "$MESOS_SANDBOX/kafka.sh" format'}
command: exec bash "$MESOS_SANDBOX/kafka.sh" start
# A broker opens this port when it has caught up with the metadata log and the controller has unfenced it.
# That proves that it has joined the quorum, which the scheduler would not conclude from a `tcp` check.
readiness: {command: 'bash -c ": </dev/tcp/$HOST/$PORT_CLIENT"'}
kill_grace_seconds: 120
members:
  gate: bash "$MESOS_SANDBOX/kafka.sh" gate {{instances}} ${{ "move" if rebalance else "wait" }}
  gate_timeout_seconds: 120
{% if brokers > voters %}
  voters: ${{ voters }}
{% endif %}
# Replicas may need long to catch up, and a rollback would not cancel their reassignment.
update: {progress_deadline_seconds: 86400, on_failure: pause}
{% if topics or (rebalance and brokers > 1) or revision > 1 %}
after_ready:
{% endif %}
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
  - path: settings.properties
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
{% for key in settings %}
      ${{ key }}=${{ settings[key] | replace("\\", "\\\\") }}
{% endfor %}
  - path: log4j2.properties
    content: |
      appender.console.type=Console
      appender.console.name=console
      appender.console.target=SYSTEM_ERR
      appender.console.layout.type=PatternLayout
      appender.console.layout.pattern=[%d] %p %m (%c)%n
      rootLogger.level=${sys:log.level:-INFO}
      rootLogger.appenderRef.console.ref=console
  - {path: kafka.sh, source: kafka.sh, template: false}
  - {path: plan.awk, source: plan.awk, template: false}
