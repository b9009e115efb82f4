package proffer.spark;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static proffer.spark.Allocator.Outcome.EXPECTED;
import static proffer.spark.Allocator.Outcome.FAILURE;
import static proffer.spark.Allocator.Outcome.FATAL;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import org.junit.jupiter.api.Test;
import proffer.pool.Ended.Reason;

class AllocatorTest implements Allocator.Actions {
    private final List<String> actions = new ArrayList<>();
    private final Allocator allocator = new Allocator(this);

    @Override
    public void start(String id) {
        actions.add("start " + id);
    }

    @Override
    public void end(String id) {
        actions.add("end " + id);
    }

    @Override
    public void resumeAfter(Duration delay) {
        actions.add("pause " + delay.toSeconds());
    }

    private void expect(String... expected) {
        assertEquals(List.of(expected), actions);
        actions.clear();
    }

    @Test
    void aLowerTargetWithdrawsOnlyWaitingExecutors() {
        allocator.setTarget(3);
        expect("start 1", "start 2", "start 3");
        allocator.running("2");
        allocator.setTarget(0);
        expect("end 3", "end 1");
        // The withdrawal crossed the launch.
        allocator.running("3");
        assertEquals(EXPECTED, allocator.ended("3", Reason.FAILED));
        allocator.setTarget(2);
        expect("start 4");
    }

    @Test
    void aLeavingExecutorIsReplacedOnceAndBeforeItsExit() {
        allocator.setTarget(1);
        allocator.registered("1");
        allocator.retire("1");
        expect("start 1", "start 2");
        assertEquals(EXPECTED, allocator.ended("1", Reason.FINISHED));
        expect();
    }

    @Test
    void preemptionsAndLostAgentsNeverFailTheApplication() {
        allocator.setTarget(1);
        for (int id = 1; id < 20; id++) {
            expect("start " + id);
            assertEquals(EXPECTED, allocator.ended("" + id, id % 2 == 0 ? Reason.PREEMPTED : Reason.LOST));
        }
    }

    @Test
    void theFourthRoundOfStartupFailuresIsFatal() {
        allocator.setTarget(2);
        for (int round = 0; round < 3; round++) {
            int first = 2 * round + 1;
            assertEquals(FAILURE, allocator.ended("" + first, Reason.FAILED));
            assertEquals(FAILURE, allocator.ended("" + (first + 1), Reason.FAILED));
            expect("start " + first, "start " + (first + 1), "pause " + (1 << round));
            allocator.resume();
        }
        assertEquals(FATAL, allocator.ended("7", Reason.FAILED));
        actions.clear();
        allocator.resume();
        expect();
    }

    @Test
    void startupFailuresAreNotFatalWhileAnExecutorWorks() {
        allocator.setTarget(2);
        allocator.registered("1");
        for (int id = 2; id < 100; id++) {
            allocator.resume();
            actions.clear();
            assertEquals(FAILURE, allocator.ended("" + id, Reason.FAILED));
        }
        expect("pause 30");
    }

    @Test
    void aHugeTargetIsRequestedGradually() {
        allocator.setTarget(Integer.MAX_VALUE);
        assertEquals(256, actions.size());
        actions.clear();
        allocator.running("1");
        expect("start 257");
    }
}
