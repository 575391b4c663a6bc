import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import java.util.zip.GZIPInputStream;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.functions.MapFunction;
import org.apache.flink.api.common.typeinfo.TypeInformation;
import org.apache.flink.api.connector.source.lib.NumberSequenceSource;
import org.apache.flink.configuration.ConfigOption;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.ObjectMapper;
import org.apache.flink.streaming.api.datastream.DataStream;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.table.api.bridge.java.StreamTableEnvironment;
import org.apache.flink.table.connector.ChangelogMode;
import org.apache.flink.table.connector.ProviderContext;
import org.apache.flink.table.connector.source.DataStreamScanProvider;
import org.apache.flink.table.connector.source.DynamicTableSource;
import org.apache.flink.table.connector.source.ScanTableSource;
import org.apache.flink.table.data.GenericRowData;
import org.apache.flink.table.data.RowData;
import org.apache.flink.table.data.StringData;
import org.apache.flink.table.factories.DynamicTableSourceFactory;
import org.apache.flink.table.types.logical.LogicalType;
import org.apache.flink.table.types.logical.RowType;

/**
 * Runs one query of replayed.sql in an embedded Flink, over recorded events that are replayed without end, and prints million events a
 * CPU second. The clock starts when the JIT compilers have calmed down, and their time is never counted.
 *
 * <p>Arguments: SCRIPT EVENTS FOLDER QUERY
 */
public final class Replay implements DynamicTableSourceFactory {
    private static final long LOOP_STEP = 20_000;

    private static Path events;
    private static String[] moving;
    private static Object[][] recorded;
    private static volatile long replayed;

    public static void main(String[] args) throws Exception {
        String script = Files.readString(Path.of(args[0]));
        String[] query = section(script, args[3]), head = query[0].split(" ");
        events = Path.of(args[1]);
        moving = head[2].split(",");
        Configuration conf = Meter.oneCore(args[2]);
        var tables = StreamTableEnvironment.create(StreamExecutionEnvironment.getExecutionEnvironment(conf));
        String sql = (section(script, head[1])[1] + query[1]).replace("${folder}", args[2]);
        sql = sql.replace("${source}", "'connector' = 'replay'").replace("${sink}", "'connector' = 'blackhole'");
        Meter.start(() -> replayed);
        for (String statement : sql.strip().split(";")) tables.executeSql(statement).await();
    }

    /** A section's first line, and its text. */
    private static String[] section(String script, String name) {
        for (String section : script.split("\n--- ")) if (section.split("\\s", 2)[0].equals(name)) return section.split("\n", 2);
        throw new IllegalArgumentException("no section " + name);
    }

    @Override public String factoryIdentifier() { return "replay"; }
    @Override public Set<ConfigOption<?>> requiredOptions() { return Set.of(); }
    @Override public Set<ConfigOption<?>> optionalOptions() { return Set.of(); }

    @Override
    public DynamicTableSource createDynamicTableSource(Context context) {
        return new Source((RowType) context.getPhysicalRowDataType().getLogicalType());
    }

    private record Source(RowType type) implements ScanTableSource {
        @Override public ChangelogMode getChangelogMode() { return ChangelogMode.insertOnly(); }
        @Override public DynamicTableSource copy() { return this; }
        @Override public String asSummaryString() { return "replay"; }

        @Override
        public ScanRuntimeProvider getScanRuntimeProvider(ScanContext scan) {
            TypeInformation<RowData> info = scan.createTypeInformation(type);
            boolean[] moves = new boolean[type.getFieldCount()];
            for (String name : moving) moves[type.getFieldIndex(name)] = true;
            if (recorded == null) recorded = load(type);
            return new DataStreamScanProvider() {
                @Override public boolean isBounded() { return true; }
                @Override public DataStream<RowData> produceDataStream(ProviderContext context, StreamExecutionEnvironment env) {
                    var numbers = env.fromSource(new NumberSequenceSource(0, 1L << 40), WatermarkStrategy.noWatermarks(), "replay");
                    return numbers.map(new Pick(moves)).returns(info);
                }
            };
        }
    }

    private record Pick(boolean[] moves) implements MapFunction<Long, RowData> {
        @Override
        public RowData map(Long index) {
            // Where a plan reads the table twice, the reader that is ahead counts.
            if (index % 1024 == 0 && index > replayed) replayed = index;
            Object[] row = recorded[(int) (index % recorded.length)];
            long by = index / recorded.length * LOOP_STEP;
            GenericRowData out = new GenericRowData(row.length);
            for (int i = 0; i < row.length; i++) out.setField(i, moves[i] && row[i] != null ? (Object) ((Long) row[i] + by) : row[i]);
            return out;
        }
    }

    private static Object[][] load(RowType type) {
        ObjectMapper json = new ObjectMapper();
        List<String> names = type.getFieldNames();
        List<Object[]> rows = new ArrayList<>();
        try (var file = new GZIPInputStream(Files.newInputStream(events));
                var lines = new BufferedReader(new InputStreamReader(file, StandardCharsets.UTF_8))) {
            for (String line; (line = lines.readLine()) != null; ) {
                JsonNode node = json.readTree(line);
                Object[] row = new Object[names.size()];
                for (int i = 0; i < row.length; i++) row[i] = value(node.get(names.get(i)), type.getTypeAt(i));
                rows.add(row);
            }
        } catch (IOException e) {
            throw new java.io.UncheckedIOException(e);
        }
        return rows.toArray(new Object[0][]);
    }

    private static Object value(JsonNode node, LogicalType type) {
        if (node == null || node.isNull()) return null;
        switch (type.getTypeRoot()) {
            case INTEGER: return node.intValue();
            case BIGINT: return node.longValue();
            case DOUBLE: return node.doubleValue();
            case BOOLEAN: return node.booleanValue();
            case VARCHAR: case CHAR: return StringData.fromString(node.asText());
            default: throw new IllegalArgumentException("replay has no column type " + type);
        }
    }
}
