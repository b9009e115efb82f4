package proffer.pool;

/**
 * The receiver of a pool's events. One thread calls it, in the order of the events, and the methods may call the pool.
 * An exception from a method stops the pool and is reported to {@link #failed}.
 */
public interface Listener {
    /** Reports why a worker has not started yet. */
    default void waiting(String id, String message) {}

    default void running(Running worker) {}

    default void leave(Leave notice) {}

    /** Reports the end of a worker, once for each {@link Pool#start}. */
    void ended(Ended worker);

    /** Reports an error after which the pool continues. */
    default void error(String message) {
        System.err.println("proffer pool: " + message);
    }

    /** Reports that the pool has exited without {@link Pool#close} or {@link Pool#detach}. No event follows. */
    void failed(String cause);
}
