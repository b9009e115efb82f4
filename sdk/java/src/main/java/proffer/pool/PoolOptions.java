package proffer.pool;

import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;

/** The command line of {@code proffer pool}. A null or empty string keeps the default. */
public final class PoolOptions {
    private final Map<String, String> flags = new LinkedHashMap<>();
    private final Map<String, String> env = new HashMap<>();
    private String program;
    private boolean revocable;
    private boolean elastic;
    private boolean spread;
    private Duration connectTimeout = Duration.ofSeconds(30);

    /** Names the framework. */
    public PoolOptions(String name) {
        flag("name", name);
    }

    /** Returns the path of {@code proffer}: the setting if there is one, else {@code $PROFFER}, else the bare name. */
    public static String findProgram(String setting) {
        var path = isSet(setting) ? setting : System.getenv("PROFFER");
        return isSet(path) ? path : "proffer";
    }

    /** Sets the path of {@code proffer}. */
    public PoolOptions program(String path) {
        program = path;
        return this;
    }

    /** Sets the masters, as {@code HOST:PORT[,...]}. */
    public PoolOptions masters(String masters) {
        return flag("master", masters);
    }

    public PoolOptions role(String role) {
        return flag("role", role);
    }

    /** Sets the Unix user of the workers. */
    public PoolOptions user(String user) {
        return flag("user", user);
    }

    /** Lets workers also run on revocable resources. */
    public PoolOptions revocable(boolean enabled) {
        revocable = enabled;
        return this;
    }

    /** Lets the masters preempt workers while the role is above its fair share and another role waits. */
    public PoolOptions elastic(boolean enabled) {
        elastic = enabled;
        return this;
    }

    /** Spreads workers across agents, instead of packing them. */
    public PoolOptions spread(boolean enabled) {
        spread = enabled;
        return this;
    }

    /** Keeps the workers for this time after the process is gone. The next pool of that name and role adopts them. */
    public PoolOptions recover(Duration timeout) {
        return flag("recover", timeout.toSeconds() + "s");
    }

    /** Sets a variable of the pool's process, such as {@code PROFFER_CREDENTIAL}. It inherits all others. */
    public PoolOptions env(String name, String value) {
        if (isSet(value)) {
            env.put(name, value);
        }
        return this;
    }

    /** Sets how long {@link Pool#open} waits for a leading master, in whole seconds. The default is 30. */
    public PoolOptions connectTimeout(Duration timeout) {
        connectTimeout = timeout;
        return this;
    }

    Duration connectTimeout() {
        return connectTimeout;
    }

    ProcessBuilder process() {
        var command = new ArrayList<>(List.of(findProgram(program), "pool", "--timeout=" + connectTimeout.toSeconds()));
        flags.forEach((name, value) -> command.add("--" + name + "=" + value));
        if (revocable) {
            command.add("--revocable");
        }
        if (elastic) {
            command.add("--elastic");
        }
        if (spread) {
            command.add("--spread");
        }
        var process = new ProcessBuilder(command);
        process.environment().putAll(env);
        return process;
    }

    private PoolOptions flag(String name, String value) {
        if (isSet(value)) {
            flags.put(name, value);
        }
        return this;
    }

    private static boolean isSet(String value) {
        return value != null && !value.isEmpty();
    }
}
