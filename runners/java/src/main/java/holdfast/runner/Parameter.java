package holdfast.runner;

import holdfast.runner.arrow.Column;
import java.util.Map;
import org.apache.flink.table.data.conversion.DataStructureConverter;
import org.apache.flink.table.types.DataType;
import org.apache.flink.table.types.logical.LogicalTypeRoot;

/** Reads the arguments of one parameter in the class that the function expects. */
final class Parameter {
    /** What Flink's generated code passes for NULL if a hint gives a primitive parameter a nullable type. */
    private static final Map<Class<?>, Object> PRIMITIVE_NULLS = Map.of(boolean.class, false, byte.class, (byte) -1,
        short.class, (short) -1, int.class, -1, long.class, -1L, float.class, -1f, double.class, -1d);

    /** The request's column, or -1 if the argument is always NULL. */
    private final int column;
    private final DataType type;
    private final boolean isString;
    private final boolean isLiteral;
    private final DataStructureConverter<Object, Object> converter;
    private String literal;

    /** The request has {@code leading} columns before the arguments. */
    Parameter(CallSite.Argument argument, DataType type, int leading, ClassLoader loader) {
        boolean isAlwaysNull = argument.column() < 0 || type.getLogicalType().is(LogicalTypeRoot.NULL);
        this.type = type;
        column = isAlwaysNull ? -1 : leading + argument.column();
        isString = Evaluator.isString(type);
        isLiteral = argument.literal() != null;
        converter = isAlwaysNull ? null : Evaluator.converter(type, loader);
    }

    Object read(Column[] columns, int row) {
        if (column < 0 || columns[column].isNull(row)) {
            if (!type.getLogicalType().isNullable()) {
                throw new IllegalArgumentException("An argument is NULL, but its parameter has the type " + type
                    + ". Use COALESCE, or a parameter that accepts null, such as Integer in place of int.");
            }
            return PRIMITIVE_NULLS.get(type.getConversionClass());
        }
        if (!isString) {
            Object internal = columns[column].get(row);
            return converter == null ? internal : toExternal(internal);
        }
        if (!isLiteral) {
            return columns[column].getString(row);
        }
        if (literal == null) {
            literal = columns[column].getString(row);
        }
        return literal;
    }

    private Object toExternal(Object internal) {
        try {
            return converter.toExternal(internal);
        } catch (RuntimeException failure) {
            if (!CheckedKryo.appliesWithin(type.getLogicalType())) {
                throw failure;
            }
            throw RunnerException.invalid("an argument with a RAW value cannot be read. If an update has changed its class,"
                + " restore the jar that has written it, or start without the state: " + Failures.stackTrace(failure));
        }
    }
}
