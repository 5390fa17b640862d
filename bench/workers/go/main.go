// The benchmark worker for redislock, rueidislock and pglock: `worker KIND URL`.
// See bench/README.md for the protocol.
package main

import (
	"bufio"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"cirello.io/pglock"
	"github.com/bsm/redislock"
	_ "github.com/jackc/pgx/v5/stdlib"
	"github.com/redis/go-redis/v9"
	"github.com/redis/rueidis"
	"github.com/redis/rueidis/rueidislock"
	"golang.org/x/sys/unix"
)

// An acquireFunc waits for a lock. It may return nil once the context is cancelled.
type acquireFunc func(ctx context.Context, name string) (release func())

func newRedislock(url string) acquireFunc {
	address, err := redis.ParseURL(url)
	check(err)
	client := redislock.New(redis.NewClient(address))
	options := &redislock.Options{RetryStrategy: redislock.LinearBackoff(time.Millisecond)}
	return func(_ context.Context, name string) func() {
		lock, err := client.Obtain(context.Background(), name, 30*time.Second, options)
		check(err)
		return func() { check(lock.Release(context.Background())) }
	}
}

func newRueidislock(url string) acquireFunc {
	// Its README recommends KeyMajority and NoLoopTracking for one server.
	locker, err := rueidislock.NewLocker(rueidislock.LockerOption{
		ClientOption:   rueidis.MustParseURL(url),
		KeyMajority:    1,
		NoLoopTracking: true,
		// After a request exceeds this timeout (20 ms by default), an acquire can wait forever.
		TryNextAfter: 5 * time.Second,
	})
	check(err)
	return func(ctx context.Context, name string) func() {
		_, release, err := locker.WithContext(ctx, name)
		if errors.Is(err, context.Canceled) {
			return nil
		}
		check(err)
		return release
	}
}

func newPglock(url string) acquireFunc {
	// pgx prepares each statement once. pglock's default driver, lib/pq, parses it for every call,
	// in a round trip of its own, after which a pooler may give the client another backend.
	db, err := sql.Open("pgx", url)
	check(err)
	db.SetMaxIdleConns(64)
	// By default, each grant starts with a heartbeat, which costs another commit.
	client, err := pglock.UnsafeNew(db, pglock.WithHeartbeatFrequency(0))
	check(err)
	check(client.TryCreateTable())
	return func(_ context.Context, name string) func() {
		for {
			// Its own wait sleeps for a whole lease between attempts.
			lock, err := client.Acquire(name, pglock.FailIfLocked())
			if !errors.Is(err, pglock.ErrNotAcquired) {
				check(err)
				return func() { check(lock.Close()) }
			}
			time.Sleep(time.Millisecond)
		}
	}
}

// monotonicClock returns a function that reads CLOCK_MONOTONIC without a system call.
func monotonicClock() func() int64 {
	start, offset := time.Now(), int64(0)
	// A delay between the two readings lowers the estimate, so the largest is the most accurate.
	for range 100 {
		var clock unix.Timespec
		check(unix.ClockGettime(unix.CLOCK_MONOTONIC, &clock))
		offset = max(offset, clock.Nano()-time.Since(start).Nanoseconds())
	}
	return func() int64 { return offset + time.Since(start).Nanoseconds() }
}

var now = monotonicClock()

func cycle(acquire acquireFunc, name string, end int64) string {
	// A rueidislock waiter occasionally stays blocked after the last release, so restart late waits.
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	defer time.AfterFunc(time.Duration(max(0, end-now()))+500*time.Millisecond, cancel).Stop()
	var grants []byte
	for {
		release := acquire(ctx, name)
		if release == nil {
			return string(grants) + cycle(acquire, name, end)
		}
		granted := now()
		release()
		grants = append(strconv.AppendInt(grants, granted, 10), ' ')
		if granted >= end {
			return string(grants)
		}
	}
}

func main() {
	kinds := map[string]func(string) acquireFunc{
		"redislock": newRedislock, "rueidislock": newRueidislock, "pglock": newPglock,
	}
	acquire := kinds[os.Args[1]](os.Args[2])
	fmt.Println()
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		words := strings.Fields(input.Text())
		end, err := strconv.ParseInt(words[1], 10, 64)
		check(err)
		names := words[2:]
		replies := make([]string, len(names))
		var tasks sync.WaitGroup
		for index, name := range names {
			tasks.Go(func() { replies[index] = cycle(acquire, name, end) })
		}
		tasks.Wait()
		fmt.Println(strings.Join(replies, "\n"))
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
