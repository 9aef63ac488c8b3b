package holdfast.yarn;

import java.util.HashMap;
import java.util.HashSet;
import java.util.Map;
import java.util.Set;

/** What the cluster says of itself at one moment. Without a leader it tells only who answered. */
final class View {
    /** The URLs of the coordinators that answered. */
    final Set<String> answering = new HashSet<>();
    /** Why the others did not, each on a new line. */
    String complaints = "";
    /** A URL through which the leader answered, or null. */
    String leader;
    String clusterId;
    /** Each member's RPC address, by its number. */
    final Map<Integer, String> members = new HashMap<>();
    final Set<Integer> voters = new HashSet<>();
    /** Each attached worker's slots with tasks, by its container. */
    final Map<String, Integer> busySlots = new HashMap<>();
}
