#!/bin/sh
# Runs a server or a tool of HDFS with this instance's configuration, like Hadoop's bin/hdfs.
set -euf
cd "$MESOS_SANDBOX"

hdfs=org.apache.hadoop.hdfs
server='-XX:MaxRAMPercentage=60 -XX:+ExitOnOutOfMemoryError -Dhadoop.root.logger=INFO,console'
# These share the container's memory with a server. The JVM's warnings must not end up in a backup.
small='-Xmx64m -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -XX:-UsePerfData -Xlog:disable -Xlog:all=warning:stderr'
companion="$small -XX:+ExitOnOutOfMemoryError -Dhadoop.root.logger=INFO,console"
tool="$small -Dhadoop.root.logger=ERROR,console"
case ${1:-} in
namenode) java="$server $JAVA_OPTIONS $hdfs.server.namenode.NameNode" ;;
secondarynamenode) java="$server $JAVA_OPTIONS $hdfs.server.namenode.SecondaryNameNode" ;;
datanode) java="$server $JAVA_OPTIONS $hdfs.server.datanode.DataNode" ;;
journalnode) java="$server -XX:MaxRAMPercentage=30 $JAVA_OPTIONS $hdfs.qjournal.server.JournalNode" ;;
zkfc) java="$companion $hdfs.tools.DFSZKFailoverController" ;;
zookeeper) java="$companion -Dzookeeper.jmx.log4j.disable=true org.apache.zookeeper.server.quorum.QuorumPeerMain" ;;
zkcli) java="$tool org.apache.zookeeper.ZooKeeperMain" ;;
archive) java="$tool Archive" ;;
oev) java="$tool $hdfs.tools.offlineEditsViewer.OfflineEditsViewer" ;;
dfs) java="$tool org.apache.hadoop.fs.FsShell" ;;
dfsadmin) java="$tool $hdfs.tools.DFSAdmin" ;;
haadmin) java="$tool $hdfs.tools.DFSHAAdmin" ;;
fsck) java="$tool $hdfs.tools.DFSck" ;;
*)
    echo "usage: hdfs dfs|dfsadmin|haadmin|fsck ARGUMENTS" >&2
    exit 2
    ;;
esac
shift

# hdfs-site.xml needs the lists of addresses in other forms.
if [ -n "${JOURNAL_RPC:-}" ]; then
    JOURNAL_AUTHORITY=$(echo "$JOURNAL_RPC" | tr , ';')
    export JOURNAL_AUTHORITY
fi
case ${NAMENODE_RPC:-} in
*,*) export NAMENODE_IDS=nn0,nn1 NAMENODE_RPC_0="${NAMENODE_RPC%,*}" NAMENODE_RPC_1="${NAMENODE_RPC#*,}" ;;
# The other NameNode is not placed.
?*) export NAMENODE_IDS=nn0 NAMENODE_RPC_0="$NAMENODE_RPC" ;;
esac

share=$HADOOP_HOME/share/hadoop
if [ ! -d "$share/hdfs" ]; then
    echo "$HADOOP_HOME is not a Hadoop distribution: it has no share/hadoop/hdfs" >&2
    exit 1
fi
# shellcheck disable=SC2086 # $java is a list of words
exec java -cp "conf:classes:$share/common/lib/*:$share/common/*:$share/hdfs:$share/hdfs/lib/*:$share/hdfs/*" \
    -Djava.library.path="$HADOOP_HOME/lib/native" -Djava.net.preferIPv4Stack=true \
    --add-opens=java.base/java.lang=ALL-UNNAMED $java "$@"
