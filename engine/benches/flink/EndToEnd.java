import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Properties;
import java.util.Scanner;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.function.ToDoubleFunction;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.core.execution.JobClient;
import org.apache.flink.metrics.Counter;
import org.apache.flink.metrics.Gauge;
import org.apache.flink.metrics.Metric;
import org.apache.flink.metrics.MetricConfig;
import org.apache.flink.metrics.MetricGroup;
import org.apache.flink.metrics.reporter.MetricReporter;
import org.apache.flink.metrics.reporter.MetricReporterFactory;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.table.api.bridge.java.StreamTableEnvironment;

/**
 * EndToEnd FOLDER INTERVAL_MS COMPILER_CPUS: for each path of a script on standard input, runs it with state on the heap and
 * checkpoints. It answers with a line: million records of the table `events` in a CPU second, the same without the threads that
 * write checkpoints, the number of checkpoints, and whether the JIT compilers had settled (`warm` or `cold`). Or with `failed` and
 * the reason. An empty line ends it.
 *
 * <p>A rate is the median of the last three periods from one completed checkpoint to the next.
 */
public final class EndToEnd implements MetricReporterFactory, MetricReporter {
    private static final int MEASURED = 3, PERIODS_MAX = 7;
    private static final long JOB_SECONDS_MAX = 120;

    private static final List<Counter> SOURCES = new CopyOnWriteArrayList<>();
    /** The CPU seconds of each thread that has written a checkpoint. */
    private static final Map<String, Double> WRITERS = new HashMap<>();
    private static volatile Gauge<?> completed;

    /** `cpu` includes `writing`, but not `compiling`. */
    private record Work(long events, double cpu, double writing, double compiling) {
        static Work soFar() throws IOException {
            WRITERS.putAll(Meter.threadSeconds("AsyncOperations"));
            return new Work(eventsRead(), Meter.cpuSeconds(), Meter.sum(WRITERS), Meter.sum(Meter.compilers()));
        }

        Work minus(Work other) {
            return new Work(events - other.events, cpu - other.cpu, writing - other.writing, compiling - other.compiling);
        }
    }

    public static void main(String[] args) throws Exception {
        // The compilers' time isn't counted, and the job is warm sooner if they don't share its core.
        for (String thread : Meter.compilers().keySet()) new ProcessBuilder("taskset", "-pc", args[2], thread).start().waitFor();
        Scanner paths = new Scanner(System.in);
        for (String path; paths.hasNextLine() && !(path = paths.nextLine()).isEmpty(); ) {
            String answer;
            try {
                answer = run(Files.readString(Path.of(path)), args[0], args[1] + " ms");
            } catch (Throwable error) {
                while (error.getCause() != null) error = error.getCause();
                answer = "failed " + error.toString().replace('\n', ' ');
            }
            SOURCES.clear();
            completed = null;
            System.gc();
            System.out.println(answer);
        }
        Runtime.getRuntime().halt(0);
    }

    private static String run(String script, String folder, String interval) throws Exception {
        Configuration conf = Meter.oneCore(folder);
        Meter.checkpointEvery(interval, conf, folder);
        // Otherwise a large state would be written all the time.
        conf.setString("execution.checkpointing.min-pause", interval);
        conf.setString("metrics.reporter.events.factory.class", EndToEnd.class.getName());
        var tables = StreamTableEnvironment.create(StreamExecutionEnvironment.getExecutionEnvironment(conf));
        JobClient job = null;
        for (String statement : script.strip().split(";")) job = tables.executeSql(statement).getJobClient().orElse(job);
        var end = job.getJobExecutionResult();
        try {
            List<Work> periods = watch(end);
            if (end.isDone()) end.get();
            if (periods.size() < MEASURED) return "failed only " + periods.size() + " periodic checkpoints; raise EVENTS";
            double rate = median(periods, one -> one.events / one.cpu);
            double bare = median(periods, one -> one.events / (one.cpu - one.writing));
            return String.format(Locale.ROOT, "%.4f %.4f %d %s", rate / 1e6, bare / 1e6, periods.size(), isWarm(periods) ? "warm" : "cold");
        } finally {
            if (!end.isDone()) job.cancel();
            end.handle((result, cancelled) -> result).get(JOB_SECONDS_MAX, TimeUnit.SECONDS);
        }
    }

    /** The work up to each periodic checkpoint, until the job is warm or its input ends. */
    private static List<Work> watch(Future<?> end) throws IOException, InterruptedException {
        List<Work> periods = new ArrayList<>();
        Work from = Work.soFar(), to = null;
        long seen = 0, deadline = System.nanoTime() + TimeUnit.SECONDS.toNanos(JOB_SECONDS_MAX);
        while (!isWarm(periods) && periods.size() < PERIODS_MAX && !end.isDone() && System.nanoTime() < deadline) {
            Thread.sleep(50);
            long count = completed == null ? 0 : ((Number) completed.getValue()).longValue();
            // No event follows the last checkpoint of a job.
            if (to != null && eventsRead() > to.events) {
                if (to.events > from.events) periods.add(to.minus(from));
                System.err.println(to.minus(from));
                from = to;
                to = null;
            } else if (count > seen) {
                seen = count;
                to = Work.soFar();
            }
        }
        return periods;
    }

    private static boolean isWarm(List<Work> periods) {
        return periods.size() > MEASURED && median(periods, one -> one.compiling / one.cpu) < Meter.CALM;
    }

    private static double median(List<Work> periods, ToDoubleFunction<Work> figure) {
        return periods.stream().skip(periods.size() - MEASURED).mapToDouble(figure).sorted().toArray()[MEASURED / 2];
    }

    /** Where a plan reads the table twice, the reader that is ahead counts. */
    private static long eventsRead() {
        return SOURCES.stream().mapToLong(Counter::getCount).max().orElse(0);
    }

    @Override
    public void notifyOfAddedMetric(Metric metric, String name, MetricGroup group) {
        String operator = group.getAllVariables().getOrDefault("<operator_name>", "");
        if (name.equals("numRecordsOut") && operator.matches("Source: .*events.*")) SOURCES.add((Counter) metric);
        if (name.equals("numberOfCompletedCheckpoints")) completed = (Gauge<?>) metric;
    }

    @Override public MetricReporter createMetricReporter(Properties properties) { return this; }
    @Override public void notifyOfRemovedMetric(Metric metric, String name, MetricGroup group) {}
    @Override public void open(MetricConfig config) {}
    @Override public void close() {}
}
