import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.TreeMap;
import java.util.concurrent.Future;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.FeatureUpdate;
import org.apache.kafka.clients.admin.NewPartitionReassignment;
import org.apache.kafka.clients.admin.NewPartitions;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.RecordsToDelete;
import org.apache.kafka.clients.admin.TransactionListing;
import org.apache.kafka.clients.admin.TransactionState;
import org.apache.kafka.clients.admin.UpdateFeaturesOptions;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.clients.producer.RecordMetadata;
import org.apache.kafka.common.ElectionType;
import org.apache.kafka.common.Node;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.TopicPartitionInfo;
import org.apache.kafka.common.acl.AccessControlEntry;
import org.apache.kafka.common.acl.AclBinding;
import org.apache.kafka.common.acl.AclOperation;
import org.apache.kafka.common.acl.AclPermissionType;
import org.apache.kafka.common.resource.PatternType;
import org.apache.kafka.common.resource.ResourcePattern;
import org.apache.kafka.common.resource.ResourceType;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** Kafka's admin client, producer and consumer. Each line of input is a call in JSON; each line of output is `{"ok": ...}` or `{"error": ...}`. */
public final class Clients {
    private static final ObjectMapper JSON = new ObjectMapper();
    private static final Duration CONSUME_TIMEOUT = Duration.ofSeconds(60);

    private final String bootstrap;
    private final Admin admin;

    private Clients(String bootstrap) {
        this.bootstrap = bootstrap;
        this.admin = Admin.create(Map.<String, Object>of("bootstrap.servers", bootstrap));
    }

    public static void main(String[] args) throws IOException {
        Clients clients = new Clients(args[0]);
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            Map<String, Object> answer = new HashMap<>();
            try {
                answer.put("ok", clients.call(JSON.readTree(line)));
            } catch (Exception error) {
                answer.put("error", error.toString());
            }
            System.out.write(JSON.writeValueAsBytes(answer));
            System.out.println();
        }
        Runtime.getRuntime().halt(0);
    }

    private Object call(JsonNode call) throws Exception {
        String topic = call.path("topic").asText();
        int number = call.path("number").asInt();
        return switch (call.get("call").asText()) {
            case "brokers" -> admin.describeCluster().nodes().get().size();
            case "create_topic" -> admin.createTopics(List.of(
                    new NewTopic(topic, Optional.of(number), Optional.empty()).configs(strings(call.get("config"))))).all().get();
            case "delete_topic" -> admin.deleteTopics(List.of(topic)).all().get();
            case "set_partitions" -> admin.createPartitions(Map.of(topic, NewPartitions.increaseTo(number))).all().get();
            case "delete_records" -> admin.deleteRecords(Map.of(
                    new TopicPartition(topic, number), RecordsToDelete.beforeOffset(call.get("before").asLong()))).all().get();
            case "leaders" -> partitions(topic).stream().map(part -> part.leader() == null ? -1 : part.leader().id()).toList();
            case "rotate_replicas" -> rotateReplicas(topic);
            case "elect_leaders" -> admin.electLeaders(ElectionType.PREFERRED, new HashSet<>(names(topic))).partitions().get().size();
            case "set_transaction_version" -> setTransactionVersion((short) number);
            case "transactions" -> transactions();
            case "fence_producers" -> admin.fenceProducers(transactions().keySet()).all().get();
            case "allow" -> allow(call);
            case "group_offsets" -> groupOffsets(call.get("group").asText());
            case "produce" -> produce(topic, call);
            case "consume" -> consume(topic);
            default -> throw new IllegalArgumentException("unknown call " + call.get("call"));
        };
    }

    private static Map<String, String> strings(JsonNode object) {
        Map<String, String> strings = new HashMap<>();
        object.fieldNames().forEachRemaining(name -> strings.put(name, object.get(name).asText()));
        return strings;
    }

    private List<TopicPartitionInfo> partitions(String topic) throws Exception {
        return admin.describeTopics(List.of(topic)).allTopicNames().get().get(topic).partitions();
    }

    private List<TopicPartition> names(String topic) throws Exception {
        return partitions(topic).stream().map(part -> new TopicPartition(topic, part.partition())).toList();
    }

    /** Makes the replica after each leader the preferred one. */
    private Object rotateReplicas(String topic) throws Exception {
        Map<TopicPartition, Optional<NewPartitionReassignment>> moves = new HashMap<>();
        for (TopicPartitionInfo part : partitions(topic)) {
            List<Integer> replicas = new ArrayList<>(part.replicas().stream().map(Node::id).toList());
            Collections.rotate(replicas, -1 - replicas.indexOf(part.leader().id()));
            moves.put(new TopicPartition(topic, part.partition()), Optional.of(new NewPartitionReassignment(replicas)));
        }
        return admin.alterPartitionReassignments(moves).all().get();
    }

    /** Requests the version, and returns whether the broker that answered has it already. */
    private boolean setTransactionVersion(short wanted) throws Exception {
        String feature = "transaction.version";
        short present = admin.describeFeatures().featureMetadata().get().finalizedFeatures().get(feature).maxVersionLevel();
        if (present != wanted) {
            FeatureUpdate.UpgradeType type = wanted > present ? FeatureUpdate.UpgradeType.UPGRADE : FeatureUpdate.UpgradeType.SAFE_DOWNGRADE;
            admin.updateFeatures(Map.of(feature, new FeatureUpdate(wanted, type)), new UpdateFeaturesOptions()).all().get();
        }
        return present == wanted;
    }

    /** Creates an ACL, and returns whether the broker that answered has it already. */
    private boolean allow(JsonNode call) throws Exception {
        ResourceType type = ResourceType.valueOf(call.get("resource").asText());
        AclOperation operation = AclOperation.valueOf(call.get("operation").asText());
        AclBinding acl = new AclBinding(
                new ResourcePattern(type, call.get("prefix").asText(), PatternType.PREFIXED),
                new AccessControlEntry("User:" + call.get("user").asText(), "*", operation, AclPermissionType.ALLOW));
        admin.createAcls(List.of(acl)).all().get();
        return !admin.describeAcls(acl.toFilter()).values().get().isEmpty();
    }

    /** For each transactional id, whether it has a transaction that holds back readers. */
    private Map<String, Boolean> transactions() throws Exception {
        Set<TransactionState> ended = Set.of(TransactionState.EMPTY, TransactionState.COMPLETE_COMMIT, TransactionState.COMPLETE_ABORT);
        Map<String, Boolean> open = new TreeMap<>();
        for (TransactionListing listed : admin.listTransactions().all().get()) {
            open.put(listed.transactionalId(), !ended.contains(listed.state()));
        }
        return open;
    }

    private Map<String, Long> groupOffsets(String group) throws Exception {
        Map<String, Long> offsets = new TreeMap<>();
        admin.listConsumerGroupOffsets(group).partitionsToOffsetAndMetadata().get()
                .forEach((part, offset) -> offsets.put(part.topic() + "/" + part.partition(), offset.offset()));
        return offsets;
    }

    /** Returns the partition of each record. With a `transactional.id` they are one transaction, which `abort` aborts. */
    private List<Integer> produce(String topic, JsonNode call) throws Exception {
        Map<String, Object> config = new HashMap<>(strings(call.get("config")));
        config.put("bootstrap.servers", bootstrap);
        boolean isTransaction = config.containsKey("transactional.id");
        try (KafkaProducer<String, String> producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer())) {
            if (isTransaction) {
                producer.initTransactions();
                producer.beginTransaction();
            }
            List<Future<RecordMetadata>> sent = new ArrayList<>();
            for (JsonNode record : call.get("records")) {
                Integer partition = record.get(0).isNull() ? null : record.get(0).asInt();
                sent.add(producer.send(new ProducerRecord<>(topic, partition, record.get(1).textValue(), record.get(2).textValue())));
            }
            producer.flush();
            List<Integer> partitions = new ArrayList<>();
            for (Future<RecordMetadata> record : sent) {
                partitions.add(record.get().partition());
            }
            if (call.path("abort").asBoolean()) {
                producer.abortTransaction();
            } else if (isTransaction) {
                producer.commitTransaction();
            }
            return partitions;
        }
    }

    /** All records up to the last stable offsets, each as partition, key and value. */
    private List<List<Object>> consume(String topic) throws Exception {
        Map<String, Object> config = Map.of("bootstrap.servers", bootstrap, "isolation.level", "read_committed", "fetch.max.wait.ms", 20);
        try (KafkaConsumer<String, String> consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
            List<TopicPartition> partitions = names(topic);
            consumer.assign(partitions);
            consumer.seekToBeginning(partitions);
            Map<TopicPartition, Long> ends = consumer.endOffsets(partitions);
            List<List<Object>> records = new ArrayList<>();
            long deadline = System.nanoTime() + CONSUME_TIMEOUT.toNanos();
            while (partitions.stream().anyMatch(part -> consumer.position(part) < ends.get(part))) {
                if (System.nanoTime() - deadline > 0) {
                    throw new IOException("cannot read " + topic + " up to " + ends);
                }
                for (ConsumerRecord<String, String> record : consumer.poll(Duration.ofMillis(20))) {
                    records.add(Arrays.asList(record.partition(), record.key(), record.value()));
                }
            }
            return records;
        }
    }
}
