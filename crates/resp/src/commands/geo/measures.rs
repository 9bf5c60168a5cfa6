//! Parses the coordinates, lengths and units of the geo commands, and formats them for replies.

use bytes::Bytes;
use kvstore_structures::parse_score;

use crate::{
    data::geo::{area::Shape, position::Position},
    error::{CommandError, NOT_FLOAT},
    handler::arguments::keyword,
    protocol::reply::Reply,
};

/// A unit of length.
#[derive(Clone, Copy)]
pub(super) struct Unit {
    meters: f64,
}

impl Unit {
    pub(super) const METER: Self = Self { meters: 1.0 };

    pub(super) fn parse(argument: &[u8]) -> Result<Self, CommandError> {
        match keyword(argument).as_str() {
            "m" => Ok(Self::METER),
            "km" => Ok(Self { meters: 1_000.0 }),
            "ft" => Ok(Self { meters: 0.3048 }),
            "mi" => Ok(Self { meters: 1_609.34 }),
            _ => Err(CommandError::text("ERR unsupported unit provided. please use M, KM, FT, MI")),
        }
    }

    /// Converts meters to this unit.
    pub(super) fn convert(self, meters: f64) -> f64 {
        meters / self.meters
    }

    /// Returns a distance in this unit with four decimals. It is a string even in RESP3.
    pub(super) fn distance_reply(self, meters: f64) -> Reply {
        const SCALE: u64 = 10_000;

        let scaled = (self.convert(meters) * SCALE as f64).round_ties_even() as u64;
        Reply::bulk(format!("{}.{:04}", scaled / SCALE, scaled % SCALE))
    }
}

pub(super) fn parse_position(longitude: &[u8], latitude: &[u8]) -> Result<Position, CommandError> {
    let longitude = parse_score(longitude).ok_or(NOT_FLOAT)?;
    let latitude = parse_score(latitude).ok_or(NOT_FLOAT)?;

    let position = Position { longitude, latitude };
    if !position.is_valid() {
        let text = format!("ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}");
        return Err(text.into());
    }
    Ok(position)
}

pub(super) fn parse_circle([radius, unit]: &[Bytes; 2]) -> Result<(Shape, Unit), CommandError> {
    let radius = parse_score(radius).ok_or(CommandError::text("ERR need numeric radius"))?;
    if radius < 0.0 {
        return Err(CommandError::text("ERR radius cannot be negative"));
    }

    let unit = Unit::parse(unit)?;
    Ok((Shape::Circle { radius: radius * unit.meters }, unit))
}

pub(super) fn parse_box([width, height, unit]: &[Bytes; 3]) -> Result<(Shape, Unit), CommandError> {
    let width = parse_score(width).ok_or(CommandError::text("ERR need numeric width"))?;
    let height = parse_score(height).ok_or(CommandError::text("ERR need numeric height"))?;
    if width < 0.0 || height < 0.0 {
        return Err(CommandError::text("ERR height or width cannot be negative"));
    }

    let unit = Unit::parse(unit)?;
    let half_width = width * unit.meters / 2.0;
    let half_height = height * unit.meters / 2.0;
    Ok((Shape::Box { half_width, half_height }, unit))
}

pub(super) fn position_reply(position: Position) -> Reply {
    Reply::Array(vec![degrees_reply(position.longitude), degrees_reply(position.latitude)])
}

/// Redis 7.4 sends up to 17 decimals, which are more than a score has.
fn degrees_reply(degrees: f64) -> Reply {
    let text = format!("{degrees:.17}");
    let text = text.trim_end_matches('0').trim_end_matches('.');
    Reply::Decimal(Bytes::copy_from_slice(text.as_bytes()))
}
