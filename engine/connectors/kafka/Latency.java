import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * Latency SERVERS IN OUT RATE SECONDS: writes records to IN at a fixed rate, and prints the ms from the time each was due until
 * it is read from OUT: median, p99, p99.9 and maximum. The first 10 s aren't counted.
 */
public class Latency {
    public static void main(String[] args) throws Exception {
        int rate = Integer.parseInt(args[3]), first = 10 * rate, end = first + Integer.parseInt(args[4]) * rate;
        long periodNs = 1_000_000_000L / rate;
        var producer = new KafkaProducer<>(
                Map.of("bootstrap.servers", args[0], "linger.ms", "0"), new ByteArraySerializer(), new ByteArraySerializer());
        var consumer = new KafkaConsumer<>(
                Map.of("bootstrap.servers", args[0]), new ByteArrayDeserializer(), new ByteArrayDeserializer());
        var out = new TopicPartition(args[2], 0);
        consumer.assign(List.of(out));
        consumer.seekToEnd(List.of(out));
        consumer.position(out);
        producer.partitionsFor(args[1]);

        long start = System.nanoTime();
        var sender = new Thread(() -> {
            for (int number = 0; number < end; number++) {
                for (long left; (left = start + number * periodNs - System.nanoTime()) > 0; ) {
                    LockSupport.parkNanos(left);
                }
                producer.send(new ProducerRecord<>(args[1], ("{\"n\":" + number + "}").getBytes(StandardCharsets.UTF_8)));
            }
        });
        sender.setDaemon(true);
        sender.start();

        double[] latencies = new double[end - first];
        for (int read = 0; read < end; ) {
            var records = consumer.poll(Duration.ofSeconds(30));
            long now = System.nanoTime();
            if (records.isEmpty()) {
                throw new IllegalStateException("no record in " + args[2] + " for 30 s, after " + read);
            }
            for (var record : records) {
                String text = new String(record.value(), StandardCharsets.UTF_8);
                int number = Integer.parseInt(text.substring(text.indexOf(':') + 1, text.indexOf('}')));
                if (number != read++) {
                    throw new IllegalStateException("expected record " + (read - 1) + ", found " + number);
                }
                if (number >= first) {
                    latencies[number - first] = (now - start - number * periodNs) / 1e6;
                }
            }
        }
        Arrays.sort(latencies);
        for (double share : new double[] {0.5, 0.99, 0.999, 1}) {
            System.out.printf(" %.2f |", latencies[(int) ((latencies.length - 1) * share)]);
        }
        System.out.println();
    }
}
