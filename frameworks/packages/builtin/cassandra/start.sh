#!/usr/bin/env bash
# The start of a node. These marker files lie beside its data in data/node:
#   seed            The node is part of the ring, and may start without its peers. A seed never bootstraps.
#   decommissioned  The node has handed its data over and left the ring.
#   two-racks       The ring had two racks when the node joined it.
set -euo pipefail
cd "$(dirname "$0")"

IFS=, read -ra storage_peers <<<"${STORAGE_PEERS?}"
IFS=, read -ra cql_peers <<<"${CQL_PEERS?}"
IFS=, read -ra jmx_peers <<<"${JMX_PEERS?}"

# Succeeds if any of the given HOST:PORT accepts a connection.
accepts() {
  local address
  for address; do
    timeout 5 bash -c ": <>/dev/tcp/${address%:*}/${address##*:}" 2>/dev/null && return
  done
  return 1
}

# Succeeds if the first peer that serves clients reports a complete ring.
ring_is_up() {
  local i
  for i in "${!cql_peers[@]}"; do
    if accepts "${cql_peers[i]}"; then
      JMX_ADDRESS=${jmx_peers[i]} bash check-ring.sh
      return
    fi
  done
  echo "no other node is up"
  return 1
}

if [ -e data/node/decommissioned ]; then
  echo "deleting the obsolete data of a decommissioned node"
  mv data/node data/obsolete
fi
rm -rf data/obsolete data/restore
mkdir -p data/node

# The image has no JDK, but Cassandra brings the Eclipse compiler. Later language levels reject some of its jars.
java -Xmx128m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -cp "$CASSANDRA_HOME/lib/*" \
  org.eclipse.jdt.internal.compiler.batch.Main -8 -proc:none -nowarn -d classes Node.java Admin.java
if [ -e node.pem ]; then
  (umask 077 && bash admin.sh write-keystore)
fi

# With QUORUM_LOST, other nodes have data even though they are down.
if [ "$INSTANCE_INDEX" = 0 ] && [ ! -e data/node/data ] && [ -z "${QUORUM_LOST:-}" ] && ! accepts "${storage_peers[@]}"; then
  echo "founding a new ring"
  touch data/node/seed
  storage_peers=()
fi

seeds=("${storage_peers[@]:0:3}")
if [ -e data/node/seed ]; then
  seeds+=("$HOST:$PORT_STORAGE")
else
  # Nodes must bootstrap one at a time. The scheduler's serial start does not cover nodes that find an old volume.
  for peer in "${cql_peers[@]:0:INSTANCE_INDEX}"; do
    accepts "$peer" || echo "waiting for $peer before joining the ring"
    until accepts "$peer"; do sleep 2; done
  done
  # While a node is down, such as the one that this node replaces, a bootstrap fails and makes QUORUM writes fail.
  if [ ! -e data/node/data ] && ! ring_is_up; then
    until sleep 10 && ring_is_up; do echo "waiting for the ring before joining it"; done
    # The peers ignore the address of a removed node for two ring delays, and would not forward writes to it.
    quarantine=60
    if [[ $JAVA_OPTIONS =~ -Dcassandra.ring_delay_ms=([0-9]+) ]]; then
      quarantine=$((BASH_REMATCH[1] / 500 + 1))
    fi
    echo "joining the ring in $quarantine s"
    sleep "$quarantine"
  fi
  if [ -e ring ] && [ "$(sed -n 's/^UN .*-[0-9a-f]\{12\} *//p' ring | sed 's/ *$//' | sort -u | wc -l)" = 2 ]; then
    touch data/node/two-racks
  fi
  {
    until accepts "$HOST:$PORT_CQL"; do sleep 1; done
    touch data/node/seed
  } &
fi

cat settings.yaml - >cassandra.yaml <<YAML

seed_provider:
  - class_name: org.apache.cassandra.locator.SimpleSeedProvider
    parameters: [{seeds: "$(IFS=, && echo "${seeds[*]}")"}]
YAML
# The token allocator refuses a ring with several racks, but fewer than replicas.
if [ -e data/node/two-racks ]; then
  sed -i 's/^\(allocate_tokens_for_local_replication_factor:\) 3$/\1 2/' cassandra.yaml
fi

jamm=("$CASSANDRA_HOME"/lib/jamm-*.jar)
read -ra options <<<"${JAVA_OPTIONS//$'\n'/ }"
# JMX has a password and listens on all addresses, since any task of the host could reach a loopback port as well.
exec java @modules.options @jmx.options "-javaagent:${jamm[0]}" -cp "classes:$CASSANDRA_HOME/lib/*" \
  -XX:+ExitOnOutOfMemoryError -XX:+PerfDisableSharedMem \
  -Djava.net.preferIPv4Stack=true -Djdk.attach.allowAttachSelf=true -Dio.netty.tryReflectionSetAccessible=true \
  -Dcassandra-foreground=yes "-Dcassandra.config=file://$PWD/cassandra.yaml" "-Dcassandra.storagedir=$PWD/data/node" \
  "-Dcassandra.logdir=$PWD" -Dlogback.configurationFile=logback.xml "-Dcassandra-rackdc.properties=file://$PWD/rack.properties" \
  "-Dcassandra.jmx.remote.port=$PORT_JMX" "-Dcom.sun.management.jmxremote.rmi.port=$PORT_JMX" \
  "-Djava.rmi.server.hostname=$HOST" \
  -Dcom.sun.management.jmxremote.authenticate=true -Dcom.sun.management.jmxremote.password.file=jmx.password \
  "${options[@]}" Node
