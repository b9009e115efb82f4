package proffer.spark;

import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.Map;
import java.util.NavigableMap;
import java.util.TreeMap;
import proffer.pool.Ended;

/** The bookkeeping that keeps the target number of executors. It performs no I/O, and never calls Spark. */
final class Allocator {
    /** The actions of the allocator. They run under its lock, and must not block. */
    interface Actions {
        void start(String id);

        void end(String id);

        /** Calls {@link Allocator#resume} after a delay. */
        void resumeAfter(Duration delay);
    }

    /** The meaning of an executor's exit for the application. */
    enum Outcome {
        /** Spark or the cluster stopped the executor. */
        EXPECTED,
        FAILURE,
        /** No executor can start. */
        FATAL
    }

    private enum Phase {
        WAITING,
        STARTING,
        REGISTERED
    }

    /** Bounds the requests in the pool when dynamic allocation asks for far more than the cluster has. */
    private static final int WAITING_MAX = 256;

    private static final int STARTUP_FAILURES_MAX = 4;
    private static final long BACKOFF_MAX_SECONDS = 30;

    private final Actions actions;
    /** The executors that count towards the target. Those that are leaving have been removed. */
    private final NavigableMap<Integer, Phase> executors = new TreeMap<>();
    /** The value of {@link #failedRounds} at the request of each executor that has not registered yet. */
    private final Map<Integer, Integer> rounds = new HashMap<>();

    private int target;
    private int lastId;
    /** Consecutive failures at startup. Executors that were requested together count once. */
    private int failedRounds;

    private boolean paused;
    private boolean closed;

    Allocator(Actions actions) {
        this.actions = actions;
    }

    /** Sets the target. A lower one withdraws requests; Spark itself chooses which running executors stop. */
    synchronized void setTarget(int count) {
        target = count;
        reconcile();
    }

    synchronized void running(String id) {
        executors.replace(Integer.valueOf(id), Phase.WAITING, Phase.STARTING);
        reconcile();
    }

    synchronized void registered(String id) {
        executors.replace(Integer.valueOf(id), Phase.REGISTERED);
        rounds.remove(Integer.valueOf(id));
        failedRounds = 0;
    }

    /** Replaces an executor that is about to exit. Its exit will be no failure. */
    synchronized void retire(String id) {
        executors.remove(Integer.valueOf(id));
        reconcile();
    }

    synchronized Outcome ended(String id, Ended.Reason reason) {
        var phase = executors.remove(Integer.valueOf(id));
        var round = rounds.remove(Integer.valueOf(id));
        var outcome = phase == null ? Outcome.EXPECTED : classify(reason);
        if (outcome == Outcome.FAILURE && round != null) {
            if (round >= failedRounds) {
                failedRounds++;
                paused = true;
                actions.resumeAfter(Duration.ofSeconds((long) Math.min(Math.pow(2, failedRounds - 1), BACKOFF_MAX_SECONDS)));
            }
            // One faulty agent does not fail an application whose other executors work.
            if (failedRounds >= STARTUP_FAILURES_MAX && executors.values().stream().allMatch(Phase.WAITING::equals)) {
                outcome = Outcome.FATAL;
            }
        }
        closed |= outcome == Outcome.FATAL;
        reconcile();
        return outcome;
    }

    synchronized void resume() {
        paused = false;
        reconcile();
    }

    /** Stops all executors, and requests no more. */
    synchronized void close() {
        closed = true;
        executors.keySet().forEach(id -> actions.end(id.toString()));
        executors.clear();
    }

    private Outcome classify(Ended.Reason reason) {
        return switch (reason) {
            // While other executors work, the cause may be limited to one agent.
            case REJECTED -> executors.containsValue(Phase.REGISTERED) ? Outcome.FAILURE : Outcome.FATAL;
            // An executor that gives up exits with 0.
            case FINISHED, FAILED, OUT_OF_MEMORY, UNKNOWN -> Outcome.FAILURE;
            case REQUESTED, PREEMPTED, DRAINED, KILLED, LOST -> Outcome.EXPECTED;
        };
    }

    private void reconcile() {
        var waiting = new ArrayList<>(executors.keySet());
        waiting.removeIf(id -> executors.get(id) != Phase.WAITING);
        while (executors.size() > target && !waiting.isEmpty()) {
            var id = waiting.remove(waiting.size() - 1);
            executors.remove(id);
            actions.end(id.toString());
        }
        for (int count = waiting.size(); !paused && !closed && executors.size() < target && count < WAITING_MAX; count++) {
            executors.put(++lastId, Phase.WAITING);
            rounds.put(lastId, failedRounds);
            actions.start(Integer.toString(lastId));
        }
    }
}
