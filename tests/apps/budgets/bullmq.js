// BullMQ adds and runs jobs through all nodes, until the file APP_STOP exists: see ../budgets_test.py.
'use strict';

const { randomBytes } = require('node:crypto');
const { appendFileSync, existsSync } = require('node:fs');
const { Queue, Worker } = require('bullmq');
const { equal, eventually, main, node, numbers, step } = require('../support/app');

const kLocks = { stalledInterval: 2000, lockDuration: 15000 };
const kMaxBacklog = 500;
let added = 0;
const done = new Set();

const withErrorsRecorded = (emitter, { port }) => emitter.on('error', (error) => {
  appendFileSync('errors', `${JSON.stringify({ time: Date.now() / 1000, port, text: `${error.name}: ${error.message}` })}\n`);
});

async function send({ data }) {
  equal(data.text.length, 1000);
  appendFileSync('record', `done ${data.number}\n`);
  done.add(data.number);
}

// The program fails if add() does. While a node is down, ioredis keeps the request and sends it again.
async function produce(queue) {
  while (!existsSync(process.env.APP_STOP)) {
    await eventually(() => added - done.size < kMaxBacklog);
    const number = added++;
    await queue.add('send', { number, text: randomBytes(750).toString('base64') }, { removeOnComplete: true });
    appendFileSync('record', `added ${number}\n`);
  }
}

main(async () => {
  step('jobs are added and processed');
  const connections = numbers(3).map(node);
  const queues = connections.map((connection) => withErrorsRecorded(new Queue('mail', { connection }), connection));
  connections.forEach((connection) => withErrorsRecorded(new Worker('mail', send, { ...kLocks, concurrency: 4, connection }), connection));
  await Promise.all(queues.map(produce));

  step('the last jobs are processed');
  await eventually(() => queues[0].getJobCounts('waiting', 'active', 'failed'), { waiting: 0, paused: 0, active: 0, failed: 0 });
});
