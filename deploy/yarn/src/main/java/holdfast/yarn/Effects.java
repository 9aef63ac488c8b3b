package holdfast.yarn;

import java.io.IOException;

/** All that {@link Coordinators} and {@link Workers} do to the world. They have no clock and no IO of their own. */
interface Effects {
    /** Starts the container's process. A coordinator gets the plan that is recorded. */
    void launch(Box box);

    /** Gives the container back. Its end is not reported. */
    void release(Box box);

    /** Sends SIGTERM, and gives the container back if it does not end in time. Its end is not reported. */
    void stop(Box box);

    /** Makes the plan durable, unless its version exists. */
    void record(Plan plan) throws IOException;
}
