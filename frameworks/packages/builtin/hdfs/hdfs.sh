#!/bin/sh
# Runs a server or a tool of HDFS with this instance's configuration, like Hadoop's bin/hdfs.
set -euf
cd "$MESOS_SANDBOX"

hdfs=org.apache.hadoop.hdfs
server='-XX:MaxRAMPercentage=60 -XX:+ExitOnOutOfMemoryError -Dhadoop.root.logger=INFO,console'
# A tool shares the container's memory with the server.
tool='-Xmx64m -XX:TieredStopAtLevel=1 -Dhadoop.root.logger=ERROR,console'
case ${1:-} in
namenode) java="$server $JAVA_OPTIONS $hdfs.server.namenode.NameNode" ;;
secondarynamenode) java="$server $JAVA_OPTIONS $hdfs.server.namenode.SecondaryNameNode" ;;
datanode) java="$server $JAVA_OPTIONS $hdfs.server.datanode.DataNode" ;;
dfs) java="$tool org.apache.hadoop.fs.FsShell" ;;
dfsadmin) java="$tool $hdfs.tools.DFSAdmin" ;;
fsck) java="$tool $hdfs.tools.DFSck" ;;
*)
    echo "usage: hdfs dfs|dfsadmin|fsck ARGUMENTS" >&2
    exit 2
    ;;
esac
shift

share=$HADOOP_HOME/share/hadoop
if [ ! -d "$share/hdfs" ]; then
    echo "$HADOOP_HOME is not a Hadoop distribution: it has no share/hadoop/hdfs" >&2
    exit 1
fi
# shellcheck disable=SC2086 # $java is a list of words
exec java -cp "conf:classes:$share/common/lib/*:$share/common/*:$share/hdfs:$share/hdfs/lib/*:$share/hdfs/*" \
    -Djava.library.path="$HADOOP_HOME/lib/native" -Djava.net.preferIPv4Stack=true \
    --add-opens=java.base/java.lang=ALL-UNNAMED $java "$@"
