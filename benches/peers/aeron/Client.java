import io.aeron.cluster.client.AeronCluster;
import io.aeron.driver.MediaDriver;
import io.aeron.driver.ThreadingMode;
import io.aeron.samples.cluster.ClusterConfig;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.ByteBuffer;
import java.util.Collections;
import java.util.SplittableRandom;
import java.util.concurrent.locks.LockSupport;
import org.agrona.concurrent.AgentInvoker;
import org.agrona.concurrent.IdleStrategy;
import org.agrona.concurrent.SleepingMillisIdleStrategy;
import org.agrona.concurrent.UnsafeBuffer;

/** The load generator. Usage: Client NODES BASE_PORT SHARED_MEMORY_DIR yield|backoff */
public final class Client {
    private static final int KEYS = 100_000;
    private static final int REPLY_PORT_OFFSET = 99;
    private static final long DRAIN_NANOS = 5_000_000_000L;

    private final Meter meter = new Meter();
    private final SplittableRandom random = new SplittableRandom(1);
    private final UnsafeBuffer message = new UnsafeBuffer(ByteBuffer.allocateDirect(Node.MESSAGE_BYTES));
    private final AgentInvoker driver;
    private final AeronCluster cluster;
    private int open;

    public static void main(String[] args) throws Exception {
        Client client = new Client(Integer.parseInt(args[0]), Integer.parseInt(args[1]), args[2]);
        IdleStrategy idle = Node.idleStrategy(args[3]);
        System.out.println("READY");
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = input.readLine()) != null; ) {
            String[] words = line.split(" ");
            client.run(Integer.parseInt(words[1]), Double.parseDouble(words[2]), Double.parseDouble(words[3]), idle);
        }
        Runtime.getRuntime().halt(0);
    }

    private Client(int nodes, int basePort, String sharedMemory) {
        // During a run the media driver shares the load's thread, which leaves more CPU to the nodes.
        MediaDriver.Context context = Node.tune(new MediaDriver.Context(), sharedMemory).threadingMode(ThreadingMode.INVOKER);
        driver = MediaDriver.launch(context).sharedAgentInvoker();
        Thread betweenRuns = new Thread(this::keepDriverAlive);
        betweenRuns.setDaemon(true);
        betweenRuns.start();
        for (int i = 0; i < Node.MESSAGE_BYTES; i++) message.putByte(i, (byte) ('a' + random.nextInt(26)));
        String endpoints =
            ClusterConfig.ingressEndpoints(Collections.nCopies(nodes, "127.0.0.1"), basePort, ClusterConfig.CLIENT_FACING_PORT_OFFSET);
        cluster = AeronCluster.connect(new AeronCluster.Context()
            .aeronDirectoryName(sharedMemory)
            .messageTimeoutNs(30_000_000_000L)
            .idleStrategy(new SleepingMillisIdleStrategy(1))
            .isIngressExclusive(true)
            .ingressChannel("aeron:udp?term-length=4m")
            .ingressEndpoints(endpoints)
            .egressChannel("aeron:udp?term-length=4m|endpoint=127.0.0.1:" + (basePort + REPLY_PORT_OFFSET))
            .egressListener((session, time, buffer, offset, length, header) -> {
                meter.record(buffer.getLong(offset));
                open--;
            }));
    }

    private void keepDriverAlive() {
        while (true) {
            synchronized (driver) {
                driver.invoke();
            }
            LockSupport.parkNanos(5_000_000);
        }
    }

    private void run(int inFlight, double warmUpSeconds, double seconds, IdleStrategy idle) {
        synchronized (driver) {
            meter.start(warmUpSeconds, seconds);
            while (meter.phase != Meter.Phase.DRAINING || (open > 0 && System.nanoTime() < meter.end + DRAIN_NANOS)) {
                idle.idle(step(inFlight));
            }
        }
        meter.report(open);
    }

    private int step(int inFlight) {
        meter.advance(System.nanoTime());
        int work = 0;
        for (int replies; (replies = cluster.pollEgress()) > 0; ) work += replies;
        while (meter.phase != Meter.Phase.DRAINING && open < inFlight) {
            message.putLong(0, System.nanoTime());
            message.putLong(Node.KEY_OFFSET, random.nextInt(KEYS));
            message.putLong(Node.VALUE_OFFSET, random.nextLong());
            if (cluster.offer(message, 0, Node.MESSAGE_BYTES) < 0) break;
            open++;
            work++;
        }
        return work + driver.invoke();
    }
}
