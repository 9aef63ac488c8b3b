package holdfast.runner;

import com.esotericsoftware.kryo.Kryo;
import com.esotericsoftware.kryo.Serializer;
import com.esotericsoftware.kryo.io.Input;
import com.esotericsoftware.kryo.io.Output;
import java.util.Comparator;
import java.util.EnumMap;
import java.util.EnumSet;
import java.util.Set;

/**
 * Writes an EnumSet or an EnumMap sorted by name, so that reordered constants keep its bytes. Kryo writes them in the order of
 * the constants, and cannot read an EnumMap.
 */
@SuppressWarnings({"rawtypes", "unchecked"})
final class EnumCollections extends Serializer<Object> {
    @Override
    public void write(Kryo kryo, Output out, Object value) {
        EnumMap map = value instanceof EnumMap entries ? entries : null;
        Set<Enum> keys = map == null ? (Set) value : map.keySet();
        kryo.writeClass(out, CheckedKryo.privateField(value, map == null ? "elementType" : "keyType"));
        out.writeVarInt(keys.size(), true);
        for (Enum key : keys.stream().sorted(Comparator.comparing(Enum::name)).toList()) {
            out.writeString(key.name());
            if (map != null) {
                kryo.writeClassAndObject(out, map.get(key));
            }
        }
    }

    @Override
    public Object read(Kryo kryo, Input in, Class<?> stored) {
        Class type = kryo.readClass(in).getType();
        Object value = stored == EnumMap.class ? new EnumMap(type) : EnumSet.noneOf(type);
        kryo.reference(value);
        for (int left = in.readVarInt(true); left > 0; left--) {
            Enum key = Enum.valueOf(type, in.readString());
            if (value instanceof EnumMap map) {
                map.put(key, kryo.readClassAndObject(in));
            } else {
                ((Set) value).add(key);
            }
        }
        return value;
    }
}
