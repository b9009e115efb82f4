{% set shared_directory = storage[:1] == "/" %}
{% if not shared_directory and ("://" not in storage or storage[:5] == "file:") %}
${{ fail("storage must be an absolute path, or the URI of a remote file system such as s3://bucket/flink") }}
{% endif %}
{% if plugin and not (masters and credential) %}
${{ fail("plugin needs the options masters and credential") }}
{% endif %}
id: ${{ name }}
cpus: ${{ jobmanager_cpus }}
mem: ${{ jobmanager_mem }}
ports: [{name: rest}, {name: rpc}, {name: blob}]
# The list of members has one entry. Using it keeps the JobManager's host and ports over restarts.
command: >-
  exec sh "$MESOS_SANDBOX/conf/start.sh" jobmanager
  -Djobmanager.rpc.address={{members "{host}"}} -Drest.address={{host}}
  -Drest.port={{port.rest}} -Dhigh-availability.jobmanager.port={{port.rpc}} -Dblob.server.port={{port.blob}}
readiness:
  # This path answers only while there is a leader.
  http: {port: rest, path: /overview}
  interval_seconds: 2
health:
  http: {port: rest, path: /config}
  grace_seconds: 600
{% include "process.yaml.in" %}
{% if plugin %}
env:
  PROFFER_CREDENTIAL: ${{ ("{{secret." ~ credential ~ "}}") | json }}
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
ports: [{name: rpc}, {name: data}]
# TaskManagers find the JobManager in ZooKeeper. Naming its service makes them start after it.
command: >-
  exec sh "$MESOS_SANDBOX/conf/start.sh" taskmanager
  -Djobmanager.rpc.address=${{ "{{service." ~ name ~ ".rpc.host}}" }} -Dtaskmanager.resource-id={{task}}
  -Dtaskmanager.rpc.port={{port.rpc}} -Dtaskmanager.data.port={{port.data}}
readiness:
  # A TaskManager has no status endpoint. The marker outlasts the rotation of the log.
  command: |
    cd "$MESOS_SANDBOX"
    test -e registered || { grep -q 'Successful registration at resource manager' stdout && touch registered; }
  interval_seconds: 2
{% include "process.yaml.in" %}
{% endif %}
