#!/bin/bash
# Runs HAProxy, and `proffer service render`, which keeps its routes up to date. If one exits, the instance restarts.
set -eu
cd "$MESOS_SANDBOX"

start() {
    mapfile -t arguments < render-arguments
    # shellcheck disable=SC2016 # `render` runs the check in a shell.
    render=("$PROFFER" service render --template haproxy --out routes.cfg "${arguments[@]}"
        --check '"$HAPROXY" -c -q -f health.cfg -f "$FILE"')
    cat base.cfg > health.cfg
    "${render[@]}"

    env -u PROFFER_CREDENTIAL "$HAPROXY" -W -db -p haproxy.pid -f health.cfg -f routes.cfg &
    proxy=$!
    until [ -s haproxy.pid ]; do
        kill -0 "$proxy"
        sleep 0.1
    done
    "${render[@]}" --watch --pid-file haproxy.pid --reload "kill -USR2 $proxy" &
    renderer=$!

    trap 'kill "$renderer" || true; kill -USR1 "$proxy" || true; wait "$proxy" || true; exit 0' USR1
    wait -n || true
    echo "HAProxy or proffer service render has exited" >&2
    exit 1
}

# Makes /ready fail, and gives load balancers $1 seconds to notice.
drain() {
    echo '    monitor fail if TRUE' >> health.cfg
    kill -USR2 "$(cat haproxy.pid)"
    sleep "$1"
}

"$@"
