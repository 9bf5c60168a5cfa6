//! The area of a search, and its relation to positions and to the bounds of grid cells.

use super::position::{
    Bounds, DISTANCE_METERS_MAX, EARTH_RADIUS_METERS, LATITUDE_MAX, Position, meridian_distance,
};

/// Bounds that miss an area by less than this still count as overlapping it. That exceeds the
/// rounding error of any distance.
const TOLERANCE_METERS: f64 = 1.0;

#[derive(Debug, Clone, Copy)]
pub(crate) struct Area {
    pub(crate) center: Position,
    pub(crate) shape: Shape,
}

/// All lengths are in meters, and may be infinite.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Shape {
    Circle {
        radius: f64,
    },
    /// The width is measured at the latitude of each position, so a box spans more degrees of
    /// longitude on the side that faces a pole.
    Box {
        half_width: f64,
        half_height: f64,
    },
}

/// How many degrees an area extends from its center, at most.
pub(super) struct Extent {
    pub(super) longitude: f64,
    pub(super) latitude: f64,
}

impl Area {
    /// Returns the distance in meters from the center, or `None` if the position is outside.
    pub(crate) fn distance_if_inside(&self, position: Position) -> Option<f64> {
        match self.shape {
            Shape::Circle { radius } => {
                let distance = self.center.distance_to(position);
                (distance <= radius).then_some(distance)
            }
            Shape::Box { half_width, half_height } => {
                let is_inside = self.vertical_distance(position.latitude) <= half_height
                    && self.horizontal_distance(position) <= half_width;
                is_inside.then(|| self.center.distance_to(position))
            }
        }
    }

    /// Returns whether any position within the bounds may be inside the area.
    pub(super) fn overlaps(&self, bounds: Bounds) -> bool {
        match self.shape {
            Shape::Circle { radius } => {
                bounds.distance_from(self.center) <= radius + TOLERANCE_METERS
            }
            Shape::Box { half_width, half_height } => {
                let degrees = degrees_of(half_height + TOLERANCE_METERS);
                let south = bounds.south.max(self.center.latitude - degrees);
                let north = bounds.north.min(self.center.latitude + degrees);
                if south > north {
                    return false;
                }

                // Meridians are closest to each other at the latitude that is nearest to a pole.
                let nearest = Position {
                    longitude: bounds.nearest_longitude(self.center.longitude),
                    latitude: south.abs().max(north.abs()),
                };
                self.horizontal_distance(nearest) <= half_width + TOLERANCE_METERS
            }
        }
    }

    /// Returns whether all positions within the bounds are inside the area, apart from rounding.
    pub(super) fn covers(&self, bounds: Bounds) -> bool {
        // The position that is farthest from the center is nearest to its antipode.
        let antipode = self.center.antipode();

        match self.shape {
            Shape::Circle { radius } => {
                DISTANCE_METERS_MAX - bounds.distance_from(antipode) <= radius
            }
            Shape::Box { half_width, half_height } => {
                let farthest = Position {
                    longitude: bounds.nearest_longitude(antipode.longitude),
                    latitude: 0_f64.clamp(bounds.south, bounds.north),
                };
                self.vertical_distance(bounds.south) <= half_height
                    && self.vertical_distance(bounds.north) <= half_height
                    && self.horizontal_distance(farthest) <= half_width
            }
        }
    }

    pub(super) fn extent(&self) -> Extent {
        let (half_width, half_height) = match self.shape {
            Shape::Circle { radius } => (radius, radius),
            Shape::Box { half_width, half_height } => (half_width, half_height),
        };
        let latitude = degrees_of(half_height);

        // Solve the haversine formula for the longitude, at the latitude that is nearest to a pole.
        let polar_latitude = (self.center.latitude.abs() + latitude).min(LATITUDE_MAX);
        let angle = half_width.min(DISTANCE_METERS_MAX) / EARTH_RADIUS_METERS;
        let sine = (angle / 2.0).sin() / polar_latitude.to_radians().cos();
        let longitude = 2.0 * sine.min(1.0).asin().to_degrees();

        Extent { longitude, latitude }
    }

    fn vertical_distance(&self, latitude: f64) -> f64 {
        meridian_distance(latitude, self.center.latitude)
    }

    /// Returns the distance to the position with the same latitude on the center's meridian.
    fn horizontal_distance(&self, position: Position) -> f64 {
        position.distance_to(Position { longitude: self.center.longitude, ..position })
    }
}

/// Converts a distance along a meridian to degrees of latitude.
fn degrees_of(meters: f64) -> f64 {
    (meters / EARTH_RADIUS_METERS).to_degrees()
}
