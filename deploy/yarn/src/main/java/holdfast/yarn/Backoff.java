package holdfast.yarn;

/** When a role gets its next container: at once, and after 1, 2, 4 … 60 s while each one fails soon after its start. */
final class Backoff {
    private static final long HEALTHY_MS = 30_000;
    private static final long DELAY_MS_MAX = 60_000;

    private long nextDelayMs;
    private long failedMs = Long.MIN_VALUE;
    private long dueMs = Long.MIN_VALUE;

    void failed(Box box, long nowMs) {
        if (nowMs - box.sinceMs >= HEALTHY_MS) {
            nextDelayMs = 0;
        } else if (box.sinceMs < failedMs) {
            // Containers that fail together count once.
            return;
        }
        failedMs = nowMs;
        dueMs = nowMs + nextDelayMs;
        nextDelayMs = Math.min(DELAY_MS_MAX, Math.max(1000, 2 * nextDelayMs));
    }

    boolean isDue(long nowMs) {
        return nowMs >= dueMs;
    }
}
