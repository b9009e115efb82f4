package proffer.spark;

import java.util.Collection;
import java.util.Optional;
import java.util.stream.Collectors;
import proffer.pool.Worker;

/** Parts of the shell scripts that start a driver or an executor in a task. */
final class Scripts {
    private Scripts() {}

    /** Returns the lines that set {@code SPARK_HOME}, Spark's scratch directory and addresses, and {@code $bind}. */
    static String preamble(Settings settings) {
        // An image has its own SPARK_HOME. Agents are assumed to have Spark where this machine has it.
        var local = Optional.ofNullable(System.getenv("SPARK_HOME")).filter(home -> settings.get("image").isEmpty());
        var home = settings.get("home").or(() -> local).map(Worker::quote).orElse("${SPARK_HOME:-/opt/spark}");
        // A host's own name may resolve to a loopback address there. A cluster on loopback addresses stays private.
        return "set -e\nSPARK_HOME=" + home + "\n" + """
                [ -d "$SPARK_HOME/jars" ] || {
                  echo "$HOST has no Spark in $SPARK_HOME: set spark.proffer.home or spark.proffer.image" >&2
                  exit 127
                }
                cd "$MESOS_SANDBOX"
                SPARK_LOCAL_DIRS=${SPARK_LOCAL_DIRS:-$MESOS_SANDBOX/spark-local}
                SPARK_LOCAL_HOSTNAME=$HOST
                export SPARK_HOME SPARK_LOCAL_DIRS SPARK_LOCAL_HOSTNAME
                case $HOST in 127.* | localhost) bind=$HOST ;; *) bind=0.0.0.0 ;; esac
                """;
    }

    static String words(Collection<String> words) {
        return words.stream().map(Worker::quote).collect(Collectors.joining(" "));
    }
}
