package proffer.pool;

import com.google.gson.JsonArray;
import com.google.gson.JsonObject;
import java.time.Duration;
import java.util.List;
import java.util.Map;

/** The specification of a worker. The pool validates it, and reports a fault as {@link Ended.Reason#REJECTED}. */
public final class Worker {
    private final JsonObject request = new JsonObject();

    private Worker(String id) {
        request.addProperty("type", "start");
        request.addProperty("id", id);
    }

    /** Returns a worker that runs a program without a shell. */
    public static Worker argv(String id, List<String> argv) {
        var worker = new Worker(id);
        argv.forEach(worker.array("argv")::add);
        return worker;
    }

    /** Returns a worker that runs a shell command, in which {@code $HOST} is the agent's host name. */
    public static Worker command(String id, String command) {
        var worker = new Worker(id);
        worker.request.addProperty("command", command);
        return worker;
    }

    /** Quotes one word for {@link #command}. */
    public static String quote(String word) {
        return "'" + word.replace("'", "'\\''") + "'";
    }

    public Worker cpus(double cpus) {
        request.addProperty("cpus", cpus);
        return this;
    }

    public Worker mem(long mebibytes) {
        request.addProperty("mem", mebibytes);
        return this;
    }

    public Worker disk(long mebibytes) {
        request.addProperty("disk", mebibytes);
        return this;
    }

    public Worker gpus(long gpus) {
        request.addProperty("gpus", gpus);
        return this;
    }

    public Worker cpusLimit(double cpus) {
        object("limits").addProperty("cpus", cpus);
        return this;
    }

    public Worker memLimit(long mebibytes) {
        object("limits").addProperty("mem", mebibytes);
        return this;
    }

    /** Adds environment variables. */
    public Worker env(Map<String, String> variables) {
        variables.forEach(object("env")::addProperty);
        return this;
    }

    /** Adds environment variables whose values are the cluster's secrets, given as {@code role/name}. */
    public Worker secrets(Map<String, String> variables) {
        variables.forEach(object("secrets")::addProperty);
        return this;
    }

    /** Requests a port. The worker finds the port {@code rpc} in {@code $PORT_RPC}. */
    public Worker port(String name) {
        array("ports").add(name);
        return this;
    }

    public Worker image(String image) {
        request.addProperty("image", image);
        return this;
    }

    /** Downloads a URI into the sandbox before the worker starts. */
    public Worker fetch(String uri) {
        array("fetch").add(uri);
        return this;
    }

    /** Writes a text file into the sandbox before the worker starts. */
    public Worker file(String path, String content) {
        object("files").addProperty(path, content);
        return this;
    }

    /** Mounts a directory of the agent, which must be below one of its {@code --host-volumes}. */
    public Worker volume(String hostPath, String path, boolean writable) {
        var volume = new JsonObject();
        volume.addProperty("host", hostPath);
        volume.addProperty("path", path);
        volume.addProperty("mode", writable ? "rw" : "ro");
        array("volumes").add(volume);
        return this;
    }

    /** Restricts the worker to agents with these attributes. */
    public Worker attributes(Map<String, String> attributes) {
        attributes.forEach(object("attributes")::addProperty);
        return this;
    }

    /** Sets the signal that stops the worker, such as {@code TERM}. */
    public Worker stopSignal(String signal) {
        request.addProperty("stop_signal", signal);
        return this;
    }

    /** Sets the time between the stop signal and SIGKILL, in whole seconds. */
    public Worker killGrace(Duration grace) {
        request.addProperty("kill_grace_seconds", grace.toSeconds());
        return this;
    }

    /** Marks the worker as batch work, so that the requests of other tasks do not wait for its time slices. */
    public Worker batchPriority() {
        request.addProperty("batch_priority", true);
        return this;
    }

    String toJson() {
        return request.toString();
    }

    private JsonObject object(String field) {
        return request.asMap().computeIfAbsent(field, absent -> new JsonObject()).getAsJsonObject();
    }

    private JsonArray array(String field) {
        return request.asMap().computeIfAbsent(field, absent -> new JsonArray()).getAsJsonArray();
    }
}
