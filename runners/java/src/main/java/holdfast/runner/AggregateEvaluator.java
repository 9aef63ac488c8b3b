package holdfast.runner;

import holdfast.runner.arrow.Column;
import java.io.IOException;
import java.lang.invoke.MethodHandle;
import java.lang.invoke.MethodType;
import java.util.List;
import org.apache.flink.api.common.typeutils.TypeSerializer;
import org.apache.flink.core.memory.DataInputDeserializer;
import org.apache.flink.core.memory.DataOutputSerializer;
import org.apache.flink.table.functions.AggregateFunction;
import org.apache.flink.table.runtime.typeutils.ExternalSerializer;
import org.apache.flink.table.types.logical.VarBinaryType;

/** Calls an aggregate function. The accumulators come with a request and leave with its replies, their views included. */
final class AggregateEvaluator extends Evaluator {
    private static final int GROUP = 0;
    private static final int ACCUMULATOR = 1;
    private static final int ACTION = 2;
    private static final int EMIT = 3;
    private static final int STORE = 4;
    private static final int LEADING_COLUMNS = 5;

    private static final byte ACCUMULATE = 1;
    private static final byte RETRACT = 2;
    private static final byte RESET = 3;

    private final AggregateFunction<Object, Object> function;
    private final MethodHandle accumulate;
    private final MethodHandle retract;
    private final TypeSerializer<Object> serializer;
    private final List<ViewField> views;
    private final DataInputDeserializer in = new DataInputDeserializer();
    private final DataOutputSerializer out = new DataOutputSerializer(256);
    private final long accumulatorBytesMax;

    @SuppressWarnings("unchecked")
    AggregateEvaluator(BoundCall call, Wire wire, long accumulatorBytesMax) {
        super(call, wire, LEADING_COLUMNS, call.result, new VarBinaryType());
        MethodType withoutResult = call.method.type().changeReturnType(void.class);
        function = (AggregateFunction<Object, Object>) call.function;
        accumulate = call.method.asType(withoutResult);
        retract = call.retract == null ? null : call.retract.asType(withoutResult);
        serializer = ExternalSerializer.of(CheckedKryo.within(call.accumulator));
        views = ViewField.allOf(call.accumulator);
        this.accumulatorBytesMax = accumulatorBytesMax;
    }

    @Override
    void evaluate(Column[] columns, int rows) throws IOException {
        Object[] accumulators = new Object[rows];
        int groups = 0;
        for (int row = 0; row < rows; row++) {
            startRow(row);
            int group = columns[GROUP].getInt(row);
            byte action = columns[ACTION].getByte(row);
            boolean isFirst = group == groups;
            if (group > groups || action == RETRACT && retract == null) {
                throw RunnerException.protocol("row " + row + " has an invalid group or action");
            }
            groups += isFirst ? 1 : 0;
            try {
                if (action == RESET || isFirst && columns[ACCUMULATOR].isNull(row)) {
                    accumulators[group] = withViews(function.createAccumulator());
                } else if (isFirst) {
                    accumulators[group] = withViews(deserialize(columns[ACCUMULATOR].getBytes(row)));
                }
                apply(action, accumulators[group], columns, row);
            } catch (Throwable failure) {
                fail(row, failure);
                truncate(0);
                return;
            }
        }
    }

    private Object withViews(Object accumulator) throws IllegalAccessException {
        if (accumulator != null) {
            for (ViewField view : views) {
                view.prepare(accumulator);
            }
        }
        return accumulator;
    }

    private void apply(byte action, Object accumulator, Column[] columns, int row) throws Throwable {
        if (action == ACCUMULATE || action == RETRACT) {
            Object[] arguments = arguments(columns, row);
            arguments[0] = accumulator;
            (action == ACCUMULATE ? accumulate : retract).invokeExact(arguments);
        }
        if (columns[EMIT].getBoolean(row)) {
            reply[0].add(toInternal(function.getValue(accumulator)));
        } else {
            reply[0].addNull();
        }
        if (columns[STORE].getBoolean(row)) {
            serialize(accumulator);
            reply[1].addBytes(out.getSharedBuffer(), out.length());
        } else {
            reply[1].addNull();
        }
    }

    /** No serializer writes zero bytes, so they stand for a null accumulator. */
    private Object deserialize(byte[] bytes) {
        try {
            in.setBuffer(bytes);
            return bytes.length == 0 ? null : serializer.deserialize(in);
        } catch (IOException | RuntimeException failure) {
            throw RunnerException.invalid("a stored accumulator cannot be read. Restore the jar that has written it, or start"
                + " without this state: " + Failures.stackTrace(failure));
        }
    }

    private void serialize(Object accumulator) throws IOException {
        out.clear();
        if (accumulator != null) {
            serializer.serialize(accumulator, out);
        }
        if (out.length() > accumulatorBytesMax) {
            throw RunnerException.invalid("an accumulator has " + out.length() + " bytes, but user-code.accumulator.max-size is "
                + accumulatorBytesMax + " bytes. Raise it, or keep less for each group");
        }
    }
}
