import java.nio.file.Files;
import java.nio.file.Path;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.table.api.TableResult;
import org.apache.flink.table.api.bridge.java.StreamTableEnvironment;

/**
 * OnDisk SCRIPT FOLDER MIB: runs a script whose last statement is an INSERT, with RocksDB and incremental checkpoints. Prints the
 * seconds and CPU seconds from the job's submission to its end, without the time of the JIT compilers.
 */
public final class OnDisk {
    public static void main(String[] args) throws Exception {
        Configuration conf = Meter.oneCore(args[1]);
        Meter.checkpointEveryTenSeconds(conf, args[1]);
        conf.setString("state.backend.type", "rocksdb");
        conf.setString("state.backend.rocksdb.memory.fixed-per-slot", args[2] + "m");
        conf.setString("state.backend.rocksdb.use-bloom-filter", "true");
        // Whole indexes and filters don't stay in so small a cache, and would be read again for each key.
        conf.setString("state.backend.rocksdb.memory.partitioned-index-filters", "true");
        conf.setString("execution.checkpointing.incremental", "true");
        var tables = StreamTableEnvironment.create(StreamExecutionEnvironment.getExecutionEnvironment(conf));
        TableResult job = null;
        for (String statement : Files.readString(Path.of(args[0])).strip().split(";")) job = tables.executeSql(statement);
        double began = System.nanoTime() / 1e9, cpu = Meter.cpuSeconds();
        job.await();
        System.out.println((System.nanoTime() / 1e9 - began) + " " + (Meter.cpuSeconds() - cpu));
        Runtime.getRuntime().halt(0);
    }
}
