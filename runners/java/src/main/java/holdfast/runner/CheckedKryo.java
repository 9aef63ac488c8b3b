package holdfast.runner;

import com.esotericsoftware.kryo.Kryo;
import com.esotericsoftware.kryo.KryoException;
import com.esotericsoftware.kryo.Registration;
import com.esotericsoftware.kryo.Serializer;
import com.esotericsoftware.kryo.SerializerFactory.BaseSerializerFactory;
import com.esotericsoftware.kryo.io.Input;
import com.esotericsoftware.kryo.io.Output;
import com.esotericsoftware.kryo.serializers.EnumNameSerializer;
import com.esotericsoftware.kryo.serializers.FieldSerializer;
import com.esotericsoftware.kryo.serializers.RecordSerializer;
import java.util.EnumMap;
import java.util.EnumSet;
import java.util.Map;
import org.apache.commons.lang3.reflect.FieldUtils;
import org.apache.flink.api.java.typeutils.runtime.KryoRegistration;
import org.apache.flink.api.java.typeutils.runtime.KryoUtils;
import org.apache.flink.api.java.typeutils.runtime.kryo.KryoSerializer;
import org.apache.flink.table.data.RawValueData;
import org.apache.flink.table.types.AtomicDataType;
import org.apache.flink.table.types.DataType;
import org.apache.flink.table.types.logical.LogicalType;
import org.apache.flink.table.types.logical.RawType;
import org.apache.flink.table.types.logical.utils.LogicalTypeChecks;
import org.apache.flink.table.types.utils.DataTypeUtils;

/**
 * Kryo for RAW values, which state keeps across updates. Declared types do not show the class behind an interface or an Object,
 * so each object starts with a hash of its class's fields, and an enum is written by name. A changed class then fails instead of
 * reading other values.
 */
final class CheckedKryo<T> extends KryoSerializer<T> {
    private static final long serialVersionUID = 1;

    /** Flink has no hook for a subclass of Kryo, so this replaces its instance and keeps the configured serializers. */
    private CheckedKryo(KryoSerializer<T> plain) {
        super(plain);
        Kryo configured = getKryo();
        Kryo kryo = new EnumKryo();
        kryo.setReferences(true);
        kryo.setRegistrationRequired(false);
        kryo.setClassLoader(configured.getClassLoader());
        kryo.setInstantiatorStrategy(configured.getInstantiatorStrategy());
        try {
            FieldUtils.writeField(kryo, "defaultSerializers", privateField(configured, "defaultSerializers"), true);
            FieldUtils.writeField(this, "kryo", kryo, true);
        } catch (IllegalAccessException failure) {
            throw new IllegalStateException(failure);
        }
        kryo.setDefaultSerializer(new Factory());
        kryo.addDefaultSerializer(Record.class, new Factory());
        kryo.addDefaultSerializer(Enum.class, EnumNameSerializer.class);
        Map<String, KryoRegistration> registrations = privateField(this, "kryoRegistrations");
        KryoUtils.applyRegistrations(kryo, registrations.values(), kryo.getNextRegistrationId());
    }

    @SuppressWarnings("unchecked")
    static <V> V privateField(Object owner, String name) {
        try {
            return (V) FieldUtils.readField(owner, name, true);
        } catch (IllegalAccessException failure) {
            throw new IllegalStateException(failure);
        }
    }

    /** Whether the type has a RAW with Flink's Kryo. A RAW of the class byte[] or RawValueData may hold bytes of any format. */
    static boolean appliesWithin(LogicalType type) {
        return LogicalTypeChecks.hasNested(type, nested -> nested instanceof RawType<?> raw
            && raw.getTypeSerializer().getClass() == KryoSerializer.class
            && raw.getOriginatingClass() != byte[].class && raw.getOriginatingClass() != RawValueData.class);
    }

    /** The type with this serializer in place of Flink's. A function reads a RawValueData with a serializer of its own. */
    static DataType within(DataType declared) {
        return !appliesWithin(declared.getLogicalType()) ? declared : DataTypeUtils.transform(declared, type ->
            type.getLogicalType() instanceof RawType<?> raw && appliesWithin(raw)
                && type.getConversionClass() != RawValueData.class
                ? new AtomicDataType(checked(raw), type.getConversionClass()) : type);
    }

    static <T> RawType<T> checked(RawType<T> raw) {
        KryoSerializer<T> plain = (KryoSerializer<T>) raw.getTypeSerializer();
        return new RawType<>(raw.isNullable(), raw.getOriginatingClass(), new CheckedKryo<>(plain));
    }

    @Override
    public KryoSerializer<T> duplicate() {
        return new CheckedKryo<>(this);
    }

    /** The Kryo instance is transient, so a cloned converter would get Flink's. */
    private Object readResolve() {
        return duplicate();
    }

    /** Hides whether an enum constant has a body, which gives it an anonymous class and makes its enum not final. */
    @SuppressWarnings("rawtypes")
    private static final class EnumKryo extends Kryo {
        @Override
        public Registration writeClass(Output out, Class type) {
            Class<?> parent = type == null ? null : type.getSuperclass();
            return super.writeClass(out, parent != null && parent.isEnum() ? parent : type);
        }

        @Override
        public boolean isFinal(Class type) {
            return type.isArray() ? isFinal(type.getComponentType()) : type.isEnum() || super.isFinal(type);
        }

        @Override
        public Serializer getDefaultSerializer(Class type) {
            boolean holdsEnums = type == EnumMap.class || EnumSet.class.isAssignableFrom(type);
            return holdsEnums ? new EnumCollections() : super.getDefaultSerializer(type);
        }
    }

    private static final class Factory extends BaseSerializerFactory<Serializer<Object>> {
        @Override
        @SuppressWarnings({"rawtypes", "unchecked"})
        public Serializer<Object> newSerializer(Kryo owner, Class type) {
            Serializer<Object> fields = type.isRecord() ? new RecordSerializer<>(type) : new FieldSerializer<>(owner, type);
            int hash = SqlTypes.fieldsOf(type).hashCode();
            return new Serializer<>() {
                @Override
                public void write(Kryo kryo, Output out, Object value) {
                    out.writeInt(hash);
                    fields.write(kryo, out, value);
                }

                @Override
                public Object read(Kryo kryo, Input in, Class<?> stored) {
                    if (in.readInt() != hash) {
                        throw new KryoException("the fields of class '" + stored.getName() + "' have changed");
                    }
                    return fields.read(kryo, in, stored);
                }

                @Override
                public Object copy(Kryo kryo, Object value) {
                    return fields.copy(kryo, value);
                }
            };
        }
    }
}
