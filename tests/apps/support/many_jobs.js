// The steps that large/bull.js and large/bullmq.js share.
'use strict';

const { randomBytes } = require('node:crypto');
const { openSync, writeSync } = require('node:fs');
const { equal, eventually, killLeader, numbers, step } = require('./app');

const kJobs = Number(process.env.APP_JOBS);
const kLocks = { stalledInterval: 5000, lockDuration: 20000 };
const record = openSync(`${process.env.APP_DIRECTORY}/record`, 'a');
let isReleased = false;
let done = 0;

async function send({ name, data }) {
  if (name === 'trim') return;
  if (data.number % 10 === 0 && !isReleased) throw new Error('try again');
  equal(data.text.length, 1000);
  writeSync(record, `done ${data.number}\n`);
  done += 1;
}

// Half of the jobs remain as completed. `startWorker` takes the number of a node.
async function addAndProcess(queue, startWorker) {
  const half = (first, opts) => numbers(kJobs / 2).map((i) => (
    { name: 'send', data: { number: first + i, text: randomBytes(750).toString('base64') }, opts }));
  const counts = async () => {
    const { completed, failed } = await queue.getJobCounts();
    return [completed, failed];
  };

  step('the jobs are added');
  await queue.addBulk(half(0, {}));
  await queue.addBulk(half(kJobs / 2, { timestamp: Date.now(), delay: 1 }));
  equal([await queue.getWaitingCount(), await queue.getDelayedCount()], [kJobs / 2, kJobs / 2]);

  step('the jobs are processed');
  [0, 1].forEach(startWorker);
  await eventually(() => done >= kJobs / 4);
  killLeader();
  await eventually(counts, [kJobs * 0.9, kJobs * 0.1]);

  step('the failed jobs are retried');
  isReleased = true;
  await queue.retryJobs();
  await eventually(counts, [kJobs, 0]);

  step('one job removes half of the old ones');
  await queue.add('trim', {}, { removeOnComplete: kJobs / 2 });
  await eventually(counts, [kJobs / 2, 0]);
}

module.exports = { addAndProcess, kJobs, kLocks, send };
