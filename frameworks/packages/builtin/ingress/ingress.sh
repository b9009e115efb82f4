#!/bin/bash
# Runs HAProxy, and `proffer service render`, which keeps its routes up to date. If one exits, the instance restarts.
set -eu
cd "$MESOS_SANDBOX"

start() {
    # To HAProxy, `*` means only IPv4.
    wildcard='*'
    [[ $BIND_ADDRESS != *:* ]] || wildcard='[::]'
    mapfile -t arguments <<< "$(sed "s/=\*:/=$wildcard:/" render-arguments)"
    # shellcheck disable=SC2016 # `render` runs the check in a shell.
    render=("$PROFFER" service render --template haproxy --out routes.cfg "${arguments[@]}"
        --check 'bash ingress.sh check "$FILE"')
    sed "s/bind \*:/bind $wildcard:/" base.cfg > health.cfg
    "${render[@]}" 2>render.log || fail_start
    cat render.log >&2

    # In its own process group, HAProxy gets the stop signal only from the trap below. A second signal can kill a worker
    # that is exiting, and HAProxy then ends the other workers with their open requests.
    set -m
    env -u PROFFER_CREDENTIAL "$HAPROXY" -W -db -p haproxy.pid -f health.cfg -f routes.cfg &
    proxy=$!
    set +m
    until [ -s haproxy.pid ]; do
        kill -0 "$proxy"
        sleep 0.1
    done
    "${render[@]}" --watch --error-file errors --pid-file haproxy.pid --reload "kill -USR2 $proxy" &
    renderer=$!

    trap 'kill "$renderer" || true; kill -USR1 "$proxy" || true; wait "$proxy" || true; exit 0' USR1
    wait -n || true
    echo "HAProxy or proffer service render has exited" >&2
    exit 1
}

# Exits once the readiness check has reported the error.
fail_start() {
    cat render.log >&2
    tail -n 1 render.log > errors
    for _ in 1 2 3 4 5; do
        [ ! -e reported ] || break
        sleep 1
    done
    sleep 1
    exit 1
}

# Checks routes, and prints HAProxy's alerts on one line. The process id is removed, so that a retry prints the same.
check() {
    output=$("$HAPROXY" -c -f health.cfg -f "$1" 2>&1) && return
    alerts=$(sed -nE 's/^\[ALERT\][^:]*: *(config : )?//p' <<< "$output")
    alerts=${alerts:-$output}
    echo "${alerts//$'\n'/ }"
    exit 1
}

# Exits with 199 to report the errors of `render` as a warning, or with 198 if they keep HAProxy from starting.
ready() {
    if [ ! -s haproxy.pid ]; then
        [ -s errors ] || exit 1
        tee reported < errors
        exit 198
    fi
    exec 3<> "/dev/tcp/$HOST/$PORT_HEALTH"
    printf 'GET /ready HTTP/1.0\r\n\r\n' >&3
    read -r _ code _ <&3
    [ "$code" = 200 ]
    [ -s errors ] || return 0
    # A warning is read only when the exit code changes, so a new text begins with one success.
    if [ -e reported ] && [ "$(< reported)" = "$(< errors)" ]; then
        cat reported
        exit 199
    fi
    cat errors > reported
}

# Makes /ready fail, and gives load balancers $1 seconds to notice.
drain() {
    echo '    monitor fail if TRUE' >> health.cfg
    kill -USR2 "$(cat haproxy.pid)"
    sleep "$1"
}

"$@"
