package holdfast.runner;

import holdfast.runner.arrow.Column;
import holdfast.runner.arrow.ColumnBuilder;
import holdfast.runner.arrow.StreamReader;
import holdfast.runner.arrow.StreamWriter;
import java.io.IOException;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.concurrent.locks.LockSupport;
import org.apache.flink.table.data.conversion.DataStructureConverter;
import org.apache.flink.table.data.conversion.DataStructureConverters;
import org.apache.flink.table.types.DataType;
import org.apache.flink.table.types.logical.LogicalType;
import org.apache.flink.table.types.logical.LogicalTypeRoot;
import org.apache.flink.table.types.logical.utils.LogicalTypeChecks;
import org.apache.flink.util.InstantiationUtil;

/** Answers the requests to an open function: what all kinds of functions have in common. */
abstract class Evaluator {
    private static final int REPLY_ROWS_MAX = 4096;
    private static final int REPLY_BYTES_MAX = 8 << 20;
    private static final long TICK_NANOS = 100_000_000;
    private static final int TICKS_PER_REPLY = 2;
    /** A clock that costs a row less than a call of {@code nanoTime}. Only its thread writes it. */
    private static volatile int ticks;

    static {
        Main.startDaemon("clock", () -> {
            while (true) {
                LockSupport.parkNanos(TICK_NANOS);
                ticks++;
            }
        });
    }

    /** The reply's columns. */
    final ColumnBuilder[] reply;
    private final Wire wire;
    private final StreamWriter writer;
    private final Parameter[] parameters;
    private final Object[] arguments;
    private final LogicalType output;
    private final DataStructureConverter<Object, Object> converter;
    private final List<Json> failures = new ArrayList<>();
    private long failureBytes;
    private int repliedAt;

    /**
     * Reads the replies' schema from the body of {@code open}.
     *
     * @param leading the number of the request's columns before the arguments
     * @param types the types of the reply's columns
     */
    Evaluator(BoundCall call, Wire wire, int leading, LogicalType... types) {
        this.wire = wire;
        StreamReader schema = new StreamReader(wire.body().array());
        reply = new ColumnBuilder[types.length];
        for (int i = 0; i < types.length; i++) {
            reply[i] = new ColumnBuilder(schema.fields().get(i), types[i]);
        }
        writer = new StreamWriter(Arrays.copyOf(wire.body().array(), schema.schemaBytes()), reply);
        parameters = new Parameter[call.parameters.size()];
        for (int i = 0; i < parameters.length; i++) {
            parameters[i] = new Parameter(call.arguments.get(i), call.parameters.get(i), leading, call.loader);
        }
        arguments = new Object[parameters.length + (call.accumulator == null ? 0 : 1)];
        output = call.output.getLogicalType();
        converter = converter(call.output, call.loader);
    }

    /** Whether the type is a text in the class {@code String}, which a RAW value may have too. */
    static boolean isString(DataType type) {
        return type.getConversionClass() == String.class && !type.getLogicalType().is(LogicalTypeRoot.RAW);
    }

    /** Flink's converter, or null if the Arrow columns have the type's class already. */
    static DataStructureConverter<Object, Object> converter(DataType type, ClassLoader loader) {
        if (isString(type)) {
            return null;
        }
        boolean transcodes = RawTranscoder.isNeeded(type);
        var converter = DataStructureConverters.getConverter(transcodes ? type : CheckedKryo.within(type));
        if (LogicalTypeChecks.hasNested(type.getLogicalType(), inner -> inner.is(LogicalTypeRoot.RAW))) {
            // A function may keep its types in static fields, and a serializer must not be shared among threads.
            try {
                converter = InstantiationUtil.clone(converter, loader);
            } catch (IOException | ClassNotFoundException failure) {
                throw RunnerException.thrown("the serializer of " + type, failure);
            }
        }
        converter.open(loader);
        if (transcodes) {
            return new RawTranscoder(type.getLogicalType(), converter);
        }
        return converter.isIdentityConversion() ? null : converter;
    }

    /** Evaluates a request and sends its replies. */
    final void answer(Column[] columns, int rows) throws IOException {
        repliedAt = ticks;
        evaluate(columns, rows);
        send(rows);
    }

    /** Evaluates the rows, and calls {@link #startRow} before each. */
    abstract void evaluate(Column[] columns, int rows) throws IOException;

    /** Sends the results of the earlier rows if they are many or old. */
    final void startRow(int row) throws IOException {
        if (row > 0 && (ticks - repliedAt >= TICKS_PER_REPLY || isFull())) {
            send(row);
        }
    }

    /** The method's arguments for a row, in an array that is reused. The caller puts an accumulator at its start. */
    final Object[] arguments(Column[] columns, int row) {
        int first = arguments.length - parameters.length;
        for (int i = 0; i < parameters.length; i++) {
            arguments[first + i] = parameters[i].read(columns, row);
        }
        return arguments;
    }

    /** What the function has returned, as a builder accepts it. */
    final Object toInternal(Object external) {
        Object internal = converter == null ? external : converter.toInternalOrNull(external);
        if (internal == null && !output.isNullable()) {
            throw new IllegalArgumentException("The result is NULL, but its type is " + output + ". Declare a nullable type.");
        }
        return internal;
    }

    /** Fails the row, or the connection if the failure is the runner's own. */
    final void fail(int row, Throwable failure) {
        if (failure instanceof RunnerException fatal) {
            throw fatal;
        }
        String message = Failures.stackTrace(failure);
        failures.add(new Json().with("row", row).with("message", message));
        failureBytes += message.length();
    }

    final boolean isFull() {
        return reply[0].length() >= REPLY_ROWS_MAX || failureBytes + writer.bytes() >= REPLY_BYTES_MAX;
    }

    /** Keeps the first rows of the reply. */
    final void truncate(int rows) {
        for (ColumnBuilder column : reply) {
            column.truncate(rows);
        }
    }

    final void send(int rowsDone) throws IOException {
        Json header = new Json().with("type", "result").with("rows_done", rowsDone);
        wire.send(header.with("failures", failures.isEmpty() ? null : failures), writer);
        truncate(0);
        failures.clear();
        failureBytes = 0;
        repliedAt = ticks;
    }
}
