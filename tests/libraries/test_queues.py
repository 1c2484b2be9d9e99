"""Celery, RQ and BullMQ. Each worker runs in the test's process."""

import asyncio
import threading

import bullmq
import celery
import pytest
import redis
import rq
from celery.contrib.testing.worker import start_worker


def test_celery_runs_each_task_and_returns_its_result(cluster):
    app = celery.Celery(broker=cluster.url, backend=f"{cluster.url}/1")
    ran, may_run = [], threading.Event()

    @app.task(name="square")
    def square(number):
        may_run.wait()
        ran.append(number)
        return number * number

    with start_worker(app, perform_ping_check=False, shutdown_timeout=60):
        results = [square.delay(number) for number in range(10)]
        cluster.kill_leader()
        may_run.set()
        results += [square.delay(number) for number in range(10, 20)]
        assert [result.get(timeout=60) for result in results] == [number * number for number in range(20)]
    assert sorted(ran) == list(range(20))


def test_rq_runs_jobs_and_keeps_failures(cluster):
    connection = redis.Redis.from_url(cluster.url)
    queue = rq.Queue(connection=connection)
    first = queue.enqueue("math.sqrt", 9)
    cluster.kill_leader()
    second, failing = queue.enqueue("math.sqrt", 16, depends_on=first), queue.enqueue("math.sqrt", -1)
    rq.SimpleWorker([queue], connection=connection).work(burst=True)
    assert [first.return_value(), second.return_value()] == [3, 4]
    assert queue.failed_job_registry.get_job_ids() == [failing.id]


@pytest.mark.parametrize("cluster", ["--group rq:raft:rq:"], indirect=True)
def test_rq_deletes_a_queue_in_a_class_of_its_own(cluster):
    """The recipe of docs/using/clients.md for a script with undeclared keys."""
    queue = rq.Queue(connection=redis.Redis.from_url(cluster.url))
    queue.enqueue("math.sqrt", 1)
    cluster.kill_leader()
    queue.delete()
    assert len(queue) == 0


@pytest.mark.parametrize(
    ("cluster", "name"), [("", "{mail}"), ("--group bull:raft:bull:", "mail")], indirect=["cluster"]
)
def test_bullmq_runs_delayed_and_repeated_jobs(cluster, name):
    """Its scripts make up keys, so a queue needs a hash tag or a class with one partition."""

    async def process(job, _token):
        if job.name == "flaky" and job.attemptsMade == 0:
            raise ValueError("the first attempt fails")
        return job.data["n"] ** 2

    async def run():
        options = {"connection": f"{cluster.url}/2"}
        queue = bullmq.Queue(name, options)
        jobs = [await queue.add("plain", {"n": 2}), await queue.add("late", {"n": 3}, {"delay": 100})]
        cluster.kill_leader()
        jobs.append(await queue.add("flaky", {"n": 4}, {"attempts": 2, "priority": 1}))
        worker = bullmq.Worker(name, process, options)
        while (await queue.getJobCounts("completed"))["completed"] < len(jobs):
            await asyncio.sleep(0.05)
        results = [(await bullmq.Job.fromId(queue, job.id)).returnvalue for job in jobs]
        await worker.close()
        await queue.close()
        return results

    assert asyncio.run(run()) == [4, 9, 16]
