package sharedstate.peer;

import java.io.IOException;
import java.time.Duration;
import java.util.Arrays;
import java.util.Map;
import java.util.concurrent.CountDownLatch;
import org.apache.avro.AvroRuntimeException;
import org.apache.avro.specific.SpecificData;
import org.apache.avro.util.Utf8;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.CloseOptions;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.Topology;
import org.apache.kafka.streams.kstream.Consumed;
import org.apache.kafka.streams.kstream.Produced;
import org.apache.kafka.streams.state.KeyValueStore;
import org.apache.kafka.streams.state.StoreBuilder;
import org.apache.kafka.streams.state.Stores;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import sharedstate.State;
import sharedstate.siteattack.SiteAttackReport;

/** Runs site-attack, or the vote of sensors, on Kafka Streams until SIGTERM. The benchmarks compare it with shared-state. */
public final class Main {
    private static final Logger LOG = LoggerFactory.getLogger(Main.class);

    private Main() {}

    public static void main(String[] arguments) throws Exception {
        Settings settings = Settings.parse(arguments);
        LOG.info("starting with {}", settings);
        int partitions = Topics.ensure(settings);
        VoteProcessor.Counters counters = new VoteProcessor.Counters();
        Topology topology = settings.text("sensors.prefix").isEmpty()
                ? siteAttack(settings, counters)
                : SensorTopology.build(settings, counters);

        HttpApi http = new HttpApi((int) settings.number("http.port"), partitions, counters);
        LOG.info("listening address=127.0.0.1:{}", http.port());
        KafkaStreams streams = new KafkaStreams(topology, settings.streams(http.port()));
        CountDownLatch ended = new CountDownLatch(1);
        streams.setStateListener((now, before) -> {
            LOG.info("state={} before={}", now, before);
            if (now == KafkaStreams.State.NOT_RUNNING || now == KafkaStreams.State.ERROR) {
                ended.countDown();
            }
        });
        Runtime.getRuntime().addShutdownHook(new Thread(() -> close(streams, settings), "shutdown"));
        http.serve(streams);
        streams.start();
        ended.await();
        http.stop();
        if (streams.state() == KafkaStreams.State.ERROR) {
            // Exit without the shutdown hook: Kafka Streams is already closed.
            Runtime.getRuntime().halt(1);
        }
    }

    /** Registers the schemas of site-attack, and returns its topology. */
    private static Topology siteAttack(Settings settings, VoteProcessor.Counters counters) throws Exception {
        customCoders();
        Registry registry = new Registry(settings.text("schema.registry.url"));
        registry.register(settings.reports(), SiteAttackReport.getClassSchema());
        int stateId = registry.register(settings.states(), State.getClassSchema());
        return topology(settings, counters, registry::byId, stateId);
    }

    /** Lets Avro use the generated code of these classes. This takes half the time of a walk over the schema. */
    static void customCoders() {
        SpecificData.getForClass(SiteAttackReport.class).setCustomCoders(true);
        SpecificData.getForClass(State.class).setCustomCoders(true);
    }

    static Topology topology(Settings settings, VoteProcessor.Counters counters, Reports.Schemas schemas, int stateId) {
        var rules = new VoteProcessor.Rules(
                settings.number("freshness.ms"),
                (int) settings.number("quorum"),
                settings.number("max.skew.ms"),
                settings.number("expiry.check.ms"),
                switch (settings.text("clock")) {
                    case "wall" -> false;
                    case "log" -> true;
                    default -> throw new IllegalArgumentException("clock must be wall or log");
                });
        var bytes = Serdes.ByteArray();
        return rekeying(settings, schemas)
                .addSource("reports", bytes.deserializer(), bytes.deserializer(), settings.reports())
                .addProcessor("vote", () -> new VoteProcessor(rules, counters, schemas, stateId), "reports")
                .addStateStore(store(settings), "vote")
                .addSink("states", settings.states(), bytes.serializer(), bytes.serializer(), "vote");
    }

    static StoreBuilder<KeyValueStore<byte[], byte[]>> store(Settings settings) {
        var supplier = switch (settings.text("store")) {
            case "rocksdb" -> Stores.persistentKeyValueStore(VoteProcessor.STORE);
            case "memory" -> Stores.inMemoryKeyValueStore(VoteProcessor.STORE);
            default -> throw new IllegalArgumentException("store must be rocksdb or memory");
        };
        StoreBuilder<KeyValueStore<byte[], byte[]>> store = Stores.keyValueStoreBuilder(
                        supplier, Serdes.ByteArray(), Serdes.ByteArray())
                .withLoggingEnabled(Map.of());
        return settings.caching() ? store.withCachingEnabled() : store.withCachingDisabled();
    }

    /** Gives the reports in the source topic, if there is one, their objects as keys, and writes them to the reports topic. */
    private static Topology rekeying(Settings settings, Reports.Schemas schemas) {
        var builder = new StreamsBuilder();
        String source = settings.text("source.topic");
        if (!source.isEmpty()) {
            var bytes = Serdes.ByteArray();
            ThreadLocal<Reports> reports = ThreadLocal.withInitial(() -> new Reports(schemas));
            builder.stream(source, Consumed.with(bytes, bytes))
                    .selectKey((key, value) -> objectOf(reports.get(), value))
                    .to(settings.reports(), Produced.with(bytes, bytes));
        }
        return builder.build();
    }

    /** Returns null if the value is not a report. The vote then rejects it. */
    private static byte[] objectOf(Reports reports, byte[] value) {
        try {
            SiteAttackReport report = reports.decode(value);
            if (report == null) {
                return null;
            }
            Utf8 id = (Utf8) report.getObjectId();
            return Arrays.copyOf(id.getBytes(), id.getByteLength());
        } catch (IOException | AvroRuntimeException e) {
            return null;
        }
    }

    private static void close(KafkaStreams streams, Settings settings) {
        boolean leave = settings.text("on.close").equals("leave");
        CloseOptions options = CloseOptions.timeout(Duration.ofSeconds(30));
        if (leave) {
            options = options.withGroupMembershipOperation(CloseOptions.GroupMembershipOperation.LEAVE_GROUP);
        }
        boolean clean = streams.close(options);
        LOG.info("closed in order={} left={}", clean, leave);
    }
}
