//! Distances on the earth, which is a sphere of the size that Redis assumes.

/// The highest latitude of a stored place.
pub const LAT_MAX: f64 = 85.05112878;
/// The radius of the sphere.
pub const EARTH_RADIUS_M: f64 = 6372797.560856;

/// Longitude and latitude in degrees.
pub type Place = (f64, f64);

/// Metres between two latitudes, along a meridian.
pub fn lat_distance_m(a: f64, b: f64) -> f64 {
    EARTH_RADIUS_M * (b.to_radians() - a.to_radians()).abs()
}

/// Metres between two places on a sphere, by the haversine formula.
pub fn distance_m((lon_a, lat_a): Place, (lon_b, lat_b): Place) -> f64 {
    let half_sine = |from: f64, to: f64| ((to.to_radians() - from.to_radians()) / 2.0).sin();
    let (east, north) = (half_sine(lon_a, lon_b), half_sine(lat_a, lat_b));
    // Along a meridian the arc is known without the rounding of a sine and its inverse.
    if east == 0.0 {
        return lat_distance_m(lat_a, lat_b);
    }
    let narrowing = lat_a.to_radians().cos() * lat_b.to_radians().cos();
    let half_chord = (north * north + narrowing * east * east).sqrt();
    2.0 * EARTH_RADIUS_M * half_chord.min(1.0).asin()
}
