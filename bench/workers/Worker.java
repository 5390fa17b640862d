import java.util.ArrayList;
import java.util.List;
import java.util.Scanner;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import org.redisson.Redisson;
import org.redisson.api.RLock;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;
import org.redisson.config.ReadMode;

/** The benchmark worker for Redisson: {@code Worker KIND URL}. See bench/README.md for the protocol. */
public final class Worker {
    private static final int BURST_PERMITS = 50;
    /** The limit outside a burst, which no scenario exhausts. */
    private static final int AMPLE_PERMITS = 2_000;
    /** Redisson does not renew permits, so a kept one must outlast the scenario. */
    private static final int KEPT_TTL_SECONDS = 600;
    private static final int TTL_SECONDS = 30;
    private static final int HOLD_MILLIS = 10;

    public static void main(String[] arguments) {
        // Redisson's threads would keep the process alive after an error or the end of input.
        try {
            serve(arguments[0], arguments[1]);
            System.exit(0);
        } catch (Exception error) {
            error.printStackTrace();
            System.exit(1);
        }
    }

    private static void serve(String kind, String url) throws Exception {
        var config = new Config();
        if (kind.equals("replicated")) {
            // Redisson waits for replicas with every configuration except that of a single server.
            config.useMasterSlaveServers().setMasterAddress(url).setReadMode(ReadMode.MASTER);
        } else {
            config.useSingleServer().setAddress(url);
        }
        var client = Redisson.create(config);
        var threads = Executors.newCachedThreadPool();
        var input = new Scanner(System.in);
        var releases = new ArrayList<Runnable>();
        System.out.println();

        while (input.hasNextLine()) {
            var words = List.of(input.nextLine().split(" "));
            switch (words.get(0)) {
                case "cycle" -> {
                    long end = Long.parseLong(words.get(1));
                    var tasks = new ArrayList<Callable<String>>();
                    for (String name : words.subList(2, words.size())) {
                        tasks.add(() -> cycle(client, kind, name, end));
                    }
                    for (var grants : threads.invokeAll(tasks)) {
                        System.out.println(grants.get());
                    }
                }
                case "hold" -> {
                    for (String name : words.subList(1, words.size())) {
                        releases.add(hold(client, kind, name, releases.size()));
                    }
                    System.out.println();
                }
                case "release" -> {
                    long start = System.nanoTime();
                    releases.forEach(Runnable::run);
                    releases.clear();
                    System.out.println(start);
                }
                case "burst" -> {
                    long end = Long.parseLong(words.get(1));
                    System.out.println(burst(client, end, Integer.parseInt(words.get(2))));
                }
                default -> throw new IllegalArgumentException("unknown command: " + words.get(0));
            }
        }
    }

    /** Uses the asynchronous API, because a thread for each task would dominate the result. */
    private static String burst(RedissonClient client, long end, int count) throws Exception {
        var semaphore = client.getPermitExpirableSemaphore("job:0");
        semaphore.trySetPermits(BURST_PERMITS);
        // On two cores, the default executor would start a thread for each task.
        var afterHold = CompletableFuture.delayedExecutor(HOLD_MILLIS, TimeUnit.MILLISECONDS, Runnable::run);
        var running = new CountDownLatch(count);
        var succeeded = new AtomicInteger();
        for (int task = 0; task < count; task++) {
            semaphore
                    .acquireAsync(TTL_SECONDS, TimeUnit.SECONDS)
                    .thenComposeAsync(permit -> semaphore.releaseAsync(permit), afterHold)
                    .thenRun(succeeded::incrementAndGet)
                    .whenComplete((result, error) -> running.countDown());
        }
        running.await(end - System.nanoTime(), TimeUnit.NANOSECONDS);
        return System.nanoTime() + " " + succeeded.get();
    }

    private static String cycle(RedissonClient client, String kind, String name, long end) throws Exception {
        if (kind.equals("permit")) {
            client.getPermitExpirableSemaphore(name).trySetPermits(AMPLE_PERMITS);
        }

        var grants = new StringBuilder();
        long granted;
        do {
            Runnable release = acquire(client, kind, name);
            granted = System.nanoTime(); // CLOCK_MONOTONIC on Linux.
            release.run();
            grants.append(granted).append(' ');
        } while (granted < end);
        return grants.toString();
    }

    /** Acquires with the blocking API, and returns the action that releases. */
    private static Runnable acquire(RedissonClient client, String kind, String name) throws Exception {
        if (kind.equals("permit")) {
            return acquirePermit(client, name, TTL_SECONDS);
        }

        if (kind.equals("mutex")) {
            var lock = client.getFencedLock(name);
            lock.lockAndGetToken();
            return lock::unlock;
        }

        var lock = getLock(client, kind, name);
        lock.lock();
        return lock::unlock;
    }

    /** Acquires as a separate holder, and returns the action that releases. */
    private static Runnable hold(RedissonClient client, String kind, String name, long threadId) throws Exception {
        if (kind.equals("permit")) {
            client.getPermitExpirableSemaphore(name).trySetPermits(AMPLE_PERMITS);
            return acquirePermit(client, name, KEPT_TTL_SECONDS);
        }

        // With the same thread ID, Redisson would count one holder that re-enters.
        var lock = getLock(client, kind, name);
        lock.lockAsync(threadId).get();
        return () -> lock.unlockAsync(threadId).toCompletableFuture().join();
    }

    private static Runnable acquirePermit(RedissonClient client, String name, int ttlSeconds) throws Exception {
        var semaphore = client.getPermitExpirableSemaphore(name);
        String permit = semaphore.acquire(ttlSeconds, TimeUnit.SECONDS);
        return () -> semaphore.release(permit);
    }

    private static RLock getLock(RedissonClient client, String kind, String name) {
        return switch (kind) {
            case "lock", "replicated" -> client.getLock(name);
            case "mutex" -> client.getFencedLock(name);
            case "reader" -> client.getReadWriteLock(name).readLock();
            default -> throw new IllegalArgumentException("unknown kind of lock: " + kind);
        };
    }
}
