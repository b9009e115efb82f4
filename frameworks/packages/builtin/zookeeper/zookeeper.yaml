{% for key in settings %}
{% if key in ["dataDir", "dataLogDir", "clientPort", "clientPortAddress", "dynamicConfigFile", "reconfigEnabled"] or key is startingwith("server.") %}
${{ fail("settings." ~ key ~ " is managed by the package") }}
{% endif %}
{% endfor %}
id: ${{ name }}
{% if not home %}
image: ${{ image }}
user: zookeeper
{% endif %}
instances: ${{ servers }}
cpus: ${{ cpus }}
limits: {cpus: ${{ [2, 2 * cpus] | max }}}
mem: ${{ mem }}
ports: [{name: client}, {name: quorum}, {name: election}]
volumes: [{persistent: {size: ${{ volume_size }}}, path: data}]
constraints: [[hostname, UNIQUE]]
partition: keep
members: {}

env:
  ZOOKEEPER_HOME: "${{ home }}"
  JAVA_OPTIONS: "-Xmx${{ mem // 2 }}m -XX:+ExitOnOutOfMemoryError ${{ java_options }}"
files:
  - path: zoo.cfg
    content: |
      tickTime=2000
      initLimit=10
      syncLimit=5
      standaloneEnabled=false
      admin.enableServer=false
      # In KiB. With the default, each start adds a log of 64 MiB.
      preAllocSize=4096
      autopurge.purgeInterval=1
{% for key, value in settings | items %}
      ${{ key }}=${{ value | replace("\\", "\\\\") }}
{% endfor %}
      dataDir=data
      clientPortAddress={{bind_address}}
      clientPort={{port.client}}
      {{members "server.{index+1}={host}:{port.quorum}:{port.election}" "\n"}}
  - {path: logback.xml, source: logback.xml}
  - {path: start.sh, source: start.sh}
init:
  - {name: myid, once: volume, command: 'echo {{instance+1}} > "$MESOS_SANDBOX/data/myid"'}
command: exec sh "$MESOS_SANDBOX/start.sh"

readiness:
  # A server reports its mode only while it is part of a quorum.
  # It does not sync its snapshots, and cannot start if a power cut has emptied them, so the check syncs them.
  command: |
    bash -c 'exec 3<>/dev/tcp/$HOST/$PORT_CLIENT && echo srvr >&3 && grep -q ^Mode <&3' &&
    sync "$MESOS_SANDBOX"/data/version-2/snapshot.*
  interval_seconds: 2
kill_grace_seconds: 30
