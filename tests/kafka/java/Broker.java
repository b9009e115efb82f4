import java.util.ArrayList;
import java.util.List;

/** Formats a broker's storage if necessary and runs the broker, in one JVM. Arguments: its properties file, then flags of `format`. */
public final class Broker {
    private Broker() {}

    public static void main(String[] args) {
        List<String> format = new ArrayList<>(List.of("format", "--ignore-formatted", "--config"));
        format.addAll(List.of(args));
        if (kafka.tools.StorageTool.execute(format.toArray(String[]::new), System.out) != 0) {
            System.exit(1);
        }
        kafka.Kafka.main(new String[] {args[0]});
    }
}
