//! Positions on the Earth and the distances between them. The Earth is the same sphere as in Redis.

use std::f64::consts::PI;

pub(super) const LONGITUDE_MAX: f64 = 180.0;
/// The limit of the Web Mercator projection. Redis stores nothing that is closer to a pole.
pub(super) const LATITUDE_MAX: f64 = 85.051_128_78;

pub(super) const EARTH_RADIUS_METERS: f64 = 6_372_797.560_856;
/// The distance between opposite positions.
pub(super) const DISTANCE_METERS_MAX: f64 = PI * EARTH_RADIUS_METERS;

/// A longitude and a latitude in degrees.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub(crate) struct Position {
    pub(crate) longitude: f64,
    pub(crate) latitude: f64,
}

impl Position {
    /// Returns whether a geohash can represent the position.
    pub(crate) fn is_valid(self) -> bool {
        self.longitude.abs() <= LONGITUDE_MAX && self.latitude.abs() <= LATITUDE_MAX
    }

    /// Returns the great-circle distance in meters, by the haversine formula. `STOREDIST` exposes
    /// every bit of the result, so the order of the operations must not change.
    pub(crate) fn distance_to(self, other: Self) -> f64 {
        let east_sine = ((other.longitude.to_radians() - self.longitude.to_radians()) / 2.0).sin();
        if east_sine == 0.0 {
            return meridian_distance(self.latitude, other.latitude);
        }

        let from = self.latitude.to_radians();
        let to = other.latitude.to_radians();
        let north_sine = ((to - from) / 2.0).sin();
        let haversine = north_sine * north_sine + from.cos() * to.cos() * east_sine * east_sine;

        // Rounding can take the haversine of opposite positions above 1.
        2.0 * EARTH_RADIUS_METERS * haversine.min(1.0).sqrt().asin()
    }

    /// Returns the position on the opposite side of the Earth.
    pub(super) fn antipode(self) -> Self {
        let longitude = self.longitude - LONGITUDE_MAX.copysign(self.longitude);
        Self { longitude, latitude: -self.latitude }
    }
}

/// The positions between two meridians and two parallels. It never crosses the date line.
#[derive(Debug, Clone, Copy)]
pub(super) struct Bounds {
    pub(super) west: f64,
    pub(super) east: f64,
    pub(super) south: f64,
    pub(super) north: f64,
}

impl Bounds {
    /// Returns the longitude within the bounds that is nearest to `longitude` in either direction.
    pub(super) fn nearest_longitude(self, longitude: f64) -> f64 {
        if (self.west..=self.east).contains(&longitude) {
            return longitude;
        }

        let degrees_eastward = (self.west - longitude).rem_euclid(360.0);
        let degrees_westward = (longitude - self.east).rem_euclid(360.0);
        if degrees_eastward < degrees_westward { self.west } else { self.east }
    }

    /// Returns the distance in meters from `from` to the nearest position within the bounds.
    pub(super) fn distance_from(self, from: Position) -> f64 {
        // On every parallel, the nearest position has this longitude.
        let longitude = self.nearest_longitude(from.longitude);

        // The great circle of that meridian comes closest to `from` at this latitude. If that is
        // outside the bounds, one of the corners is nearest.
        let (sine, cosine) = from.latitude.to_radians().sin_cos();
        let longitude_cosine = (longitude - from.longitude).to_radians().cos();
        let closest = sine.atan2(cosine * longitude_cosine).to_degrees();

        let latitudes = [self.south, closest.clamp(self.south, self.north), self.north];
        let distances =
            latitudes.map(|latitude| from.distance_to(Position { longitude, latitude }));
        distances.into_iter().fold(f64::INFINITY, f64::min)
    }
}

/// Returns the distance in meters between two latitudes on one meridian.
pub(super) fn meridian_distance(from: f64, to: f64) -> f64 {
    EARTH_RADIUS_METERS * (to.to_radians() - from.to_radians()).abs()
}
