//! Geohashes: the earth halved again and again in both directions, places on it, and the stretches of
//! scores in which a search has to look. It follows Redis's choice of cells and their order, as clients
//! see both. It knows no command and no key.

use std::ops::Range;

use larder_base::geo::{EARTH_RADIUS_M, lat_distance_m};
pub(super) use larder_base::geo::{LAT_MAX, Place, distance_m};

const LON_MAX: f64 = 180.0;
/// Halvings of a score in each direction.
const STEPS_MAX: u32 = 26;
/// Half the way around the earth on the map's projection.
const MERCATOR_MAX_M: f64 = 20037726.37;

/// All cells of so many halvings.
#[derive(Clone, Copy)]
struct Grid {
    steps: u32,
    lat_max: f64,
}

/// One cell: its column from the west and its row from the south. The outer edges in the east and the
/// north have a number of their own, beyond the last.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Cell {
    x: u64,
    y: u64,
}

impl Grid {
    fn count(self) -> f64 {
        f64::from(1u32 << self.steps)
    }

    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "float casts saturate, and places lie within the bounds"
    )]
    fn cell(self, (lon, lat): Place) -> Cell {
        let number = |value: f64, max: f64| ((value + max) / (2.0 * max) * self.count()) as u64;
        Cell { x: number(lon, LON_MAX), y: number(lat, self.lat_max) }
    }

    /// Western and eastern bound of a cell.
    fn longitudes(self, cell: Cell) -> (f64, f64) {
        self.bounds(cell.x, LON_MAX)
    }

    /// Southern and northern bound of a cell.
    fn latitudes(self, cell: Cell) -> (f64, f64) {
        self.bounds(cell.y, self.lat_max)
    }

    fn bounds(self, number: u64, max: f64) -> (f64, f64) {
        let edge = |number: f64| -max + number / self.count() * (2.0 * max);
        (edge(number as f64), edge(number as f64 + 1.0))
    }

    /// The cell so many columns and rows away, around the edges.
    fn beside(self, cell: Cell, (right, up): (i64, i64)) -> Cell {
        let last = (1u64 << self.steps) - 1;
        // What does not move keeps its number, even one beyond the last.
        let moved = |number: u64, by: i64| {
            if by == 0 { number } else { number.wrapping_add_signed(by) & last }
        };
        Cell { x: moved(cell.x, right), y: moved(cell.y, up) }
    }

    /// The scores of the places in a cell.
    fn scores(self, cell: Cell) -> Range<f64> {
        let low = interleaved(cell);
        let shift = 2 * (STEPS_MAX - self.steps);
        (low << shift) as f64..((low + 1) << shift) as f64
    }
}

/// The finest grid, whose cells are scores.
const FINE: Grid = Grid { steps: STEPS_MAX, lat_max: LAT_MAX };

/// Rows and columns bit by bit in turn.
fn interleaved(cell: Cell) -> u64 {
    spread(cell.y) | spread(cell.x) << 1
}

/// Every other group of so many bits, beginning with the lowest.
const fn groups(width: u32) -> u64 {
    u64::MAX / ((1 << width) + 1)
}

/// Moves bit `i` of a 32-bit number to bit `2 * i`.
fn spread(number: u64) -> u64 {
    const STEPS: [(u32, u64); 5] =
        [(16, groups(16)), (8, groups(8)), (4, groups(4)), (2, groups(2)), (1, groups(1))];
    STEPS.iter().fold(number, |bits, (by, mask)| (bits | bits << by) & mask)
}

/// The inverse of [`spread`]. It ignores the odd bits.
fn gather(bits: u64) -> u64 {
    const STEPS: [(u32, u64); 5] =
        [(1, groups(2)), (2, groups(4)), (4, groups(8)), (8, groups(16)), (16, groups(32))];
    STEPS.iter().fold(bits & groups(1), |bits, (by, mask)| (bits | bits >> by) & mask)
}

/// The score of a place.
pub(super) fn score_of(place: Place) -> f64 {
    interleaved(FINE.cell(place)) as f64
}

/// The bits of a place where latitudes reach the poles, as geohash texts want them.
pub(super) fn bits_to_the_poles(place: Place) -> u64 {
    interleaved(Grid { steps: STEPS_MAX, lat_max: 90.0 }.cell(place))
}

/// A score as a whole number; what no GEOADD wrote wraps as it does on Redis's usual processors.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "float casts saturate, and both signs mean their bits"
)]
pub(super) fn bits_of(score: f64) -> u64 {
    const SIGN: f64 = 9_223_372_036_854_775_808.0;
    if score < SIGN {
        (score as i64).cast_unsigned()
    } else if score < 2.0 * SIGN {
        score as u64
    } else {
        0
    }
}

/// The middle of the cell that a score names. The outer edges have cells of their own.
pub(super) fn place_of(score: f64) -> Place {
    let bits = bits_of(score);
    let cell = Cell { x: gather(bits >> 1), y: gather(bits) };
    let middle = |(low, high): (f64, f64), max: f64| ((low + high) / 2.0).clamp(-max, max);
    (middle(FINE.longitudes(cell), LON_MAX), middle(FINE.latitudes(cell), LAT_MAX))
}

/// The middle of several places: where the directions to them point together.
pub(super) fn middle_of(places: &[Place]) -> Place {
    let (mut x, mut y, mut z) = (0.0, 0.0, 0.0);
    for (lon, lat) in places {
        let (lon, lat) = (lon.to_radians(), lat.to_radians());
        x += lat.cos() * lon.cos();
        y += lat.cos() * lon.sin();
        z += lat.sin();
    }
    (y.atan2(x).to_degrees(), z.atan2(x.hypot(y)).to_degrees())
}

/// Whether a place lies within the line through these corners, which closes itself: on the way to the east it is
/// crossed an odd number of times.
fn encloses(corners: &[Place], (lon, lat): Place) -> bool {
    let before = corners.iter().cycle().skip(corners.len().saturating_sub(1));
    let crossed = |((ax, ay), (bx, by)): &(&Place, &Place)| {
        (*ay > lat) != (*by > lat) && lon < (bx - ax) * (lat - ay) / (by - ay) + ax
    };
    corners.iter().zip(before).filter(crossed).count() % 2 == 1
}

/// The scores of at most nine cells that together hold these corners and all between them.
fn stretches_between(corners: &[Place]) -> Vec<Range<f64>> {
    let least = |a: Place, b: &Place| (a.0.min(b.0), a.1.min(b.1));
    let most = |a: Place, b: &Place| (a.0.max(b.0), a.1.max(b.1));
    let Some(any) = corners.first() else { return Vec::new() };
    let (low, high) = (corners.iter().fold(*any, least), corners.iter().fold(*any, most));
    let mut grid = FINE;
    loop {
        let (first, last) = (grid.cell(low), grid.cell(high));
        if grid.steps <= 1 || (last.x - first.x <= 2 && last.y - first.y <= 2) {
            let row = |y| (first.x..=last.x).map(move |x| grid.scores(Cell { x, y }));
            return (first.y..=last.y).flat_map(row).collect();
        }
        grid.steps -= 1;
    }
}

/// What a search covers, in metres.
#[derive(Clone)]
pub(super) enum Shape {
    /// All within this distance.
    Circle(f64),
    /// All within a box of this width and height.
    Box(f64, f64),
    /// All within a line through these corners, in degrees on the flat map.
    Polygon(Vec<Place>),
}

impl Shape {
    /// The distance of a place from the centre, if it lies within.
    pub(super) fn distance_within(&self, center: Place, at: Place) -> Option<f64> {
        let within = match self {
            Shape::Polygon(corners) => encloses(corners, at),
            Shape::Circle(radius) => {
                return Some(distance_m(center, at)).filter(|far| far <= radius);
            }
            Shape::Box(width, height) => {
                lat_distance_m(center.1, at.1) <= height / 2.0
                    && distance_m((center.0, at.1), at) <= width / 2.0
            }
        };
        within.then(|| distance_m(center, at))
    }

    /// The scores of at most nine cells that together cover the shape, in the order in which Redis looks
    /// at them.
    pub(super) fn stretches(&self, center: Place) -> Vec<Range<f64>> {
        // Half the width and half the height, and how far it reaches from its centre.
        let (halves, reach) = match self {
            Shape::Circle(radius) => ((*radius, *radius), *radius),
            Shape::Box(width, height) => {
                ((width / 2.0, height / 2.0), (width / 2.0).hypot(height / 2.0))
            }
            Shape::Polygon(corners) => return stretches_between(corners),
        };
        let around = Around::new(halves, center);
        let mut grid = Grid { steps: steps_for(reach, center.1), lat_max: LAT_MAX };
        if grid.steps > 1 && !around.is_within_neighbours(grid, grid.cell(center)) {
            grid.steps -= 1;
        }
        let middle = grid.cell(center);
        let mut last = None;
        let mut stretches = Vec::with_capacity(DIRECTIONS.len());
        for direction in DIRECTIONS {
            if grid.steps >= 2 && around.ends_before(grid, middle, direction) {
                continue;
            }
            // Around a small grid the same neighbour is met from both sides.
            let cell = grid.beside(middle, direction);
            if last != Some(cell) {
                stretches.push(grid.scores(cell));
                last = Some(cell);
            }
        }
        stretches
    }
}

/// Columns and rows from the middle cell, in the order of the search.
const DIRECTIONS: [(i64, i64); 9] =
    [(0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)];

/// The degrees that a shape covers. Circles of latitude shrink towards the poles, so the side nearer to
/// one decides how many degrees its width is.
struct Around {
    west: f64,
    south: f64,
    east: f64,
    north: f64,
}

impl Around {
    fn new((width, height): (f64, f64), (lon, lat): Place) -> Around {
        let up = (height / EARTH_RADIUS_M).to_degrees();
        let polar = if lat < 0.0 { lat - up } else { lat + up };
        let aside = (width / EARTH_RADIUS_M / polar.to_radians().cos()).to_degrees();
        Around { west: lon - aside, south: lat - up, east: lon + aside, north: lat + up }
    }

    /// Whether the middle cell's four neighbours reach as far as the shape does.
    fn is_within_neighbours(&self, grid: Grid, middle: Cell) -> bool {
        let beside = |direction| grid.beside(middle, direction);
        grid.latitudes(beside((0, 1))).1 >= self.north
            && grid.latitudes(beside((0, -1))).0 <= self.south
            && grid.longitudes(beside((1, 0))).1 >= self.east
            && grid.longitudes(beside((-1, 0))).0 <= self.west
    }

    /// Whether the shape does not leave the middle cell in this direction.
    fn ends_before(&self, grid: Grid, middle: Cell, (right, up): (i64, i64)) -> bool {
        let ((west, east), (south, north)) = (grid.longitudes(middle), grid.latitudes(middle));
        (up < 0 && south < self.south)
            || (up > 0 && north > self.north)
            || (right < 0 && west < self.west)
            || (right > 0 && east > self.east)
    }
}

/// The halvings of the finest grid whose cells are wider than a shape that reaches so far from its centre.
///
/// A cell narrows with the cosine of its latitude. The grid decides the order of unsorted replies, so the
/// cosine is approximated by the three bands that Redis's replies show.
fn steps_for(reach_m: f64, lat: f64) -> u32 {
    let narrowing = match lat.abs() {
        ..=66.0 => 1.0,
        ..=80.0 => 0.5,
        _ => 0.25,
    };
    let half_width_m = |steps| MERCATOR_MAX_M * narrowing / Grid { steps, ..FINE }.count();
    (1..=STEPS_MAX).rfind(|&steps| half_width_m(steps) > reach_m).unwrap_or(1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn place() -> impl Strategy<Value = Place> {
        (-180.0..180.0f64, -85.0..85.0f64)
    }

    proptest! {
        /// A place lies within its score's cell, at most a metre from the middle.
        #[test]
        fn scores_name_places(at in place()) {
            prop_assert!(distance_m(at, place_of(score_of(at))) < 1.0);
        }

        /// The stretches hold every place of a shape that crosses neither the date line nor the polar
        /// regions, where Redis's way loses some.
        #[test]
        fn stretches_cover_their_shape(
            center in (-120.0..120.0f64, -60.0..60.0f64),
            step in (-1.0..1.0f64, -1.0..1.0f64),
            reach in 1.0..1_000_000.0f64,
            is_box in any::<bool>(),
        ) {
            let shape = if is_box { Shape::Box(reach, reach * 2.0) } else { Shape::Circle(reach) };
            let degrees = (reach / EARTH_RADIUS_M).to_degrees() * 2.0;
            let at = place_of(score_of((center.0 + step.0 * degrees, center.1 + step.1 * degrees)));
            let score = score_of(at);
            if shape.distance_within(center, at).is_some() {
                prop_assert!(shape.stretches(center).iter().any(|part| part.contains(&score)));
            }
        }

        /// A polygon's stretches hold every place in it, wherever it lies.
        #[test]
        fn stretches_cover_their_polygon(
            corners in prop::collection::vec((-180.0..=180.0f64, -LAT_MAX..=LAT_MAX), 3..6),
            size in 0.0..1.0f64,
            at in place(),
        ) {
            let (lon, lat) = corners[0];
            let near = |(x, y): &Place| (lon + (x - lon) * size, lat + (y - lat) * size);
            let shape = Shape::Polygon(corners.iter().map(near).collect());
            let score = score_of(near(&at));
            if shape.distance_within(at, place_of(score)).is_some() {
                prop_assert!(shape.stretches(at).iter().any(|part| part.contains(&score)));
            }
        }

        /// No score is in two stretches, so nothing is found twice, except where the grid is so small that
        /// the search goes around the earth.
        #[test]
        fn stretches_do_not_overlap(center in place(), reach in 1.0..2_000_000.0f64) {
            let parts = Shape::Circle(reach).stretches(center);
            for (at, one) in parts.iter().enumerate() {
                for other in parts.iter().skip(at + 1) {
                    prop_assert!(one.end <= other.start || other.end <= one.start);
                }
            }
        }
    }
}
