package proffer.spark;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.File;
import java.io.IOException;
import java.io.OutputStream;
import java.lang.ProcessBuilder.Redirect;
import java.net.URISyntaxException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Optional;
import java.util.Properties;
import java.util.concurrent.TimeUnit;
import org.apache.spark.SparkConf;
import org.apache.spark.SparkException;
import org.apache.spark.SparkUserAppException;
import org.apache.spark.deploy.SparkSubmitArguments;
import org.apache.spark.launcher.SparkLauncher;
import org.apache.spark.util.Utils;
import proffer.pool.Worker;
import scala.Option;
import scala.jdk.javaapi.CollectionConverters;

/**
 * Cluster mode: {@code spark-class proffer.spark.ClusterSubmit} takes the arguments of spark-submit, which has no
 * extension point for it, and runs the driver with {@code proffer run}.
 *
 * <p>The task's standard input carries what must stay off command lines: a line with the token, the settings, an empty
 * line, and the {@link Upload}.
 */
public final class ClusterSubmit {
    private static final String CREDENTIAL = "PROFFER_CREDENTIAL";

    private final SparkSubmitArguments arguments;
    private final SparkConf conf;
    private final Settings settings;
    private final Upload upload = new Upload();

    private ClusterSubmit(SparkSubmitArguments arguments) {
        this.arguments = arguments;
        if (!arguments.master().startsWith(Settings.SCHEME)) {
            throw new IllegalArgumentException("--master must begin with " + Settings.SCHEME);
        }
        if (arguments.primaryResource() == null) {
            throw new IllegalArgumentException("no application is given; use `proffer tasks` and `proffer kill` for a running one");
        }
        if (arguments.supervise()) {
            throw new IllegalArgumentException("--supervise is not supported: run spark-submit as a service instead");
        }
        if (arguments.keytab() != null || arguments.proxyUser() != null) {
            throw new IllegalArgumentException("--keytab and --proxy-user are not supported in cluster mode");
        }
        conf = arguments.toSparkConf(Option.apply(new SparkConf(false)));
        settings = new Settings(conf);
        applyOptions();
    }

    public static void main(String[] words) {
        try {
            var environment = scala.collection.immutable.Map.from(CollectionConverters.asScala(System.getenv()));
            var arguments = new SparkSubmitArguments(CollectionConverters.asScala(List.of(words)).toSeq(), environment);
            System.exit(new ClusterSubmit(arguments).run());
        } catch (Exception error) {
            // Spark's parser throws this after it has printed the usage.
            if (error instanceof SparkUserAppException exit) {
                System.exit(exit.exitCode());
            }
            boolean rejected = error instanceof IllegalArgumentException || error instanceof SparkException;
            System.err.println("error: " + (rejected ? error.getMessage() : error));
            System.exit(1);
        }
    }

    /** Turns the options into settings, and collects the files that they name. */
    private void applyOptions() {
        set("spark.master", arguments.master());
        set("spark.app.name", arguments.name());
        set("spark.driver.memory", arguments.driverMemory());
        set("spark.driver.cores", arguments.driverCores());
        set("spark.driver.extraClassPath", arguments.driverExtraClassPath());
        set("spark.driver.extraJavaOptions", arguments.driverExtraJavaOptions());
        set("spark.driver.extraLibraryPath", arguments.driverExtraLibraryPath());
        set("spark.executor.memory", arguments.executorMemory());
        set("spark.executor.cores", arguments.executorCores());
        set("spark.executor.instances", arguments.numExecutors());
        set("spark.cores.max", arguments.totalExecutorCores());
        set("spark.jars.packages", arguments.packages());
        set("spark.jars.excludes", arguments.packagesExclusions());
        set("spark.jars.repositories", arguments.repositories());
        setResources("spark.jars", arguments.jars());
        setResources("spark.files", arguments.files());
        setResources("spark.archives", arguments.archives());
        setResources("spark.submit.pyFiles", arguments.pyFiles());
        if (conf.getBoolean("spark.authenticate", false)) {
            conf.setIfMissing("spark.authenticate.secret", Utils.createSecret(conf));
        }
    }

    private void set(String key, String value) {
        if (value != null) {
            conf.set(key, value);
        }
    }

    private void setResources(String key, String list) {
        set(key, list == null ? null : upload.addResources(list));
    }

    private int run() throws IOException, InterruptedException, URISyntaxException {
        var token = token();
        var process = new ProcessBuilder(command(script()))
                .redirectOutput(Redirect.INHERIT)
                .redirectError(Redirect.INHERIT)
                .start();
        Runtime.getRuntime().addShutdownHook(new Thread(() -> stop(process)));
        try (var input = process.getOutputStream()) {
            input.write((token + "\n").getBytes(UTF_8));
            writeSettings(input);
            upload.writeTo(input);
        } catch (IOException error) {
            // Usually `proffer run` has exited, and has printed why. The script starts no driver from a partial upload.
            System.err.println("error: failed to upload the application: " + error.getMessage());
            return Math.max(process.waitFor(), 1);
        }
        return process.waitFor();
    }

    /** Stops the driver. Ctrl-C reaches `proffer run` too, where a second signal would kill the driver at once. */
    private static void stop(Process process) {
        try {
            if (!process.waitFor(10, TimeUnit.SECONDS)) {
                process.destroy();
                process.waitFor();
            }
        } catch (InterruptedException error) {
            Thread.currentThread().interrupt();
        }
    }

    /** Returns the token for the driver's framework, or an empty one if the driver needs none from here. */
    private String token() throws IOException {
        if (settings.map("driver.secrets").containsKey(CREDENTIAL)) {
            return "";
        }
        var value = System.getenv(CREDENTIAL);
        if (value == null) {
            throw new IllegalArgumentException("the driver needs a token: set " + CREDENTIAL + ", or store one with "
                    + "`proffer secret put ROLE/NAME` and set " + Settings.PREFIX + "driver.secrets." + CREDENTIAL + "=ROLE/NAME");
        }
        return (value.startsWith("@") ? Files.readString(Path.of(value.substring(1))) : value).strip();
    }

    private List<String> command(String script) {
        long heap = Utils.memoryStringToMb(conf.get("spark.driver.memory", "1g"));
        long overhead = Math.max(
                (long) (heap * conf.getDouble("spark.driver.memoryOverheadFactor", 0.1)),
                conf.getSizeAsMb("spark.driver.minMemoryOverhead", "384m"));
        overhead = settings.spark("spark.driver.memoryOverhead").map(Utils::byteStringAsMb).orElse(overhead);
        var command = new ArrayList<>(List.of(
                settings.program(),
                "run",
                "--interactive",
                "--name=spark-driver",
                "--cpus=" + conf.get("spark.driver.cores", "1"),
                "--mem=" + (heap + overhead),
                "--master=" + masters()));
        for (var name : List.of("role", "user", "image")) {
            settings.get(name).ifPresent(value -> command.add("--" + name + "=" + value));
        }
        // The driver lists the input and commits the output.
        settings.volumes().forEach(volume -> command.add("--volume=" + volume));
        settings.map("attributes").forEach((name, value) -> command.add("--attribute=" + name + "=" + value));
        settings.map("driver.secrets").forEach((name, value) -> command.add("--secret=" + name + "=" + value));
        settings.map("driver.env").forEach((name, value) -> command.add("--env=" + name + "=" + value));
        command.addAll(List.of("--", "/bin/sh", "-c", script));
        return command;
    }

    private String masters() {
        return settings.masters()
                .or(() -> Optional.ofNullable(System.getenv("PROFFER_MASTER")))
                .orElseThrow(() -> new IllegalArgumentException("cluster mode needs --master " + Settings.SCHEME + "HOST:PORT"));
    }

    /** Returns the driver's script, and adds the files that it needs to the upload. */
    private String script() throws IOException, URISyntaxException {
        var submit = new ArrayList<String>();
        if (arguments.mainClass() != null) {
            submit.add("--class=" + arguments.mainClass());
        }
        var application = arguments.primaryResource();
        submit.add(application.equals(SparkLauncher.NO_RESOURCE) ? application : upload.addResource(application));
        submit.addAll(CollectionConverters.asJava(arguments.childArgs()));

        var script = new StringBuilder(Scripts.preamble(settings));
        var program = settings.get("driver.program");
        if (program.isEmpty()) {
            upload.add("proffer", locate(settings.program()));
        }
        script.append("export PROFFER=" + program.map(Worker::quote).orElse("\"$PWD/proffer\"") + "\n");
        var hadoop = System.getenv("HADOOP_CONF_DIR");
        if (hadoop != null && !hadoop.isEmpty()) {
            try (var files = Files.list(Path.of(hadoop))) {
                files.filter(Files::isRegularFile).forEach(file -> upload.add("hadoop/" + file.getFileName(), file));
            }
            script.append("export HADOOP_CONF_DIR=\"$PWD/hadoop\"\n");
        }
        // The last file of the archive, so that its absence reveals a partial upload.
        upload.add("proffer-spark.jar", Path.of(ClusterSubmit.class.getProtectionDomain().getCodeSource().getLocation().toURI()));
        // The settings may hold secrets, and more callers can read the sandbox than /dev/shm.
        return script + """
                read -r token
                [ -z "$token" ] || export PROFFER_CREDENTIAL="$token"
                settings=$(mktemp /dev/shm/spark.XXXXXX)
                while read -r line && [ -n "$line" ]; do printf '%%s\\n' "$line"; done >"$settings"
                tar -xof -
                [ -f proffer-spark.jar ]
                export SPARK_DIST_CLASSPATH="$PWD/proffer-spark.jar${SPARK_DIST_CLASSPATH:+:$SPARK_DIST_CLASSPATH}"
                mkdir -p %1$s
                cd %1$s
                exec "$SPARK_HOME/bin/spark-submit" --properties-file "$settings" --conf "spark.driver.host=$HOST" \\
                  --conf "spark.driver.bindAddress=$bind" --conf "spark.jars.ivy=$MESOS_SANDBOX/ivy" %2$s </dev/null
                """.formatted(Upload.APPLICATION, Scripts.words(submit));
    }

    private void writeSettings(OutputStream input) throws IOException {
        var properties = new Properties();
        Arrays.stream(conf.getAll()).forEach(setting -> properties.setProperty(setting._1(), setting._2()));
        properties.remove(Settings.PREFIX + "program");
        properties.setProperty("spark.master", Settings.SCHEME + masters());
        properties.setProperty("spark.submit.deployMode", "client");
        // A task may bind only ports that the kernel chooses.
        for (var port : List.of("spark.ui.port", "spark.driver.port", "spark.driver.blockManager.port")) {
            properties.setProperty(port, "0");
        }
        properties.store(input, null);
        input.write('\n');
    }

    private static Path locate(String program) {
        if (program.contains(File.separator)) {
            return Path.of(program);
        }
        return Arrays.stream(System.getenv().getOrDefault("PATH", "").split(File.pathSeparator))
                .map(directory -> Path.of(directory, program))
                .filter(path -> Files.isRegularFile(path) && Files.isExecutable(path))
                .findFirst()
                .orElseThrow(() -> new IllegalArgumentException(program + " is not on the PATH: set PROFFER to its path"));
    }
}
