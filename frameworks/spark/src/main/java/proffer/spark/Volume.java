package proffer.spark;

import java.nio.file.Path;
import java.util.regex.Pattern;

/** A directory of the agents that executors mount. */
record Volume(String host, String path, boolean writable) {
    private static final Pattern SYNTAX = Pattern.compile("(/[^:]*)(?::(/[^:]*))?(?::(ro|rw))?");

    static Volume parse(String text) {
        var match = SYNTAX.matcher(text);
        if (!match.matches()) {
            throw new IllegalArgumentException(Settings.PREFIX + "executor.volumes: expected HOST_PATH[:PATH][:ro|rw] with "
                    + "absolute paths, such as /mnt/shared:rw, but got `" + text + "`");
        }
        var host = match.group(1);
        return new Volume(host, match.group(2) == null ? host : match.group(2), "rw".equals(match.group(3)));
    }

    boolean contains(String file) {
        return Path.of(file).normalize().startsWith(Path.of(path).normalize());
    }

    /** Returns the argument of {@code proffer run --volume}. */
    @Override
    public String toString() {
        return host + ":" + path + (writable ? ":rw" : ":ro");
    }
}
