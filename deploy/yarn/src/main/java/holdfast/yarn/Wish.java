package holdfast.yarn;

/** What the client last asked for. Only the application that the newest wish names may run the cluster. */
final class Wish {
    final int version;
    final String application;
    final int workers;
    final boolean stops;

    Wish(int version, String application, int workers, boolean stops) {
        this.version = version;
        this.application = application;
        this.workers = workers;
        this.stops = stops;
    }

    String text() {
        return application + " " + workers + (stops ? " stop\n" : " run\n");
    }

    static Wish parse(int version, String text) {
        if (!text.trim().matches("\\S+ \\d+ (run|stop)")) {
            throw new Refusal("wish-" + version + " in the cluster's folder is damaged; delete it");
        }
        String[] words = text.trim().split(" ");
        return new Wish(version, words[0], Integer.parseInt(words[1]), words[2].equals("stop"));
    }
}
