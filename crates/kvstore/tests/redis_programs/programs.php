<?php
// Programs in PHP from Debian's packages that keep their data in Redis, unchanged, against the server at REDIS_URL.

declare(strict_types=1);

use Illuminate\Cache\RedisStore;
use Illuminate\Cache\Repository;
use Illuminate\Redis\RedisManager;
use Symfony\Component\Cache\Adapter\RedisAdapter;

require 'Illuminate/Cache/autoload.php';
require 'Illuminate/Redis/autoload.php';
require 'Symfony/Component/Cache/autoload.php';
require 'Predis/autoload.php';

function expect(mixed $found, mixed $expected): void
{
    if ($found !== $expected) {
        throw new Exception(var_export($found, true) . ' is not ' . var_export($expected, true));
    }
}

// A session that can't be written or locked is a warning or a notice.
set_error_handler(fn (int $level, string $text) => throw new ErrorException($text), E_WARNING | E_NOTICE);
$url = getenv('REDIS_URL');
['host' => $host, 'port' => $port] = parse_url($url);

ini_set('session.save_handler', 'redis');
ini_set('session.save_path', "tcp://$host:$port?database=1&read_timeout=60");
ini_set('redis.session.locking_enabled', '1');
foreach ([1, 2, 3] as $visit) {
    session_id('visitor');
    session_start();
    $_SESSION['visits'] = ($_SESSION['visits'] ?? 0) + 1;
    expect($_SESSION['visits'], $visit);
    session_write_close();
}
session_start();
expect(session_regenerate_id(true), true);
expect(session_destroy(), true);
expect(RedisAdapter::createConnection("$url/1")->keys('*visitor*'), []);

foreach ([Redis::class, Predis\Client::class] as $class) {
    $connection = RedisAdapter::createConnection("$url/2", ['class' => $class]);
    [$cache, $other] = [new RedisAdapter($connection, 'app', 900), new RedisAdapter($connection, 'other')];
    expect($cache->get('answer', fn () => [42]), [42]);
    expect($cache->get('answer', fn () => 'computed again'), [42]);
    foreach (range(1, 1500) as $number) {
        $cache->saveDeferred($cache->getItem("item$number")->set($number));
    }
    expect([$cache->commit(), $other->save($other->getItem('kept')->set(1))], [true, true]);
    expect([$cache->getItem('item1500')->get(), $cache->deleteItem('answer'), $cache->hasItem('answer')], [1500, true, false]);
    expect([$cache->clear(), $connection->keys('*')], [true, ['other:kept']]);
}

foreach (['phpredis', 'predis'] as $client) {
    $redis = new RedisManager(null, $client, ['default' => ['host' => $host, 'port' => $port, 'database' => 3]]);
    $store = new RedisStore($redis, 'laravel');
    $cache = new Repository($store);
    expect([$cache->add('k', ['v'], 900), $cache->add('k', 'second', 900), $cache->get('k')], [true, false, ['v']]);
    expect([$cache->putMany(['a' => 'x', 'n' => 1], 900), $cache->increment('n', 2), $cache->decrement('n')], [true, 3, 2]);
    expect([$cache->many(['a', 'none']), $cache->forget('a')], [['a' => 'x', 'none' => null], true]);
    [$lock, $rival] = [$store->lock('report', 900), $store->lock('report', 900)];
    expect([$lock->get(), $rival->get(), $rival->release(), $lock->release(), $rival->get()], [true, false, false, true, true]);
    expect([$store->flush(), $cache->get('k')], [true, null]);
}
