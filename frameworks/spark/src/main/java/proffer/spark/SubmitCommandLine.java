package proffer.spark;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Optional;
import org.apache.spark.deploy.SparkSubmit;
import org.apache.spark.launcher.SparkSubmitArgumentsParser;

/** The options of the spark-submit that runs this driver. It passes on {@code --num-executors} only to YARN and Kubernetes. */
final class SubmitCommandLine extends SparkSubmitArgumentsParser {
    private String numExecutors;

    private SubmitCommandLine() {}

    static Optional<String> numExecutors() {
        var words = words();
        int main = words.indexOf(SparkSubmit.class.getName());
        var parser = new SubmitCommandLine();
        if (main >= 0) {
            parser.parse(words.subList(main + 1, words.size()));
        }
        return Optional.ofNullable(parser.numExecutors);
    }

    private static List<String> words() {
        try {
            // On Linux, ProcessHandle omits the arguments of a long command line.
            return List.of(new String(Files.readAllBytes(Path.of("/proc/self/cmdline")), UTF_8).split("\0", -1));
        } catch (IOException notLinux) {
            return ProcessHandle.current().info().arguments().map(List::of).orElse(List.of());
        }
    }

    @Override
    protected boolean handle(String option, String value) {
        if (option.equals("--num-executors")) {
            numExecutors = value;
        }
        return true;
    }

    @Override
    protected boolean handleUnknown(String application) {
        return false;
    }

    @Override
    protected void handleExtraArgs(List<String> arguments) {}
}
