package holdfast.yarn;

/** A container as the deciding classes know it. */
final class Box {
    /** The number of what is no coordinator. */
    static final int WORKER = 0;

    final String id;
    /** The coordinator's number, or {@link #WORKER}. */
    final int number;
    final String host;
    /** When this master got it. */
    final long sinceMs;

    Box(String id, int number, String host, long sinceMs) {
        this.id = id;
        this.number = number;
        this.host = host;
        this.sinceMs = sinceMs;
    }

    @Override
    public String toString() {
        return (number == WORKER ? "worker" : "coordinator-" + number) + " " + host + " " + id;
    }
}
