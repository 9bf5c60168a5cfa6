<?php
// Laravel's queue and cache tags from Debian's packages. With the argument "work", this file runs a worker.

declare(strict_types=1);

use Illuminate\Cache\RedisStore;
use Illuminate\Cache\Repository;
use Illuminate\Contracts\Debug\ExceptionHandler;
use Illuminate\Contracts\Events\Dispatcher as DispatcherContract;
use Illuminate\Contracts\Queue\Job;
use Illuminate\Events\Dispatcher;
use Illuminate\Queue\Capsule\Manager;
use Illuminate\Queue\Worker;
use Illuminate\Queue\WorkerOptions;
use Illuminate\Redis\RedisManager;

require 'Illuminate/Cache/autoload.php';
require 'Illuminate/Events/autoload.php';
require 'Illuminate/Queue/autoload.php';
require __DIR__ . '/harness.php';

class Jobs
{
    public function add(Job $job, array $numbers): void
    {
        record('sums', array_sum($numbers));
        $job->delete();
    }

    public function clock(Job $job): void
    {
        record('clock', time());
        $job->delete();
    }

    public function flaky(Job $job): void
    {
        record('flaky', $job->attempts());
        if ($job->attempts() < 3) {
            throw new DomainException('a deliberate failure');
        }
        $job->delete();
    }

    public function hanging(Job $job): void
    {
        record('hanging', $job->attempts());
        if ($job->attempts() === 1) {
            sleep(WORKER_LIFETIME);
        }
        $job->delete();
    }
}

class ErrorRecorder implements ExceptionHandler
{
    public function report(Throwable $e)
    {
        record('errors', $e->getMessage());
    }

    public function shouldReport(Throwable $e)
    {
        return true;
    }

    public function render($request, Throwable $e)
    {
    }

    public function renderForConsole($output, Throwable $e)
    {
    }
}

['host' => $host, 'port' => $port] = parse_url(getenv('REDIS_URL'));
$manager = new Manager();
$container = $manager->getContainer();
$events = new Dispatcher($container);
$redis = new RedisManager($container, 'phpredis', ['default' => ['host' => $host, 'port' => $port, 'read_timeout' => DEADLINE]]);
$container->instance('redis', $redis);
$container->instance(DispatcherContract::class, $events);
$manager->addConnection(['driver' => 'redis', 'queue' => 'default', 'block_for' => 1, 'retry_after' => (int) ($argv[2] ?? 0)]);

if (($argv[1] ?? '') === 'work') {
    $options = new WorkerOptions(backoff: 1, timeout: WORKER_LIFETIME, sleep: 0, maxTries: 3, maxTime: WORKER_LIFETIME);
    exit((new Worker($manager->getQueueManager(), $events, new ErrorRecorder(), fn () => false))->daemon('default', 'default', $options));
}

$queue = $manager->getConnection();
// The backlog is too large for one entry.
foreach (range(0, 49) as $number) {
    $queue->push('Jobs@add', [$number, 1]);
}
expect($queue->size(), 50);
withWorker(3600, function () use ($queue) {
    $due = time() + DELAY;
    $queue->later(DELAY, 'Jobs@clock');
    $queue->push('Jobs@flaky');
    waitUntil('all jobs are done', fn () => $queue->size() === 0);
    expect(array_map('intval', lines('sums')), range(1, 50));
    expect((int) lines('clock')[0] >= $due, true);
    expect(lines('flaky'), ['1', '2', '3']);
});
$queue->push('Jobs@hanging');
withWorker(1, fn () => waitUntil('the job has started', fn () => lines('hanging') === ['1']));
withWorker(3600, fn () => waitUntil('the job is recovered', fn () => $queue->size() === 0));
expect(lines('hanging'), ['1', '2']);
expect(lines('errors'), ['a deliberate failure', 'a deliberate failure']);

$cache = new Repository(new RedisStore($redis, 'cache'));
// The set of tagged keys is too large for one entry.
foreach (range(1, 150) as $number) {
    $cache->tags(['people', 'authors'])->put("author:$number", $number, 900);
}
$cache->tags(['people', 'artists'])->forever('artist', 'Frida');
expect($cache->tags(['people', 'authors'])->get('author:150'), '150');
$cache->tags(['authors'])->flush();
expect($cache->tags(['people', 'authors'])->get('author:150'), null);
expect($redis->connection()->keys('cache:*:author:*'), []);
expect($cache->tags(['people', 'artists'])->get('artist'), 'Frida');
