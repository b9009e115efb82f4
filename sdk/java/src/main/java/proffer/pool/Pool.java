package proffer.pool;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.google.gson.JsonObject;
import com.google.gson.JsonParser;
import java.io.IOException;
import java.io.InterruptedIOException;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentLinkedDeque;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;

/**
 * A framework that runs as the child process {@code proffer pool}. The methods are thread-safe, and {@link #start} and
 * {@link #end} never block. The pool's log is copied to {@code System.err}.
 */
public final class Pool implements AutoCloseable {
    private static final long SUBSCRIBE_TIMEOUT_SECONDS = 60;
    private static final long EXIT_TIMEOUT_SECONDS = 60;
    private static final int LOG_TAIL_LINES = 5;

    private final Process process;
    private final Listener listener;
    /** An empty element closes the pool's input. */
    private final BlockingQueue<Optional<String>> requests = new LinkedBlockingQueue<>();

    private final ConcurrentLinkedDeque<String> logTail = new ConcurrentLinkedDeque<>();
    private final CompletableFuture<JsonObject> ready = new CompletableFuture<>();
    private volatile boolean closing;

    private Pool(Process process, Listener listener) {
        this.process = process;
        this.listener = listener;
    }

    /**
     * Starts the pool and waits until it has subscribed. Events of recovered workers may reach the listener before this
     * method returns.
     *
     * @throws IOException if the program is missing, or the masters refuse the framework or do not answer in time
     */
    public static Pool open(PoolOptions options, Listener listener) throws IOException {
        Pool pool;
        try {
            pool = new Pool(options.process().start(), listener);
        } catch (IOException error) {
            throw new IOException(error.getMessage() + "; put proffer on the PATH, or set PROFFER to its path", error);
        }
        var log = daemon("log", pool::copyLog);
        daemon("requests", pool::writeRequests);
        daemon("events", () -> pool.readEvents(log));
        long timeout = options.connectTimeout().toSeconds() + SUBSCRIBE_TIMEOUT_SECONDS;
        try {
            pool.ready.get(timeout, TimeUnit.SECONDS);
            return pool;
        } catch (ExecutionException error) {
            throw new IOException(error.getCause().getMessage());
        } catch (TimeoutException error) {
            pool.kill();
            throw new IOException("proffer pool did not subscribe within " + timeout + " s" + pool.logTail());
        } catch (InterruptedException error) {
            pool.kill();
            Thread.currentThread().interrupt();
            throw new InterruptedIOException("interrupted while proffer pool subscribed");
        }
    }

    public String frameworkId() {
        return Events.text(ready.join(), "framework_id");
    }

    /** Returns the workers that were adopted from an earlier pool: see {@link PoolOptions#recover}. */
    public List<Running> recovered() {
        return Events.workers(ready.join());
    }

    /** Starts a worker as soon as resources are offered. */
    public void start(Worker worker) {
        requests.add(Optional.of(worker.toJson()));
    }

    /** Stops a worker, or withdraws one that waits. */
    public void end(String id) {
        var request = new JsonObject();
        request.addProperty("type", "end");
        request.addProperty("id", id);
        requests.add(Optional.of(request.toString()));
    }

    /** Stops all workers, removes the framework, and waits for the process to exit. */
    @Override
    public void close() {
        closing = true;
        requests.add(Optional.of("{\"type\":\"close\"}"));
        detach();
    }

    /** Ends the process. With {@link PoolOptions#recover} the workers keep running; without it they stop. */
    public void detach() {
        closing = true;
        requests.add(Optional.empty());
        try {
            if (!process.waitFor(EXIT_TIMEOUT_SECONDS, TimeUnit.SECONDS)) {
                listener.error("the process did not exit within " + EXIT_TIMEOUT_SECONDS + " s, and is killed");
                kill();
            }
        } catch (InterruptedException error) {
            Thread.currentThread().interrupt();
        }
    }

    private void kill() {
        closing = true;
        process.destroyForcibly();
    }

    private void writeRequests() {
        try (var input = process.outputWriter(UTF_8)) {
            for (var request = requests.take(); request.isPresent(); request = requests.take()) {
                input.write(request.get() + "\n");
                input.flush();
            }
        } catch (IOException | InterruptedException error) {
            // The process has exited, which readEvents reports.
        }
    }

    private void copyLog() {
        try (var log = process.errorReader(UTF_8)) {
            for (var line = log.readLine(); line != null; line = log.readLine()) {
                System.err.println(line);
                logTail.add(line);
                if (logTail.size() > LOG_TAIL_LINES) {
                    logTail.remove();
                }
            }
        } catch (IOException error) {
            // The process has exited, which readEvents reports.
        }
    }

    private void readEvents(Thread log) {
        String cause;
        try {
            cause = dispatchUntilExit(log);
        } catch (IOException | InterruptedException | RuntimeException error) {
            cause = "failed to handle an event of proffer pool: " + error;
        }
        requests.add(Optional.empty());
        if (!ready.completeExceptionally(new IOException(cause)) && !closing) {
            listener.failed(cause);
        }
    }

    /** Returns the cause of the exit. */
    private String dispatchUntilExit(Thread log) throws IOException, InterruptedException {
        try (var output = process.inputReader(UTF_8)) {
            for (var line = output.readLine(); line != null; line = output.readLine()) {
                var event = JsonParser.parseString(line).getAsJsonObject();
                if (Events.isFatal(event)) {
                    return Events.text(event, "message");
                } else if (Events.text(event, "type").equals("ready")) {
                    ready.complete(event);
                } else {
                    Events.dispatch(event, listener);
                }
            }
        }
        log.join();
        return "proffer pool exited with code " + process.waitFor() + logTail();
    }

    private String logTail() {
        return logTail.isEmpty() ? "" : ": " + String.join("\n", logTail);
    }

    private static Thread daemon(String name, Runnable body) {
        var thread = new Thread(body, "proffer-pool-" + name);
        thread.setDaemon(true);
        thread.start();
        return thread;
    }
}
