// Runs jobs of BullMQ with delays, priorities, retries and a rate limit. Arguments: the port, and the number of jobs.
const { Queue, Worker } = require("bullmq");

async function main(port, count) {
  const connection = { host: "127.0.0.1", port };
  const queue = new Queue("jobs", { connection });
  const failOnce = async (job) => {
    await job.updateProgress(50);
    if (job.data.number % 7 === 0 && job.attemptsMade === 0) throw new Error("once");
  };
  const worker = new Worker("jobs", failOnce, { connection, concurrency: 8, limiter: { max: 20, duration: 10 } });
  let completed = 0;
  const allDone = new Promise((resolve) => worker.on("completed", () => ++completed === count && resolve()));
  for (let number = 0; number < count; number++) {
    const options = { delay: number % 5, priority: number % 3, attempts: 2, backoff: 3, removeOnComplete: 500 };
    await queue.add("job", { number }, { ...options, deduplication: { id: `${number}`, ttl: 5 } });
  }
  await allDone;
  await Promise.all([worker.close(), queue.close()]);
}

main(Number(process.argv[2]), Number(process.argv[3]));
