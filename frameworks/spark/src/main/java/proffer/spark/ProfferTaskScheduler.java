package proffer.spark;

import org.apache.spark.SparkContext;
import org.apache.spark.scheduler.ResultStage;
import org.apache.spark.scheduler.TaskSchedulerImpl;
import org.apache.spark.scheduler.TaskSet;

/** Spark's task scheduler, with a check of where each job writes. */
final class ProfferTaskScheduler extends TaskSchedulerImpl {
    private final OutputCheck output;

    ProfferTaskScheduler(SparkContext context, Settings settings) {
        super(context);
        output = new OutputCheck(context, settings.volumes());
    }

    /** Runs in the DAG scheduler's thread, which owns the stages. */
    @Override
    public void submitTasks(TaskSet tasks) {
        var stage = dagScheduler().stageIdToStage().get(tasks.stageId());
        if (stage.isDefined() && stage.get() instanceof ResultStage result) {
            output.check(result);
        }
        super.submitTasks(tasks);
    }

    @Override
    public void stop(int exitCode) {
        super.stop(exitCode);
        output.repeatWarning();
    }
}
