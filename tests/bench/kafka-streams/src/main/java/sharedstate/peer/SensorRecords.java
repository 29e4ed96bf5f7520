package sharedstate.peer;

import java.time.Instant;
import java.time.OffsetDateTime;
import java.time.format.DateTimeFormatter;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.stream.Stream;
import tools.jackson.databind.DeserializationFeature;
import tools.jackson.databind.ObjectReader;
import tools.jackson.databind.PropertyNamingStrategies;
import tools.jackson.databind.json.JsonMapper;

/**
 * Reads the JSON of three security sensors by the rules of the mappings in tests/releases/0.10/sensors.
 * Each class has only the
 * fields that these rules need, and Jackson skips all others.
 */
final class SensorRecords {
    private static final JsonMapper MAPPER = JsonMapper.builder()
            .disable(DeserializationFeature.FAIL_ON_UNKNOWN_PROPERTIES, DeserializationFeature.FAIL_ON_TRAILING_TOKENS)
            .propertyNamingStrategy(PropertyNamingStrategies.SNAKE_CASE)
            .build();
    private static final DateTimeFormatter OFFSET_WITHOUT_COLON =
            DateTimeFormatter.ofPattern("uuuu-MM-dd'T'HH:mm:ss.[SSSSSS][SSS]Z");

    private SensorRecords() {}

    /** A sensor, with the one reader that is reused for all of its records. */
    enum Sensor {
        SURICATA(Suricata.class),
        FALCO(Falco.class),
        WAZUH(Wazuh.class);

        private final ObjectReader reader;

        Sensor(Class<? extends Event> type) {
            reader = MAPPER.readerFor(type);
        }

        Event read(byte[] json) {
            return reader.readValue(json);
        }
    }

    /** A sensor says that a host is compromised. */
    record Finding(String host, long timeMs, String reason) {}

    /** One record of a sensor. */
    sealed interface Event {
        /** Returns an empty list if the record is irrelevant. */
        List<Finding> findings(Map<String, String> hostOfAddress);
    }

    static final class Suricata implements Event {
        static final class Alert {
            public int severity;
            public String signature;
        }

        public String timestamp;
        public String eventType;
        public String srcIp;
        public String destIp;
        public Alert alert;

        @Override
        public List<Finding> findings(Map<String, String> hostOfAddress) {
            if (!"alert".equals(eventType) || alert.severity > 1) {
                return List.of();
            }
            long timeMs = epochMs(timestamp);
            return Stream.of(srcIp, destIp)
                    .map(hostOfAddress::get)
                    .filter(Objects::nonNull)
                    .map(host -> new Finding(host, timeMs, alert.signature))
                    .toList();
        }
    }

    static final class Falco implements Event {
        private static final Set<String> SERIOUS = Set.of("Emergency", "Alert", "Critical");

        public String time;
        public String priority;
        public String rule;
        public String hostname;

        @Override
        public List<Finding> findings(Map<String, String> hostOfAddress) {
            if (!SERIOUS.contains(priority)) {
                return List.of();
            }
            return List.of(new Finding(hostname, Instant.parse(time).toEpochMilli(), rule));
        }
    }

    static final class Wazuh implements Event {
        static final class Rule {
            public int level;
            public String description;
        }

        static final class Agent {
            public String name;
        }

        public String timestamp;
        public Rule rule;
        public Agent agent;

        @Override
        public List<Finding> findings(Map<String, String> hostOfAddress) {
            if (rule.level < 10) {
                return List.of();
            }
            return List.of(new Finding(agent.name, epochMs(timestamp), rule.description));
        }
    }

    private static long epochMs(String timestamp) {
        return OffsetDateTime.parse(timestamp, OFFSET_WITHOUT_COLON).toInstant().toEpochMilli();
    }
}
