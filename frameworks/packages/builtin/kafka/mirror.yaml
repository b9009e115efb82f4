{% if mirror_source %}
{%   if (auth or tls) and not mirror_target %}
${{    fail("with auth or tls, mirror_source needs mirror_target: a secret with the output of `proffer package connect " ~ name ~ "`") }}
{%   elif mirror_source == mirror_target %}
${{    fail("mirror_source and mirror_target are the same secret") }}
{%   elif not mirror_topics %}
${{    fail("mirror_topics is empty") }}
{%   endif %}
id: ${{ name }}-mirror
{% if not home %}
image: ${{ image }}
{% endif %}
cpus: ${{ cpus }}
limits: {cpus: ${{ [2 * cpus, 2] | max }}}
mem: ${{ mem }}
env:
  KAFKA_HOME: ${{ home or "/opt/kafka" }}
  JAVA_OPTIONS: -Xmx${{ mem // 2 }}m ${{ java_options }}
  MALLOC_ARENA_MAX: "4"
  TARGET_SERVERS: "{{service.${{ name }}.client}}"
command: exec bash "$MESOS_SANDBOX/mirror.sh" start
readiness: {command: 'exec bash "$MESOS_SANDBOX/mirror.sh" ready', interval_seconds: 5}
health: {command: 'exec bash "$MESOS_SANDBOX/mirror.sh" healthy', failures: 1, timeout_seconds: 60}
kill_grace_seconds: 30
on_secret_change: restart
# Two processes would need MirrorMaker's REST server.
update: {minimum_healthy: 0, over_capacity: 0, on_failure: pause}

files:
  - {path: source.properties, secret: "${{ mirror_source }}"}
{% if mirror_target %}
  - {path: target.properties, secret: "${{ mirror_target }}"}
{% endif %}
  - path: defaults.properties
    content: |
      clusters=source,target
      source->target.enabled=true
      source->target.topics=${{ mirror_topics | join(",") | replace("\\", "\\\\") }}
      replication.policy.class=org.apache.kafka.connect.mirror.IdentityReplicationPolicy
      source.consumer.isolation.level=read_committed
      target.producer.compression.type=lz4
      target.producer.max.request.size=33554432
      sync.group.offsets.enabled=true
      sync.topic.acls.enabled=false
      offset.lag.max=0
      # Nothing is written to the source.
      emit.heartbeats.enabled=false
      offset-syncs.topic.location=target
{% for task in ["refresh.topics", "refresh.groups", "emit.checkpoints", "sync.group.offsets"] %}
      ${{ task }}.interval.seconds=10
{% endfor %}
      target.offset.flush.interval.ms=10000
      # -1 is the default of the target's brokers.
{% for topic in ["", "checkpoints.topic.", "offset-syncs.topic.", "config.storage.", "offset.storage.", "status.storage."] %}
      ${{ topic }}replication.factor=-1
{% endfor %}
      offset.storage.partitions=1
      status.storage.partitions=1
      plugin.discovery=service_load
      target.plugin.discovery=service_load
      config.providers=file
      config.providers.file.class=org.apache.kafka.common.config.provider.FileConfigProvider
  # MirrorMaker keeps running without its source, and after a task has failed. Only its log shows either.
  - path: log4j2.properties
    content: |
      {% filter indent(6, true) %}{% include "log4j2.properties" %}{% endfilter +%}
      appender.refreshes.type=File
      appender.refreshes.name=refreshes
      appender.refreshes.fileName=refreshes.log
      appender.refreshes.layout.type=PatternLayout
      appender.refreshes.layout.pattern=%n
      appender.refreshes.filter.match.type=RegexFilter
      appender.refreshes.filter.match.regex=refreshing topics took .*
      logger.scheduler.name=org.apache.kafka.connect.mirror.Scheduler
      logger.scheduler.level=INFO
      logger.scheduler.additivity=false
      logger.scheduler.appenderRef.refreshes.ref=refreshes
      logger.scheduler.appenderRef.console.ref=console
      logger.scheduler.appenderRef.console.level=WARN
      appender.failures.type=File
      appender.failures.name=failures
      appender.failures.fileName=failures.log
      appender.failures.layout.type=PatternLayout
      appender.failures.layout.pattern=%m %ex{short.message}%n
{% for class in ["WorkerTask", "WorkerConnector"] %}
      logger.${{ class }}.name=org.apache.kafka.connect.runtime.${{ class }}
      logger.${{ class }}.level=WARN
      logger.${{ class }}.appenderRef.failures.ref=failures
      logger.${{ class }}.appenderRef.failures.level=ERROR
{% endfor %}
  - {path: mirror.sh, source: mirror.sh, template: false}
{% endif %}
