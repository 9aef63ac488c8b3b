package holdfast.yarn;

/** Wrong usage or configuration: the same command would fail again. The message says what to do. */
final class Refusal extends RuntimeException {
    private static final long serialVersionUID = 1;

    Refusal(String message) {
        super(message);
    }
}
