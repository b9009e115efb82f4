package proffer.flink;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Map;
import java.util.TreeMap;
import java.util.UUID;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.ConfigurationUtils;
import org.apache.flink.configuration.GlobalConfiguration;
import org.apache.flink.configuration.IllegalConfigurationException;
import org.apache.flink.configuration.ResourceManagerOptions;
import org.apache.flink.runtime.clusterframework.BootstrapTools;
import org.apache.flink.runtime.clusterframework.TaskExecutorProcessSpec;
import org.apache.flink.runtime.clusterframework.TaskExecutorProcessUtils;
import org.apache.flink.runtime.util.EnvironmentInformation;
import proffer.pool.Worker;

/**
 * The command, files and ids of TaskManagers. An id contains a digest of Flink's version and configuration directory, so
 * that a JobManager does not adopt TaskManagers from before an upgrade.
 */
final class TaskManagerTemplate {
    private static final long MEBIBYTE = 1 << 20;

    private final Configuration configuration;
    private final String command;
    private final Map<String, String> files = new TreeMap<>();
    private final String idPrefix;

    TaskManagerTemplate(Configuration configuration, Path configDirectory) throws IOException {
        this.configuration = configuration;
        command = configuration
                .getOptional(ProfferOptions.COMMAND)
                .orElseThrow(() -> new IllegalConfigurationException(ProfferOptions.COMMAND.key() + " is not set"));
        try (var entries = Files.list(configDirectory)) {
            for (var file : entries.filter(Files::isRegularFile).toList()) {
                files.put(file.getFileName().toString(), Files.readString(file));
            }
        }
        var digest = UUID.nameUUIDFromBytes((EnvironmentInformation.getVersion() + files).getBytes(UTF_8));
        idPrefix = "taskmanager-" + firstGroup(digest) + "-";
        // The effective configuration has the JobManager's address, and no total memory to conflict with a request.
        var lines = ConfigurationUtils.convertConfigToWritableLines(BootstrapTools.cloneConfiguration(configuration), true);
        files.put(GlobalConfiguration.FLINK_CONF_FILENAME, String.join("\n", lines) + "\n");
    }

    String newId() {
        return idPrefix + firstGroup(UUID.randomUUID());
    }

    /** Returns whether the TaskManager was started with the present version and configuration. */
    boolean isCurrent(String id) {
        return id.startsWith(idPrefix);
    }

    Worker worker(String id, TaskExecutorProcessSpec resources) {
        var line = "exec " + command + " -Dtaskmanager.resource-id=" + id
                + " -Dtaskmanager.rpc.port=$PORT_RPC -Dtaskmanager.data.port=$PORT_DATA "
                + TaskExecutorProcessUtils.generateDynamicConfigsStr(resources);
        var worker = Worker.command(id, line)
                .cpus(resources.getCpuCores().getValue().doubleValue())
                .mem((resources.getTotalProcessMemorySize().getBytes() + MEBIBYTE - 1) / MEBIBYTE)
                .port("rpc")
                .port("data")
                .env(ConfigurationUtils.getPrefixedKeyValuePairs(
                        ResourceManagerOptions.CONTAINERIZED_TASK_MANAGER_ENV_PREFIX, configuration))
                .secrets(configuration.get(ProfferOptions.SECRETS))
                .attributes(configuration.get(ProfferOptions.ATTRIBUTES));
        files.forEach((name, content) -> worker.file("conf/" + name, content));
        configuration.get(ProfferOptions.VOLUMES).forEach(path -> worker.volume(path, path, true));
        var image = configuration.get(ProfferOptions.IMAGE);
        return image.isEmpty() ? worker : worker.image(image);
    }

    private static String firstGroup(UUID uuid) {
        return uuid.toString().substring(0, 8);
    }
}
