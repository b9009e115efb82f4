package proffer.flink;

import org.apache.flink.configuration.Configuration;
import org.apache.flink.runtime.entrypoint.ClusterEntrypointUtils;
import org.apache.flink.runtime.entrypoint.EntrypointClusterConfigurationParserFactory;
import org.apache.flink.runtime.entrypoint.SessionClusterEntrypoint;
import org.apache.flink.runtime.entrypoint.component.DefaultDispatcherResourceManagerComponentFactory;
import org.apache.flink.runtime.entrypoint.component.DispatcherResourceManagerComponentFactory;
import org.apache.flink.runtime.util.EnvironmentInformation;
import org.apache.flink.runtime.util.JvmShutdownSafeguard;
import org.apache.flink.runtime.util.SignalHandler;

/** The JobManager of a session cluster whose TaskManagers start on demand. It has the standalone one's arguments. */
@SuppressWarnings("try") // The inherited close() may throw InterruptedException.
public final class SessionEntrypoint extends SessionClusterEntrypoint {
    private final ProfferResourceManagerFactory resourceManagers;

    private SessionEntrypoint(Configuration configuration, String configDirectory) {
        super(configuration);
        resourceManagers = new ProfferResourceManagerFactory(configDirectory);
    }

    public static void main(String[] args) {
        EnvironmentInformation.logEnvironmentInfo(LOG, SessionEntrypoint.class.getName(), args);
        SignalHandler.register(LOG);
        JvmShutdownSafeguard.installAsShutdownHook(LOG);
        var parser = new EntrypointClusterConfigurationParserFactory();
        var arguments = ClusterEntrypointUtils.parseParametersOrExit(args, parser, SessionEntrypoint.class);
        runClusterEntrypoint(new SessionEntrypoint(loadConfiguration(arguments), arguments.getConfigDir()));
    }

    @Override
    protected DispatcherResourceManagerComponentFactory createDispatcherResourceManagerComponentFactory(
            Configuration configuration) {
        return DefaultDispatcherResourceManagerComponentFactory.createSessionComponentFactory(resourceManagers);
    }
}
