import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Arrays;
import java.util.HashMap;
import java.util.Locale;
import java.util.Map;
import java.util.function.LongSupplier;
import org.apache.flink.configuration.Configuration;

/** What the benchmarks of an embedded Flink share: its settings, and its CPU time without that of the JIT compilers. */
final class Meter {
    /** Seconds of CPU. The job is warm when the compilers took less than CALM of a step. */
    static final double STEP = 2, WARM_UP_MAX = 24, CALM = 0.15;
    /** Seconds of CPU of each of the three intervals that are measured. */
    private static final double INTERVAL = 5;
    private static final Path PROCESS = Path.of("/proc/self/stat");

    private record Sample(long events, double cpu, double compiling) {}

    static Configuration oneCore(String folder) {
        Configuration conf = new Configuration();
        conf.setString("parallelism.default", "1");
        conf.setString("pipeline.object-reuse", "true");
        conf.setString("rest.bind-address", "localhost");
        conf.setString("rest.bind-port", "0");
        conf.setString("io.tmp.dirs", folder);
        conf.setString("restart-strategy.type", "none");
        conf.setString("table.local-time-zone", "UTC");
        return conf;
    }

    static void checkpointEveryTenSeconds(Configuration conf, String folder) {
        checkpointEvery("10 s", conf, folder);
    }

    static void checkpointEvery(String interval, Configuration conf, String folder) {
        conf.setString("execution.checkpointing.dir", Path.of(folder, "checkpoints").toUri().toString());
        conf.setString("execution.checkpointing.interval", interval);
    }

    /** Once the job is warm, prints the median of three intervals in million events a CPU second, and ends the process. */
    static void start(LongSupplier events) {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
            while (error.getCause() != null) error = error.getCause();
            System.err.println(error);
            Runtime.getRuntime().halt(1);
        });
        new Thread(() -> {
            try {
                System.out.printf(Locale.ROOT, "%.4f%n", warmRate(events) / 1e6);
                Runtime.getRuntime().halt(0);
            } catch (IOException | InterruptedException error) {
                throw new IllegalStateException(error);
            }
        }).start();
    }

    static double cpuSeconds() throws IOException {
        return seconds(Files.readString(PROCESS)) - sum(compilers());
    }

    private static double warmRate(LongSupplier events) throws IOException, InterruptedException {
        while (events.getAsLong() == 0) Thread.sleep(100);
        Sample first = sampleAt(events, 0), from = first, before;
        do {
            before = from;
            from = sampleAt(events, before.cpu + STEP);
        } while (from.compiling - before.compiling > CALM * STEP && from.cpu - first.cpu < WARM_UP_MAX);
        double[] rates = new double[3];
        for (int at = 0; at < rates.length; at++) {
            Sample to = sampleAt(events, from.cpu + INTERVAL);
            System.err.println("from " + from + " to " + to);
            rates[at] = (to.events - from.events) / (to.cpu - from.cpu - (to.compiling - from.compiling));
            from = to;
        }
        Arrays.sort(rates);
        return rates[1];
    }

    /** Waits until the process has used so many seconds. */
    private static Sample sampleAt(LongSupplier events, double cpu) throws IOException, InterruptedException {
        while (seconds(Files.readString(PROCESS)) < cpu) Thread.sleep(200);
        return new Sample(events.getAsLong(), seconds(Files.readString(PROCESS)), sum(compilers()));
    }

    static Map<String, Double> compilers() throws IOException {
        return threadSeconds("CompilerThre");
    }

    static double sum(Map<String, Double> threads) {
        return threads.values().stream().reduce(0.0, Double::sum);
    }

    /** The CPU seconds of the threads with this in their name, by their ids. */
    static Map<String, Double> threadSeconds(String name) throws IOException {
        Map<String, Double> found = new HashMap<>();
        try (var threads = Files.newDirectoryStream(Path.of("/proc/self/task"))) {
            for (Path thread : threads) {
                try {
                    String stat = Files.readString(thread.resolve("stat"));
                    if (stat.contains(name)) found.put(thread.getFileName().toString(), seconds(stat));
                } catch (IOException ended) {
                    // The compilers' threads never end.
                }
            }
        }
        return found;
    }

    private static double seconds(String stat) {
        String[] fields = stat.substring(stat.lastIndexOf(')') + 2).split(" ");
        return (Long.parseLong(fields[11]) + Long.parseLong(fields[12])) / 100.0;
    }
}
