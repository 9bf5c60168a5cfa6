//! Maps RDB type codes to collections, and reads lists, sets, sorted sets and hashes.

use anyhow::Result;
use kvstore_storage::{Clock, SystemClock};
use kvstore_types::CollectionKind::{self, Hash, List, Set, SortedSet, Stream};

use super::{
    super::visitor::{CollectionTrailer, RedisElement, RedisVisitor},
    packed::{
        PackedFormat::{self, Intset, Listpack, Ziplist},
        PackedString,
    },
    reader::{RdbReader, corrupt},
    stream::read_stream,
};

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
    pub(super) fn of_type(code: u8, is_valkey: bool) -> Option<(CollectionKind, Self)> {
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
            22 if is_valkey => (Hash, Self::ExpiringFields),
            _ if is_valkey => return None,
            24 => (Hash, Self::ExpiringHash),
            25 => (Hash, Self::ExpiringListpack),
            26 => (Stream, Self::StreamNodes(4)),
            27 => (Stream, Self::StreamNodes(5)),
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
        let mut trailer = CollectionTrailer::default();

        match self {
            Self::Counted(format) => {
                reader.repeat(|reader| visitor.element(format.read(reader)?))?;
            }
            Self::Packed(format) => read_packed(reader, format, kind, visitor)?,
            Self::Ziplists => {
                reader.repeat(|reader| read_packed(reader, Ziplist, kind, visitor))?
            }
            Self::ListNodes => {
                reader.repeat(|reader| match (reader.offset(), reader.number()?) {
                    (_, 1) => visitor.element(RedisElement::Member(reader.string()?)),
                    (_, 2) => read_packed(reader, Listpack, kind, visitor),
                    (offset, _) => Err(corrupt(offset, "a list node has an invalid type")),
                })?
            }
            Self::ExpiringHash => {
                let earliest = i64::from_le_bytes(reader.array()?);
                reader.repeat(|reader| {
                    // 0 means no expiry, and 1 means the earliest time.
                    let delay = reader.number()?.checked_sub(1);
                    let expiry = delay.map(|delay| earliest.saturating_add_unsigned(delay));
                    visit_field(
                        RdbElementFormat::Field.read(reader)?,
                        expiry,
                        &mut trailer,
                        visitor,
                    )
                })?;
            }
            Self::ExpiringFields => reader.repeat(|reader| {
                let field = RdbElementFormat::Field.read(reader)?;
                let expiry = Some(i64::from_le_bytes(reader.array()?)).filter(|at| *at != -1);
                visit_field(field, expiry, &mut trailer, visitor)
            })?,
            Self::ExpiringListpack => {
                reader.skip(8)?;
                let string = PackedString::read(reader, Listpack)?;
                let mut entries = string.entries()?;
                while !entries.is_empty() {
                    let field =
                        RedisElement::Field(entries.bytes()?.into(), entries.bytes()?.into());
                    let expiry = Some(entries.integer()?).filter(|at| *at != 0);
                    visit_field(field, expiry, &mut trailer, visitor)?;
                }
            }
            Self::StreamNodes(revision) => return read_stream(reader, revision, visitor),
        }

        Ok(trailer)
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
            Self::TextScore => match reader.byte()? {
                253 => Some(f64::NAN),
                254 => Some(f64::INFINITY),
                255 => Some(f64::NEG_INFINITY),
                size => parse_score(&reader.bytes(size.into())?),
            },
        };

        scored(name, score).ok_or_else(|| corrupt(offset, "a score is not a number"))
    }
}

/// Passes a field to the visitor unless it has expired.
fn visit_field(
    field: RedisElement,
    expires_at_millis: Option<i64>,
    trailer: &mut CollectionTrailer,
    visitor: &mut dyn RedisVisitor,
) -> Result<()> {
    if expires_at_millis.is_some_and(|at| at <= SystemClock::default().now().as_micros() / 1_000) {
        return Ok(());
    }

    trailer.has_field_ttls |= expires_at_millis.is_some();
    visitor.element(field)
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
        visitor.element(match kind {
            Hash => RedisElement::Field(name, entries.bytes()?.into()),
            SortedSet => {
                scored(name, parse_score(&entries.bytes()?)).ok_or_else(|| string.invalid())?
            }
            _ => RedisElement::Member(name),
        })?;
    }
    Ok(())
}

fn parse_score(text: &[u8]) -> Option<f64> {
    str::from_utf8(text).ok()?.parse().ok()
}

fn scored(member: Vec<u8>, score: Option<f64>) -> Option<RedisElement> {
    score.filter(|score| !score.is_nan()).map(|score| RedisElement::Scored(member, score))
}
