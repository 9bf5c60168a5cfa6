//! Compares searches with a scan of all members, and counts their work.

use std::convert::Infallible;

use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};

use super::{
    area::{Area, Shape},
    candidates::Candidates,
    geohash::Geohash,
    position::{LATITUDE_MAX, Position},
};

const fn at(longitude: f64, latitude: f64) -> Position {
    Position { longitude, latitude }
}

const fn circle(radius: f64) -> Shape {
    Shape::Circle { radius }
}

const fn rectangle(half_width: f64, half_height: f64) -> Shape {
    Shape::Box { half_width, half_height }
}

/// A city, the middle of the grid, both sides of the date line, and the limits of the latitude.
const PLACES: [Position; 7] = [
    at(13.4, 52.5),
    at(0.0, 0.0),
    at(180.0, 10.0),
    at(-180.0, 10.0),
    at(40.0, LATITUDE_MAX),
    at(180.0, LATITUDE_MAX),
    at(-100.0, -LATITUDE_MAX),
];

/// Returns a position up to this many degrees away. It is often on a limit of the coordinates.
fn near(random: &mut StdRng, place: Position, degrees: f64) -> Position {
    let longitude = place.longitude + random.random_range(-degrees..=degrees);
    let latitude = place.latitude + random.random_range(-degrees..=degrees);
    at(longitude.clamp(-180.0, 180.0), latitude.clamp(-LATITUDE_MAX, LATITUDE_MAX))
}

/// Returns the sorted scores of `count` positions near each place.
fn scores_near(places: &[Position], degrees: &[f64], count: usize) -> Vec<f64> {
    let random = &mut StdRng::seed_from_u64(1);
    let mut scores = Vec::new();
    for place in places.repeat(count) {
        let degrees = *degrees.choose(random).unwrap();
        scores.push(Geohash::of(near(random, place, degrees)).score());
    }
    scores.sort_by(f64::total_cmp);
    scores
}

fn is_inside(area: &Area, score: f64) -> bool {
    area.distance_if_inside(Geohash::from_score(score).position()).is_some()
}

/// Returns the sorted ranks of the members in the area. Also returns the work, which is the number
/// of examined members plus the number of lookups of a rank.
fn search(scores: &[f64], area: Area) -> (Vec<usize>, usize) {
    let mut lookups = 0;
    let mut rank_of = |score| {
        lookups += 1;
        Ok::<_, Infallible>(scores.partition_point(|other| *other < score) as u64)
    };

    let mut candidates = Candidates::new(area);
    let mut ranks = Vec::new();
    while let Ok(Some(next)) = candidates.next_ranks(&mut rank_of) {
        ranks.extend(next.map(|rank| rank as usize));
    }

    let work = ranks.len() + lookups;
    ranks.retain(|rank| is_inside(&area, scores[*rank]));
    ranks.sort_unstable();
    (ranks, work)
}

#[test]
fn search_finds_each_member_of_its_area_once() {
    let degrees = [0.0, 1e-5, 1e-3, 0.1, 5.0, 60.0, 170.0];
    let scores = scores_near(&PLACES, &degrees, 600);
    let random = &mut StdRng::seed_from_u64(2);

    for _ in 0..1_500 {
        let place = *PLACES.choose(random).unwrap();
        let distance = *degrees.choose(random).unwrap();
        let center = near(random, place, distance);

        // The distance of a member puts that member exactly on the border.
        let member = Geohash::from_score(*scores.choose(random).unwrap()).position();
        let [first, second] = [(); 2].map(|()| match random.random_range(0..10) {
            0 => 0.0,
            1 => f64::INFINITY,
            2 | 3 => center.distance_to(member),
            _ => 10_f64.powf(random.random_range(-1.0..7.5)),
        });
        let shape = if random.random() { circle(first) } else { rectangle(first, second) };

        let area = Area { center, shape };
        let expected = (0..scores.len()).filter(|rank| is_inside(&area, scores[*rank]));
        assert!(search(&scores, area).0 == Vec::from_iter(expected), "{area:?}");
    }
}

#[test]
fn work_depends_on_the_members_of_the_area() {
    // Each case has a crowd of 50,000 members, up to 0.05 degrees from its place.
    for (name, crowd, center, shape) in [
        ("in a crowd", at(13.4, 52.5), at(13.4, 52.5), circle(300.0)),
        ("all of a crowd", at(13.4, 52.5), at(13.4, 52.5), circle(f64::INFINITY)),
        ("a point", at(13.4, 52.5), at(13.4, 52.5), circle(0.0)),
        ("beside a crowd", at(13.4, 52.5), at(13.4, 53.5), circle(100e3)),
        ("a flat box", at(13.4, 52.5), at(13.4, 52.6), rectangle(5_000e3, 1e3)),
        ("a tall box", at(13.4, 52.5), at(13.5, 0.0), rectangle(1e3, f64::INFINITY)),
        ("on the date line", at(179.94, 10.0), at(-180.0, 10.0), circle(1_500.0)),
        ("on the eastern edge", at(180.0, 10.0), at(180.0, 10.0), circle(100.0)),
        ("on the northern edge", at(40.0, 85.05), at(40.0, 85.05), rectangle(10.0, 200.0)),
        ("across a pole", at(-140.0, 84.0), at(40.0, 85.0), circle(1_200e3)),
        ("all but the antipode", at(-166.6, -52.5), at(13.4, 52.5), circle(20_000e3)),
    ] {
        let scores = scores_near(&[crowd], &[0.05], 50_000);
        let (found, work) = search(&scores, Area { center, shape });
        assert!(work <= found.len() + 1_500, "{name}: {work} steps for {}", found.len());
    }
}

#[test]
fn scores_outside_the_grid_are_not_examined() {
    let scores = [f64::NEG_INFINITY, -0.5, 5e15, 1e17, f64::INFINITY].map(|score| [score; 1_000]);
    let area = Area { center: at(0.0, 0.0), shape: circle(f64::INFINITY) };
    let (found, work) = search(scores.as_flattened(), area);
    assert!(found.is_empty() && work < 100, "{work} steps for {}", found.len());
}
