import io.aeron.ExclusivePublication;
import io.aeron.Image;
import io.aeron.Publication;
import io.aeron.archive.ArchiveThreadingMode;
import io.aeron.cluster.ClusteredMediaDriver;
import io.aeron.cluster.codecs.CloseReason;
import io.aeron.cluster.service.ClientSession;
import io.aeron.cluster.service.Cluster;
import io.aeron.cluster.service.ClusteredService;
import io.aeron.cluster.service.ClusteredServiceContainer;
import io.aeron.driver.MediaDriver;
import io.aeron.driver.ThreadingMode;
import io.aeron.logbuffer.Header;
import io.aeron.samples.cluster.ClusterConfig;
import java.io.File;
import java.util.Collections;
import java.util.List;
import java.util.concurrent.TimeUnit;
import org.agrona.DirectBuffer;
import org.agrona.collections.Long2ObjectHashMap;
import org.agrona.concurrent.BackoffIdleStrategy;
import org.agrona.concurrent.IdleStrategy;
import org.agrona.concurrent.YieldingIdleStrategy;

/**
 * One Aeron Cluster node with an in-memory key-value store. Usage: Node ID NODES BASE_PORT DIR SHARED_MEMORY_DIR yield|backoff
 *
 * <p>A message holds the time at which it was sent, a key and a value. The reply is that time.
 */
public final class Node implements ClusteredService {
    static final int KEY_OFFSET = 8;
    static final int VALUE_OFFSET = 16;
    static final int VALUE_BYTES = 256;
    static final int MESSAGE_BYTES = VALUE_OFFSET + VALUE_BYTES;

    private final Long2ObjectHashMap<byte[]> store = new Long2ObjectHashMap<>(1 << 18, 0.65f);
    private Cluster cluster;

    public static void main(String[] args) throws Exception {
        int id = Integer.parseInt(args[0]), nodes = Integer.parseInt(args[1]), basePort = Integer.parseInt(args[2]);
        String sharedMemory = args[4], idle = args[5];
        List<String> hosts = Collections.nCopies(nodes, "127.0.0.1");
        ClusterConfig config = ClusterConfig.create(0, id, hosts, hosts, basePort, new File(args[3]), new Node());
        config.aeronDirectoryName(sharedMemory);
        config.errorHandler(Throwable::printStackTrace);
        // Dedicated threads would need a core each.
        tune(config.mediaDriverContext(), sharedMemory).threadingMode(ThreadingMode.SHARED).sharedIdleStrategy(idleStrategy(idle));
        // By default Aeron acknowledges a write without syncing it.
        config.archiveContext()
            .fileSyncLevel(1)
            .catalogFileSyncLevel(1)
            .threadingMode(ArchiveThreadingMode.SHARED)
            .idleStrategySupplier(() -> idleStrategy(idle));
        config.consensusModuleContext()
            .fileSyncLevel(1)
            .idleStrategySupplier(() -> idleStrategy(idle))
            .ingressChannel("aeron:udp?term-length=4m")
            .logChannel("aeron:udp?term-length=16m")
            .ingressFragmentLimit(1024)
            .appointedLeaderId(0)
            .sessionTimeoutNs(TimeUnit.SECONDS.toNanos(60));
        config.consensusModuleContext().archiveContext().aeronDirectoryName(sharedMemory);
        config.clusteredServiceContext().idleStrategySupplier(() -> idleStrategy(idle)).logFragmentLimit(1024);
        config.clusteredServiceContext().archiveContext().aeronDirectoryName(sharedMemory);
        ClusteredMediaDriver.launch(config.mediaDriverContext(), config.archiveContext(), config.consensusModuleContext());
        ClusteredServiceContainer.launch(config.clusteredServiceContext());
        System.out.println("READY");
        System.in.readAllBytes();
        Runtime.getRuntime().halt(0);
    }

    static IdleStrategy idleStrategy(String name) {
        return switch (name) {
            case "yield" -> new YieldingIdleStrategy();
            case "backoff" -> new BackoffIdleStrategy();
            default -> throw new IllegalArgumentException("the idle strategy is " + name + "; it must be yield or backoff");
        };
    }

    static MediaDriver.Context tune(MediaDriver.Context context, String sharedMemory) {
        return context.aeronDirectoryName(sharedMemory)
            .dirDeleteOnStart(true)
            .termBufferSparseFile(false)
            .mtuLength(16384)
            .ipcMtuLength(16384)
            .socketRcvbufLength(4 << 20)
            .socketSndbufLength(4 << 20)
            .initialWindowLength(2 << 20)
            .publicationTermBufferLength(1 << 20)
            .ipcTermBufferLength(1 << 20)
            .errorHandler(Throwable::printStackTrace);
    }

    @Override
    public void onSessionMessage(ClientSession session, long time, DirectBuffer buffer, int offset, int length, Header header) {
        long key = buffer.getLong(offset + KEY_OFFSET);
        byte[] value = store.get(key);
        if (value == null) store.put(key, value = new byte[VALUE_BYTES]);
        buffer.getBytes(offset + VALUE_OFFSET, value);
        if (session == null) return;
        cluster.idleStrategy().reset();
        while (mustRetry(session.offer(buffer, offset, Long.BYTES))) cluster.idleStrategy().idle();
    }

    private static boolean mustRetry(long result) {
        return result == Publication.BACK_PRESSURED || result == Publication.ADMIN_ACTION;
    }

    @Override
    public void onStart(Cluster cluster, Image snapshot) {
        this.cluster = cluster;
    }

    /** Tells the script that this node follows the log. */
    @Override
    public void onSessionOpen(ClientSession session, long time) {
        System.out.println("SESSION");
    }

    @Override
    public void onSessionClose(ClientSession session, long time, CloseReason reason) {}

    @Override
    public void onTimerEvent(long id, long time) {}

    @Override
    public void onTakeSnapshot(ExclusivePublication publication) {}

    @Override
    public void onRoleChange(Cluster.Role role) {}

    @Override
    public void onTerminate(Cluster cluster) {}
}
