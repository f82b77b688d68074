//! The places of GEO fields, and the circles that queries ask for.
//!
//! A place is stored as one integer, exact to a centimetre: its band of latitudes, its longitude, and its latitude within the
//! band. The places of a circle thus lie in one range of integers per band, or in two across the date line.

use std::ops::RangeInclusive;

use larder_base::geo::{EARTH_RADIUS_M, LAT_MAX, Place, distance_m, lat_distance_m};
use larder_base::number::parse_f64;

use crate::error::Error;
use crate::words::upper;

/// The low bits of a latitude, which lie within a band. A band is 20 km high.
const WITHIN_BITS: u32 = 22;
const WITHIN: u64 = (1 << WITHIN_BITS) - 1;
const STEP_MAX: u64 = u32::MAX as u64;

/// Reads `longitude,latitude`.
pub(crate) fn parse_place(text: &[u8]) -> Option<Place> {
    let mut parts = text.splitn(2, |byte| b", ".contains(byte));
    let (lon, lat) = (parse_f64(parts.next()?)?, parse_f64(parts.next()?.trim_ascii_start())?);
    (lon.abs() <= 180.0 && lat.abs() <= LAT_MAX).then_some((lon, lat))
}

/// The stored form of a place.
pub(crate) fn code((lon, lat): Place) -> u64 {
    let lat = step(lat, 90.0);
    pack(lat >> WITHIN_BITS, step(lon, 180.0), lat & WITHIN)
}

fn pack(band: u64, lon: u64, within: u64) -> u64 {
    (band << 32 | lon) << WITHIN_BITS | within
}

fn place(code: u64) -> Place {
    let degrees = |step: u64, max: f64| (step as f64 / STEP_MAX as f64 * 2.0 - 1.0) * max;
    let lat = code >> (32 + WITHIN_BITS) << WITHIN_BITS | code & WITHIN;
    (degrees(code >> WITHIN_BITS & STEP_MAX, 180.0), degrees(lat, 90.0))
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the share is from 0 to 1"
)]
fn step(degrees: f64, max: f64) -> u64 {
    (((degrees / max + 1.0) / 2.0).clamp(0.0, 1.0) * STEP_MAX as f64).round() as u64
}

/// All places up to a distance from one.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Circle {
    centre: Place,
    radius_m: f64,
}

impl Circle {
    pub fn new(centre: Place, radius: f64, unit: &[u8]) -> Result<Circle, Error> {
        let metres = match upper(unit).as_str() {
            "M" => 1.0,
            "KM" => 1000.0,
            "MI" => 1609.34,
            "FT" => 0.3048,
            _ => return Err(Error::new("Invalid GeoFilter unit")),
        };
        if centre.0.abs() > 180.0 || centre.1.abs() > 90.0 {
            return Err(Error::new("Invalid GeoFilter lat/lon"));
        }
        if radius <= 0.0 {
            return Err(Error::new("Invalid GeoFilter radius"));
        }
        // The centre is rounded like the places, so that the smallest circle around a place contains it.
        Ok(Circle { centre: place(code(centre)), radius_m: radius * metres })
    }

    pub fn contains(&self, code: u64) -> bool {
        let place = place(code);
        lat_distance_m(self.centre.1, place.1) <= self.radius_m
            && distance_m(self.centre, place) <= self.radius_m
    }

    /// Ranges of codes that include all its places.
    pub fn ranges(&self) -> Vec<RangeInclusive<u64>> {
        let ((lon, lat), angle) = (self.centre, self.radius_m / EARTH_RADIUS_M);
        let height = angle.to_degrees();
        let mut longitudes = vec![(-180.0, 180.0)];
        // A circle around a pole has all longitudes.
        if lat.abs() + height < 90.0 {
            let width = (angle.sin() / lat.to_radians().cos()).min(1.0).asin().to_degrees();
            longitudes =
                [-360.0, 0.0, 360.0].map(|turn| (lon - width + turn, lon + width + turn)).into();
            longitudes.retain(|(west, east)| *west <= 180.0 && *east >= -180.0);
        }
        let band = |lat: f64| step(lat, 90.0) >> WITHIN_BITS;
        let of_band = |band| {
            longitudes.iter().map(move |(west, east)| {
                pack(band, step(*west, 180.0), 0)..=pack(band, step(*east, 180.0), WITHIN)
            })
        };
        (band(lat - height)..=band(lat + height)).flat_map(of_band).collect()
    }
}

#[cfg(test)]
mod tests {
    use larder_base::rng::Rng;

    use super::*;

    #[test]
    fn the_ranges_of_a_circle_include_its_edge() {
        let mut rng = Rng::new(1);
        for scale in [360.0, 10.0, 0.001].into_iter().cycle().take(3000) {
            let mut spread = |width: f64| (rng.unit_f64() - 0.5) * width;
            let centre = (spread(400.0).clamp(-180.0, 180.0), spread(180.0));
            let lon = (centre.0 + spread(scale) + 540.0) % 360.0 - 180.0;
            let edge = (lon, (centre.1 + spread(scale)).clamp(-LAT_MAX, LAT_MAX));
            let circle =
                |more: f64| Circle::new(centre, distance_m(centre, edge) + more, b"m").unwrap();
            assert!(circle(0.02).contains(code(edge)) && !circle(-0.02).contains(code(edge)));
            assert!(
                circle(0.02).ranges().iter().any(|range| range.contains(&code(edge))),
                "{centre:?} {edge:?}"
            );
        }
    }
}
