package proffer.flink;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.HashSet;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.runtime.clusterframework.ApplicationStatus;
import org.apache.flink.runtime.clusterframework.TaskExecutorProcessSpec;
import org.apache.flink.runtime.clusterframework.types.ResourceID;
import org.apache.flink.runtime.resourcemanager.active.AbstractResourceManagerDriver;
import org.apache.flink.util.FlinkException;
import proffer.pool.Ended;
import proffer.pool.Leave;
import proffer.pool.Listener;
import proffer.pool.Pool;
import proffer.pool.PoolOptions;
import proffer.pool.Running;

/**
 * The driver that runs TaskManagers as workers of {@code proffer pool}. Flink decides how many it needs, and requests a
 * replacement for each that terminates. All state belongs to the resource manager's main thread.
 */
final class ProfferDriver extends AbstractResourceManagerDriver<ResourceID> {
    private final TaskManagerTemplate template;
    /** A request completes when its worker runs, so that Flink's registration timeout excludes the wait for offers. */
    private final Map<String, CompletableFuture<ResourceID>> requests = new HashMap<>();
    /** The workers that Flink knows and has not released. */
    private final Set<String> workers = new HashSet<>();

    private Pool pool;

    ProfferDriver(Configuration configuration, TaskManagerTemplate template) {
        super(configuration, new Configuration());
        this.template = template;
    }

    @Override
    protected void initializeInternal() throws IOException {
        var options = new PoolOptions(flinkConfig.get(ProfferOptions.NAME))
                .program(flinkConfig.get(ProfferOptions.PROGRAM))
                .masters(flinkConfig.get(ProfferOptions.MASTERS))
                .role(flinkConfig.get(ProfferOptions.ROLE))
                .user(flinkConfig.get(ProfferOptions.USER))
                .revocable(flinkConfig.get(ProfferOptions.REVOCABLE))
                .recover(flinkConfig.get(ProfferOptions.FAILOVER_TIMEOUT));
        pool = Pool.open(options, new Events());
        var adopted = new ArrayList<ResourceID>();
        for (var survivor : pool.recovered()) {
            if (template.isCurrent(survivor.id())) {
                workers.add(survivor.id());
                adopted.add(new ResourceID(survivor.id()));
            } else {
                log.info("Stopping {}, which has an outdated configuration.", survivor.id());
                pool.end(survivor.id());
            }
        }
        // Flink requests no worker before this call, even if there are no survivors.
        getResourceEventHandler().onPreviousAttemptWorkersRecovered(adopted);
    }

    @Override
    public CompletableFuture<ResourceID> requestResource(TaskExecutorProcessSpec resources) {
        var id = template.newId();
        var request = new CompletableFuture<ResourceID>();
        requests.put(id, request);
        request.whenComplete((worker, error) -> {
            if (request.isCancelled()) {
                requests.remove(id);
                pool.end(id);
            }
        });
        pool.start(template.worker(id, resources));
        return request;
    }

    @Override
    public void releaseResource(ResourceID worker) {
        if (workers.remove(worker.getResourceIdString())) {
            pool.end(worker.getResourceIdString());
        }
    }

    @Override
    public void deregisterApplication(ApplicationStatus status, String diagnostics) {
        pool.close();
    }

    /** Leaves the workers to the next leader, unless the shutdown marker says that there will be none. */
    @Override
    public void terminate() {
        if (pool == null) {
            return;
        }
        var marker = flinkConfig.getOptional(ProfferOptions.SHUTDOWN_MARKER).map(Path::of);
        if (marker.filter(Files::exists).isPresent()) {
            pool.close();
        } else {
            pool.detach();
        }
    }

    private void onRunning(Running worker) {
        var request = requests.remove(worker.id());
        if (request != null) {
            log.info("{} runs on {} as task {}.", worker.id(), worker.host(), worker.taskId());
            workers.add(worker.id());
            request.complete(new ResourceID(worker.id()));
        }
    }

    /** Flink cannot move a running task, so the job restarts from its checkpoint now instead of at the deadline. */
    private void onLeave(Leave notice) {
        if (workers.contains(notice.id()) || requests.containsKey(notice.id())) {
            pool.end(notice.id());
            onTerminated(notice.id(), "stopped for " + notice.cause());
        }
    }

    private void onTerminated(String id, String reason) {
        var request = requests.remove(id);
        if (request != null) {
            request.completeExceptionally(new FlinkException(id + " did not start: " + reason));
        } else if (workers.remove(id)) {
            getResourceEventHandler().onWorkerTerminated(new ResourceID(id), id + " " + reason);
        }
    }

    /** The listener that passes the pool's events to the main thread. */
    private final class Events implements Listener {
        @Override
        public void waiting(String id, String message) {
            log.info("{} waits: {}", id, message);
        }

        @Override
        public void running(Running worker) {
            getMainThreadExecutor().execute(() -> onRunning(worker));
        }

        @Override
        public void leave(Leave notice) {
            getMainThreadExecutor().execute(() -> onLeave(notice));
        }

        @Override
        public void ended(Ended worker) {
            getMainThreadExecutor().execute(() -> onTerminated(worker.id(), worker.describe()));
        }

        @Override
        public void error(String message) {
            log.warn("proffer pool: {}", message);
        }

        @Override
        public void failed(String cause) {
            getMainThreadExecutor().execute(() -> getResourceEventHandler().onError(new FlinkException(cause)));
        }
    }
}
