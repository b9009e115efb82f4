#!/bin/sh
# The package's actions, which call the REST API from the JobManager's container.
#
# usage: jobs.sh savepoint|stop JOB | record STOPPED | forget STOPPED JOB
#        jobs.sh submit INTERVAL PROGRAM | resume STOPPED JOB PROGRAM
#
# JOB is an id, a name or empty. PROGRAM is a jar, and as JSON its class, arguments and configuration. STOPPED is the
# option stopped_jobs: entries `ID NAME PARALLELISM INTERVAL SAVEPOINT`, separated by `;`. Paths keep their JSON escapes.
set -eu

die() { printf '%s\n' "$*" >&2; exit 1; }

command -v curl >/dev/null || die "the actions need curl in the JobManager's container"

# Prints the first lines of the exceptions in a response.
causes() {
    sed 's/\\n/\n/g' | grep -E '^Caused by|"errors"|"failure-cause"' | cut -c 1-500 | uniq >&2
}

rest() {
    path=$1
    shift
    response=$(curl --silent --show-error --noproxy '*' --max-time 600 --write-out '\n%{http_code}' "$@" "http://$HOST:$PORT_REST/$path") ||
        die "the JobManager does not answer"
    case $(printf '%s\n' "$response" | tail -n 1) in
        2??) printf '%s\n' "$response" | sed '$d' ;;
        *) printf '%s\n' "$response" | causes; die "the JobManager has refused /$path" ;;
    esac
}

post() { rest "$1" --header 'Content-Type: application/json' --data-binary "$2"; }

# Prints the first value of the field $1 in the JSON text $2.
field() {
    printf '%s\n' "$2" | grep -oE "\"$1\":(\"([^\"\\\\]|\\\\.)*\"|-?[0-9]+)" | sed -n '1{s/^[^:]*://;s/^"//;s/"$//;p}'
}

# Sets `jobs` to a line `ID STATE` for each job.
list_jobs() {
    jobs=$(rest jobs)
    jobs=$(printf '%s\n' "$jobs" | tr '{' '\n' | sed -n 's/^"id":"\([0-9a-f]*\)","status":"\([A-Z_]*\)".*/\1 \2/p')
}

# Turns a name into one word that an option can hold.
word() { printf '%s' "$1" | tr -c 'A-Za-z0-9._-' '-' | cut -c 1-60; }

is_selected() { [ -z "$1" ] || [ "$1" = "$2" ] || [ "$(word "$1")" = "$3" ]; }

entries() { printf '%s\n' "$1" | tr ';' '\n' | sed '/^$/d'; }

# Takes a savepoint of the job $2 through the endpoint $1, and prints its path.
take_savepoint() {
    result=$(post "jobs/$2/$1" '{}') || return
    trigger=$(field request-id "$result")
    while result=$(rest "jobs/$2/savepoints/$trigger") || return; [ "$(field id "$result")" = IN_PROGRESS ]; do
        sleep 1
    done
    location=$(field location "$result")
    [ -n "$location" ] || { printf '%s\n' "$result" | causes; return 1; }
    printf '%s\n' "$location"
}

each_job() {
    endpoint=$1 selector=$2 found='' failed=''
    list_jobs
    for id in $(printf '%s\n' "$jobs" | sed -E '/ (FINISHED|FAILED|CANCELED)$/d; s/ .*//'); do
        config=$(rest "jobs/$id/config")
        name=$(word "$(field name "$config" | sed 's/\\\(.\)/\1/g')")
        is_selected "$selector" "$id" "${name:=-}" || continue
        found=yes
        if [ "$endpoint" = stop ]; then
            # A job without checkpoints has no such page, or the largest interval.
            interval=$(field interval "$(rest "jobs/$id/checkpoints/config" 2>/dev/null)")
            [ -n "$interval" ] && [ ${#interval} -lt 19 ] || interval=0
            # The note precedes the request, so that a repeated action records a job that an interrupted one has stopped.
            mkdir -p stopping
            echo "$name $(field job-parallelism "$config") $interval" >"stopping/$id"
        fi
        if location=$(take_savepoint "$endpoint" "$id"); then
            printf '%s\n' "$id $name $location"
            [ "$endpoint" != stop ] || printf '%s\n' "$location" >>"stopping/$id"
        else
            failed="$failed $id ($name)"
        fi
    done
    [ -z "$failed" ] || die "failed to take a savepoint of:$failed"
    [ -n "$found" ] || [ "$endpoint$selector" = stop ] || die "no such job is running"
}

# Prints the savepoint with which the job $1 has finished, if it has.
final_savepoint() {
    list_jobs
    printf '%s\n' "$jobs" | grep -qx "$1 FINISHED" || return 0
    # The statistics are cached for a few seconds.
    for _ in $(seq 15); do
        latest=$(rest "jobs/$1/checkpoints")
        latest=$(printf '%s\n' "$latest" | sed -n 's/.*"savepoint":{\([^}]*}[^}]*\)}.*/\1/p')
        if [ "$(field checkpoint_type "$latest")" = SYNC_SAVEPOINT ]; then
            field external_path "$latest"
            return
        fi
        sleep 1
    done
}

# Prints STOPPED, with the jobs that have been stopped since.
record() {
    stopped=$1
    for note in stopping/*; do
        id=${note#*/}
        case $stopped in *"$id "*) continue ;; esac
        [ -f "$note" ] || continue
        location=$(sed -n 2p "$note")
        [ -n "$location" ] || location=$(final_savepoint "$id")
        location=$(printf '%s' "$location" | sed 's/;/\\u003b/g; s/{/\\u007b/g')
        [ -z "$location" ] || stopped="${stopped:+$stopped;}$id $(head -n 1 "$note") $location"
    done
    printf '%s\n' "$stopped"
}

# Sets the variables of the one entry of STOPPED that JOB selects.
select_entry() {
    entry=$(entries "$1" | while read -r id name rest; do
        ! is_selected "$2" "$id" "$name" || printf '%s\n' "$id $name $rest"
    done)
    if [ -z "$entry" ] || [ "$(printf '%s\n' "$entry" | wc -l)" != 1 ]; then
        die "choose one of the stopped jobs with --set job=ID or NAME:
$(entries "$1" | cut -d ' ' -f 1,2)"
    fi
    read -r stopped_id name parallelism interval savepoint <<ENTRY
$entry
ENTRY
}

# Runs PROGRAM with the further fields $1 and the default settings $2, and sets `id`.
run_jar() {
    fields=$1 defaults=$2 jar=$3 class=$4 arguments=$5 configuration=${6#\{}
    [ "$configuration" = '}' ] || defaults=$defaults,
    case $jar in
        http://* | https://*)
            download=$(mktemp)
            trap 'rm -f "$download"' EXIT
            curl --silent --show-error --fail --location --output "$download" "$jar" || die "failed to download the jar"
            jar=$download
            ;;
    esac
    [ -f "$jar" ] || die "the JobManager's container has no file $jar"
    uploaded=$(rest jars/upload --form 'jarfile=@-;filename=job.jar' <"$jar")
    uploaded=jars/$(basename "$(field filename "$uploaded")")
    # Of two equal keys, the later one counts.
    request="{$fields\"entryClass\":$class,\"programArgsList\":$arguments,\"flinkConfiguration\":{$defaults$configuration}"
    id=$(post "$uploaded/run" "$request") || id=
    rest "$uploaded" --request DELETE >/dev/null
    id=$(field jobid "$id")
    [ -n "$id" ] || die "the job was not submitted"
}

# Waits until all tasks of the job `id` have restored their state.
await_job() {
    for _ in $(seq 600); do
        job=$(rest jobs/overview)
        job=$(printf '%s\n' "$job" | sed 's/{"jid"/\n&/g' | sed -n "/^{\"jid\":\"$id\"/p")
        case $(field state "$job") in
            FINISHED) echo "job $id has finished"; return ;;
            RUNNING)
                if [ $(($(field running "$job") + $(field finished "$job"))) = "$(field total "$job")" ]; then
                    echo "job $id is running"
                    return
                fi
                ;;
            FAILED | CANCELED) break ;;
        esac
        sleep 1
    done
    field stacktrace "$(rest "jobs/$id/exceptions")" | sed 's/^/Caused by: /' | causes
    die "job $id is not running; its state is $(field state "$job")"
}

resume() {
    select_entry "$1" "$2"
    shift 2
    # The new id is derived from the savepoint, so that a repeated action finds the job instead of starting a second one.
    prefix=$(printf '%s' "$savepoint" | sha256sum | cut -c 1-24)
    list_jobs
    if printf '%s\n' "$jobs" | grep "^$stopped_id " | grep -qvE ' (FINISHED|FAILED|CANCELED)$'; then
        die "job $stopped_id still runs"
    fi
    id=$(printf '%s\n' "$jobs" | sed -En "/ (FAILED|CANCELED)\$/d; s/^(${prefix}[0-9a-f]*) .*/\\1/p")
    if [ -z "$id" ]; then
        defaults="\"parallelism.default\":\"$parallelism\""
        [ "$interval" = 0 ] || defaults="$defaults,\"execution.checkpointing.interval\":\"${interval}ms\""
        printf '%s\n' "resuming $name from $savepoint"
        run_jar "\"jobId\":\"$prefix$(printf '%08x' "$(date +%s)")\",\"savepointPath\":\"$savepoint\"," "$defaults" "$@"
    fi
    await_job
}

verb=$1
shift
case $verb in
    savepoint) each_job savepoints "$1" ;;
    stop) each_job stop "$1" ;;
    record) record "$1" ;;
    submit)
        interval=$1
        shift
        run_jar '' "\"execution.checkpointing.interval\":$interval" "$@"
        await_job
        ;;
    resume) resume "$@" ;;
    forget)
        select_entry "$1" "$2"
        rm -f "stopping/$stopped_id"
        entries "$1" | sed "/^$stopped_id /d" | paste -s -d ';' -
        ;;
    *) die "unknown verb $verb" ;;
esac
