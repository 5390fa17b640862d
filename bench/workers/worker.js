// The benchmark worker for redis-semaphore: `worker.js KIND URL`. See bench/README.md for the protocol.
'use strict';

const { createInterface } = require('node:readline');
const { setTimeout: sleep } = require('node:timers/promises');
const Redis = require('ioredis');
const { Semaphore } = require('redis-semaphore');

const PERMITS = 50;
const HOLD_MS = 10;
// The harness's limit ends the wait.
const OPTIONS = { lockTimeout: 30_000, acquireTimeout: Infinity };

// CLOCK_MONOTONIC on Linux.
const now = process.hrtime.bigint;

async function burst(client, end, count, names) {
  let succeeded = 0;
  const tasks = Array.from({ length: count }, async (_, index) => {
    const semaphore = new Semaphore(client, `job:${index % names}`, PERMITS, OPTIONS);
    await semaphore.acquire();
    await sleep(HOLD_MS);
    await semaphore.release();
    succeeded += 1;
  });
  const limit = sleep(Number(end - now()) / 1e6 + 1);
  await Promise.race([Promise.allSettled(tasks), limit]);
  return `${now()} ${succeeded}`;
}

async function main() {
  const client = new Redis(process.argv[3]);
  console.log();
  for await (const line of createInterface({ input: process.stdin })) {
    const [, end, count, names] = line.split(' ');
    console.log(await burst(client, BigInt(end), Number(count), Number(names)));
  }
  process.exit(0);
}

main();
