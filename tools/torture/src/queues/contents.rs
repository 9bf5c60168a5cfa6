//! Writes and reads collections of every type. A read also checks that the collection's length,
//! order and member index agree with its elements.

use std::collections::HashSet;

use anyhow::{Context as _, ensure};

use super::connection::{QueueConnection, command};

/// The number of elements per request.
const CHUNK: usize = 500;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RedisType {
    List,
    Set,
    SortedSet,
    Hash,
    Stream,
}

/// An element and its associated value. The pair is (member, score) for a sorted set, and (field,
/// value) for a hash. For the other types, the second string is empty. A stream stores each element
/// in an entry with a single field.
pub(super) type ElementPair = (String, String);

impl RedisType {
    pub(super) const ALL: [Self; 5] =
        [Self::List, Self::Set, Self::SortedSet, Self::Hash, Self::Stream];

    /// Returns the reply of `TYPE`.
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::List => "list",
            Self::Set => "set",
            Self::SortedSet => "zset",
            Self::Hash => "hash",
            Self::Stream => "stream",
        }
    }

    /// Returns the command that adds an element.
    pub(super) fn add(self, key: &str, (element, value): &ElementPair) -> Vec<String> {
        let words: &[&str] = match self {
            Self::List => &["RPUSH", key, element],
            Self::Set => &["SADD", key, element],
            Self::SortedSet => &["ZADD", key, value, element],
            Self::Hash => &["HSET", key, element, value],
            Self::Stream => &["XADD", key, "*", "element", element],
        };
        words.iter().map(ToString::to_string).collect()
    }

    /// Sorts elements from the order of their insertion into the order in which `read` returns
    /// them.
    pub(super) fn sort(self, elements: &mut [ElementPair]) {
        match self {
            Self::SortedSet => elements
                .sort_by_cached_key(|(member, score)| (score.parse::<i64>().ok(), member.clone())),
            Self::Hash | Self::Set => elements.sort(),
            Self::List | Self::Stream => {}
        }
    }

    const fn length_command(self) -> &'static str {
        match self {
            Self::List => "LLEN",
            Self::Set => "SCARD",
            Self::SortedSet => "ZCARD",
            Self::Hash => "HLEN",
            Self::Stream => "XLEN",
        }
    }
}

/// Checks that a collection is consistent and has exactly the `inserted` elements.
pub(super) async fn verify(
    connection: &mut QueueConnection,
    key: &str,
    kind: RedisType,
    mut inserted: Vec<ElementPair>,
) -> anyhow::Result<()> {
    let found = read(connection, key, kind).await?;
    kind.sort(&mut inserted);
    let Some(rank) =
        (0..found.len().max(inserted.len())).find(|&n| found.get(n) != inserted.get(n))
    else {
        return Ok(());
    };
    let describe = |elements: &[ElementPair]| match elements.get(rank) {
        Some((element, value)) => format!("({element:.40}, {value:.40})"),
        None => "missing".to_owned(),
    };
    anyhow::bail!(
        "{key} has {} of {} elements, and element {rank} is {} instead of {}",
        found.len(),
        inserted.len(),
        describe(&found),
        describe(&inserted)
    )
}

/// Reads a collection that no client is changing, and checks that it is consistent.
pub(super) async fn read(
    connection: &mut QueueConnection,
    key: &str,
    kind: RedisType,
) -> anyhow::Result<Vec<ElementPair>> {
    let result = async {
        let length: usize = connection.send(command((kind.length_command(), key))).await?;
        let (mut elements, mut cursor) = (Vec::new(), Some("0".to_owned()));
        while let Some(position) = cursor {
            cursor = read_chunk(connection, key, kind, &position, &mut elements).await?;
            ensure!(elements.len() <= length, "it has more elements than its length of {length}");
        }
        ensure!(elements.len() == length, "it has {} of {length} elements", elements.len());
        check_member_index(connection, key, kind, &elements).await?;
        // HSCAN and SSCAN return elements in no particular order.
        if matches!(kind, RedisType::Hash | RedisType::Set) {
            kind.sort(&mut elements);
        }
        Ok(elements)
    };
    result.await.with_context(|| format!("reading the {} {key}", kind.name()))
}

/// Appends the elements at a cursor, and returns the next cursor unless the collection has ended.
async fn read_chunk(
    connection: &mut QueueConnection,
    key: &str,
    kind: RedisType,
    cursor: &str,
    elements: &mut Vec<ElementPair>,
) -> anyhow::Result<Option<String>> {
    let (first, last) = (elements.len(), elements.len() + CHUNK - 1);
    let without_value = |element: String| (element, String::new());
    let next = match kind {
        RedisType::List => {
            let chunk: Vec<String> = connection.send(command(("LRANGE", key, first, last))).await?;
            elements.extend(chunk.into_iter().map(without_value));
            (elements.len() > last).then(String::new)
        }
        RedisType::SortedSet => {
            let request = command(("ZRANGE", key, first, last, "WITHSCORES"));
            elements.extend(connection.send::<Vec<ElementPair>>(request).await?);
            (elements.len() > last).then(String::new)
        }
        RedisType::Set => {
            let (next, chunk): (String, Vec<String>) =
                connection.send(command(("SSCAN", key, cursor, "COUNT", CHUNK))).await?;
            elements.extend(chunk.into_iter().map(without_value));
            (next != "0").then_some(next)
        }
        RedisType::Hash => {
            let (next, chunk): (String, Vec<ElementPair>) =
                connection.send(command(("HSCAN", key, cursor, "COUNT", CHUNK))).await?;
            elements.extend(chunk);
            (next != "0").then_some(next)
        }
        RedisType::Stream => {
            let request = command(("XRANGE", key, format!("({cursor}"), "+", "COUNT", CHUNK));
            let mut previous = cursor.to_owned();
            for entry in connection.send::<Vec<redis::Value>>(request).await? {
                let (id, (_, element)): (String, ElementPair) = redis::from_redis_value(entry)?;
                ensure!(stream_id(&id)? > stream_id(&previous)?, "ID {id} follows {previous}");
                elements.push(without_value(element));
                previous = id;
            }
            (elements.len() > last).then_some(previous)
        }
    };
    Ok(next)
}

/// Checks that the members are distinct, and that a lookup of each one finds the same value.
async fn check_member_index(
    connection: &mut QueueConnection,
    key: &str,
    kind: RedisType,
    elements: &[ElementPair],
) -> anyhow::Result<()> {
    let lookup = match kind {
        RedisType::Set => "SMISMEMBER",
        RedisType::SortedSet => "ZMSCORE",
        RedisType::Hash => "HMGET",
        RedisType::List | RedisType::Stream => return Ok(()),
    };
    let distinct: HashSet<_> = elements.iter().map(|(member, _)| member).collect();
    ensure!(distinct.len() == elements.len(), "only {} members are distinct", distinct.len());
    for (number, chunk) in elements.chunks(CHUNK).enumerate() {
        let members: Vec<_> = chunk.iter().map(|(member, _)| member.as_str()).collect();
        let found: Vec<Option<String>> = connection.send(command((lookup, key, &members))).await?;
        ensure!(found.len() == chunk.len(), "{lookup} returned {} values", found.len());
        for ((member, value), found) in chunk.iter().zip(found) {
            let expected = if kind == RedisType::Set { "1" } else { value };
            ensure!(found.as_deref() == Some(expected), "{lookup} of {member:.40} is {found:?}");
        }
        if kind == RedisType::SortedSet {
            let rank: Option<usize> =
                connection.send(command(("ZRANK", key, members.first()))).await?;
            ensure!(rank == Some(number * CHUNK), "ZRANK is {rank:?}, not {}", number * CHUNK);
        }
    }
    Ok(())
}

fn stream_id(id: &str) -> anyhow::Result<(u64, u64)> {
    let (milliseconds, sequence) = id.split_once('-').unwrap_or((id, "0"));
    Ok((milliseconds.parse()?, sequence.parse()?))
}
