//! Chooses random elements for `SRANDMEMBER`, `ZRANDMEMBER` and `HRANDFIELD`.

use bytes::Bytes;
use kvstore_structures::{Collection, Element};

use crate::{
    commands::options::counts::parse_signed,
    error::{CommandError, REPLY_TOO_LARGE, SYNTAX},
    handler::{
        arguments::keyword,
        command::{CommandContext, CommandResult},
    },
    limits::REPLIES_BYTES_MAX,
    protocol::{numbers::integer, reply::Reply},
};

/// The arguments of `ZRANDMEMBER` and `HRANDFIELD` after the key.
#[derive(Clone, Copy)]
pub(crate) struct RandomSample {
    count: Option<i64>,
    /// 2 if each member is followed by its score or value, and otherwise 1.
    pub(crate) columns: usize,
}

impl RandomSample {
    pub(crate) fn parse(arguments: &[Bytes], option: &str) -> Result<Self, CommandError> {
        let count = arguments.first().map(|count| parse_signed(count)).transpose()?;

        match arguments {
            [] | [_] => Ok(Self { count, columns: 1 }),
            [_, given] if keyword(given) == option => {
                if count.is_some_and(|count| count.abs() > i64::MAX / 2) {
                    return Err(CommandError::text("ERR value is out of range"));
                }
                Ok(Self { count, columns: 2 })
            }
            _ => Err(SYNTAX),
        }
    }

    pub(crate) fn ranks(
        self,
        context: &mut CommandContext<'_>,
        length: u64,
    ) -> Result<Vec<u64>, CommandError> {
        random_ranks(context, length, self.count.unwrap_or(1))
    }

    /// Reads a sample of a collection. `replies_for` returns the member of an element, followed by
    /// its score. The reply includes the first `self.columns` of them.
    pub(crate) fn read<R: IntoIterator<Item = Reply>>(
        self,
        context: &mut CommandContext<'_>,
        collection: &Collection,
        replies_for: impl Fn(Element) -> R,
    ) -> CommandResult {
        let mut replies = Vec::new();
        for rank in self.ranks(context, collection.len())? {
            context.check_deadline()?;
            let element = collection.get(context.view, rank)?;
            for reply in replies_for(element).into_iter().take(self.columns) {
                context.charge(reply.memory_bytes())?;
                replies.push(reply);
            }
        }

        Ok(self.reply(replies))
    }

    pub(crate) fn reply(self, mut replies: Vec<Reply>) -> Reply {
        if self.count.is_none() {
            return replies.pop().unwrap_or(Reply::Null);
        }
        if self.columns == 1 { Reply::Array(replies) } else { Reply::Pairs(replies) }
    }
}

/// Chooses random ranks. A negative count allows repetitions.
pub(crate) fn random_ranks(
    context: &mut CommandContext<'_>,
    length: u64,
    count: i64,
) -> Result<Vec<u64>, CommandError> {
    let allows_repeats = count < 0;
    let wanted = if allows_repeats && length > 0 {
        count.unsigned_abs()
    } else {
        length.min(count.unsigned_abs())
    };

    if wanted > (REPLIES_BYTES_MAX / size_of::<Reply>()) as u64 {
        return Err(REPLY_TOO_LARGE);
    }
    context.charge(wanted as usize * size_of::<u64>())?;

    Ok(if allows_repeats {
        (0..wanted).map(|_| rand::random_range(0..length)).collect()
    } else {
        let ranks = rand::seq::index::sample(&mut rand::rng(), length as usize, wanted as usize);
        ranks.into_iter().map(|rank| rank as u64).collect()
    })
}

/// Estimates the work of a command as the number of random elements that it asks for.
pub(crate) fn steps(arguments: &[Bytes]) -> usize {
    let count = arguments.get(1).and_then(|count| integer(count)).unwrap_or(0);
    count.unsigned_abs().min(u32::MAX.into()) as usize
}
