package holdfast.yarn;

import java.util.ArrayList;
import java.util.Collections;
import java.util.Comparator;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.Set;
import java.util.TreeSet;

/** Keeps as many workers as are wished, spread over the nodes. */
final class Workers {
    final List<Box> boxes = new ArrayList<>();
    int wished;

    private final Effects effects;
    private final Backoff backoff = new Backoff();
    private List<String> nodes = new ArrayList<>();

    Workers(Effects effects) {
        this.effects = effects;
    }

    /** The seed keeps applications from all preferring the same nodes. */
    void sawNodes(Set<String> running, long seed) {
        nodes = new ArrayList<>(new TreeSet<>(running));
        Collections.shuffle(nodes, new Random(seed));
    }

    /**
     * For each container to ask for, the node to prefer, or null. YARN by itself fills one node, and takes minutes to notice
     * its death.
     */
    List<String> lacking(long nowMs) {
        Map<String, Integer> counts = new HashMap<>();
        boxes.forEach(box -> counts.merge(box.host, 1, Integer::sum));
        List<String> preferred = new ArrayList<>();
        while (backoff.isDue(nowMs) && boxes.size() + preferred.size() < wished) {
            String emptiest = nodes.stream().min(Comparator.comparing(node -> counts.getOrDefault(node, 0))).orElse(null);
            counts.merge(emptiest, 1, Integer::sum);
            preferred.add(emptiest);
        }
        return preferred;
    }

    boolean hasSurplus() {
        return boxes.size() > wished;
    }

    void granted(Box box) {
        if (boxes.size() < wished) {
            boxes.add(box);
            effects.launch(box);
        } else {
            effects.release(box);
        }
    }

    /** A negative code is YARN's doing, as with a lost node, and delays nothing. */
    void ended(Box box, int code, long nowMs) {
        if (!boxes.remove(box)) {
            return;
        }
        if (code >= 0) {
            backoff.failed(box, nowMs);
        } else {
            nodes.remove(box.host);
        }
    }

    /** Stops the surplus: workers that are not attached, then those with the fewest tasks, the youngest first. */
    void trim(View view) {
        Comparator<Box> leastUsed = Comparator.comparing(box -> view.busySlots.getOrDefault(box.id, -1));
        boxes.sort(leastUsed.thenComparing(box -> -box.sinceMs));
        while (hasSurplus()) {
            effects.stop(boxes.remove(0));
        }
    }
}
