<?php
// Symfony's tagged cache against the server at REDIS_URL, whose database 1 is a cache.

declare(strict_types=1);

use Symfony\Component\Cache\Adapter\RedisAdapter;
use Symfony\Component\Cache\Adapter\RedisTagAwareAdapter;
use Symfony\Component\Cache\Exception\LogicException;

require 'Symfony/Component/Cache/autoload.php';

function saves_tagged_item(int $database): bool
{
    $cache = new RedisTagAwareAdapter(RedisAdapter::createConnection(getenv('REDIS_URL') . "/$database"));
    try {
        return $cache->save($cache->getItem('price')->set(10)->tag('products'));
    } catch (LogicException) {
        return false;
    }
}

// An evicted tag would leave its items in place after an invalidation, so Symfony must refuse to save them.
exit([saves_tagged_item(1), saves_tagged_item(2)] === [false, true] ? 0 : 1);
