#!/bin/sh
# The life cycle of the NameNode. The argument names one of the functions.
set -eu
cd "$MESOS_SANDBOX"
# shellcheck source-path=SCRIPTDIR
. ./http.sh

# Formats under another name, so that data/name is either complete or absent.
format() {
    [ ! -e data/name ] || return 0
    rm -rf data/formatting
    touch excluded
    ./hdfs namenode -D "dfs.namenode.name.dir=file://$PWD/data/formatting" -format -nonInteractive
    sync -f data/formatting
    mv data/formatting data/name
}

start() {
    touch excluded
    follow_decommission_requests &
    exec ./hdfs namenode
}

# Only a local file can exclude a DataNode, so this copies the requests from HDFS into that file.
follow_decommission_requests() {
    applied=
    while sleep 5; do
        listing=$(webhdfs GET "$requests" LISTSTATUS 2>/dev/null) || continue
        wanted=$(echo "$listing" | tr , '\n' | sed -n 's/.*"pathSuffix":"\(.*\)_\([0-9]*\)".*/\1:\2/p')
        [ "$wanted" != "$applied" ] || continue
        echo "$wanted" >excluded
        if ./hdfs dfsadmin -refreshNodes; then
            applied=$wanted
        else
            applied=unknown
        fi
    done
}

ready() {
    [ "$(namenode NameNodeStatus State)" = active ]
}

# Lets each user create directories, and delete only their own. A reinstall leaves the permissions as they are.
create_directories() {
    ! webhdfs GET "$requests" GETFILESTATUS 2>/dev/null || return 0
    for path in / /tmp /user; do
        webhdfs PUT $path MKDIRS
        webhdfs PUT $path 'SETPERMISSION&permission=1777'
    done
    webhdfs PUT "$requests" MKDIRS
}

"$@"
