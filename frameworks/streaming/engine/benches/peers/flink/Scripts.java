// Runs SQL scripts in a local Flink, one after the other in this JVM: two slots, snapshots every second, heap state.
//
//   java Scripts CHECKPOINTS SCRIPT...
//
// A statement ends with a semicolon at the end of a line. The rows of each SELECT go to SCRIPT.rows, and the CPU seconds
// that the process spent on the script go to SCRIPT.seconds.

import java.io.PrintWriter;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.StringJoiner;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

import org.apache.flink.configuration.Configuration;
import org.apache.flink.table.api.TableEnvironment;
import org.apache.flink.table.api.TableResult;
import org.apache.flink.types.Row;
import org.apache.flink.types.RowKind;
import org.apache.flink.util.CloseableIterator;

public class Scripts {
    static final Pattern SET = Pattern.compile("SET\\s+'(.*)'\\s*=\\s*'(.*)'");

    static TableEnvironment environment(String checkpoints) {
        Configuration configuration = new Configuration();
        configuration.setString("parallelism.default", "2");
        configuration.setString("execution.checkpointing.interval", "1s");
        configuration.setString("execution.checkpointing.dir", "file://" + checkpoints);
        configuration.setString("pipeline.object-reuse", "true");
        configuration.setString("restart-strategy.type", "none");
        configuration.setString("table.local-time-zone", "UTC");
        for (String key : new String[] {"rest.bind-address", "jobmanager.bind-host", "taskmanager.bind-host", "taskmanager.host"}) {
            configuration.setString(key, "localhost");
        }
        return TableEnvironment.create(configuration);
    }

    static void print(TableResult result, PrintWriter output) throws Exception {
        try (CloseableIterator<Row> rows = result.collect()) {
            while (rows.hasNext()) {
                Row row = rows.next();
                StringJoiner line = new StringJoiner(" ");
                if (row.getKind() != RowKind.INSERT) {
                    line.add(row.getKind().shortString());
                }
                for (int column = 0; column < row.getArity(); column++) {
                    line.add(row.getField(column) == null ? "NULL" : row.getField(column).toString());
                }
                output.println(line);
            }
        }
    }

    static void run(String script, TableEnvironment tables, PrintWriter output) throws Exception {
        for (String text : script.split("(?m);\\s*$")) {
            String statement = text.strip();
            Matcher setting = SET.matcher(statement);
            if (setting.matches()) {
                tables.getConfig().set(setting.group(1), setting.group(2));
            } else if (statement.startsWith("SELECT")) {
                print(tables.executeSql(statement), output);
            } else if (!statement.isEmpty()) {
                tables.executeSql(statement).await();
            }
        }
    }

    static Duration cpu() {
        return ProcessHandle.current().info().totalCpuDuration().orElseThrow();
    }

    public static void main(String[] args) {
        try {
            for (int index = 1; index < args.length; index++) {
                Duration before = cpu();
                try (PrintWriter output = new PrintWriter(args[index] + ".rows", "UTF-8")) {
                    run(Files.readString(Path.of(args[index])), environment(args[0]), output);
                }
                Files.writeString(Path.of(args[index] + ".seconds"), "" + cpu().minus(before).toMillis() / 1e3);
            }
        } catch (Throwable error) {
            error.printStackTrace();
            // Flink's threads would keep the JVM alive.
            System.exit(1);
        }
        System.exit(0);
    }
}
