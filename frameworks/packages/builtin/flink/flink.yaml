{% set shared_directory = storage[:1] == "/" %}
{% if not shared_directory and ("://" not in storage or storage[:5] == "file:") %}
${{ fail("storage must be an absolute path, or the URI of a remote file system such as s3://bucket/flink") }}
{% endif %}
{% if plugin and not (masters and credential) %}
${{ fail("plugin needs the options masters and credential") }}
{% endif %}
{% if (not s3_access_key) != (not s3_secret_key) %}
${{ fail("set both s3_access_key and s3_secret_key") }}
{% endif %}
{% set assigned = [
  "jobmanager.rpc.address", "jobmanager.bind-host", "high-availability.jobmanager.port", "blob.server.port",
  "rest.address", "rest.bind-address", "rest.port",
  "taskmanager.host", "taskmanager.bind-host", "taskmanager.rpc.port", "taskmanager.data.port", "taskmanager.resource-id",
] %}
{% for key in settings if not previous or previous.settings[key] is undefined %}
{% if key[:13] == "env.java.opts" %}
${{ fail("settings." ~ key ~ " has no effect: set java_options") }}
{% elif key in assigned %}
${{ fail("settings." ~ key ~ " has no effect: the package assigns addresses and ports. For a fixed port, use an override such as ports.rest=8081") }}
{% endif %}
{% endfor %}
{% set s3_keys = {"AWS_ACCESS_KEY_ID": s3_access_key, "AWS_SECRET_ACCESS_KEY": s3_secret_key} if s3_access_key else {} %}
{% macro env(secrets) %}
{% if secrets %}
env:
{% for variable in secrets %}
  ${{ variable }}: ${{ ("{{secret." ~ secrets[variable] ~ "}}") | json }}
{% endfor %}
{% endif %}
{% endmacro %}
id: ${{ name }}
cpus: ${{ jobmanager_cpus }}
mem: ${{ jobmanager_mem }}
ports: [{name: rest}, {name: rpc}, {name: blob}{% if metrics %}, {name: metrics}{% endif %}]
# The list of members has one entry. Using it keeps the JobManager's host and ports over restarts.
command: >-
  exec sh "$MESOS_SANDBOX/conf/start.sh" jobmanager
  -Djobmanager.rpc.address={{members "{host}"}} -Drest.address={{host}}
  -Drest.port={{port.rest}} -Dhigh-availability.jobmanager.port={{port.rpc}} -Dblob.server.port={{port.blob}}
readiness:
  # This path answers only while both the dispatcher and the resource manager lead.
  http: {port: rest, path: /overview}
  interval_seconds: 2
health:
  http: {port: rest, path: /config}
  grace_seconds: 600
{% include "process.yaml.in" %}
  - {path: jobs.sh, source: jobs.sh, template: false}
${{ env(dict(s3_keys, PROFFER_CREDENTIAL=credential) if plugin else s3_keys) }}
{% if plugin %}
artifacts:
  - {uri: ${{ plugin | json }}, path: proffer-flink.jar}
  - {uri: ${{ proffer | json }}, path: proffer, executable: true}
before_stop: '[ "$STOP_REASON" != remove ] || touch "$MESOS_SANDBOX/removed"'
{% else %}
---
id: ${{ name }}-taskmanager
instances: ${{ taskmanagers }}
cpus: ${{ cpus }}
mem: ${{ mem }}
ports: [{name: rpc}, {name: data}{% if metrics %}, {name: metrics}{% endif %}]
# TaskManagers find the JobManager in ZooKeeper. Naming its service makes them start after it.
command: >-
  exec sh "$MESOS_SANDBOX/conf/start.sh" taskmanager
  -Djobmanager.rpc.address=${{ "{{service." ~ name ~ ".rpc.host}}" }} -Dtaskmanager.resource-id={{task}}
  -Dtaskmanager.rpc.port={{port.rpc}} -Dtaskmanager.data.port={{port.data}}
readiness:
  # A TaskManager has no status endpoint. The marker outlasts the rotation of the log.
  command: |
    cd "$MESOS_SANDBOX"
    case $(grep -aoE 'Successful registration at resource manager|Close ResourceManager connection' stdout | tail -n 1) in
      Successful*) touch registered ;;
      Close*) rm -f registered ;;
    esac
    test -e registered
  interval_seconds: 2
${{ env(s3_keys) }}
{% include "process.yaml.in" %}
{% endif %}
