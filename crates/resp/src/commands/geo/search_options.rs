//! Parses the arguments of `GEOSEARCH`, `GEORADIUS` and their variants.
//!
//! A member that serves as the center is looked up as soon as it is parsed, because Redis reports a
//! missing member before an error in a later argument.

use bytes::Bytes;
use kvstore_structures::Collection;

use super::{
    measures::{Unit, parse_box, parse_circle, parse_position},
    members::geohash_of,
};
use crate::{
    data::geo::{
        area::{Area, Shape},
        position::Position,
    },
    error::{CommandError, SYNTAX},
    handler::{
        arguments::{keyword, parse_integer, split},
        command::CommandContext,
    },
};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum SearchCommand {
    Search,
    SearchStore,
    Radius,
    RadiusReadOnly,
    RadiusByMember,
    RadiusByMemberReadOnly,
}

pub(super) struct SearchRequest<'a> {
    pub(super) area: Area,
    /// The unit of the area's size, which is also that of the distances in the result.
    pub(super) unit: Unit,
    pub(super) options: SearchOptions<'a>,
}

#[derive(Default)]
pub(super) struct SearchOptions<'a> {
    pub(super) order: Option<DistanceOrder>,
    pub(super) count: Option<usize>,
    /// Whether the search ends as soon as it has found `count` members.
    pub(super) any: bool,
    pub(super) with_distance: bool,
    pub(super) with_hash: bool,
    pub(super) with_position: bool,
    pub(super) destination: Option<&'a Bytes>,
    /// Whether the scores in the destination are distances instead of geohashes.
    pub(super) stores_distances: bool,
}

#[derive(Clone, Copy)]
pub(super) enum DistanceOrder {
    NearestFirst,
    FarthestFirst,
}

impl SearchOptions<'_> {
    /// Returns whether the reply has more than the name of each member.
    pub(super) const fn has_details(&self) -> bool {
        self.with_distance || self.with_hash || self.with_position
    }
}

#[derive(Clone, Copy)]
enum Center {
    Member(Position),
    Coordinates(Position),
}

pub(super) struct SearchParser<'a> {
    command: SearchCommand,
    set: &'a Collection,
    /// The arguments that remain to be parsed.
    arguments: &'a [Bytes],
    center: Option<Center>,
    shape: Option<(Shape, Unit)>,
    options: SearchOptions<'a>,
}

impl<'a> SearchParser<'a> {
    /// `arguments` are those after the source key, and `destination` is the one before it.
    pub(super) fn new(
        command: SearchCommand,
        set: &'a Collection,
        destination: Option<&'a Bytes>,
        arguments: &'a [Bytes],
    ) -> Self {
        let options = SearchOptions { destination, ..SearchOptions::default() };
        Self { command, set, arguments, center: None, shape: None, options }
    }

    pub(super) fn parse(
        mut self,
        context: &mut CommandContext<'_>,
    ) -> Result<SearchRequest<'a>, CommandError> {
        self.parse_fixed_arguments(context)?;
        while !self.arguments.is_empty() {
            self.parse_option(context)?;
        }
        self.finish()
    }

    /// Parses the center and the radius of the commands that have them before their options.
    fn parse_fixed_arguments(
        &mut self,
        context: &mut CommandContext<'_>,
    ) -> Result<(), CommandError> {
        match self.command {
            SearchCommand::Search | SearchCommand::SearchStore => {}
            SearchCommand::Radius | SearchCommand::RadiusReadOnly => {
                self.parse_coordinates()?;
                self.shape = Some(parse_circle(self.take()?)?);
            }
            SearchCommand::RadiusByMember | SearchCommand::RadiusByMemberReadOnly => {
                self.parse_member(context)?;

                // Redis does not validate the radius if the key is missing.
                let circle = self.take()?;
                self.shape = Some(if self.set.is_empty() {
                    (Shape::Circle { radius: 0.0 }, Unit::METER)
                } else {
                    parse_circle(circle)?
                });
            }
        }
        Ok(())
    }

    fn parse_option(&mut self, context: &mut CommandContext<'_>) -> Result<(), CommandError> {
        use SearchCommand::{Radius, RadiusByMember, Search, SearchStore};

        // An option for the center or the shape may be repeated, but excludes its alternative.
        let has_member = matches!(self.center, Some(Center::Member(_)));
        let has_coordinates = matches!(self.center, Some(Center::Coordinates(_)));
        let has_circle = matches!(self.shape, Some((Shape::Circle { .. }, _)));
        let has_box = matches!(self.shape, Some((Shape::Box { .. }, _)));

        let [option] = self.take()?;
        match (keyword(option).as_str(), self.command) {
            ("withdist", _) => self.options.with_distance = true,
            ("withhash", _) => self.options.with_hash = true,
            ("withcoord", _) => self.options.with_position = true,
            ("asc", _) => self.options.order = Some(DistanceOrder::NearestFirst),
            ("desc", _) => self.options.order = Some(DistanceOrder::FarthestFirst),
            ("any", _) => self.options.any = true,
            ("count", _) => self.parse_count()?,

            // `KeyPositions::GeoRadius` must find the same destination.
            (name @ ("store" | "storedist"), Radius | RadiusByMember) => {
                let [destination] = self.take()?;
                self.options.destination = Some(destination);
                self.options.stores_distances = name == "storedist";
            }
            ("storedist", SearchStore) => self.options.stores_distances = true,

            ("frommember", Search | SearchStore) if !has_coordinates => {
                self.parse_member(context)?;
            }
            ("fromlonlat", Search | SearchStore) if !has_member => self.parse_coordinates()?,
            ("byradius", Search | SearchStore) if !has_box => {
                self.shape = Some(parse_circle(self.take()?)?);
            }
            ("bybox", Search | SearchStore) if !has_circle => {
                self.shape = Some(parse_box(self.take()?)?);
            }
            _ => return Err(SYNTAX),
        }
        Ok(())
    }

    fn parse_coordinates(&mut self) -> Result<(), CommandError> {
        let [longitude, latitude] = self.take()?;
        self.center = Some(Center::Coordinates(parse_position(longitude, latitude)?));
        Ok(())
    }

    fn parse_member(&mut self, context: &mut CommandContext<'_>) -> Result<(), CommandError> {
        let [member] = self.take()?;
        let position = match geohash_of(context, self.set, member)? {
            Some(geohash) => geohash.position(),
            // A missing key is not an error, and the search finds nothing around any center.
            None if self.set.is_empty() => Position::default(),
            None => return Err(CommandError::text("ERR could not decode requested zset member")),
        };

        self.center = Some(Center::Member(position));
        Ok(())
    }

    fn parse_count(&mut self) -> Result<(), CommandError> {
        let [count] = self.take()?;
        let Ok(count @ 1..) = usize::try_from(parse_integer(count)?) else {
            return Err(CommandError::text("ERR COUNT must be > 0"));
        };

        self.options.count = Some(count);
        Ok(())
    }

    /// Checks that the options are complete and compatible.
    fn finish(self) -> Result<SearchRequest<'a>, CommandError> {
        let Self { command, center, shape, mut options, .. } = self;
        let is_search_store = command == SearchCommand::SearchStore;

        if options.destination.is_some() && options.has_details() {
            let name = if is_search_store { "GEOSEARCHSTORE" } else { "STORE option in GEORADIUS" };
            let problem = "is not compatible with WITHDIST, WITHHASH and WITHCOORD options";
            return Err(format!("ERR {name} {problem}").into());
        }

        let missing = |alternatives: &str| {
            let name = if is_search_store { "GEOSEARCHSTORE" } else { "GEOSEARCH" };
            format!("ERR exactly one of {alternatives} can be specified for {name}")
        };
        let (Center::Member(center) | Center::Coordinates(center)) =
            center.ok_or_else(|| missing("FROMMEMBER or FROMLONLAT"))?;
        let (shape, unit) = shape.ok_or_else(|| missing("BYRADIUS and BYBOX"))?;

        if options.any && options.count.is_none() {
            return Err(CommandError::text("ERR the ANY argument requires COUNT argument"));
        }
        if options.count.is_some() && !options.any {
            options.order.get_or_insert(DistanceOrder::NearestFirst);
        }

        Ok(SearchRequest { area: Area { center, shape }, unit, options })
    }

    /// Removes the next `N` arguments, or fails with a syntax error if there are fewer.
    fn take<const N: usize>(&mut self) -> Result<&'a [Bytes; N], CommandError> {
        let (taken, rest) = split(self.arguments)?;
        self.arguments = rest;
        Ok(taken)
    }
}
