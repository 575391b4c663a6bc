import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.core.execution.JobClient;
import org.apache.flink.metrics.Counter;
import org.apache.flink.metrics.Metric;
import org.apache.flink.metrics.MetricConfig;
import org.apache.flink.metrics.MetricGroup;
import org.apache.flink.metrics.reporter.MetricReporter;
import org.apache.flink.metrics.reporter.MetricReporterFactory;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.ObjectMapper;
import org.apache.flink.table.api.TableDescriptor;
import org.apache.flink.table.api.TableEnvironment;
import org.apache.flink.table.catalog.Catalog;
import org.apache.flink.table.catalog.ObjectPath;
import org.apache.flink.table.catalog.stats.CatalogColumnStatistics;
import org.apache.flink.table.catalog.stats.CatalogColumnStatisticsDataBase;
import org.apache.flink.table.catalog.stats.CatalogColumnStatisticsDataLong;
import org.apache.flink.table.catalog.stats.CatalogTableStatistics;

/**
 * Jobs FOLDER: prints its process id, then runs a bounded job for each line of JSON on stdin, and answers with a line:
 * `finished SECONDS ROWS`, `cancelled SECONDS` or `failed REASON`. The seconds are CPU time from the first row to the end, without
 * that of the JIT compilers.
 */
public final class Jobs implements MetricReporterFactory, MetricReporter {
    private static final List<Counter> SOURCES = new CopyOnWriteArrayList<>();

    public static void main(String[] args) throws Exception {
        System.out.println(ProcessHandle.current().pid());
        var requests = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = requests.readLine()) != null; ) {
            try {
                System.out.println(run(new ObjectMapper().readTree(line), args[0]));
            } catch (Exception | AssertionError failure) {
                Throwable cause = failure;
                while (cause.getCause() != null) cause = cause.getCause();
                System.out.println("failed " + cause.toString().lines().findFirst().orElse(""));
            }
        }
        Runtime.getRuntime().halt(0);
    }

    private static String run(JsonNode request, String folder) throws Exception {
        Configuration conf = Meter.oneCore(folder);
        conf.setString("metrics.reporter.rows.factory.class", Jobs.class.getName());
        request.get("settings").properties().forEach(it -> conf.setString(it.getKey(), it.getValue().asText()));
        TableEnvironment tables = TableEnvironment.create(conf);
        for (JsonNode table : request.get("tables")) create(tables, table);
        SOURCES.clear();
        // No job pays for collecting the state of the one before.
        System.gc();
        var sink = TableDescriptor.forConnector("blackhole").build();
        JobClient job = tables.sqlQuery(request.get("query").asText()).executeInsert(sink).getJobClient().orElseThrow();
        var end = job.getJobExecutionResult();
        while (rows() == 0 && !end.isDone()) Thread.sleep(2);
        double start = Meter.cpuSeconds();
        while (!completes(end, 500)) {
            double seconds = Meter.cpuSeconds() - start;
            if (seconds > request.get("cpu_seconds_max").asDouble() && !end.isDone()) {
                job.cancel();
                // A job that keeps running would be charged to the next.
                if (!completes(end.exceptionally(cancelled -> null), 20_000)) Runtime.getRuntime().halt(1);
                return "cancelled " + seconds;
            }
        }
        return "finished " + (Meter.cpuSeconds() - start) + " " + rows();
    }

    /** Creates a table with the statistics that reordering joins needs. */
    private static void create(TableEnvironment tables, JsonNode table) throws Exception {
        tables.executeSql(table.get("statement").asText());
        Catalog catalog = tables.getCatalog(tables.getCurrentCatalog()).orElseThrow();
        var path = new ObjectPath(tables.getCurrentDatabase(), table.get("name").asText());
        catalog.alterTableStatistics(path, new CatalogTableStatistics(table.get("rows").asLong(), 1, -1, -1), false);
        Map<String, CatalogColumnStatisticsDataBase> columns = new HashMap<>();
        table.get("distinct").properties().forEach(
                it -> columns.put(it.getKey(), new CatalogColumnStatisticsDataLong(null, null, it.getValue().asLong(), 0L)));
        catalog.alterTableColumnStatistics(path, new CatalogColumnStatistics(columns), false);
    }

    private static boolean completes(Future<?> future, long millis) throws Exception {
        try {
            future.get(millis, TimeUnit.MILLISECONDS);
            return true;
        } catch (TimeoutException running) {
            return false;
        }
    }

    private static long rows() {
        return SOURCES.stream().mapToLong(Counter::getCount).sum();
    }

    @Override public MetricReporter createMetricReporter(Properties properties) { return this; }
    @Override public void open(MetricConfig config) {}
    @Override public void close() {}

    @Override
    public void notifyOfAddedMetric(Metric metric, String name, MetricGroup group) {
        boolean isSource = group.getAllVariables().getOrDefault("<operator_name>", "").startsWith("Source: ");
        if (isSource && name.equals("numRecordsOut")) SOURCES.add((Counter) metric);
    }

    @Override public void notifyOfRemovedMetric(Metric metric, String name, MetricGroup group) {}
}
