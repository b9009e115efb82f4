import java.io.File;
import org.apache.flink.api.common.serialization.SimpleStringEncoder;
import org.apache.flink.api.common.typeinfo.Types;
import org.apache.flink.api.java.tuple.Tuple2;
import org.apache.flink.connector.file.sink.FileSink;
import org.apache.flink.core.fs.Path;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.streaming.api.functions.sink.filesystem.rollingpolicies.OnCheckpointRollingPolicy;

/**
 * A job that writes each number from 1 to COUNT with the running sum of the numbers that have its last digit. It is slow
 * while the file THROTTLE exists.
 *
 * <p>usage: RunningSums COUNT THROTTLE OUTPUT
 */
public final class RunningSums {
    private RunningSums() {}

    public static void main(String[] args) throws Exception {
        var throttle = new File(args[1]);
        var sink = FileSink.forRowFormat(new Path("file://" + args[2]), new SimpleStringEncoder<String>())
                .withRollingPolicy(OnCheckpointRollingPolicy.build())
                .build();
        var environment = StreamExecutionEnvironment.getExecutionEnvironment();
        environment
                .fromSequence(1, Long.parseLong(args[0]))
                .map(number -> {
                    Thread.sleep(throttle.exists() ? 50 : 0);
                    return Tuple2.of(number, number);
                })
                .returns(Types.TUPLE(Types.LONG, Types.LONG))
                .keyBy(row -> row.f0 % 10, Types.LONG)
                .reduce((previous, row) -> Tuple2.of(row.f0, previous.f1 + row.f1))
                .map(row -> row.f0 + " " + row.f1)
                .sinkTo(sink);
        environment.execute("running sums");
    }
}
