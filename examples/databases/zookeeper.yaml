# ZooKeeper with three members. Each agent needs Debian's package zookeeper.
id: zookeeper
instances: 3
cpus: 0.2
limits: {cpus: 2}
mem: 256MiB
ports: [{name: client}, {name: quorum}, {name: election}]
volumes: [{persistent: {size: 256MiB}, path: data}]
constraints: [[hostname, UNIQUE]]
partition: keep

members: {}

files:
  - path: zoo.cfg
    content: |
      tickTime=2000
      initLimit=10
      syncLimit=5
      dataDir=data
      # In KiB. With the default, each start adds a log of 64 MiB.
      preAllocSize=1024
      autopurge.purgeInterval=1
      admin.enableServer=false
      clientPortAddress={{bind_address}}
      clientPort={{port.client}}
      {{members "server.{index+1}={host}:{port.quorum}:{port.election}" "\n"}}
init:
  - {name: myid, once: volume, command: "echo {{instance+1}} > data/myid"}
command: >-
  exec java -Xmx96m -XX:+UseSerialGC
  -cp /usr/share/java/zookeeper.jar:/usr/share/java/slf4j-simple.jar
  org.apache.zookeeper.server.quorum.QuorumPeerMain zoo.cfg

readiness:
  # A member reports its mode only while it is part of a quorum.
  # It does not sync its snapshots, and cannot start if a power cut has emptied them, so the check syncs them.
  command: |
    bash -c 'exec 3<>/dev/tcp/$HOST/$PORT_CLIENT && echo srvr >&3 && grep -q ^Mode <&3' &&
    sync data/version-2/snapshot.*
kill_grace_seconds: 30
