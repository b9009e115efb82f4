package proffer.spark;

import org.apache.spark.SparkConf;
import org.apache.spark.SparkContext;
import org.apache.spark.scheduler.ExternalClusterManager;
import org.apache.spark.scheduler.SchedulerBackend;
import org.apache.spark.scheduler.TaskScheduler;
import org.apache.spark.scheduler.TaskSchedulerImpl;

/** The entry point for {@code spark-proffer://} masters. spark-submit accepts only schemes that begin like its own. */
public final class ProfferClusterManager implements ExternalClusterManager {
    @Override
    public boolean canCreate(String master) {
        return master.startsWith(Settings.SCHEME);
    }

    @Override
    public TaskScheduler createTaskScheduler(SparkContext context, String master) {
        applyDefaults(context.conf());
        return new ProfferTaskScheduler(context, new Settings(context.conf()));
    }

    @Override
    public SchedulerBackend createSchedulerBackend(SparkContext context, String master, TaskScheduler scheduler) {
        return new ProfferSchedulerBackend((TaskSchedulerImpl) scheduler, new Settings(context.conf()));
    }

    @Override
    public void initialize(TaskScheduler scheduler, SchedulerBackend backend) {
        ((TaskSchedulerImpl) scheduler).initialize(backend);
    }

    private static void applyDefaults(SparkConf conf) {
        // Executors on one host cannot read each other's sandboxes.
        conf.setIfMissing("spark.shuffle.readHostLocalDisk", "false");
        conf.setIfMissing("spark.decommission.enabled", "true");
        conf.setIfMissing("spark.storage.decommission.enabled", "true");
        // Spark's default of 30 s is longer than the grace period of a preemption.
        conf.setIfMissing("spark.storage.decommission.replicationReattemptInterval", "1s");
        // Spark excuses a failed fetch from a decommissioned executor only while it remembers the executor.
        conf.setIfMissing("spark.scheduler.maxRetainedRemovedDecommissionExecutors", "1000");
        SubmitCommandLine.numExecutors().ifPresent(count -> conf.set("spark.executor.instances", count));
    }
}
