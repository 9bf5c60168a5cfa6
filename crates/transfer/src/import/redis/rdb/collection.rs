//! Maps RDB type codes to collections, and reads lists, sets, sorted sets and hashes.

use anyhow::Result;
use kvstore_types::CollectionKind::{self, Hash, List, Set, SortedSet, Stream};

use super::{
    super::visitor::{CollectionTrailer, RedisElement, RedisVisitor},
    expiring_hash::{read_expiring_fields, read_expiring_hash, read_expiring_listpack},
    expiring_set::{read_expiring_set, read_expiring_set_listpack},
    forks::{read_dragonfly_hash, read_dragonfly_set},
    packed::{
        PackedFormat::{self, Intset, Listpack, Ziplist},
        PackedString,
    },
    reader::{RdbReader, corrupt},
    stream::read_stream,
};

// The types of a list node.
const NODE_SINGLE_ELEMENT: u64 = 1;
const NODE_LISTPACK: u64 = 2;

// The values that take the place of a text score's length if the score is not finite.
const SCORE_NAN: u8 = 253;
const SCORE_INFINITY: u8 = 254;
const SCORE_NEGATIVE_INFINITY: u8 = 255;

/// The variant of the format. Some record type codes have different meanings in each.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RdbDialect {
    Redis,
    /// The earlier versions of Redis, which Dragonfly and KeyDB extend.
    Fork,
    /// The format that Valkey 9 introduced.
    Valkey,
}

/// The way in which the elements of a collection are stored.
#[derive(Clone, Copy)]
pub(super) enum RdbLayout {
    /// A count, followed by the elements.
    Counted(RdbElementFormat),
    /// One packed string.
    Packed(PackedFormat),
    /// A count, followed by ziplists.
    Ziplists,
    /// A count, followed by nodes that are either listpacks or single large elements.
    ListNodes,
    /// The earliest expiry time, followed by a hash with an expiry time before each field.
    ExpiringHash,
    /// The earliest expiry time, followed by a listpack with an expiry time after each value.
    ExpiringListpack,
    /// A count, followed by fields with an expiry time after each value, as written by Valkey.
    ExpiringFields,
    /// Like `ExpiringHash`, for the members of a set.
    ExpiringSet,
    /// Like `ExpiringListpack`, for the members of a set.
    ExpiringSetListpack,
    /// A count, followed by fields with an expiry time as text after each value.
    DragonflyHash,
    /// A count, followed by members with an expiry time as text after each one.
    DragonflySet,
    /// A stream in this revision of the stream format.
    StreamNodes(u8),
}

/// The way in which one element is stored outside a packed string.
#[derive(Clone, Copy)]
pub(super) enum RdbElementFormat {
    Member,
    TextScore,
    BinaryScore,
    Field,
}

impl RdbLayout {
    /// Returns the collection and layout for a record's type code, or `None` if it is unknown.
    pub(super) fn of_type(code: u8, dialect: RdbDialect) -> Option<(CollectionKind, Self)> {
        let is_fork = dialect == RdbDialect::Fork;

        Some(match code {
            1 => (List, Self::Counted(RdbElementFormat::Member)),
            2 => (Set, Self::Counted(RdbElementFormat::Member)),
            3 => (SortedSet, Self::Counted(RdbElementFormat::TextScore)),
            4 => (Hash, Self::Counted(RdbElementFormat::Field)),
            5 => (SortedSet, Self::Counted(RdbElementFormat::BinaryScore)),
            10 => (List, Self::Packed(Ziplist)),
            11 => (Set, Self::Packed(Intset)),
            12 => (SortedSet, Self::Packed(Ziplist)),
            13 => (Hash, Self::Packed(Ziplist)),
            14 => (List, Self::Ziplists),
            15 => (Stream, Self::StreamNodes(1)),
            16 => (Hash, Self::Packed(Listpack)),
            17 => (SortedSet, Self::Packed(Listpack)),
            18 => (List, Self::ListNodes),
            19 => (Stream, Self::StreamNodes(2)),
            20 => (Set, Self::Packed(Listpack)),
            21 => (Stream, Self::StreamNodes(3)),
            22 if dialect != RdbDialect::Redis => (Hash, Self::ExpiringFields),
            31 if is_fork => (Hash, Self::DragonflyHash),
            32 if is_fork => (Set, Self::DragonflySet),
            // The remaining codes have these meanings only in Redis.
            _ if dialect != RdbDialect::Redis => return None,
            24 => (Hash, Self::ExpiringHash),
            25 => (Hash, Self::ExpiringListpack),
            26 => (Stream, Self::StreamNodes(4)),
            27 => (Stream, Self::StreamNodes(5)),
            34 => (Set, Self::ExpiringSetListpack),
            35 => (Set, Self::ExpiringSet),
            _ => return None,
        })
    }

    /// Passes the elements of one collection to the visitor.
    pub(super) fn read(
        self,
        reader: &mut RdbReader<'_>,
        kind: CollectionKind,
        visitor: &mut dyn RedisVisitor,
    ) -> Result<CollectionTrailer> {
        match self {
            Self::Counted(format) => {
                reader.repeat(|reader| visitor.element(format.read(reader)?))?;
            }
            Self::Packed(format) => read_packed(reader, format, kind, visitor)?,
            Self::Ziplists => {
                reader.repeat(|reader| read_packed(reader, Ziplist, kind, visitor))?
            }
            Self::ListNodes => reader.repeat(|reader| read_list_node(reader, visitor))?,
            Self::ExpiringHash => read_expiring_hash(reader, visitor)?,
            Self::ExpiringFields => read_expiring_fields(reader, visitor)?,
            Self::ExpiringListpack => read_expiring_listpack(reader, visitor)?,
            Self::ExpiringSet => read_expiring_set(reader, visitor)?,
            Self::ExpiringSetListpack => read_expiring_set_listpack(reader, visitor)?,
            Self::DragonflyHash => read_dragonfly_hash(reader, visitor)?,
            Self::DragonflySet => read_dragonfly_set(reader, visitor)?,
            Self::StreamNodes(revision) => return read_stream(reader, revision, visitor),
        }

        Ok(CollectionTrailer::default())
    }
}

impl RdbElementFormat {
    fn read(self, reader: &mut RdbReader<'_>) -> Result<RedisElement> {
        let name = reader.string()?;

        let offset = reader.offset();
        let score = match self {
            Self::Member => return Ok(RedisElement::Member(name)),
            Self::Field => return Ok(RedisElement::Field(name, reader.string()?)),
            Self::BinaryScore => Some(f64::from_le_bytes(reader.array()?)),
            Self::TextScore => read_text_score(reader)?,
        };

        scored(name, score).ok_or_else(|| corrupt(offset, "a score is not a number"))
    }
}

/// Reads a score that is stored as decimal text after a length byte. Returns `None` if the text is
/// not a number.
fn read_text_score(reader: &mut RdbReader<'_>) -> Result<Option<f64>> {
    Ok(match reader.byte()? {
        SCORE_NAN => Some(f64::NAN),
        SCORE_INFINITY => Some(f64::INFINITY),
        SCORE_NEGATIVE_INFINITY => Some(f64::NEG_INFINITY),
        size => parse_score(&reader.bytes(size.into())?),
    })
}

fn read_list_node(reader: &mut RdbReader<'_>, visitor: &mut dyn RedisVisitor) -> Result<()> {
    let offset = reader.offset();
    match reader.number()? {
        NODE_SINGLE_ELEMENT => visitor.element(RedisElement::Member(reader.string()?)),
        NODE_LISTPACK => read_packed(reader, Listpack, List, visitor),
        _ => Err(corrupt(offset, "a list node has an invalid type")),
    }
}

fn read_packed(
    reader: &mut RdbReader<'_>,
    format: PackedFormat,
    kind: CollectionKind,
    visitor: &mut dyn RedisVisitor,
) -> Result<()> {
    let string = PackedString::read(reader, format)?;
    let mut entries = string.entries()?;

    while !entries.is_empty() {
        let name = entries.bytes()?.into();
        let element = match kind {
            Hash => RedisElement::Field(name, entries.bytes()?.into()),
            SortedSet => {
                let score = parse_score(&entries.bytes()?);
                scored(name, score).ok_or_else(|| string.invalid())?
            }
            _ => RedisElement::Member(name),
        };
        visitor.element(element)?;
    }
    Ok(())
}

fn parse_score(text: &[u8]) -> Option<f64> {
    str::from_utf8(text).ok()?.parse().ok()
}

/// Returns a member of a sorted set, or `None` if its score is not a number.
fn scored(member: Vec<u8>, score: Option<f64>) -> Option<RedisElement> {
    score.filter(|score| !score.is_nan()).map(|score| RedisElement::Scored(member, score))
}
