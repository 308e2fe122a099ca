// Counts with a cluster client until its input ends; see tests/shards/clients_test.py.
// Arguments: `ioredis` or `node-redis`, and the ports of the nodes.
'use strict';

const readline = require('node:readline');
const { setTimeout: pause } = require('node:timers/promises');

const [library, ...ports] = process.argv.slice(2);
const kKeys = 48;
const rounds = [0, 0, 0, 0];
const report = { acknowledged: {}, errors: {}, violations: [] };
let stops = false;

async function connect() {
  const nodes = ports.map((port) => ({ host: '127.0.0.1', port: Number(port) }));
  if (library === 'ioredis') return new (require('ioredis').Cluster)(nodes).on('error', () => {});
  const rootNodes = nodes.map((socket) => ({ socket }));
  const cluster = require('@redis/client').createCluster({ rootNodes }).on('error', () => {});
  await cluster.connect();
  return cluster;
}

async function count(worker, writer, reader) {
  while (!stops) {
    const key = `${library}:${(rounds[worker] * rounds.length + worker) % kKeys}`;
    try {
      const value = await writer.incr(key);
      const before = report.acknowledged[key] ?? 0;
      if (value <= before) report.violations.push(`INCR ${key} returned ${value} after ${before}`);
      report.acknowledged[key] = value;
      const read = Number(await reader.get(key));
      if (read < value) report.violations.push(`GET ${key} returned ${read} after ${value}`);
      rounds[worker] += 1;
    } catch (error) {
      const text = `${error.constructor.name}: ${error.message}`;
      report.errors[text] = (report.errors[text] ?? 0) + 1;
      await pause(50);
    }
  }
}

async function main() {
  const [writer, reader] = [await connect(), await connect()];
  const workers = rounds.map((_, worker) => count(worker, writer, reader));
  for await (const _ of readline.createInterface({ input: process.stdin })) {
    console.log(JSON.stringify({ rounds: Math.min(...rounds), errors: report.errors }));
  }
  stops = true;
  await Promise.all(workers);
  process.stdout.write(`${JSON.stringify(report)}\n`, () => process.exit(0));
}

main();
