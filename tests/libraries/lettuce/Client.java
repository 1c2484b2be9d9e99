import io.lettuce.core.ClientOptions;
import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisURI;
import io.lettuce.core.SslOptions;
import io.lettuce.core.pubsub.RedisPubSubAdapter;
import java.io.File;

/** The application of test_sentinel.py, with Lettuce. Arguments: NAME SERVICE PORTS [CA USER PASSWORD] */
public final class Client {
    private Client() {}

    private static RedisURI.Builder secure(RedisURI.Builder uri, String[] args) {
        return args.length > 3 ? uri.withSsl(true).withAuthentication(args[4], args[5]) : uri;
    }

    public static void main(String[] args) throws InterruptedException {
        var uri = RedisURI.builder().withSentinelMasterId(args[1]);
        for (var port : args[2].split(",")) {
            uri.withSentinel(secure(RedisURI.Builder.redis("127.0.0.1", Integer.parseInt(port)), args).build());
        }
        var client = RedisClient.create(secure(uri, args).build());
        if (args.length > 3) {
            var tls = SslOptions.builder().trustManager(new File(args[3])).build();
            client.setOptions(ClientOptions.builder().sslOptions(tls).build());
        }
        var commands = client.connect().async();
        var subscriber = client.connectPubSub();
        subscriber.addListener(new RedisPubSubAdapter<>() {
            @Override
            public void message(String channel, String message) {
                commands.set(channel + ":" + args[0], message).exceptionally(error -> {
                    System.err.println(error);
                    return null;
                });
            }

            @Override
            public void message(String pattern, String channel, String message) {
                message(channel, message);
            }
        });
        subscriber.sync().subscribe("app:news");
        subscriber.sync().psubscribe("app:alerts:*");
        System.out.println("subscribed");
        Thread.currentThread().join();
    }
}
