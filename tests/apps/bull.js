// Workers on all nodes process the jobs of a queue of Bull.
'use strict';

const Queue = require('bull');
const {
  db, equal, eventually, killLeader, logged, main, node, numbers, sentinels, step,
} = require('./support/app');
const { mailer } = require('./support/mailer');

const sum = (count) => (count * (count - 1)) / 2;

main(async () => {
  const { attempts, done, process } = mailer();
  const settings = { stalledInterval: 2000, lockDuration: 4000 };
  const queue = (redis) => logged(new Queue('mail', { redis, settings }));
  const producer = queue(node(1));
  const workers = [queue(node(0)), queue(node(2)), queue({ sentinels, name: 'mymaster', db })];
  for (const worker of workers) worker.process('*', 4, process);

  step('each job is processed once, and returns its result');
  const jobs = await producer.addBulk(numbers(40).map((number) => ({ name: 'send', data: { number } })));
  const results = await eventually(() => Promise.all(jobs.map((job) => job.finished())));
  equal(results.reduce((a, b) => a + b), sum(40));
  equal([...done.values()].filter((times) => times === 1).length, 40);

  step('a job with a delay, and one that fails twice, are done in the end');
  const later = await producer.add('later', { number: 100 }, { delay: 500 });
  const flaky = await producer.add('flaky', { number: 101 }, { attempts: 3, backoff: 50 });
  equal(await eventually(() => Promise.all([later.finished(), flaky.finished()])), [100, 101]);
  equal(attempts(), 3);

  step('no job is lost when the leader is killed');
  const slow = (number) => ({ name: 'send', data: { number: 200 + number, takesMs: 20 } });
  await producer.addBulk(numbers(60).map(slow));
  killLeader();
  await eventually(() => numbers(60).filter((number) => done.has(200 + number)).length, 60);
  await eventually(async () => (await producer.add('send', { number: 300 })).id);
  await eventually(() => done.has(300));
  await eventually(async () => (await producer.getJobCounts()).completed, 103);
});
