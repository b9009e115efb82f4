package proffer.pool;

import java.time.Duration;

/**
 * A notice that a worker will be killed when {@code remaining} has passed.
 *
 * @param cause {@code preemption}, {@code drain} or {@code maintenance}
 */
public record Leave(String id, String cause, Duration remaining) {}
