import java.util.Map;
import org.apache.kafka.common.errors.PolicyViolationException;
import org.apache.kafka.server.policy.AlterConfigPolicy;

/** Starts a broker that refuses some topics and settings, as managed clusters do. */
public class Policy implements org.apache.kafka.server.policy.CreateTopicPolicy {
  public static void main(String[] ignored) {
    kafka.Kafka.main(new String[] {
      "server.properties",
      "--override", "create.topic.policy.class.name=Policy",
      "--override", "alter.config.policy.class.name=Policy$Changes"
    });
  }

  /** Refuses cleanup.policy=compact,delete: always for a "fixed" topic, and from the second time on for a "fickle" one. A "managed" topic has no timestamp type. */
  public static class Changes implements AlterConfigPolicy {
    private int fickleRequests;

    public void validate(AlterConfigPolicy.RequestMetadata request) {
      String topic = request.resource().name();
      if (topic.startsWith("managed") && request.configs().containsKey("message.timestamp.type")) {
        throw new PolicyViolationException("ask the platform team");
      }
      if ("compact,delete".equals(request.configs().get("cleanup.policy"))
          && (topic.startsWith("fixed") || topic.startsWith("fickle") && ++fickleRequests > 1)) {
        throw new PolicyViolationException("ask the platform team");
      }
    }

    public void configure(Map<String, ?> settings) {}

    public void close() {}
  }

  public void validate(RequestMetadata request) {
    String topic = request.topic();
    Map<String, String> settings = request.configs();
    if (topic.startsWith("forbidden")
        || topic.contains("limited") && request.numPartitions() > 2
        || topic.startsWith("strict") && settings.size() > 1
        || topic.startsWith("policy") && settings.containsKey("segment.bytes")) {
      throw new PolicyViolationException("ask the platform team");
    }
  }

  public void configure(Map<String, ?> settings) {}

  public void close() {}
}
