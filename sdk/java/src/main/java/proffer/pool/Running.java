package proffer.pool;

import java.util.Map;

/** A running worker. The task id is empty if the pool did not report it. */
public record Running(String id, String host, Map<String, Integer> ports, String taskId) {}
