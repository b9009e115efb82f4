# shellcheck shell=sh
# Requests to the HTTP servers of HDFS. Unlike Hadoop's tools, they start no JVM.

# The directory in HDFS in which a DataNode asks to be decommissioned, with an entry HOST_PORT.
# shellcheck disable=SC2034 # used by the scripts that source this one
requests=/.proffer/decommission

request() {
    curl --silent --show-error --fail --noproxy '*' --max-time 8 "$@"
}

# usage: webhdfs METHOD PATH OPERATION
webhdfs() {
    request --request "$1" "http://$NAMENODE_HTTP/webhdfs/v1$2?user.name=hdfs&op=$3"
}

# Prints one attribute of a bean of the NameNode. usage: namenode BEAN ATTRIBUTE
namenode() {
    attribute "$NAMENODE_HTTP" "service=NameNode,name=$1::$2"
}

# Prints one attribute without quotes and backslashes, and fails if it is missing. usage: attribute ADDRESS BEAN::ATTRIBUTE
attribute() {
    request "http://$1/jmx?get=Hadoop:$2" | tr -d '"\134' | sed -n "s/^ *${2##*::} : //p" | grep .
}

fail() {
    echo "$*" >&2
    exit 1
}
