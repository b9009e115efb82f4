import java.io.IOException;
import java.io.OutputStream;
import java.util.Arrays;

/** Runs the main class that the first argument names, and halts when standard input closes, as it does when the test dies. */
public final class Launcher {
    private Launcher() {}

    public static void main(String[] args) throws ReflectiveOperationException {
        Thread watcher = new Thread(() -> {
            try {
                System.in.transferTo(OutputStream.nullOutputStream());
            } catch (IOException error) {
                error.printStackTrace();
            }
            Runtime.getRuntime().halt(1);
        });
        watcher.setDaemon(true);
        watcher.start();
        Object rest = Arrays.copyOfRange(args, 1, args.length);
        Class.forName(args[0]).getMethod("main", String[].class).invoke(null, rest);
    }
}
