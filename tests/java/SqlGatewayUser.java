import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;

/** Uses the SQL gateway through Flink's JDBC driver. Arguments: HOST:PORT, and a directory for a table. */
public class SqlGatewayUser {
    /** An expression, the name of its type, and its value. */
    static final String[][] VALUES = {
        {"TRUE", "BOOLEAN", "true"},
        {"CAST(-8 AS TINYINT)", "TINYINT", "-8"},
        {"CAST(16 AS SMALLINT)", "SMALLINT", "16"},
        {"CAST(NULL AS INT)", "INT", "null"},
        {"9223372036854775807", "BIGINT", "9223372036854775807"},
        {"CAST(0.1 AS FLOAT)", "FLOAT", "0.1"},
        {"CAST('-Infinity' AS DOUBLE)", "DOUBLE", "-Infinity"},
        {"12.50", "DECIMAL(4, 2)", "12.50"},
        {"1234567890123456789.01", "DECIMAL(21, 2)", "1234567890123456789.01"},
        {"'\u00e9'", "STRING", "\u00e9"},
        {"x'00ff'", "BYTES", "[0, -1]"},
        {"DATE '2024-02-29'", "DATE", "2024-02-29"},
        {"TIME '03:04:00'", "TIME(3)", "03:04:00"},
        {"CAST('2024-01-02 03:04:05.123456789' AS TIMESTAMP(9))", "TIMESTAMP(9)", "2024-01-02 03:04:05.123456789"},
        {"TO_TIMESTAMP_LTZ(7, 3)", "TIMESTAMP(3)", "1970-01-01 09:00:00.007"},
        {"MAP['a', MAP[1, 2]]", "MAP<STRING, MAP<STRING, INT>>", "{a={1=2}}"},
        {"PARSE_JSON('[1]')", "STRING", "[1]"},
        // The driver decodes these, but has no getter for them.
        {"ARRAY[TO_TIMESTAMP_LTZ(7, 3)]", "ARRAY<TIMESTAMP_LTZ(3)>", null},
        {"CAST(ROW(1) AS ROW<a INT>)", "ROW<`a` INT>", null},
    };

    public static void main(String[] args) throws Exception {
        String url = "jdbc:flink://" + args[0] + "/default_catalog/default_database?table.local-time-zone=Asia/Tokyo";
        try (Connection connection = DriverManager.getConnection(url, "ada", "unused");
                Statement statement = connection.createStatement()) {
            metadata(connection, statement);
            types(statement);
            jobs(connection, statement, args[1]);
            statement.execute("CREATE CATALOG kept WITH ('type' = 'holdfast')");
            connection.setCatalog("kept");
            statement.execute("CREATE VIEW answer AS SELECT 42 AS n");
        }
        try (Connection connection = DriverManager.getConnection("jdbc:flink://" + args[0] + "/kept")) {
            check("[[default_database, default_catalog], [default, kept]]", rows(connection.getMetaData().getSchemas()));
            check("[[42]]", rows(connection.createStatement(), "SELECT n FROM answer"));
        }
        System.out.println("all checks passed");
    }

    static void metadata(Connection connection, Statement statement) throws SQLException {
        check("false", statement.execute("CREATE DATABASE shop"));
        connection.setSchema("shop");
        check("[[default_catalog]]", rows(connection.getMetaData().getCatalogs()));
        check("[[default_database, default_catalog], [shop, default_catalog]]", rows(connection.getMetaData().getSchemas()));
        check("default_catalog.shop", connection.getCatalog() + "." + connection.getSchema());
        check("Asia/Tokyo", connection.getClientInfo("table.local-time-zone"));
    }

    static void types(Statement statement) throws SQLException {
        String[] expressions = Arrays.stream(VALUES).map(value -> value[0]).toArray(String[]::new);
        ResultSet result = statement.executeQuery("SELECT " + String.join(", ", expressions));
        check("true", result.next());
        for (int index = 0; index < VALUES.length; index++) {
            check(VALUES[index][1], result.getMetaData().getColumnTypeName(index + 1));
            if (VALUES[index][2] != null) {
                check(VALUES[index][2], result.getObject(index + 1));
            }
        }
        check("false", result.next());
    }

    static void jobs(Connection connection, Statement statement, String directory) throws SQLException {
        statement.execute("CREATE TABLE endless (n INT) WITH ('connector' = 'datagen', 'rows-per-second' = '10')");
        statement.execute("CREATE TABLE nowhere (n INT) WITH ('connector' = 'blackhole')");
        statement.execute("CREATE TABLE files (n INT) WITH ('connector' = 'filesystem', 'format' = 'csv', 'path' = '" + directory + "')");
        check("[[endless], [files], [nowhere]]", rows(statement, "SHOW TABLES"));
        check("[[n, INT, true, null, null, null]]", rows(statement, "DESCRIBE files"));
        check("true", rows(statement, "EXPLAIN SELECT * FROM endless").toString().contains("endless"));

        Object job = rows(statement, "INSERT INTO nowhere SELECT n FROM endless").get(0).get(0);
        check(job.toString(), rows(statement, "SHOW JOBS").get(1).get(0));
        check("false", statement.execute("STOP JOB '" + job + "'"));

        connection.setClientInfo("table.dml-sync", "true");
        statement.execute("EXECUTE STATEMENT SET BEGIN INSERT INTO files VALUES (1), (2); INSERT INTO nowhere VALUES (3); END");
        statement.execute("SET 'execution.runtime-mode' = 'batch'");
        check("[[2, 3]]", rows(statement, "SELECT COUNT(*), SUM(n) FROM files"));
        try {
            statement.execute("SELECT missing FROM files");
            throw new AssertionError("an unknown column was accepted");
        } catch (RuntimeException error) {
            check("true", error.getCause().getMessage().contains("line 1, column 8: "));
        }
    }

    static List<List<Object>> rows(Statement statement, String sql) throws SQLException {
        check("true", statement.execute(sql));
        return rows(statement.getResultSet());
    }

    static List<List<Object>> rows(ResultSet result) throws SQLException {
        List<List<Object>> rows = new ArrayList<>();
        while (result.next()) {
            List<Object> row = new ArrayList<>();
            for (int column = 1; column <= result.getMetaData().getColumnCount(); column++) {
                row.add(result.getObject(column));
            }
            rows.add(row);
        }
        return rows;
    }

    static void check(String expected, Object actual) {
        String text = actual instanceof byte[] ? Arrays.toString((byte[]) actual) : String.valueOf(actual);
        if (!expected.equals(text)) {
            throw new AssertionError("expected " + expected + ", found " + text);
        }
    }
}
