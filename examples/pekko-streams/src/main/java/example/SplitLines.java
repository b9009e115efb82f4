package example;

import java.util.List;
import java.util.Locale;
import java.util.regex.Pattern;
import org.apache.kafka.clients.consumer.ConsumerConfig;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.apache.pekko.actor.ActorSystem;
import org.apache.pekko.kafka.ConsumerSettings;
import org.apache.pekko.kafka.ProducerMessage;
import org.apache.pekko.kafka.ProducerSettings;
import org.apache.pekko.kafka.Subscriptions;
import org.apache.pekko.kafka.javadsl.Transactional;

/** Splits the records of the topic {@code lines}, exactly once, and writes each word as a key to {@code words}. */
public final class SplitLines {
    private static final Pattern WORD = Pattern.compile("\\p{L}+");

    private SplitLines() {}

    public static void main(String[] args) {
        String servers = System.getenv("BOOTSTRAP_SERVERS");
        String service = System.getenv("SERVICE");
        var system = ActorSystem.create();
        var consumer = ConsumerSettings.create(system, new StringDeserializer(), new StringDeserializer())
                .withBootstrapServers(servers)
                .withGroupId(service)
                // A restarted instance gets its partitions back without waiting for the old session to expire.
                .withGroupInstanceId(System.getenv("INSTANCE"))
                .withProperty(ConsumerConfig.AUTO_OFFSET_RESET_CONFIG, "earliest");
        var producer = ProducerSettings.create(system, new StringSerializer(), new StringSerializer())
                .withBootstrapServers(servers);

        Transactional.source(consumer, Subscriptions.topics("lines"))
                .map(message -> ProducerMessage.multi(words(message.record().value()), message.partitionOffset()))
                // The transactional id stays the same, so a new instance fences its predecessor.
                .runWith(Transactional.sink(producer, service), system)
                .whenComplete((done, error) -> {
                    // The scheduler restarts an instance that exits.
                    System.err.println("the stream stopped: " + error);
                    System.exit(1);
                });
    }

    private static List<ProducerRecord<String, String>> words(String line) {
        return WORD.matcher(line == null ? "" : line.toLowerCase(Locale.ROOT))
                .results()
                .map(word -> new ProducerRecord<>("words", word.group(), ""))
                .toList();
    }
}
