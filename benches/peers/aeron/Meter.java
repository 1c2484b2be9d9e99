import java.util.Arrays;

/** The phases and latencies of one run. It prints the control lines of ../README.md. */
final class Meter {
    enum Phase { WARMING_UP, MEASURING, DRAINING }

    private final long[] latencies = new long[12_000_000];
    private int count;
    private long begin;
    long end;
    Phase phase;

    void start(double warmUpSeconds, double seconds) {
        count = 0;
        phase = Phase.WARMING_UP;
        begin = System.nanoTime() + (long) (warmUpSeconds * 1e9);
        end = begin + (long) (seconds * 1e9);
    }

    void advance(long now) {
        if (phase == Phase.WARMING_UP && now >= begin) {
            end += now - begin;
            begin = now;
            phase = Phase.MEASURING;
            System.out.println("BEGIN");
        } else if (phase == Phase.MEASURING && now >= end) {
            end = now;
            phase = Phase.DRAINING;
            System.out.println("STOP");
        }
    }

    void record(long sent) {
        if (phase == Phase.MEASURING) latencies[count++] = System.nanoTime() - sent;
    }

    void report(long unanswered) {
        Arrays.sort(latencies, 0, count);
        System.out.println("END {\"writes\":" + count + ",\"seconds\":" + (end - begin) / 1e9 + ",\"p50_us\":" + latencies[count / 2] / 1e3
            + ",\"p999_us\":" + latencies[(int) (count * 999L / 1000)] / 1e3 + ",\"errors\":" + unanswered + "}");
    }
}
