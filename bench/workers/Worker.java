import java.util.ArrayList;
import java.util.Arrays;
import java.util.Scanner;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import org.redisson.Redisson;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;

/** The benchmark worker for Redisson: {@code Worker KIND URL}. See bench/README.md for the protocol. */
public final class Worker {
    private static final int PERMITS = 50;
    private static final int TTL_SECONDS = 30;
    private static final int HOLD_MILLIS = 10;

    public static void main(String[] arguments) {
        // Redisson's threads would keep the process alive after an error or the end of input.
        try {
            serve(arguments[1]);
            System.exit(0);
        } catch (Exception error) {
            error.printStackTrace();
            System.exit(1);
        }
    }

    private static void serve(String url) throws Exception {
        var config = new Config();
        config.useSingleServer().setAddress(url);
        var client = Redisson.create(config);
        var threads = Executors.newCachedThreadPool();
        var input = new Scanner(System.in);
        System.out.println();
        while (input.hasNextLine()) {
            String[] words = input.nextLine().split(" ");
            long end = Long.parseLong(words[1]);
            if (words[0].equals("burst")) {
                System.out.println(burst(client, end, Integer.parseInt(words[2])));
                continue;
            }
            var tasks = new ArrayList<Callable<String>>();
            for (String name : Arrays.copyOfRange(words, 2, words.length)) {
                tasks.add(() -> cycle(client, name, end));
            }
            for (var grants : threads.invokeAll(tasks)) {
                System.out.println(grants.get());
            }
        }
    }

    /** Uses the asynchronous API, because a thread for each task would dominate the result. */
    private static String burst(RedissonClient client, long end, int count) throws Exception {
        var semaphore = client.getPermitExpirableSemaphore("job:0");
        semaphore.trySetPermits(PERMITS);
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

    private static String cycle(RedissonClient client, String name, long end) {
        var grants = new StringBuilder();
        long granted;
        do {
            var lock = client.getLock(name);
            lock.lock();
            granted = System.nanoTime(); // CLOCK_MONOTONIC on Linux.
            lock.unlock();
            grants.append(granted).append(' ');
        } while (granted < end);
        return grants.toString();
    }
}
