package proffer.flink;

import java.io.IOException;
import java.nio.file.Path;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.runtime.clusterframework.TaskExecutorProcessUtils;
import org.apache.flink.runtime.clusterframework.types.ResourceID;
import org.apache.flink.runtime.resourcemanager.ResourceManagerRuntimeServicesConfiguration;
import org.apache.flink.runtime.resourcemanager.WorkerResourceSpec;
import org.apache.flink.runtime.resourcemanager.WorkerResourceSpecFactory;
import org.apache.flink.runtime.resourcemanager.active.ActiveResourceManagerFactory;
import org.apache.flink.runtime.resourcemanager.active.ResourceManagerDriver;
import org.apache.flink.util.ConfigurationException;

/** The factory of Flink's active resource manager with a {@link ProfferDriver}, which it calls for each leadership term. */
final class ProfferResourceManagerFactory extends ActiveResourceManagerFactory<ResourceID> {
    private final Path configDirectory;

    ProfferResourceManagerFactory(String configDirectory) {
        this.configDirectory = Path.of(configDirectory);
    }

    @Override
    protected ResourceManagerDriver<ResourceID> createResourceManagerDriver(
            Configuration configuration, String webInterfaceUrl, String rpcAddress) throws IOException {
        return new ProfferDriver(configuration, new TaskManagerTemplate(configuration, configDirectory));
    }

    @Override
    protected ResourceManagerRuntimeServicesConfiguration createResourceManagerRuntimeServicesConfiguration(
            Configuration configuration) throws ConfigurationException {
        return ResourceManagerRuntimeServicesConfiguration.fromConfiguration(configuration, new DefaultResources());
    }

    private static final class DefaultResources extends WorkerResourceSpecFactory {
        @Override
        public WorkerResourceSpec createDefaultWorkerResourceSpec(Configuration configuration) {
            // Without a setting or a positive fallback, Flink takes one CPU for each slot.
            var cpus = TaskExecutorProcessUtils.getCpuCoresWithFallback(configuration, 0);
            return workerResourceSpecFromConfigAndCpu(configuration, cpus);
        }
    }
}
