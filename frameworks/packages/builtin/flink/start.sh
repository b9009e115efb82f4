# usage: start.sh jobmanager|taskmanager [-DKEY=VALUE]...
set -eu
cd "$MESOS_SANDBOX"
process=$1
shift
export FLINK_HOME=${{ (home or "/opt/flink") | shell }}
export FLINK_CONF_DIR="$PWD/conf" FLINK_LIB_DIR="$FLINK_HOME/lib" FLINK_OPT_DIR="$FLINK_HOME/opt"
export FLINK_PLUGINS_DIR="$FLINK_HOME/plugins"
{% set scheme = storage | split("://") | first %}
{% if s3_keys or scheme in ["s3", "s3a", "s3p"] %}

# The distribution has the S3 file systems in opt/, from where Flink does not load them.
if ! ls "$FLINK_LIB_DIR" "$FLINK_PLUGINS_DIR"/*/ 2>/dev/null | grep -qE '^(flink-s3-fs|hadoop-aws)-'; then
    jar=$(echo "$FLINK_OPT_DIR"/flink-s3-fs-${{ "presto" if scheme == "s3p" else "hadoop" }}-*.jar)
    if [ -f "$jar" ]; then
        mkdir -p plugins/s3
        [ ! -d "$FLINK_PLUGINS_DIR" ] || cp -Rsf "$FLINK_PLUGINS_DIR"/. plugins
        ln -sf "$jar" plugins/s3
        FLINK_PLUGINS_DIR=$PWD/plugins
    else
        echo "S3 needs $jar, which is missing" >&2
    fi
fi
{% endif %}

# The other jars take precedence over flink-dist.
classpath= dist=
for jar in "$FLINK_LIB_DIR"/*.jar; do
    case ${jar##*/} in
        flink-dist*) dist=$jar ;;
        *) classpath=$classpath$jar: ;;
    esac
done
[ -n "$dist" ] || { echo "$FLINK_LIB_DIR has no flink-dist jar" >&2; exit 1; }
classpath=$classpath$dist

case $HOST in
    *[!0-9.]*) bind=0.0.0.0 ;;
    *) bind=$HOST ;;
esac
if [ "$process" = jobmanager ]; then
    query=GET_JM_RESOURCE_PARAMS
    set -- "$@" "-Djobmanager.bind-host=$bind" "-Drest.bind-address=$bind"
{% if plugin %}
    main=proffer.flink.SessionEntrypoint
    classpath=$classpath:proffer-flink.jar
{% else %}
    main=org.apache.flink.runtime.entrypoint.StandaloneSessionClusterEntrypoint
{% endif %}
else
    query=GET_TM_RESOURCE_PARAMS
    set -- "$@" "-Dtaskmanager.host=$HOST" "-Dtaskmanager.bind-host=$bind"
    main=org.apache.flink.runtime.taskexecutor.TaskManagerRunner
{% if shared_directory and "high-availability.storageDir" not in settings %}
    # Checkpoints in a local directory would succeed, and be missing at the next recovery.
    created=${{ (storage ~ "/" ~ name ~ "/ha") | shell }}
    [ -d "$created" ] || { echo "storage is not shared: $HOST lacks the JobManager's $created" >&2; exit 1; }
{% endif %}
fi
{% if shared_directory and "high-availability.storageDir" not in settings %}

# Flink would start, and then fail each submission or checkpoint.
root=${{ (storage ~ "/" ~ name) | shell }}
for directory in "$root/ha" "$root/checkpoints"; do
    mkdir -p "$directory" && [ -w "$directory" ] || { echo "storage is not writable: $directory, as user $(id -u)" >&2; exit 1; }
done
{% endif %}
{% if metrics %}

reporter=-Dmetrics.reporter.prometheus
if [ -n "${PORT_METRICS-}" ]; then
    set -- "$@" $reporter.factory.class=org.apache.flink.metrics.prometheus.PrometheusReporterFactory "$reporter.port=$PORT_METRICS"
else
    # The plug-in's TaskManagers inherit the JobManager's settings, but not its port.
    set -- "$@" $reporter.factory.class=none
fi
{% endif %}

# Flink divides the memory, and prints one line of JVM options and one of settings.
memory=$(java -XX:TieredStopAtLevel=1 -cp "$FLINK_HOME/bin/bash-java-utils.jar:$dist" \
    org.apache.flink.runtime.util.bash.BashJavaUtils $query --configDir conf "$@")
memory=$(echo "$memory" | sed -n 's/^BASH_JAVA_UTILS_EXEC_RESULT://p')
# The distribution's configuration lists the JDK modules that Flink needs.
modules=$(sed '/^ *#/d' "$FLINK_HOME/conf/config.yaml" | grep -oE -e '--add-(opens|exports)=[^ ]+=ALL-UNNAMED') ||
    { echo "$FLINK_HOME/conf/config.yaml lacks the distribution's env.java.opts.all" >&2; exit 1; }
options=${{ java_options | shell }}

# With glibc's allocator, the native memory of RocksDB fragments and outgrows the limit.
if [ "${DISABLE_JEMALLOC:-false}" = false ]; then
    for library in "/usr/lib/$(uname -m)-linux-gnu/libjemalloc.so.2" /usr/lib64/libjemalloc.so.2; do
        [ ! -f "$library" ] || { export LD_PRELOAD="${LD_PRELOAD:+$LD_PRELOAD:}$library"; break; }
    done
fi

set -f
exec java $(echo "$memory" | head -n 1) $modules $options -Dlog4j.configurationFile=conf/log4j2.properties \
    -cp "$classpath" $main --configDir conf $(echo "$memory" | tail -n 1) "$@"
