// BullMQ with many jobs: see ../large_test.py.
'use strict';

const { FlowProducer, Queue, Worker } = require('bullmq');
const { equal, logged, main, node, numbers, step } = require('../support/app');
const { addAndProcess, kJobs, kLocks, send } = require('../support/many_jobs');

main(async () => {
  const queue = logged(new Queue('mail', { connection: node(1) }));
  await addAndProcess(queue, (number) => logged(new Worker('mail', send, { ...kLocks, concurrency: 16, connection: node(number) })));

  step('a flow has many children');
  const children = numbers(kJobs / 20).map(() => ({ name: 'picture', queueName: 'albums' }));
  const flow = await new FlowProducer({ connection: node(1) }).add({ name: 'album', queueName: 'albums', children });
  equal((await flow.job.getDependenciesCount()).unprocessed, children.length);
  await flow.job.remove();

  step('the old jobs are removed');
  equal((await queue.clean(0, 0, 'completed')).length, kJobs / 2);
  await queue.obliterate();
  equal(await (await queue.client).keys('bull:mail:[0-9]*'), []);
});
