package proffer.spark;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.lang.ProcessBuilder.Redirect;
import java.util.ArrayList;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.stream.Collectors;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import proffer.pool.Worker;

/** Links to the output of tasks in the masters' web UI, which serves it after the application has finished too. */
record LogLinks(String origin) {
    static final LogLinks NONE = new LogLinks("");

    private static final Logger LOG = LoggerFactory.getLogger(LogLinks.class);
    private static final List<String> STREAMS = List.of("stdout", "stderr");

    static LogLinks discover(Settings settings) {
        var configured = settings.get("ui.url");
        if (configured.isPresent()) {
            return new LogLinks(configured.get().replaceFirst("(/ui)?/*$", ""));
        }
        var command = new ArrayList<>(List.of(settings.program(), "open", "--print"));
        settings.masters().ifPresent(masters -> command.add("--master=" + masters));
        try {
            var process = new ProcessBuilder(command).redirectError(Redirect.INHERIT).start();
            CompletableFuture.delayedExecutor(30, TimeUnit.SECONDS).execute(process::destroy);
            try (var output = process.getInputStream()) {
                // The rest of the URL is a login code.
                var url = new String(output.readAllBytes(), UTF_8);
                if (url.contains("/ui/")) {
                    return new LogLinks(url.substring(0, url.indexOf("/ui/")));
                }
            }
        } catch (IOException error) {
            LOG.debug("Failed to run `proffer open`", error);
        }
        LOG.warn("Spark's UI has no links to logs, because `proffer open --print` failed. Set {}ui.url", Settings.PREFIX);
        return NONE;
    }

    /** Returns the shell lines that set the variables from which an executor reports its links. */
    String exports() {
        var task = Worker.quote(origin) + "\"/ui/tasks/$MESOS_FRAMEWORK_ID/$MESOS_TASK_ID\"";
        return streams().stream()
                .map(stream -> "export SPARK_LOG_URL_" + stream.toUpperCase(Locale.ROOT) + "=" + task + "/files/" + stream + "\n")
                .collect(Collectors.joining());
    }

    /** Returns the links of a driver that runs in a task, and otherwise none. */
    Map<String, String> ofThisTask() {
        var framework = System.getenv("MESOS_FRAMEWORK_ID");
        var task = System.getenv("MESOS_TASK_ID");
        if (framework == null || task == null) {
            return Map.of();
        }
        var files = origin + "/ui/tasks/" + framework + "/" + task + "/files/";
        return streams().stream().collect(Collectors.toMap(stream -> stream, stream -> files + stream));
    }

    private List<String> streams() {
        return origin.isEmpty() ? List.of() : STREAMS;
    }
}
