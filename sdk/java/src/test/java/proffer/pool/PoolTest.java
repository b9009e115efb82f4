package proffer.pool;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.OptionalInt;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;

/** The client against scripts that play the pool. The platform tests run it against the real one. */
@Timeout(120)
class PoolTest implements Listener {
    private static final String READY = """
            echo '{"type":"ready","framework_id":"F1","workers":[{"id":"3","host":"a","ports":{"rpc":31000}}]}'
            """;

    @TempDir
    Path directory;

    private final BlockingQueue<Object> events = new LinkedBlockingQueue<>();

    @Override
    public void leave(Leave notice) {
        events.add(notice);
    }

    @Override
    public void ended(Ended worker) {
        events.add(worker);
    }

    @Override
    public void failed(String cause) {
        events.add(cause);
    }

    private Pool open(String script) throws IOException {
        var program = Files.writeString(directory.resolve("proffer"), "#!/bin/sh\n" + script);
        assertTrue(program.toFile().setExecutable(true));
        return Pool.open(new PoolOptions("test").program(program.toString()), this);
    }

    @Test
    void requestsAreSingleLinesInOrder() throws IOException {
        try (var pool = open(READY + "cat >\"$0.input\"")) {
            assertEquals("F1", pool.frameworkId());
            assertEquals(List.of(new Running("3", "a", Map.of("rpc", 31000), "")), pool.recovered());
            pool.start(Worker.command("7", "a\n\"b\"").mem(64));
            pool.end("7");
        }
        assertEquals("""
                {"type":"start","id":"7","command":"a\\n\\"b\\"","mem":64}
                {"type":"end","id":"7"}
                {"type":"close"}
                """, Files.readString(directory.resolve("proffer.input")));
        assertEquals(List.of(), List.copyOf(events));
    }

    @Test
    void unknownOutputIsIgnoredAndAnExitIsAFailure() throws Exception {
        open(READY + """
                echo '{"type":"newer","id":"3"}'
                echo '{"type":"leave","id":"3","cause":"drain","seconds":9.8,"newer":[]}'
                echo '{"type":"ended","id":"3","reason":"newer","exit_code":null}'
                echo 'out of file descriptors' >&2
                exit 3
                """);
        assertEquals(new Leave("3", "drain", Duration.ofMillis(9800)), events.take());
        assertEquals(new Ended("3", Ended.Reason.UNKNOWN, OptionalInt.empty(), ""), events.take());
        assertEquals("proffer pool exited with code 3: out of file descriptors", events.take());
    }

    @Test
    void aRefusalFailsOpenWithItsCause() {
        var script = "echo '{\"type\":\"error\",\"message\":\"no such role\",\"fatal\":true}'";
        assertEquals("no such role", assertThrows(IOException.class, () -> open(script)).getMessage());
    }

    @Test
    void malformedOutputIsAFailure() throws Exception {
        open(READY + "echo '{'; cat");
        assertTrue(events.take().toString().startsWith("failed to handle an event"));
    }
}
