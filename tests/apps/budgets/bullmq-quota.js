// BullMQ in a database whose quota is full: see ../budgets_test.py.
'use strict';

const { appendFileSync } = require('node:fs');
const { Queue, Worker } = require('bullmq');
const { equal, eventually, logged, main, node, numbers, step } = require('../support/app');

const { text_bytes: kTextBytes, options: kOptions, trouble: kTrouble } = JSON.parse(process.env.APP_CASE);
const kMaxJobs = 50000; // far more than fit
const kLocks = kTrouble === 'a worker dies' ? { stalledInterval: 1000, lockDuration: 3000 } : {};
const queue = logged(new Queue('mail', { connection: node(0) }));
let added = 0;

async function add() {
  await queue.add('send', { number: added, text: 'x'.repeat(kTextBytes) }, kOptions);
  appendFileSync('record', `added ${added++}\n`);
}

async function addUntilRefused() {
  try {
    while (added < kMaxJobs) await add();
  } catch (error) {
    if (/\bOOM /.test(error.message)) return;
    throw error;
  }
  throw new Error('no job was refused');
}

async function send({ data, attemptsMade }) {
  if (kTrouble === 'jobs fail once' && data.number % 10 === 0 && attemptsMade === 0) throw new Error('try again');
  appendFileSync('record', `done ${data.number}\n`);
}

// The worker takes a job, and then neither finishes it nor renews its lock.
async function abandonJob() {
  const worker = logged(new Worker('mail', null, { ...kLocks, connection: node(1) }));
  equal((await worker.getNextJob('token')).data.number, 0);
  await worker.close(true);
}

const awaitIdle = () => eventually(
  () => queue.getJobCounts('waiting', 'active', 'delayed', 'failed'),
  { waiting: 0, paused: 0, active: 0, delayed: 0, failed: 0 },
);

main(async () => {
  step('jobs are added until one is refused');
  await addUntilRefused();
  equal(await queue.getWaitingCount(), added);
  equal((await (await queue.client).keys('bull:mail:[0-9]*')).length, added); // nothing is left of the refused job

  step('the workers finish all jobs');
  if (kTrouble === 'a worker dies') await abandonJob();
  [1, 2].forEach((number) => logged(new Worker('mail', send, { ...kLocks, concurrency: 8, connection: node(number) })));
  await awaitIdle();

  if (!kOptions.removeOnComplete) {
    step('the completed jobs, which still fill the quota, are removed');
    equal((await queue.clean(0, 0, 'completed')).length, added);
  }

  step('new jobs are accepted and finished');
  for (const _ of numbers(100)) await add();
  await awaitIdle();
});
