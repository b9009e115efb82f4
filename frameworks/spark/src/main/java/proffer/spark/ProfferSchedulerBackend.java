package proffer.spark;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import org.apache.spark.deploy.ExecutorFailureTracker;
import org.apache.spark.resource.ResourceProfile;
import org.apache.spark.rpc.RpcAddress;
import org.apache.spark.scheduler.ExecutorDecommissionInfo;
import org.apache.spark.scheduler.ExecutorExited;
import org.apache.spark.scheduler.ExecutorProcessLost;
import org.apache.spark.scheduler.SparkListener;
import org.apache.spark.scheduler.SparkListenerExecutorAdded;
import org.apache.spark.scheduler.TaskSchedulerImpl;
import org.apache.spark.scheduler.cluster.CoarseGrainedSchedulerBackend;
import org.apache.spark.scheduler.cluster.SchedulerBackendUtils;
import org.apache.spark.util.SystemClock;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import proffer.pool.Ended;
import proffer.pool.Leave;
import proffer.pool.Listener;
import proffer.pool.Pool;
import proffer.pool.PoolOptions;
import proffer.pool.Running;
import scala.Option;
import scala.Tuple2;
import scala.collection.immutable.Seq;
import scala.concurrent.Future;
import scala.jdk.javaapi.CollectionConverters;

/** The scheduler backend: one framework for each application, with one worker of the pool for each executor. */
final class ProfferSchedulerBackend extends CoarseGrainedSchedulerBackend {
    private static final Logger LOG = LoggerFactory.getLogger(ProfferSchedulerBackend.class);
    /** The wait for the exit status of a disconnected executor. None arrives while the masters are down. */
    private static final Duration LOSS_REASON_TIMEOUT = Duration.ofSeconds(5);

    private final TaskSchedulerImpl scheduler;
    private final Settings settings;
    private final ExecutorTemplate template;
    private final Allocator allocator = new Allocator(new PoolActions());
    private final ExecutorFailureTracker failures;
    private final int failuresMax;
    private final int executorsMax;
    private final int initialExecutors;
    private final Map<String, String> taskIds = new ConcurrentHashMap<>();
    private volatile Pool pool;
    private volatile LogLinks links = LogLinks.NONE;
    private volatile boolean stopping;
    /** Why the application can run no more jobs. */
    private volatile String fatalError;

    ProfferSchedulerBackend(TaskSchedulerImpl scheduler, Settings settings) {
        super(scheduler, scheduler.sc().env().rpcEnv());
        this.scheduler = scheduler;
        this.settings = settings;
        template = new ExecutorTemplate(scheduler.sc(), settings);
        failures = new ExecutorFailureTracker(conf(), new SystemClock());
        failuresMax = conf().getInt("spark.executor.maxNumFailures", Integer.MAX_VALUE);
        executorsMax = conf().getInt("spark.cores.max", Integer.MAX_VALUE) / template.cores();
        if (executorsMax < 1) {
            throw new IllegalArgumentException("spark.cores.max must be at least spark.executor.cores");
        }
        int fallback = conf().contains("spark.cores.max") ? executorsMax : SchedulerBackendUtils.DEFAULT_NUMBER_EXECUTORS();
        initialExecutors = Math.min(SchedulerBackendUtils.getInitialTargetExecutorNumber(conf(), fallback), executorsMax);
    }

    @Override
    public void start() {
        super.start();
        var options = new PoolOptions(scheduler.sc().appName())
                .program(settings.program())
                .revocable(conf().getBoolean(Settings.PREFIX + "revocable", false))
                .elastic(conf().getBoolean(Settings.PREFIX + "elastic", true))
                .spread(conf().getBoolean(Settings.PREFIX + "spread", false))
                .connectTimeout(Duration.ofSeconds(conf().getTimeAsSeconds(Settings.PREFIX + "connectTimeout", "30s")));
        settings.masters().ifPresent(options::masters);
        settings.get("role").ifPresent(options::role);
        settings.get("user").ifPresent(options::user);
        try {
            pool = Pool.open(options, new PoolListener());
        } catch (IOException error) {
            throw new UncheckedIOException("failed to register with Proffer: " + error.getMessage(), error);
        }
        LOG.info("Registered with Proffer as framework {}", pool.frameworkId());
        links = LogLinks.discover(settings);
        scheduler.sc().listenerBus().addToManagementQueue(new SparkListener() {
            @Override
            public void onExecutorAdded(SparkListenerExecutorAdded event) {
                allocator.registered(event.executorId());
            }
        });
        requestExecutors(initialExecutors);
    }

    @Override
    public void stop() {
        stopping = true;
        allocator.setTarget(0);
        try {
            super.stop();
        } finally {
            if (pool != null) {
                pool.close();
            }
        }
    }

    @Override
    public String applicationId() {
        return pool == null ? super.applicationId() : pool.frameworkId();
    }

    @Override
    public Option<scala.collection.immutable.Map<String, String>> getDriverLogUrls() {
        var urls = links.ofThisTask();
        return Option.apply(urls.isEmpty() ? null : scala.collection.immutable.Map.from(CollectionConverters.asScala(urls)));
    }

    @Override
    public boolean sufficientResourcesRegistered() {
        return fatalError != null || totalRegisteredExecutors().get() >= initialExecutors * minRegisteredRatio();
    }

    /** Spark itself rejects all profiles but the default one for this master. */
    @Override
    public Future<Object> doRequestTotalExecutors(scala.collection.immutable.Map<ResourceProfile, Object> totals) {
        int total = CollectionConverters.asJava(totals).values().stream().mapToInt(Integer.class::cast).sum();
        allocator.setTarget(Math.min(total, executorsMax));
        return Future.successful(true);
    }

    @Override
    public Future<Object> doKillExecutors(Seq<String> ids) {
        for (var id : CollectionConverters.asJava(ids)) {
            allocator.retire(id);
            pool.end(id);
        }
        return Future.successful(true);
    }

    @Override
    public Seq<String> decommissionExecutors(
            Tuple2<String, ExecutorDecommissionInfo>[] executors, boolean adjustTarget, boolean triggeredByExecutor) {
        var ids = super.decommissionExecutors(executors, adjustTarget, triggeredByExecutor);
        CollectionConverters.asJava(ids).forEach(allocator::retire);
        return ids;
    }

    /** Spark calls this for each new stage, so jobs that start after a fatal error also fail with its cause. */
    @Override
    public void reviveOffers() {
        if (fatalError == null) {
            super.reviveOffers();
            return;
        }
        try {
            scheduler.error(fatalError);
        } catch (Exception noActiveStage) {
            LOG.debug("No stage to abort", noActiveStage);
        }
    }

    @Override
    public DriverEndpoint createDriverEndpoint() {
        return new Endpoint();
    }

    private void fail(String cause) {
        if (fatalError == null) {
            LOG.error("The application cannot run any more jobs: {}", cause);
            fatalError = cause;
            allocator.close();
            reviveOffers();
        }
    }

    /** Returns the end of a task's standard error, which usually names the cause of its failure. */
    private String errorOutput(String taskId) {
        if (taskId == null) {
            return "";
        }
        var command = new ArrayList<>(List.of(settings.program(), "logs", "--stderr", "--tail=20"));
        settings.masters().ifPresent(masters -> command.add("--master=" + masters));
        command.addAll(List.of("--framework=" + applicationId(), "--", taskId));
        try {
            var process = new ProcessBuilder(command).redirectErrorStream(true).start();
            after(Duration.ofSeconds(30), process::destroy);
            try (var output = process.getInputStream()) {
                return "\nThe end of `proffer logs " + taskId + "`:\n" + new String(output.readNBytes(16384), UTF_8);
            }
        } catch (IOException error) {
            return "; see `proffer logs " + taskId + "`";
        }
    }

    private static void after(Duration delay, Runnable action) {
        CompletableFuture.delayedExecutor(delay.toMillis(), TimeUnit.MILLISECONDS).execute(action);
    }

    /** An endpoint that waits for the exit status of a disconnected executor, which decides whether its tasks failed. */
    private final class Endpoint extends DriverEndpoint {
        @Override
        public void onDisconnected(RpcAddress address) {
            var executor = addressToExecutorId().get(address);
            if (stopping || executor.isEmpty() || !isExecutorActive(executor.get())) {
                super.onDisconnected(address);
                return;
            }
            var id = executor.get();
            disableExecutor(id);
            after(LOSS_REASON_TIMEOUT, () -> {
                if (getExecutorIds().contains(id)) {
                    allocator.retire(id);
                    pool.end(id);
                    removeExecutor(id, new ExecutorProcessLost("The executor disconnected", Option.empty(), true));
                }
            });
        }
    }

    private final class PoolActions implements Allocator.Actions {
        @Override
        public void start(String id) {
            pool.start(template.worker(id, applicationId(), links));
        }

        @Override
        public void end(String id) {
            pool.end(id);
        }

        @Override
        public void resumeAfter(Duration delay) {
            after(delay, allocator::resume);
        }
    }

    private final class PoolListener implements Listener {
        private String lastWaitingMessage = "";

        @Override
        public void waiting(String id, String message) {
            if (!message.equals(lastWaitingMessage)) {
                LOG.warn("Executor {} is waiting: {}", id, message);
                lastWaitingMessage = message;
            }
        }

        @Override
        public void running(Running worker) {
            LOG.info("Executor {} runs on {} as task {}", worker.id(), worker.host(), worker.taskId());
            taskIds.put(worker.id(), worker.taskId());
            allocator.running(worker.id());
        }

        @Override
        public void leave(Leave notice) {
            if (stopping) {
                return;
            }
            var id = notice.id();
            LOG.warn("Executor {} must stop within {} s for a {}", id, notice.remaining().toSeconds(), notice.cause());
            if (!getExecutorIds().contains(id)) {
                allocator.retire(id);
                pool.end(id);
            } else if (conf().getBoolean("spark.decommission.enabled", false)) {
                // No host is named, because Spark would then discard the output of all executors on it.
                decommissionExecutor(id, new ExecutorDecommissionInfo(notice.cause(), Option.empty()), false, false);
            } else {
                killExecutors(CollectionConverters.asScala(List.of(id)).toSeq(), false, false, true);
            }
        }

        @Override
        public void ended(Ended worker) {
            if (stopping) {
                return;
            }
            var id = worker.id();
            var taskId = taskIds.remove(id);
            var outcome = allocator.ended(id, worker.reason());
            boolean failed = outcome != Allocator.Outcome.EXPECTED;
            var status = worker.describe();
            if (worker.reason() == Ended.Reason.OUT_OF_MEMORY) {
                status += "; raise spark.executor.memoryOverhead";
            }
            if (getExecutorIds().contains(id)) {
                removeExecutor(id, new ExecutorExited(worker.exitCode().orElse(-1), failed, status));
            }
            if (!failed) {
                LOG.info("Executor {} stopped: {}", id, status);
                return;
            }
            LOG.warn("Executor {} stopped unexpectedly: {}{}", id, status, taskId == null ? "" : "; see `proffer logs " + taskId + "`");
            failures.registerExecutorFailure();
            if (outcome == Allocator.Outcome.FATAL) {
                fail("Proffer cannot start executors. Executor " + id + ": " + status + errorOutput(taskId));
            } else if (failures.numFailedExecutors() >= failuresMax) {
                fail("spark.executor.maxNumFailures (" + failuresMax + ") is reached. Executor " + id + ": " + status
                        + errorOutput(taskId));
            }
        }

        @Override
        public void error(String message) {
            LOG.warn("proffer pool: {}", message);
        }

        @Override
        public void failed(String cause) {
            fail("the Proffer framework has stopped: " + cause);
        }
    }
}
