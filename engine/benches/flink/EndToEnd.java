import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Properties;
import java.util.concurrent.CopyOnWriteArrayList;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.metrics.Counter;
import org.apache.flink.metrics.Metric;
import org.apache.flink.metrics.MetricConfig;
import org.apache.flink.metrics.MetricGroup;
import org.apache.flink.metrics.reporter.MetricReporter;
import org.apache.flink.metrics.reporter.MetricReporterFactory;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.table.api.bridge.java.StreamTableEnvironment;

/**
 * EndToEnd SCRIPT FOLDER: runs a script with state on the heap and checkpoints, and prints how many million records of the table
 * `events` it reads in a CPU second.
 */
public final class EndToEnd implements MetricReporterFactory, MetricReporter {
    private static final List<Counter> SOURCES = new CopyOnWriteArrayList<>();

    public static void main(String[] args) throws Exception {
        Configuration conf = Meter.oneCore(args[1]);
        Meter.checkpointEveryTenSeconds(conf, args[1]);
        conf.setString("metrics.reporter.events.factory.class", EndToEnd.class.getName());
        var tables = StreamTableEnvironment.create(StreamExecutionEnvironment.getExecutionEnvironment(conf));
        // Where a plan reads the table twice, the reader that is ahead counts.
        Meter.start(() -> SOURCES.stream().mapToLong(Counter::getCount).max().orElse(0));
        for (String statement : Files.readString(Path.of(args[0])).strip().split(";")) tables.executeSql(statement).await();
        throw new IllegalStateException("the input ended before the measurement");
    }

    @Override
    public void notifyOfAddedMetric(Metric metric, String name, MetricGroup group) {
        String operator = group.getAllVariables().getOrDefault("<operator_name>", "");
        if (name.equals("numRecordsOut") && operator.matches("Source: .*events.*")) SOURCES.add((Counter) metric);
    }

    @Override public MetricReporter createMetricReporter(Properties properties) { return this; }
    @Override public void notifyOfRemovedMetric(Metric metric, String name, MetricGroup group) {}
    @Override public void open(MetricConfig config) {}
    @Override public void close() {}
}
