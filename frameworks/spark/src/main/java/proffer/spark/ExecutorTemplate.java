package proffer.spark;

import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.spark.SecurityManager;
import org.apache.spark.SparkConf;
import org.apache.spark.SparkContext;
import org.apache.spark.resource.ResourceProfile;
import org.apache.spark.resource.ResourceProfile$;
import org.apache.spark.rpc.RpcEndpointAddress;
import org.apache.spark.scheduler.cluster.CoarseGrainedSchedulerBackend;
import org.apache.spark.util.Utils;
import proffer.pool.Worker;
import scala.collection.immutable.Map$;
import scala.jdk.javaapi.CollectionConverters;

/** The resources, environment and command of an application's executors. */
final class ExecutorTemplate {
    private final SparkContext context;
    private final Settings settings;
    private final ResourceProfile.ExecutorResourcesOrDefaults resources;

    ExecutorTemplate(SparkContext context, Settings settings) {
        this.context = context;
        this.settings = settings;
        var conf = settings.conf();
        var profile = context.resourceProfileManager().defaultResourceProfile();
        resources = ResourceProfile$.MODULE$.getResourcesForClusterManager(
                profile.id(),
                profile.executorResources(),
                conf.getSizeAsMb("spark.executor.minMemoryOverhead", "384m"),
                conf.getDouble("spark.executor.memoryOverheadFactor", 0.1),
                conf,
                true,
                Map$.MODULE$.empty());
        if (conf.getBoolean("spark.shuffle.service.enabled", false)) {
            throw new IllegalArgumentException("Proffer has no external shuffle service, and dynamic allocation needs "
                    + "none: unset spark.shuffle.service.enabled");
        }
        for (var name : CollectionConverters.asJava(resources.customResources()).keySet()) {
            if (!name.equals("gpu")) {
                throw new IllegalArgumentException(
                        "spark.executor.resource." + name + " is not supported on Proffer; only gpu is");
            }
        }
        // Rejects malformed values at the start of the application, even if it has no executor yet.
        worker("0", "", LogLinks.NONE);
    }

    int cores() {
        return (Integer) resources.cores().get();
    }

    Worker worker(String id, String applicationId, LogLinks links) {
        var worker = Worker.command(id, links.exports() + script(id, applicationId))
                .cpus(cores())
                .mem(resources.totalMemMiB())
                .env(environment())
                .secrets(settings.map("executor.secrets"))
                .attributes(settings.map("attributes"));
        settings.volumes().forEach(volume -> worker.volume(volume.host(), volume.path(), volume.writable()));
        settings.get("image").ifPresent(worker::image);
        settings.get("executor.disk").map(Utils::byteStringAsMb).ifPresent(worker::disk);
        settings.get("executor.limit.cores").map(Double::parseDouble).ifPresent(worker::cpusLimit);
        CollectionConverters.asJava(resources.customResources()).values().forEach(gpu -> worker.gpus(gpu.amount()));
        return worker;
    }

    /** Returns the variables. They carry the secrets, which must stay off the command line. */
    private Map<String, String> environment() {
        var security = context.env().securityManager();
        var variables = new HashMap<>(CollectionConverters.asJava(context.executorEnvs()));
        variables.putAll(CollectionConverters.asJava(security.getEnvironmentForSslRpcPasswords()));
        if (security.isAuthenticationEnabled()) {
            variables.put(SecurityManager.ENV_AUTH_SECRET(), security.getSecretKey());
        }
        return variables;
    }

    private String script(String id, String applicationId) {
        var conf = settings.conf();
        var driver = new RpcEndpointAddress(
                conf.get("spark.driver.host"),
                Integer.parseInt(conf.get("spark.driver.port")),
                CoarseGrainedSchedulerBackend.ENDPOINT_NAME());
        var arguments = javaOptions(id, applicationId);
        arguments.addAll(List.of(
                "org.apache.spark.executor.CoarseGrainedExecutorBackend",
                "--driver-url", driver.toString(),
                "--executor-id", id,
                "--cores", Integer.toString(cores()),
                "--app-id", applicationId));
        var libraries = settings.spark("spark.executor.extraLibraryPath")
                .map(path -> "export LD_LIBRARY_PATH=" + Worker.quote(path) + "\"${LD_LIBRARY_PATH:+:$LD_LIBRARY_PATH}\"\n");
        var classPath = settings.spark("spark.executor.extraClassPath").map(path -> Worker.quote(path + ":")).orElse("")
                + "\"$SPARK_HOME/conf:$SPARK_HOME/jars/*${HADOOP_CONF_DIR:+:$HADOOP_CONF_DIR}"
                + "${SPARK_DIST_CLASSPATH:+:$SPARK_DIST_CLASSPATH}\"";
        return Scripts.preamble(settings)
                + libraries.orElse("")
                + "exec \"${JAVA_HOME:+$JAVA_HOME/bin/}java\" -cp " + classPath + " " + Scripts.words(arguments)
                + " --hostname \"$HOST\" --bind-address \"$bind\"";
    }

    private List<String> javaOptions(String id, String applicationId) {
        var options = new ArrayList<>(List.of("-Xmx" + resources.executorMemoryMiB() + "m"));
        // SparkContext has added the options that open the JDK's modules to extraJavaOptions.
        for (var key : List.of("spark.executor.defaultJavaOptions", "spark.executor.extraJavaOptions")) {
            var line = Utils.substituteAppNExecIds(settings.conf().get(key, ""), applicationId, id);
            options.addAll(CollectionConverters.asJava(Utils.splitCommandString(line)));
        }
        for (var setting : settings.conf().getAll()) {
            if (SparkConf.isExecutorStartupConf(setting._1())) {
                options.add("-D" + setting._1() + "=" + setting._2());
            }
        }
        return options;
    }
}
