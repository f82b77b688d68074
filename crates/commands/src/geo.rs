//! Commands on places: members of sorted sets whose score is a 52-bit geohash. Where a search has to look
//! is `cells`' matter.

use std::ops::Bound;

use larder_base::number;
use larder_store::value::SortedSet;
use smallvec::SmallVec;

use crate::args::Args;
use crate::context::{Context, Outcome};
use crate::error::CommandError;
use crate::fixed;
use crate::sorted_set::{Options, add, ranges};
use crate::support::at_least_one;

mod cells;
mod rows;

use cells::{
    LAT_MAX, Shape, bits_of, bits_to_the_poles, distance_m, middle_of, place_of, score_of,
};

pub use rows::COMMANDS;

fn unit(args: Args<'_>, at: usize) -> Result<f64, CommandError> {
    match args.at(at).to_ascii_lowercase().as_slice() {
        b"m" => Ok(1.0),
        b"km" => Ok(1000.0),
        b"ft" => Ok(0.3048),
        b"mi" => Ok(1609.34),
        _ => Err(CommandError::text("ERR unsupported unit provided. please use M, KM, FT, MI")),
    }
}

fn lon_lat(args: Args<'_>, at: usize) -> Result<(f64, f64), CommandError> {
    let (lon, lat) = (args.f64(at)?, args.f64(at + 1)?);
    if lon.abs() > 180.0 || lat.abs() > LAT_MAX {
        return Err(CommandError::new(format!(
            "ERR invalid longitude,latitude pair {lon:.6},{lat:.6}"
        )));
    }
    Ok((lon, lat))
}

fn length(args: Args<'_>, at: usize, what: &str) -> Result<f64, CommandError> {
    number::parse_f64(args.at(at))
        .ok_or_else(|| CommandError::new(format!("ERR need numeric {what}")))
}

fn with_decimals(value: f64, decimals: usize) -> String {
    let mut text = String::with_capacity(24);
    fixed::write(&mut text, value, decimals);
    text
}

fn coordinates(ctx: &mut Context<'_>, at: (f64, f64)) {
    ctx.reply.array(2);
    let mut text = String::with_capacity(24);
    for value in [at.0, at.1] {
        text.clear();
        fixed::write(&mut text, value, 17);
        let text = text.trim_end_matches('0').trim_end_matches('.');
        if ctx.reply.is_resp3() {
            ctx.reply.raw(format!(",{text}\r\n").as_bytes());
        } else {
            ctx.reply.bulk(text.as_bytes());
        }
    }
}

/// A copy adds the scores that were computed here: not every node rounds alike.
fn repeat(ctx: &mut Context<'_>, args: Args<'_>, pairs: &[(f64, &[u8])]) {
    let options = args.len() - 3 * pairs.len();
    let scores: Vec<String> = pairs.iter().map(|(score, _)| with_decimals(*score, 0)).collect();
    let mut words: Vec<&[u8]> = vec![b"ZADD", args.at(1)];
    words.extend(args.span(2, options - 2));
    for (score, (_, member)) in scores.iter().zip(pairs) {
        words.extend([score.as_bytes(), member]);
    }
    ctx.effects.replicate_as_if_changed(&words);
}

fn geoadd(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let mut options = Options::default();
    let mut at = 2;
    loop {
        match args.at(at).to_ascii_uppercase().as_slice() {
            b"NX" => options.only_new = true,
            b"XX" => options.only_old = true,
            b"CH" => options.changed = true,
            _ => break,
        }
        at += 1;
    }
    if args.from(at).is_empty()
        || !args.from(at).len().is_multiple_of(3)
        || (options.only_new && options.only_old)
    {
        return Err(CommandError::SYNTAX);
    }
    let mut pairs = Vec::new();
    while at < args.len() {
        let (lon, lat) = lon_lat(args, at)?;
        pairs.push((score_of((lon, lat)), args.at(at + 2)));
        at += 3;
    }
    if ctx.effects.are_wanted() {
        repeat(ctx, args, &pairs);
    }
    add(ctx, args.at(1), &pairs, options)
}

fn geodist(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let scale = match args.len() {
        4 => 1.0,
        5 => unit(args, 4)?,
        _ => return Err(CommandError::SYNTAX),
    };
    let sorted = ctx.keys.read::<SortedSet>(args.at(1))?;
    let score = |member| sorted.and_then(|sorted| sorted.score(member));
    match (score(args.at(2)), score(args.at(3))) {
        (Some(a), Some(b)) => {
            let text = with_decimals(distance_m(place_of(a), place_of(b)) / scale, 4);
            ctx.reply.bulk(text.as_bytes());
        }
        _ => ctx.reply.null(),
    }
    Ok(Outcome::Done)
}

fn scores(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Vec<Option<f64>>, CommandError> {
    let sorted = ctx.keys.read::<SortedSet>(args.at(1))?;
    Ok(args.from(2).iter().map(|member| sorted.and_then(|sorted| sorted.score(member))).collect())
}

fn geohash(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    const LETTERS: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
    let scores = scores(ctx, args)?;
    ctx.reply.array(scores.len());
    for score in scores {
        let Some(score) = score else {
            ctx.reply.null();
            continue;
        };
        let bits = bits_to_the_poles(place_of(score));
        let mut text: SmallVec<[u8; 11]> = (1..11u32)
            .filter_map(|i| usize::try_from(bits >> (52 - i * 5) & 31).ok())
            .filter_map(|letter| LETTERS.get(letter).copied())
            .collect();
        text.push(b'0');
        ctx.reply.bulk(&text);
    }
    Ok(Outcome::Done)
}

fn geopos(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let scores = scores(ctx, args)?;
    ctx.reply.array(scores.len());
    for score in scores {
        match score {
            Some(score) => coordinates(ctx, place_of(score)),
            None => ctx.reply.null_array(),
        }
    }
    Ok(Outcome::Done)
}

/// Where a search says that its centre is.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    Member,
    Place,
    /// The middle of the polygon that is searched.
    Polygon,
}

/// What is searched for.
#[derive(Default)]
struct Query<'a> {
    center: Option<(f64, f64)>,
    origin: Option<Origin>,
    shape: Option<Shape>,
    scale: f64,
    coordinates: bool,
    distances: bool,
    hashes: bool,
    count: usize,
    any: bool,
    descending: Option<bool>,
    store: Option<(&'a [u8], bool)>,
}

impl<'a> Query<'a> {
    fn circle(&mut self, args: Args<'a>, at: usize) -> Result<(), CommandError> {
        let radius = length(args, at, "radius")?;
        if radius < 0.0 {
            return Err(CommandError::text("ERR radius cannot be negative"));
        }
        self.scale = unit(args, at + 1)?;
        self.shape = Some(Shape::Circle(radius * self.scale));
        Ok(())
    }

    fn rectangle(&mut self, args: Args<'a>, at: usize) -> Result<(), CommandError> {
        let (width, height) = (length(args, at, "width")?, length(args, at + 1, "height")?);
        if width < 0.0 || height < 0.0 {
            return Err(CommandError::text("ERR height or width cannot be negative"));
        }
        self.scale = unit(args, at + 2)?;
        self.shape = Some(Shape::Box(width * self.scale, height * self.scale));
        Ok(())
    }

    /// Reads `num-vertices longitude latitude ...`; returns how many arguments that are.
    fn polygon(&mut self, args: Args<'a>, at: usize) -> Result<usize, CommandError> {
        const TOO_FEW: CommandError =
            CommandError::text("ERR GEOSEARCH BYPOLYGON must have at least 3 vertices");
        let count =
            args.i64(at).map_err(|_| CommandError::text("ERR invalid number of vertices"))?;
        let count = usize::try_from(count).map_err(|_| TOO_FEW)?;
        if count < 3 || count > args.from(at + 1).len() / 2 {
            return Err(TOO_FEW);
        }
        let corner = |number| lon_lat(args, at + 1 + 2 * number);
        let corners = (0..count).map(corner).collect::<Result<Vec<_>, _>>()?;
        (self.center, self.scale) = (Some(middle_of(&corners)), 1.0);
        self.shape = Some(Shape::Polygon(corners));
        self.origin = Some(Origin::Polygon);
        Ok(1 + 2 * count)
    }

    /// Searches around a member's place, unless there is nothing to search in.
    fn around(&mut self, sorted: Option<&SortedSet>, member: &[u8]) -> Result<(), CommandError> {
        let place = |sorted: &SortedSet| sorted.score(member).map(place_of);
        if let Some(sorted) = sorted {
            let center = place(sorted);
            self.center = Some(
                center.ok_or(CommandError::data("ERR could not decode requested zset member"))?,
            );
        }
        Ok(())
    }

    /// Options from a position on; `search` = those of GEOSEARCH, else those of GEORADIUS.
    fn options(
        &mut self,
        sorted: Option<&SortedSet>,
        args: Args<'a>,
        mut at: usize,
        search: bool,
        store: bool,
    ) -> Result<(), CommandError> {
        while at < args.len() {
            let left = args.len() - at;
            match args.at(at).to_ascii_uppercase().as_slice() {
                b"WITHCOORD" => self.coordinates = true,
                b"WITHDIST" => self.distances = true,
                b"WITHHASH" => self.hashes = true,
                b"ANY" => self.any = true,
                b"ASC" => self.descending = Some(false),
                b"DESC" => self.descending = Some(true),
                b"COUNT" if left > 1 => {
                    args.i64(at + 1)?;
                    self.count = at_least_one(args, at + 1, "ERR COUNT must be > 0")?;
                    at += 1;
                }
                word @ (b"STORE" | b"STOREDIST") if !search && store && left > 1 => {
                    self.store = Some((args.at(at + 1), word == b"STOREDIST"));
                    at += 1;
                }
                b"STOREDIST" if search && store => self.store = Some((args.at(1), true)),
                b"FROMMEMBER"
                    if search && left > 1 && matches!(self.origin, None | Some(Origin::Member)) =>
                {
                    self.origin = Some(Origin::Member);
                    self.around(sorted, args.at(at + 1))?;
                    at += 1;
                }
                b"FROMLONLAT"
                    if search && left > 2 && matches!(self.origin, None | Some(Origin::Place)) =>
                {
                    self.origin = Some(Origin::Place);
                    self.center = Some(lon_lat(args, at + 1)?);
                    at += 2;
                }
                b"BYRADIUS"
                    if search
                        && left > 2
                        && matches!(self.shape, None | Some(Shape::Circle(_))) =>
                {
                    self.circle(args, at + 1)?;
                    at += 2;
                }
                b"BYBOX"
                    if search && left > 3 && matches!(self.shape, None | Some(Shape::Box(..))) =>
                {
                    self.rectangle(args, at + 1)?;
                    at += 3;
                }
                b"BYPOLYGON"
                    if search
                        && left > 2
                        && matches!(self.origin, None | Some(Origin::Polygon))
                        && matches!(self.shape, None | Some(Shape::Polygon(..))) =>
                {
                    at += self.polygon(args, at + 1)?;
                }
                _ => return Err(CommandError::SYNTAX),
            }
            at += 1;
        }
        Ok(())
    }

    /// What is missing or does not fit together, in the order in which Redis looks for it.
    fn check(&self, name: &str, search: bool) -> Result<(), CommandError> {
        let missing = |what| {
            let text = format!("ERR exactly one of {what} can be specified for {name}");
            Err(CommandError::new(text))
        };
        if self.store.is_some() && (self.coordinates || self.distances || self.hashes) {
            let name = if search { "GEOSEARCHSTORE" } else { "STORE option in GEORADIUS" };
            return Err(CommandError::new(format!(
                "ERR {name} is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
            )));
        }
        if search && self.origin.is_none() {
            return missing("FROMMEMBER or FROMLONLAT");
        }
        if search && self.shape.is_none() {
            return missing("BYRADIUS, BYBOX and BYPOLYGON");
        }
        if self.any && self.count == 0 {
            return Err(CommandError::text("ERR the ANY argument requires COUNT argument"));
        }
        Ok(())
    }

    /// The places within, in the order wanted.
    fn find(&self, sorted: Option<&SortedSet>) -> Vec<Found> {
        let mut found = Vec::new();
        let (Some(sorted), Some(shape), Some(center)) = (sorted, &self.shape, self.center) else {
            return found;
        };
        let enough = if self.any { self.count } else { usize::MAX };
        for part in shape.stretches(center) {
            let ranks = sorted.score_range(Bound::Included(part.start), Bound::Excluded(part.end));
            for (member, score) in sorted.range(ranks) {
                if found.len() >= enough {
                    break;
                }
                if let Some(far) = shape.distance_within(center, place_of(score)) {
                    found.push(Found {
                        member: member.with_bytes(SmallVec::from_slice),
                        score,
                        far: far / self.scale,
                    });
                }
            }
        }
        // Places equally far away stay in the order of the search, in both directions.
        match self.descending {
            Some(true) => found.sort_by(|a, b| b.far.total_cmp(&a.far)),
            Some(false) => found.sort_by(|a, b| a.far.total_cmp(&b.far)),
            None if self.count > 0 && !self.any => found.sort_by(|a, b| a.far.total_cmp(&b.far)),
            None => {}
        }
        if self.count > 0 {
            found.truncate(self.count);
        }
        found
    }

    fn answer(self, ctx: &mut Context<'_>, found: &[Found], event: &'static str) -> Outcome {
        if let Some((target, by_distance)) = self.store {
            let mut result = SortedSet::new();
            for place in found {
                let score = if by_distance { place.far } else { place.score };
                result.insert(&place.member, score, &ctx.settings.thresholds);
            }
            // Which of equally far places COUNT leaves is for each kind of server to say.
            let differs = self.origin == Some(Origin::Polygon) || self.count > 0;
            if differs && ctx.effects.are_wanted() {
                repeat_places(ctx, target, &result);
            }
            ranges::store(ctx, target, result, event);
            return Outcome::Done;
        }
        let extra =
            [self.coordinates, self.distances, self.hashes].iter().filter(|on| **on).count();
        ctx.reply.array(found.len());
        for place in found {
            if extra > 0 {
                ctx.reply.array(extra + 1);
            }
            ctx.reply.bulk(&place.member);
            if self.distances {
                ctx.reply.bulk(with_decimals(place.far, 4).as_bytes());
            }
            if self.hashes {
                ctx.reply.integer(i64::try_from(bits_of(place.score)).unwrap_or(i64::MAX));
            }
            if self.coordinates {
                coordinates(ctx, place_of(place.score));
            }
        }
        Outcome::Done
    }
}

/// A copy is given what was found, where it might find something else: replicas before Valkey 9 know no polygon.
fn repeat_places(ctx: &mut Context<'_>, key: &[u8], found: &SortedSet) {
    if found.is_empty() {
        return ctx.effects.replicate_as_if_changed(&[b"DEL", key]);
    }
    let mut words = vec![b"ZADD".to_vec(), key.to_vec()];
    for (member, score) in found.iter() {
        let mut text = Vec::new();
        number::write_f64(&mut text, score);
        words.extend([text, member.to_vec()]);
    }
    let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
    ctx.effects.replicate_as(&[b"DEL", key]);
    ctx.effects.replicate_as(&words);
}

/// One place found; `far` in the unit asked for.
struct Found {
    member: SmallVec<[u8; 24]>,
    score: f64,
    far: f64,
}

fn by_point(ctx: &mut Context<'_>, args: Args<'_>, store: bool) -> Result<Outcome, CommandError> {
    let sorted = ctx.keys.read::<SortedSet>(args.at(1))?;
    let mut query = Query { center: Some(lon_lat(args, 2)?), ..Query::default() };
    query.circle(args, 4)?;
    query.options(sorted, args, 6, false, store)?;
    query.check("georadius", false)?;
    let found = query.find(sorted);
    Ok(query.answer(ctx, &found, "georadiusstore"))
}

fn by_member(ctx: &mut Context<'_>, args: Args<'_>, store: bool) -> Result<Outcome, CommandError> {
    let sorted = ctx.keys.read::<SortedSet>(args.at(1))?;
    let mut query = Query::default();
    // Without a key Redis does not look at the radius.
    if sorted.is_some() {
        query.around(sorted, args.at(2))?;
        query.circle(args, 3)?;
    }
    query.options(sorted, args, 5, false, store)?;
    query.check("georadiusbymember", false)?;
    let found = query.find(sorted);
    Ok(query.answer(ctx, &found, "georadiusstore"))
}

fn georadius(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    by_point(ctx, args, true)
}

fn georadius_ro(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    by_point(ctx, args, false)
}

fn georadiusbymember(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    by_member(ctx, args, true)
}

fn georadiusbymember_ro(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    by_member(ctx, args, false)
}

fn search(ctx: &mut Context<'_>, args: Args<'_>, store: bool) -> Result<Outcome, CommandError> {
    let name = String::from_utf8_lossy(args.at(0));
    let source = if store { 2 } else { 1 };
    let sorted = ctx.keys.read::<SortedSet>(args.at(source))?;
    let mut query = Query { store: store.then_some((args.at(1), false)), ..Query::default() };
    query.options(sorted, args, source + 1, true, store)?;
    query.check(&name, true)?;
    let found = query.find(sorted);
    Ok(query.answer(ctx, &found, "geosearchstore"))
}

fn geosearch(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    search(ctx, args, false)
}

fn geosearchstore(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    search(ctx, args, true)
}

#[cfg(test)]
mod tests {
    use crate::testing::CommandHarness;

    #[test]
    fn places_are_found() {
        let mut harness = CommandHarness::new();
        harness.script(&[
            ("GEOADD s 13.361389 38.115556 Palermo 15.087269 37.502669 Catania", ":2"),
            ("GEODIST s Palermo Catania", "$11 166274.1516"),
            ("GEOHASH s Palermo", "*1 $11 sqc8b49rny0"),
            ("GEOSEARCH s FROMLONLAT 15 37 BYRADIUS 200 km ASC", "*2 $7 Catania $7 Palermo"),
            ("GEORADIUS s 15 37 100 km WITHDIST", "*1 *2 $7 Catania $7 56.4413"),
            ("GEOPOS s none", "*1 *-1"),
        ]);
    }

    #[test]
    fn the_last_of_several_targets_counts() {
        CommandHarness::new().script(&[
            ("GEOADD s 15 37 p", ":1"),
            ("GEORADIUS s 15 37 10 km STORE a STORE b", ":1"),
            ("EXISTS a b", ":1"),
            ("GEORADIUSBYMEMBER s p 10 km STOREDIST store STORE c", ":1"),
            ("EXISTS store c", ":1"),
        ]);
    }

    #[test]
    fn a_polygon_needs_no_centre() {
        let few = "-ERR GEOSEARCH BYPOLYGON must have at least 3 vertices";
        CommandHarness::new().script(&[
            ("GEOADD s 13.361389 38.115556 Palermo 15.087269 37.502669 Catania", ":2"),
            ("GEOADD s 12.758489 38.788135 edge1 17.241510 38.788135 edge2", ":2"),
            ("GEOSEARCH s BYPOLYGON 4 13 37 16 37 16 39 13 39 ASC", "*2 $7 Catania $7 Palermo"),
            ("GEOSEARCH s BYPOLYGON 3 13 37 16 37 16 39", "*1 $7 Catania"),
            ("GEOSEARCH s BYPOLYGON 4 13 37 16 37 16 39 13 39 COUNT 1 DESC", "*1 $7 Palermo"),
            ("GEOSEARCH s BYPOLYGON 4 170 -80 -170 -80 -170 80 170 80 ASC COUNT 1", "*1 $5 edge2"),
            ("GEOSEARCH none BYPOLYGON 3 13 37 16 37 16 39", "*0"),
            ("GEOSEARCH s BYPOLYGON 2 13 37 16 37", few),
            ("GEOSEARCH s BYPOLYGON 4 13 37 16 37 16 39", few),
            ("GEOSEARCH s BYPOLYGON x 13 37 16 37 16 39", "-ERR invalid number of vertices"),
            ("GEOSEARCH s FROMLONLAT 1 1 BYPOLYGON 3 13 37 16 37 16 39", "-ERR syntax error"),
            ("GEOSEARCH s BYPOLYGON 3 13 37 16 37 16 39 BYRADIUS 1 km", "-ERR syntax error"),
            ("GEOSEARCH s BYPOLYGON 3 13 37 16 37 16 39 FROMMEMBER Catania", "-ERR syntax error"),
            ("GEOSEARCHSTORE d s BYPOLYGON 3 13 37 16 37 16 39 STOREDIST", ":1"),
        ]);
    }
}
