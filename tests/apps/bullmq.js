// Workers on all nodes process the jobs of a queue of BullMQ.
'use strict';

const { FlowProducer, Queue, QueueEvents, Worker } = require('bullmq');
const {
  db, equal, eventually, killLeader, logged, main, node, numbers, sentinels, step,
} = require('./support/app');
const { mailer } = require('./support/mailer');

main(async () => {
  const { attempts, done, process } = mailer();
  const options = { concurrency: 4, stalledInterval: 2000, lockDuration: 4000 };
  const connections = [node(0), node(2), { sentinels, name: 'mymaster', db }];
  connections.forEach((connection) => logged(new Worker('mail', process, { ...options, connection })));
  const queue = logged(new Queue('mail', { connection: node(1) }));
  const events = logged(new QueueEvents('mail', { connection: node(0) }));
  const finished = (job) => job.waitUntilFinished(events, 60000);

  step('each job is processed once, and returns its result');
  const jobs = await queue.addBulk(numbers(40).map((number) => ({ name: 'send', data: { number } })));
  equal(await Promise.all(jobs.map(finished)), numbers(40));
  equal([...done.values()].filter((times) => times === 1).length, 40);

  step('a job with a delay, and one that fails twice, are done in the end');
  const later = await queue.add('later', { number: 100 }, { delay: 500 });
  const flaky = await queue.add('flaky', { number: 101 }, { attempts: 3, backoff: 50 });
  equal(await Promise.all([later, flaky].map(finished)), [100, 101]);
  equal(attempts(), 3);

  step('a job waits for its children');
  const flow = await new FlowProducer({ connection: node(1) }).add({
    name: 'album', queueName: 'mail', data: { number: 110 },
    children: numbers(5).map((i) => ({ name: 'picture', queueName: 'mail', data: { number: 111 + i } })),
  });
  equal(await finished(flow.job), 110);
  equal(Object.values(await flow.job.getChildrenValues()).sort(), [111, 112, 113, 114, 115]);

  step('no job is lost when the leader is killed');
  const slow = (number) => ({ name: 'send', data: { number: 200 + number, takesMs: 20 } });
  await queue.addBulk(numbers(60).map(slow));
  killLeader();
  await eventually(() => numbers(60).filter((number) => done.has(200 + number)).length, 60);
  await eventually(async () => (await queue.add('send', { number: 300 })).id);
  await eventually(() => done.has(300));
  await eventually(() => queue.getJobCountByTypes('active', 'waiting'), 0);
});
