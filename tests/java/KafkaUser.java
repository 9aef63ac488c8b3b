import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.concurrent.Future;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.clients.producer.RecordMetadata;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * Kafka's own clients: {@code KafkaUser BROKERS COMMAND...}. Each command is one argument, and prints one line of JSON.
 *
 * <pre>
 * create TOPIC REPLICAS      creates a topic, and prints the names of all topics
 * produce TOPIC FIRST COUNT  writes consecutive numbers, and prints how many all replicas in sync have acknowledged
 * consume TOPIC COUNT        reads that many numbers from the start, in a new group, and prints them sorted
 * controller                 prints the controller's broker id
 * </pre>
 */
public class KafkaUser {
  private static final int PARTITIONS = 4;

  public static void main(String[] args) throws Exception {
    Properties settings = new Properties();
    settings.put("bootstrap.servers", args[0]);
    try (Admin admin = Admin.create(settings)) {
      for (String command : List.of(args).subList(1, args.length)) {
        String[] words = command.split(" ");
        System.out.println(
            switch (words[0]) {
              case "create" -> create(admin, words[1], Short.parseShort(words[2]));
              case "produce" -> produce(settings, words[1], Integer.parseInt(words[2]), Integer.parseInt(words[3]));
              case "consume" -> consume(settings, words[1], Integer.parseInt(words[2]));
              case "controller" -> admin.describeCluster().controller().get().id();
              default -> throw new IllegalArgumentException("unknown command '" + command + "'");
            });
      }
    }
  }

  private static List<String> create(Admin admin, String topic, short replicas) throws Exception {
    // The controller learns of a broker some time after that has opened its port.
    while (admin.describeCluster().nodes().get().size() < replicas) {
      Thread.sleep(100);
    }
    admin.createTopics(List.of(new NewTopic(topic, PARTITIONS, replicas))).all().get();
    // The controller tells the brokers of the topic after it has answered.
    while (true) {
      var topics = admin.listTopics().names().get();
      if (topics.contains(topic)) {
        return topics.stream().sorted().map(name -> '"' + name + '"').toList();
      }
      Thread.sleep(100);
    }
  }

  private static int produce(Properties settings, String topic, int first, int count) throws Exception {
    List<Future<RecordMetadata>> sent = new ArrayList<>();
    try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
      for (int number = first; number < first + count; number++) {
        sent.add(producer.send(new ProducerRecord<>(topic, number % PARTITIONS, null, Integer.toString(number))));
      }
    }
    for (Future<RecordMetadata> acknowledgement : sent) {
      acknowledgement.get();
    }
    return sent.size();
  }

  private static List<Integer> consume(Properties shared, String topic, int count) {
    Properties settings = new Properties();
    settings.putAll(shared);
    settings.putAll(Map.of("group.id", topic + "-" + count, "auto.offset.reset", "earliest"));
    List<Integer> numbers = new ArrayList<>();
    try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
      consumer.subscribe(List.of(topic));
      while (numbers.size() < count) {
        for (ConsumerRecord<String, String> record : consumer.poll(Duration.ofSeconds(1))) {
          numbers.add(Integer.parseInt(record.value()));
        }
      }
    }
    numbers.sort(null);
    return numbers;
  }
}
