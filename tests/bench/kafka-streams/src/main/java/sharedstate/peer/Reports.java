package sharedstate.peer;

import java.io.IOException;
import java.nio.ByteBuffer;
import java.util.HashMap;
import java.util.Map;
import org.apache.avro.Schema;
import org.apache.avro.io.BinaryDecoder;
import org.apache.avro.io.DatumReader;
import org.apache.avro.io.DecoderFactory;
import org.apache.avro.specific.SpecificDatumReader;
import org.apache.avro.util.ClassSecurityValidator;
import sharedstate.siteattack.SiteAttackReport;

/** Decodes reports. Each task needs its own decoder, because all reports are decoded into the same object. */
final class Reports {
    /** Returns schemas by their id, for example from the schema registry. */
    interface Schemas {
        Schema byId(int id) throws IOException;
    }

    static {
        // Avro refuses to load generated classes unless it is told which ones to trust.
        ClassSecurityValidator.setGlobal(ClassSecurityValidator.composite(
                ClassSecurityValidator.DEFAULT, type -> type.getName().startsWith("sharedstate.")));
    }

    private final Schemas schemas;
    private final Map<Integer, DatumReader<SiteAttackReport>> readers = new HashMap<>();
    private int lastId = -1;
    private DatumReader<SiteAttackReport> last;
    private BinaryDecoder decoder;
    private SiteAttackReport report;

    Reports(Schemas schemas) {
        this.schemas = schemas;
    }

    /** Decodes the value of a record. The result is valid until the next call. Returns null if it is not a report. */
    SiteAttackReport decode(byte[] value) throws IOException {
        if (value == null || value.length < 5 || value[0] != 0) {
            return null;
        }
        int id = ByteBuffer.wrap(value, 1, 4).getInt();
        if (id != lastId) {
            // This happens only for the first report with this schema.
            if (!readers.containsKey(id)) {
                readers.put(id, reader(schemas.byId(id)));
            }
            last = readers.get(id);
            lastId = id;
        }
        if (last == null) {
            return null;
        }
        decoder = DecoderFactory.get().binaryDecoder(value, 5, value.length - 5, decoder);
        report = last.read(report, decoder);
        return report;
    }

    private static DatumReader<SiteAttackReport> reader(Schema writer) {
        Schema own = SiteAttackReport.getClassSchema();
        return writer.getFullName().equals(own.getFullName()) ? new SpecificDatumReader<>(writer, own) : null;
    }
}
