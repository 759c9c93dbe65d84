//! Geospatial commands: GEOADD, GEOSEARCH and others. Locations are members of a sorted set.

use bytes::Bytes;
use rkv_resp::{CommandError, Reply, integer};

use super::sorted_ranges::store;
use super::sorted_sets::zadd;
use crate::Evaluation;
use crate::encoding::score::{self, encode};
use crate::error::{Result, reject};
use crate::values::geo::{Area, Point, Polygon};
use crate::values::rank::ranking::Window;
use crate::values::sorted_set::{Scored, SortedSet};

/// The edges of a polygon that one step of the budget tests.
const EDGES_PER_STEP: usize = 64;

pub(super) fn geopos(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    each(on, args, coordinates)
}

pub(super) fn geohash(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    each(on, args, |location| Reply::bulk(location.geohash()))
}

pub(super) fn geosearch(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let search = Search::parse(on, &args[1], args, 2, Form::Search)?;
    search.execute(on)
}

pub(super) fn geosearchstore(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let mut search = Search::parse(on, &args[2], args, 3, Form::Store)?;
    search.target = Some((args[1].clone(), search.stores_distances));
    search.execute(on)
}

pub(super) fn georadius(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    around(on, args, Form::Radius)
}

pub(super) fn georadius_ro(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    around(on, args, Form::OnlyRead)
}

/// Formats the coordinates with 17 decimal places, without trailing zeros.
fn coordinates(location: Point) -> Reply {
    let format = |degrees: f64| {
        let text = format!("{degrees:.17}");
        Reply::Decimal(text.trim_end_matches('0').trim_end_matches('.').to_owned())
    };
    Reply::Array([location.longitude, location.latitude].map(format).into())
}

fn metres(unit: &[u8]) -> Result<f64> {
    match unit.to_ascii_lowercase().as_slice() {
        b"m" => Ok(1.0),
        b"km" => Ok(1_000.0),
        b"ft" => Ok(0.3048),
        b"mi" => Ok(1_609.34),
        _ => reject("ERR unsupported unit provided. please use M, KM, FT, MI"),
    }
}

fn point(longitude: &[u8], latitude: &[u8]) -> Result<Point> {
    let (longitude, latitude) = (score::parse(longitude)?, score::parse(latitude)?);
    Point::new(longitude, latitude).map_or_else(
        || {
            reject(format!(
                "ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}"
            ))
        },
        Ok,
    )
}

pub(super) fn geoadd(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let is_option = |arg: &&Bytes| {
        let names = ["NX", "XX", "CH"];
        names
            .iter()
            .any(|name| arg.eq_ignore_ascii_case(name.as_bytes()))
    };
    let options = args[2..].iter().take_while(is_option).count();
    let has = |name: &str| {
        let options = &args[2..2 + options];
        options
            .iter()
            .any(|arg| arg.eq_ignore_ascii_case(name.as_bytes()))
    };
    let (locations, rest) = args[2 + options..].as_chunks::<3>();
    if locations.is_empty() || !rest.is_empty() || has("NX") && has("XX") {
        return Err(CommandError::Syntax.into());
    }
    let mut all = args[..2 + options].to_vec();
    for [longitude, latitude, member] in locations {
        let score = point(longitude, latitude)?.score();
        all.extend([score.to_string().into(), member.clone()]);
    }
    zadd(on, &all, false)
}

/// Replies with each member's formatted location, or null for a missing member.
fn each(
    on: &mut Evaluation<'_>,
    args: &[Bytes],
    to_reply: impl Fn(Point) -> Reply,
) -> Result<Reply> {
    let is_array = args[0].eq_ignore_ascii_case(b"geopos");
    let set = SortedSet::open(on, &args[1])?;
    let mut all = Vec::with_capacity(args.len() - 2);
    for member in &args[2..] {
        all.push(match set.score(on, member)? {
            Some(score) => to_reply(Point::of(score)),
            None if is_array => Reply::NullArray,
            None => Reply::Null,
        });
    }
    Ok(Reply::Array(all))
}

pub(super) fn geodist(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let unit = match &args[4..] {
        [] => 1.0,
        [unit] => metres(unit)?,
        _ => return Err(CommandError::Syntax.into()),
    };
    let set = SortedSet::open(on, &args[1])?;
    let ends = (set.score(on, &args[2])?, set.score(on, &args[3])?);
    let (Some(one), Some(other)) = ends else {
        return Ok(Reply::Null);
    };
    let distance = Point::of(one).distance(Point::of(other)) / unit;
    Ok(Reply::bulk(format!("{distance:.4}")))
}

/// The command variant, which determines the accepted options.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Form {
    Search,
    Store,
    Radius,
    OnlyRead,
}

#[derive(Default)]
struct Search {
    key: Bytes,
    from: Option<Point>,
    area: Option<Area>,
    /// Metres per distance unit.
    unit: f64,
    with_distances: bool,
    with_scores: bool,
    with_coordinates: bool,
    max_count: Option<usize>,
    /// ANY: stop at the first matches instead of finding the nearest.
    is_any: bool,
    /// `Some(true)` for ASC, `Some(false)` for DESC.
    is_ascending: Option<bool>,
    /// The destination key, and whether to store distances as scores.
    target: Option<(Bytes, bool)>,
    stores_distances: bool,
}

/// Executes the GEORADIUS family, in which the centre and radius precede the options.
fn around(on: &mut Evaluation<'_>, args: &[Bytes], form: Form) -> Result<Reply> {
    let is_by_member = args[0]
        .to_ascii_lowercase()
        .starts_with(b"georadiusbymember");
    let options = if is_by_member { 5 } else { 6 };
    // Report errors in argument order.
    SortedSet::open(on, &args[1])?;
    let from = match is_by_member {
        true => member(on, &args[1], &args[2])?,
        false => Some(point(&args[2], &args[3])?),
    };
    let radius = from.map(|_| circle(&args[options - 2], &args[options - 1]));
    let radius = radius.transpose()?;
    let mut search = Search::parse(on, &args[1], args, options, form)?;
    if let Some((area, unit)) = radius {
        (search.from, search.area, search.unit) = (from, Some(area), unit);
    }
    search.execute(on)
}

fn member(on: &mut Evaluation<'_>, key: &Bytes, member: &[u8]) -> Result<Option<Point>> {
    let set = SortedSet::open(on, key)?;
    match set.score(on, member)? {
        Some(score) => Ok(Some(Point::of(score))),
        None if set.len() == 0 => Ok(None),
        None => reject("ERR could not decode requested zset member"),
    }
}

fn circle(radius: &[u8], unit: &[u8]) -> Result<(Area, f64)> {
    let Some(radius) = score::number(radius) else {
        return reject("ERR need numeric radius");
    };
    if radius < 0.0 {
        return reject("ERR radius cannot be negative");
    }
    let unit = metres(unit)?;
    let radius = radius * unit;
    Ok((Area::Circle { radius }, unit))
}

fn rectangle(width: &[u8], height: &[u8], unit: &[u8]) -> Result<(Area, f64)> {
    let Some(width) = score::number(width) else {
        return reject("ERR need numeric width");
    };
    let Some(height) = score::number(height) else {
        return reject("ERR need numeric height");
    };
    if width < 0.0 || height < 0.0 {
        return reject("ERR height or width cannot be negative");
    }
    let unit = metres(unit)?;
    let (width, height) = (width * unit, height * unit);
    Ok((Area::Box { width, height }, unit))
}

/// Parses `count` vertices from the start of `args`. Returns them and the remaining arguments.
fn polygon<'a>(count: &[u8], args: &'a [Bytes]) -> Result<(Polygon, &'a [Bytes])> {
    let Some(count) = integer::parse(count).and_then(|it| i32::try_from(it).ok()) else {
        return reject("ERR invalid number of vertices");
    };
    let count = usize::try_from(count).ok().filter(|it| *it >= 3);
    let Some((coordinates, rest)) = count.and_then(|it| args.split_at_checked(2 * it)) else {
        return reject("ERR GEOSEARCH BYPOLYGON must have at least 3 vertices");
    };
    let pairs = coordinates.as_chunks::<2>().0.iter();
    let vertices = pairs.map(|[longitude, latitude]| point(longitude, latitude));
    let vertices = vertices.collect::<Result<_>>()?;
    Ok((Polygon { vertices }, rest))
}

impl Search {
    fn parse(
        on: &mut Evaluation<'_>,
        key: &Bytes,
        args: &[Bytes],
        options: usize,
        form: Form,
    ) -> Result<Search> {
        let mut search = Search {
            key: key.clone(),
            unit: 1.0,
            ..Search::default()
        };
        SortedSet::open(on, key)?;
        let (mut rest, mut from_member, mut from_point) = (&args[options..], false, false);
        let searches = matches!(form, Form::Search | Form::Store);
        while let [option, tail @ ..] = rest {
            let is = |name: &str| option.eq_ignore_ascii_case(name.as_bytes());
            // An option may be repeated, but not combined with its alternative.
            let by_box = matches!(search.area, Some(Area::Box { .. }));
            let by_radius = matches!(search.area, Some(Area::Circle { .. }));
            let by_polygon = matches!(search.area, Some(Area::Polygon(_)));
            let takes_centre = searches && !by_polygon;
            let takes_polygon = searches && !(from_member || from_point || by_box || by_radius);
            rest = tail;
            match tail {
                _ if is("WITHDIST") => search.with_distances = true,
                _ if is("WITHHASH") => search.with_scores = true,
                _ if is("WITHCOORD") => search.with_coordinates = true,
                _ if is("ANY") => search.is_any = true,
                _ if is("ASC") => search.is_ascending = Some(true),
                _ if is("DESC") => search.is_ascending = Some(false),
                _ if is("STOREDIST") && form == Form::Store => search.stores_distances = true,
                [max_count, tail @ ..] if is("COUNT") => {
                    let max_count = integer::parse(max_count).ok_or(CommandError::NotInteger)?;
                    search.max_count = match usize::try_from(max_count) {
                        Ok(max_count @ 1..) => Some(max_count),
                        _ => return reject("ERR COUNT must be > 0"),
                    };
                    rest = tail;
                }
                [target, tail @ ..] if form == Form::Radius && (is("STORE") || is("STOREDIST")) => {
                    search.target = Some((target.clone(), is("STOREDIST")));
                    rest = tail;
                }
                [name, tail @ ..] if takes_centre && !from_point && is("FROMMEMBER") => {
                    search.from = member(on, key, name)?;
                    from_member = true;
                    rest = tail;
                }
                [longitude, latitude, tail @ ..]
                    if takes_centre && !from_member && is("FROMLONLAT") =>
                {
                    search.from = Some(point(longitude, latitude)?);
                    from_point = true;
                    rest = tail;
                }
                [radius, unit, tail @ ..] if takes_centre && !by_box && is("BYRADIUS") => {
                    let (area, unit) = circle(radius, unit)?;
                    (search.area, search.unit) = (Some(area), unit);
                    rest = tail;
                }
                [width, height, unit, tail @ ..] if takes_centre && !by_radius && is("BYBOX") => {
                    let (area, unit) = rectangle(width, height, unit)?;
                    (search.area, search.unit) = (Some(area), unit);
                    rest = tail;
                }
                [count, tail @ ..] if takes_polygon && !tail.is_empty() && is("BYPOLYGON") => {
                    let (polygon, tail) = polygon(count, tail)?;
                    search.from = Some(polygon.centre());
                    search.area = Some(Area::Polygon(polygon));
                    rest = tail;
                }
                _ => return Err(CommandError::Syntax.into()),
            }
        }
        let shows_more = search.with_distances || search.with_scores || search.with_coordinates;
        let name = String::from_utf8_lossy(&args[0]);
        if shows_more && (form == Form::Store || search.target.is_some()) {
            let command = match form {
                Form::Store => "GEOSEARCHSTORE",
                _ => "STORE option in GEORADIUS",
            };
            return reject(format!(
                "ERR {command} is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
            ));
        } else if searches && !from_member && search.from.is_none() {
            return reject(format!(
                "ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for {name}"
            ));
        } else if searches && search.area.is_none() {
            return reject(format!(
                "ERR exactly one of BYRADIUS and BYBOX can be specified for {name}"
            ));
        } else if search.is_any && search.max_count.is_none() {
            return reject("ERR the ANY argument requires COUNT argument");
        }
        Ok(search)
    }

    /// Returns the matching members with their scores and distances.
    fn find(&self, on: &mut Evaluation<'_>) -> Result<Vec<(Scored, f64)>> {
        let set = SortedSet::open(on, &self.key)?;
        let (Some(middle), Some(area)) = (self.from, &self.area) else {
            return Ok(Vec::new());
        };
        let mut matches = Vec::new();
        if set.len() == 0 {
            return Ok(matches);
        }
        let enough = self.max_count.filter(|_| self.is_any).unwrap_or(usize::MAX);
        for (from, to) in area.scores(middle) {
            let [from, to] = [from, to].map(|score| encode(score as f64).to_be_bytes());
            set.visit(on, (&from, &to), Window::ALL, &mut |member, score| {
                if matches.len() == enough {
                    return Ok(());
                } else if let Area::Polygon(polygon) = area {
                    on.spend((polygon.vertices.len() / EDGES_PER_STEP) as u64, 0)?;
                }
                if let Some(distance) = area.distance(middle, Point::of(score)) {
                    on.hold_element(member.len())?;
                    matches.push(((Bytes::copy_from_slice(member), score), distance));
                }
                Ok(())
            })?;
            if matches.len() == enough {
                break;
            }
        }
        let sorts = self
            .is_ascending
            .or(self.max_count.filter(|_| !self.is_any).map(|_| true));
        if let Some(is_ascending) = sorts {
            matches.sort_by(|(_, one), (_, other)| match is_ascending {
                true => one.total_cmp(other),
                false => other.total_cmp(one),
            });
        } else {
            let order = area.order(middle);
            matches.sort_by_cached_key(|((_, score), _)| order(*score));
        }
        matches.truncate(self.max_count.unwrap_or(usize::MAX));
        Ok(matches)
    }

    fn execute(self, on: &mut Evaluation<'_>) -> Result<Reply> {
        let matches = self.find(on)?;
        if let Some((target, has_distances)) = &self.target {
            let scored = matches.into_iter().map(|((member, score), distance)| {
                (
                    member,
                    if *has_distances {
                        distance / self.unit
                    } else {
                        score
                    },
                )
            });
            return store(on, target, scored.collect());
        }
        let replies = matches.into_iter().map(|((member, score), distance)| {
            let member = Reply::Bulk(member);
            let mut parts = Vec::new();
            if self.with_distances {
                parts.push(Reply::bulk(format!("{:.4}", distance / self.unit)));
            }
            if self.with_scores {
                parts.push(Reply::Integer(score as i64));
            }
            if self.with_coordinates {
                parts.push(coordinates(Point::of(score)));
            }
            match parts.is_empty() {
                true => member,
                false => Reply::Array([member].into_iter().chain(parts).collect()),
            }
        });
        Ok(Reply::Array(replies.collect()))
    }
}
