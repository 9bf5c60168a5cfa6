<?php
// Symfony Messenger's Redis transport from Debian's packages, which reads a stream through a consumer
// group. With the arguments "work" and a consumer name, this file runs a worker.

declare(strict_types=1);

use Symfony\Component\Messenger\Bridge\Redis\Transport\Connection;
use Symfony\Component\Messenger\Bridge\Redis\Transport\RedisTransport;
use Symfony\Component\Messenger\Envelope;
use Symfony\Component\Messenger\Handler\HandlersLocator;
use Symfony\Component\Messenger\MessageBus;
use Symfony\Component\Messenger\Middleware\HandleMessageMiddleware;
use Symfony\Component\Messenger\Stamp\DelayStamp;
use Symfony\Component\Messenger\Worker;

require 'Symfony/Component/Messenger/autoload.php';
require __DIR__ . '/harness.php';

final class Job
{
    public function __construct(public string $name, public int $number = 0)
    {
    }
}

function handle(Job $job): void
{
    record($job->name, $job->name === 'clock' ? time() : $job->number);
    if ($job->name === 'hanging' && count(lines('hanging')) === 1) {
        sleep(WORKER_LIFETIME);
    }
}

function transport(array $options = [], ?Redis $redis = null): RedisTransport
{
    $options += ['delete_after_ack' => true];
    return new RedisTransport(Connection::fromDsn(getenv('REDIS_URL') . '/jobs?dbindex=1', $options, $redis));
}

function work(string $consumer): void
{
    pcntl_alarm(WORKER_LIFETIME);
    $timeouts = $consumer === 'replacement' ? ['redeliver_timeout' => 1, 'claim_interval' => 100] : [];
    $bus = new MessageBus([new HandleMessageMiddleware(new HandlersLocator([Job::class => [handle(...)]]))]);
    (new Worker(['jobs' => transport(['consumer' => $consumer] + $timeouts)], $bus))->run(['sleep' => 100_000]);
}

function check(): void
{
    $redis = new Redis();
    $transport = transport(redis: $redis);
    foreach (range(1, 20) as $number) {
        $transport->send(new Envelope(new Job('backlog', $number)));
    }
    expect($redis->xLen('jobs'), 20);
    withWorker('first', function () use ($transport) {
        waitUntil('the backlog has run', fn () => count(lines('backlog')) >= 20);
        $due = time() + DELAY;
        $transport->send(new Envelope(new Job('clock'), [new DelayStamp(DELAY * 1000)]));
        waitUntil('the delayed job has run', fn () => lines('clock'));
        expect((int) lines('clock')[0] >= $due, true);
        $transport->send(new Envelope(new Job('hanging')));
        waitUntil('the job has started', fn () => lines('hanging'));
    });
    expect($redis->xPending('jobs', 'symfony')[3], [['first', '1']]);
    withWorker('replacement', fn () => waitUntil('the stream is empty', fn () => $redis->xLen('jobs') === 0));
    expect(count(lines('hanging')), 2);
    expect(array_map(intval(...), lines('backlog')), range(1, 20));
    expect($redis->xPending('jobs', 'symfony')[0], 0);
}

if ($argc > 1) {
    work($argv[2]);
} else {
    check();
}
