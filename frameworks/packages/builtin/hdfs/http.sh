# shellcheck shell=sh
# Requests to the HTTP servers of HDFS. Unlike Hadoop's tools, they start no JVM.

# The directory in HDFS in which a DataNode asks to be decommissioned, with an entry HOST_PORT.
# shellcheck disable=SC2034 # used by the scripts that source this one
requests=/.proffer/decommission
own_http=$HOST:$PORT_HTTP
installation=${SERVICE%-*}

request() {
    curl --silent --show-error --fail --noproxy '*' --connect-timeout 2 --max-time 8 "$@"
}

# Prints the HTTP address of the active NameNode. The last one is asked first, because a lost one costs a timeout.
active() {
    case $NAMENODE_HTTP in
    *,*) ;;
    *) echo "$NAMENODE_HTTP" && return ;;
    esac
    for address in $(cat last-active 2>/dev/null) "${NAMENODE_HTTP%,*}" "${NAMENODE_HTTP#*,}"; do
        [ "$(ha_state "$address")" != active ] || { echo "$address" | tee last-active && return; }
    done
    fail "no NameNode is active"
}

# Prints `active` or `standby`, or fails silently. usage: ha_state ADDRESS
ha_state() {
    attribute "$1" service=NameNode,name=NameNodeStatus::State 2>/dev/null | grep -x -e active -e standby
}

# usage: webhdfs METHOD PATH OPERATION
webhdfs() {
    target=$(active) && request --request "$1" "http://$target/webhdfs/v1$2?user.name=hdfs&op=$3"
}

# Prints one attribute of a bean of the active NameNode. usage: namenode BEAN ATTRIBUTE
namenode() {
    target=$(active) && attribute "$target" "service=NameNode,name=$1::$2"
}

# Prints one attribute without quotes and backslashes, and fails if it is missing. usage: attribute ADDRESS BEAN::ATTRIBUTE
attribute() {
    request "http://$1/jmx?get=Hadoop:$2" | tr -d '"\134' | sed -n "s/^ *${2##*::} : //p" | grep .
}

# Prints the addresses of a comma-separated list, except this instance's.
others() {
    echo "$1" | tr , '\n' | grep -vxF "$own_http" || true
}

# usage: compile FILE PURPOSE
compile() {
    command -v javac >/dev/null || fail "javac is missing: $2 needs a JDK"
    set -- "$1" "$HADOOP_HOME/share/hadoop"
    javac -J-Xmx96m -J-XX:TieredStopAtLevel=1 -J-XX:+UseSerialGC -proc:none -cp "$2/common/*:$2/common/lib/*:$2/hdfs/*" -d classes "$1" >&2
}

fail() {
    echo "$*" >&2
    exit 1
}
