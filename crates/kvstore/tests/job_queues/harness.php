<?php
// Helpers for the PHP scenarios.

declare(strict_types=1);

const DEADLINE = 90;
const DELAY = 2;
// A worker ends after this many seconds, even if the test was killed and cannot stop it.
const WORKER_LIFETIME = 280;

function expect(mixed $found, mixed $expected): void
{
    if ($found !== $expected) {
        throw new Exception(var_export($found, true) . ' is not ' . var_export($expected, true));
    }
}

function waitUntil(string $description, callable $condition): void
{
    for ($deadline = time() + DEADLINE; !$condition(); usleep(100_000)) {
        if (time() > $deadline) {
            throw new Exception("timed out waiting until $description");
        }
    }
}

// The libraries store no results, so the jobs append theirs to files.
function record(string $name, int|string $line): void
{
    file_put_contents("$name.lines", "$line\n", FILE_APPEND);
}

function lines(string $name): array
{
    return file_exists("$name.lines") ? file("$name.lines", FILE_IGNORE_NEW_LINES) : [];
}

// Runs the scenario as a worker, and kills it with SIGKILL when the callback returns.
function withWorker(int|string $argument, callable $callback): void
{
    $worker = proc_open([PHP_BINARY, $_SERVER['SCRIPT_FILENAME'], 'work', (string) $argument], [], $pipes);
    try {
        $callback();
    } finally {
        proc_terminate($worker, SIGKILL);
        proc_close($worker);
    }
}
