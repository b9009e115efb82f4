package proffer.pool;

import com.google.gson.JsonElement;
import com.google.gson.JsonObject;
import java.time.Duration;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.OptionalInt;

/** The decoder of the pool's output. It ignores unknown types and fields. */
final class Events {
    private Events() {}

    static void dispatch(JsonObject event, Listener listener) {
        var id = text(event, "id");
        switch (text(event, "type")) {
            case "waiting" -> listener.waiting(id, text(event, "message"));
            case "running" -> listener.running(running(event));
            case "leave" -> listener.leave(new Leave(id, text(event, "cause"), remaining(event)));
            case "ended" -> listener.ended(new Ended(id, reason(event), exitCode(event), text(event, "message")));
            case "error" -> listener.error(text(event, "message"));
            default -> {}
        }
    }

    static boolean isFatal(JsonObject event) {
        return text(event, "type").equals("error") && field(event, "fatal").map(JsonElement::getAsBoolean).orElse(false);
    }

    static List<Running> workers(JsonObject ready) {
        var workers = field(ready, "workers").map(list -> list.getAsJsonArray().asList()).orElse(List.of());
        return workers.stream().map(worker -> running(worker.getAsJsonObject())).toList();
    }

    static String text(JsonObject event, String name) {
        return field(event, name).map(JsonElement::getAsString).orElse("");
    }

    private static Running running(JsonObject worker) {
        var ports = new HashMap<String, Integer>();
        field(worker, "ports")
                .ifPresent(all -> all.getAsJsonObject().asMap().forEach((name, port) -> ports.put(name, port.getAsInt())));
        return new Running(text(worker, "id"), text(worker, "host"), Map.copyOf(ports), text(worker, "task_id"));
    }

    private static Duration remaining(JsonObject event) {
        return Duration.ofMillis(Math.round(1000 * field(event, "seconds").map(JsonElement::getAsDouble).orElse(0.0)));
    }

    private static Ended.Reason reason(JsonObject event) {
        return Arrays.stream(Ended.Reason.values())
                .filter(reason -> reason.name().equalsIgnoreCase(text(event, "reason")))
                .findAny()
                .orElse(Ended.Reason.UNKNOWN);
    }

    private static OptionalInt exitCode(JsonObject event) {
        return field(event, "exit_code").stream().mapToInt(JsonElement::getAsInt).findAny();
    }

    private static Optional<JsonElement> field(JsonObject event, String name) {
        return Optional.ofNullable(event.get(name)).filter(value -> !value.isJsonNull());
    }
}
