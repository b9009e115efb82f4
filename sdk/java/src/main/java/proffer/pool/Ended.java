package proffer.pool;

import java.util.Locale;
import java.util.OptionalInt;

/** The last event of a worker. */
public record Ended(String id, Reason reason, OptionalInt exitCode, String message) {
    /** Why a worker ended. */
    public enum Reason {
        FINISHED,
        FAILED,
        OUT_OF_MEMORY,
        /** By {@link Pool#end} or {@link Pool#close}. */
        REQUESTED,
        PREEMPTED,
        DRAINED,
        /** By an operator. */
        KILLED,
        LOST,
        /** The specification is invalid or not permitted, so a retry would fail too. */
        REJECTED,
        /** A reason that is newer than this client. */
        UNKNOWN
    }

    /** Returns the reason and the message as one line. */
    public String describe() {
        var detail = message.isEmpty() && exitCode.isPresent() ? "exit code " + exitCode.getAsInt() : message;
        return reason.name().toLowerCase(Locale.ROOT).replace('_', ' ') + (detail.isEmpty() ? "" : ": " + detail);
    }
}
