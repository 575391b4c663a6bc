import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Instant;
import java.time.LocalDateTime;
import java.time.LocalTime;
import java.time.format.DateTimeFormatter;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HexFormat;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.stream.IntStream;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.ObjectMapper;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.node.ObjectNode;
import org.apache.flink.table.api.TableEnvironment;
import org.apache.flink.types.Row;

/** Runs the unanswered calls of a file in an embedded Flink, and writes the answers into the file. */
public final class Recorder {
    private static final ObjectMapper JSON = new ObjectMapper();
    private static final int CALLS_PER_JOB = 48;
    private static final String PLAIN_QUERY = "SELECT id, {} FROM t";
    private static List<String> lines;

    public static void main(String[] args) throws Exception {
        Path file = Path.of(args[0]);
        lines = Files.readAllLines(file);
        String table = createTable();
        for (var group : unansweredByQuery().entrySet()) {
            String query = group.getKey();
            // Flink has some functions only in batch mode, and others only in streaming mode.
            TableEnvironment flink = start(query.equals(PLAIN_QUERY) || query.contains("streamed") ? "streaming" : "batch");
            flink.executeSql(table);
            List<Integer> calls = group.getValue().stream().filter(call -> isValid(flink, query, call)).toList();
            for (int from = 0; from < calls.size(); from += CALLS_PER_JOB) {
                run(flink, query, calls.subList(from, Math.min(from + CALLS_PER_JOB, calls.size())));
                Files.write(file, lines);
            }
        }
        System.exit(0);
    }

    private static TableEnvironment start(String mode) {
        return TableEnvironment.create(Configuration.fromMap(Map.of(
                "execution.runtime-mode", mode, "parallelism.default", "1", "table.local-time-zone", "UTC",
                "rest.bind-address", "127.0.0.1", "rest.bind-port", "0")));
    }

    private static String createTable() throws Exception {
        List<String> columns = new ArrayList<>();
        Map<Integer, ObjectNode> rows = new TreeMap<>();
        for (String line : lines) {
            if (!line.startsWith("column ")) continue;
            String[] parts = line.substring("column ".length()).split(" = ", 2);
            columns.add(parts[0]);
            JsonNode values = JSON.readTree(parts[1]);
            for (int row = 0; row < values.size(); row++) {
                rows.computeIfAbsent(row, key -> JSON.createObjectNode()).set(parts[0].split(" ")[0], values.get(row));
            }
        }
        Path data = Files.createTempFile("rows", ".json");
        data.toFile().deleteOnExit();
        Files.write(data, rows.values().stream().map(Object::toString).toList());
        return "CREATE TABLE t (%s, WATERMARK FOR rt AS rt) WITH ('connector' = 'filesystem', 'path' = '%s', 'format' = 'json')"
                .formatted(String.join(", ", columns), data);
    }

    private static Map<String, List<Integer>> unansweredByQuery() {
        Map<String, List<Integer>> calls = new LinkedHashMap<>();
        String query = PLAIN_QUERY;
        for (int at = 0; at < lines.size(); at++) {
            String line = lines.get(at);
            if (line.startsWith("query ")) query = line.substring("query ".length());
            if (line.startsWith("  ") && !line.contains("\t")) calls.computeIfAbsent(query, key -> new ArrayList<>()).add(at);
        }
        return calls;
    }

    private static String sql(String query, List<Integer> calls) {
        List<String> items = calls.stream().map(at -> lines.get(at).replaceAll("@(\\w)", "$1") + " AS c" + at).toList();
        return query.replace("{}", String.join(", ", items));
    }

    private static boolean isValid(TableEnvironment flink, String query, int call) {
        try {
            flink.sqlQuery(sql(query, List.of(call)));
            return true;
        } catch (Exception | AssertionError error) {
            report(call, error);
            return false;
        }
    }

    private static void run(TableEnvironment flink, String query, List<Integer> calls) throws Exception {
        Map<Object, Row> rows = new TreeMap<>();
        try (var result = flink.executeSql(sql(query, calls)).collect()) {
            result.forEachRemaining(row -> rows.put(row.getField(0), row));
        } catch (Exception | AssertionError error) {
            if (calls.size() == 1) {
                report(calls.get(0), error);
            } else {
                run(flink, query, calls.subList(0, calls.size() / 2));
                run(flink, query, calls.subList(calls.size() / 2, calls.size()));
            }
            return;
        }
        for (int at = 0; at < calls.size(); at++) {
            List<Object> values = new ArrayList<>();
            for (Row row : rows.values()) values.add(plain(row.getField(at + 1)));
            lines.set(calls.get(at), lines.get(calls.get(at)) + "\t" + JSON.writeValueAsString(values));
        }
    }

    private static void report(int call, Throwable error) {
        while (error.getCause() != null) error = error.getCause();
        System.err.println("Flink fails on" + lines.get(call) + ": " + error.toString().lines().findFirst().orElse(""));
    }

    private static Object plain(Object value) {
        if (value == null || value instanceof Number || value instanceof Boolean) return value;
        if (value instanceof byte[] bytes) return "x'" + HexFormat.of().formatHex(bytes) + "'";
        if (value instanceof Object[] items) return Arrays.stream(items).map(Recorder::plain).toList();
        if (value instanceof Row row) return IntStream.range(0, row.getArity()).mapToObj(at -> plain(row.getField(at))).toList();
        if (value instanceof Map<?, ?> map) {
            Map<String, Object> object = new TreeMap<>();
            map.forEach((key, item) -> object.put(String.valueOf(key), plain(item)));
            return object;
        }
        if (value instanceof LocalDateTime time) return time.format(DateTimeFormatter.ofPattern("uuuu-MM-dd HH:mm:ss.SSSSSS"));
        if (value instanceof Instant time) return plain(LocalDateTime.ofInstant(time, java.time.ZoneOffset.UTC)) + "Z";
        if (value instanceof LocalTime time) return time.format(DateTimeFormatter.ofPattern("HH:mm:ss.SSSSSS"));
        return value.toString();
    }
}
