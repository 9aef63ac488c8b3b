import io.apicurio.registry.utils.converter.avro.AvroData;
import io.debezium.embedded.Connect;
import io.debezium.engine.DebeziumEngine;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.Base64;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import org.apache.avro.generic.GenericDatumWriter;
import org.apache.avro.io.EncoderFactory;
import org.apache.kafka.connect.data.Struct;
import org.apache.kafka.connect.json.JsonConverter;
import org.apache.kafka.connect.source.SourceRecord;

/** Runs an SQL script under Debezium's embedded engine and writes the messages to files. See README.md. */
public class Recorder {
    /** A row in this table marks the end of the snapshot, and a second one the end of the script. */
    static final String MARKER = "recorder_marker";

    final Path folder;
    final JsonConverter withSchema = jsonConverter(true);
    final JsonConverter withoutSchema = jsonConverter(false);
    final AvroData avro = new AvroData(100);
    final Map<String, List<String>> avroSchemas = new HashMap<>();
    final Semaphore markers = new Semaphore(0);

    Recorder(Path folder) {
        this.folder = folder;
    }

    public static void main(String[] args) throws Exception {
        if (args.length < 5) {
            System.err.println("usage: record postgres|mariadb HOST:PORT DATABASE SCRIPT FOLDER [PROPERTY=VALUE]...");
            System.exit(2);
        }
        boolean isPostgres = args[0].equals("postgres");
        String database = args[2];
        String[] script = Files.readString(Path.of(args[3])).split("(?m)^-- stream$");
        String server = (isPostgres ? "jdbc:postgresql://" : "jdbc:mariadb://") + args[1] + "/";
        String user = isPostgres ? "postgres" : "root";
        Properties properties = properties(isPostgres, args[1].split(":"), user, database);
        for (int i = 5; i < args.length; i++) {
            String[] pair = args[i].split("=", 2);
            properties.setProperty(pair[0], pair[1]);
        }
        Recorder recorder = new Recorder(Files.createDirectory(Path.of(args[4])));
        execute(server + (isPostgres ? "postgres" : ""), user, "CREATE DATABASE " + database);
        String url = server + database;
        execute(url, user, script[0] + ";\nCREATE TABLE " + MARKER + " (n int PRIMARY KEY);\nINSERT INTO " + MARKER + " VALUES (1)");
        try (var engine = DebeziumEngine.create(Connect.class).using(properties).notifying((events, committer) -> {
            for (var event : events) {
                recorder.write(event.value());
                committer.markProcessed(event);
            }
            committer.markBatchFinished();
        }).build()) {
            new Thread(engine).start();
            recorder.awaitMarker();
            execute(url, user, script[1] + ";\nINSERT INTO " + MARKER + " VALUES (2)");
            recorder.awaitMarker();
        }
    }

    static Properties properties(boolean isPostgres, String[] address, String user, String database) {
        Properties properties = new Properties();
        properties.putAll(Map.of(
            "name", database,
            "topic.prefix", "shop",
            "offset.storage", "org.apache.kafka.connect.storage.MemoryOffsetBackingStore",
            "database.hostname", address[0],
            "database.port", address[1],
            "database.user", user,
            "database.password", ""));
        properties.putAll(isPostgres
            ? Map.of(
                "connector.class", "io.debezium.connector.postgresql.PostgresConnector",
                "database.dbname", database,
                "plugin.name", "pgoutput",
                "slot.name", database,
                "slot.drop.on.stop", "true")
            : Map.of(
                "connector.class", "io.debezium.connector.mariadb.MariaDbConnector",
                "database.include.list", database,
                "database.server.id", String.valueOf(1000 + ProcessHandle.current().pid()),
                "schema.history.internal", "io.debezium.relational.history.MemorySchemaHistory",
                "schema.history.internal.store.only.captured.databases.ddl", "true",
                "include.schema.changes", "false",
                "snapshot.locking.mode", "none"));
        return properties;
    }

    /** Statements end with a semicolon at the end of a line. */
    static void execute(String url, String user, String statements) throws SQLException {
        try (var connection = DriverManager.getConnection(url, user, ""); var statement = connection.createStatement()) {
            for (String sql : statements.split("(?m);$")) {
                if (!sql.isBlank()) {
                    statement.execute(sql);
                }
            }
        }
    }

    static JsonConverter jsonConverter(boolean withSchema) {
        JsonConverter converter = new JsonConverter();
        converter.configure(Map.of("schemas.enable", withSchema), false);
        return converter;
    }

    void awaitMarker() throws InterruptedException {
        if (!markers.tryAcquire(10, TimeUnit.MINUTES)) {
            throw new IllegalStateException("Debezium sent no message of " + MARKER + " for 10 minutes");
        }
    }

    void write(SourceRecord record) {
        String table = record.topic().substring(record.topic().lastIndexOf('.') + 1);
        if (table.equals(MARKER)) {
            markers.release();
            return;
        }
        try {
            append(table + ".keys.jsonl", withoutSchema.fromConnectData(table, record.keySchema(), record.key()));
            append(table + ".jsonl", withoutSchema.fromConnectData(table, record.valueSchema(), record.value()));
            append(table + ".schema.jsonl", withSchema.fromConnectData(table, record.valueSchema(), record.value()));
            append(table + ".avro.base64", record.value() == null ? null : avroMessage(table, record));
            if (record.value() instanceof Struct value && value.schema().field("after") != null && value.get("after") instanceof Struct row) {
                append(table + ".rows.jsonl", withSchema.fromConnectData(table, row.schema(), row));
            }
        } catch (IOException e) {
            throw new java.io.UncheckedIOException(e);
        }
    }

    /** In Confluent's framing. A schema's id is its line number in TABLE.avsc.jsonl. */
    byte[] avroMessage(String table, SourceRecord record) throws IOException {
        var schema = avro.fromConnectSchema(record.valueSchema());
        List<String> known = avroSchemas.computeIfAbsent(table, name -> new ArrayList<>());
        if (!known.contains(schema.toString())) {
            known.add(schema.toString());
            append(table + ".avsc.jsonl", schema.toString().getBytes(StandardCharsets.UTF_8));
        }
        var out = new ByteArrayOutputStream();
        out.write(java.nio.ByteBuffer.allocate(5).putInt(1, known.indexOf(schema.toString()) + 1).array());
        var encoder = EncoderFactory.get().directBinaryEncoder(out, null);
        new GenericDatumWriter<Object>(schema).write(avro.fromConnectData(record.valueSchema(), record.value()), encoder);
        return Base64.getEncoder().encode(out.toByteArray());
    }

    /** A tombstone is an empty line. */
    void append(String file, byte[] line) throws IOException {
        String text = line == null ? "" : new String(line, StandardCharsets.UTF_8);
        Files.writeString(folder.resolve(file), text + "\n", StandardOpenOption.CREATE, StandardOpenOption.APPEND);
    }
}
