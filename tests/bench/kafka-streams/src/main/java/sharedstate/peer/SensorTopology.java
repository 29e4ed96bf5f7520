package sharedstate.peer;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.HashMap;
import java.util.Locale;
import java.util.Map;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.Topology;
import org.apache.kafka.streams.processor.PunctuationType;
import org.apache.kafka.streams.processor.api.ContextualProcessor;
import org.apache.kafka.streams.processor.api.ProcessorContext;
import org.apache.kafka.streams.processor.api.Record;
import org.apache.kafka.streams.state.KeyValueStore;
import sharedstate.peer.SensorRecords.Finding;
import sharedstate.peer.SensorRecords.Sensor;

/**
 * Finds compromised hosts: those that two sensors have reported within an hour. The findings in each sensor's topic are
 * repartitioned by host through the reports topic.
 */
final class SensorTopology {
    private static final long WINDOW_MS = Duration.ofHours(1).toMillis();
    private static final int VOTES = 2;

    private SensorTopology() {}

    /** The name of each address's host, and each host's team. */
    record Inventory(Map<String, String> hosts, Map<String, String> teams) {
        /** Reads a file with lines such as {@code 10.0.0.11 web-1 shop}. */
        static Inventory read(Path file) throws IOException {
            var inventory = new Inventory(new HashMap<>(), new HashMap<>());
            for (String line : Files.readAllLines(file)) {
                String[] columns = line.split(" ");
                inventory.hosts.put(columns[0], columns[1]);
                inventory.teams.put(columns[1], columns[2]);
            }
            return inventory;
        }
    }

    static Topology build(Settings settings, VoteProcessor.Counters counters) throws IOException {
        Inventory inventory = Inventory.read(Path.of(settings.text("sensors.inventory")));
        var from = Serdes.ByteArray().deserializer();
        var to = Serdes.ByteArray().serializer();
        var topology = new Topology();
        for (Sensor sensor : Sensor.values()) {
            String name = sensor.name().toLowerCase(Locale.ROOT);
            topology.addSource(name, from, from, settings.text("sensors.prefix") + "." + name)
                    .addProcessor(name + "-filter", () -> new Filter(sensor, inventory, counters), name)
                    .addSink(name + "-findings", settings.reports(), to, to, name + "-filter");
        }
        return topology.addSource("findings", from, from, settings.reports())
                .addProcessor("vote", () -> new Vote(inventory, counters), "findings")
                .addStateStore(Main.store(settings), "vote")
                .addSink("states", settings.states(), to, to, "vote");
    }

    /** Forwards each finding with its host as the key. The value has the sensor, the time and the reason. */
    private static final class Filter extends ContextualProcessor<byte[], byte[], byte[], byte[]> {
        private final Sensor sensor;
        private final Inventory inventory;
        private final VoteProcessor.Counters counters;

        Filter(Sensor sensor, Inventory inventory, VoteProcessor.Counters counters) {
            this.sensor = sensor;
            this.inventory = inventory;
            this.counters = counters;
        }

        @Override
        public void process(Record<byte[], byte[]> record) {
            counters.sourceRecords.increment();
            for (Finding finding : sensor.read(record.value()).findings(inventory.hosts())) {
                context().forward(new Record<>(finding.host().getBytes(UTF_8), encode(finding), record.timestamp()));
            }
        }

        private byte[] encode(Finding finding) {
            byte[] reason = finding.reason().getBytes(UTF_8);
            return ByteBuffer.allocate(1 + Long.BYTES + reason.length)
                    .put((byte) sensor.ordinal())
                    .putLong(finding.timeMs())
                    .put(reason)
                    .array();
        }
    }

    /** Publishes a host when it becomes compromised, and a tombstone when its votes have expired. */
    private static final class Vote extends ContextualProcessor<byte[], byte[], byte[], byte[]> {
        /** A row has the time of each sensor's latest finding, and then a byte that is 1 while the host is compromised. */
        private static final int FLAG = Sensor.values().length * Long.BYTES;

        private final Inventory inventory;
        private final VoteProcessor.Counters counters;
        private KeyValueStore<byte[], byte[]> store;

        Vote(Inventory inventory, VoteProcessor.Counters counters) {
            this.inventory = inventory;
            this.counters = counters;
        }

        @Override
        public void init(ProcessorContext<byte[], byte[]> context) {
            super.init(context);
            store = context.getStateStore(VoteProcessor.STORE);
            context.schedule(Duration.ofMinutes(1), PunctuationType.STREAM_TIME, this::expire);
        }

        @Override
        public void process(Record<byte[], byte[]> record) {
            counters.processed.increment();
            ByteBuffer finding = ByteBuffer.wrap(record.value());
            int slot = finding.get() * Long.BYTES;
            byte[] stored = store.get(record.key());
            ByteBuffer row = ByteBuffer.wrap(stored == null ? new byte[FLAG + 1] : stored.clone());
            row.putLong(slot, Math.max(row.getLong(slot), finding.getLong()));
            if (row.get(FLAG) == 0 && isCompromised(row, record.timestamp())) {
                row.put(FLAG, (byte) 1);
                publish(record.withValue(state(record.key(), UTF_8.decode(finding).toString())));
            }
            store.put(record.key(), row.array());
        }

        private void expire(long nowMs) {
            try (var rows = store.all()) {
                rows.forEachRemaining(entry -> {
                    if (entry.value[FLAG] == 1 && !isCompromised(ByteBuffer.wrap(entry.value), nowMs)) {
                        store.put(entry.key, ByteBuffer.wrap(entry.value.clone()).put(FLAG, (byte) 0).array());
                        publish(new Record<>(entry.key, null, nowMs));
                    }
                });
            }
        }

        private static boolean isCompromised(ByteBuffer row, long nowMs) {
            int fresh = 0;
            for (int slot = 0; slot < FLAG; slot += Long.BYTES) {
                if (row.getLong(slot) + WINDOW_MS > nowMs) {
                    fresh++;
                }
            }
            return fresh >= VOTES;
        }

        private byte[] state(byte[] host, String reason) {
            String team = inventory.teams().get(new String(host, UTF_8));
            return Json.MAPPER.createObjectNode().put("team", team).put("reason", reason).toString().getBytes(UTF_8);
        }

        private void publish(Record<byte[], byte[]> state) {
            counters.transitions.increment();
            context().forward(state);
        }
    }
}
