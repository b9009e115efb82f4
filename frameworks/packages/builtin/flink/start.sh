# usage: start.sh jobmanager|taskmanager [-DKEY=VALUE]...
set -eu
cd "$MESOS_SANDBOX"
process=$1
shift
export FLINK_HOME=${{ (home or "/opt/flink") | shell }}
export FLINK_CONF_DIR="$PWD/conf" FLINK_LIB_DIR="$FLINK_HOME/lib" FLINK_OPT_DIR="$FLINK_HOME/opt"
export FLINK_PLUGINS_DIR="$FLINK_HOME/plugins"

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

# Flink divides the memory, and prints one line of JVM options and one of settings.
memory=$(java -XX:TieredStopAtLevel=1 -cp "$FLINK_HOME/bin/bash-java-utils.jar:$dist" \
    org.apache.flink.runtime.util.bash.BashJavaUtils $query --configDir conf "$@")
memory=$(echo "$memory" | sed -n 's/^BASH_JAVA_UTILS_EXEC_RESULT://p')
# The distribution's configuration lists the JDK modules that Flink needs.
modules=$(sed '/^ *#/d' "$FLINK_HOME/conf/config.yaml" | grep -oE -e '--add-(opens|exports)=[^ ]+=ALL-UNNAMED') ||
    { echo "$FLINK_HOME/conf/config.yaml lacks the distribution's env.java.opts.all" >&2; exit 1; }
options=${{ java_options | shell }}

set -f
exec java $(echo "$memory" | head -n 1) $modules $options -Dlog4j.configurationFile=conf/log4j2.properties \
    -cp "$classpath" $main --configDir conf $(echo "$memory" | tail -n 1) "$@"
