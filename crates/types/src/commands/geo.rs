//! GEOADD, GEOSEARCH and their like: places as members of a sorted set.

use bytes::Bytes;
use rkv_resp::{CommandError, Reply, integer};

use super::sorted_ranges::store;
use super::sorted_sets::zadd;
use crate::command::Keys::{AndStored, First};
use crate::geo::{Area, Point};
use crate::ranking::Window;
use crate::refusal::{Result, refuse};
use crate::score::{self, encode};
use crate::sorted_set::{Scored, SortedSet};
use crate::{Evaluation, Spec};

pub(super) const COMMANDS: &[Spec] = &[
    Spec::writes("geoadd", -5, First(1), geoadd),
    Spec::reads("geopos", -2, First(1), |on, args| {
        each(on, args, |place| {
            let place = [place.longitude, place.latitude].map(coordinate);
            Reply::Array(place.into())
        })
    }),
    Spec::reads("geohash", -2, First(1), |on, args| {
        each(on, args, |place| Reply::bulk(place.geohash()))
    }),
    Spec::reads("geodist", -4, First(1), geodist),
    Spec::reads("geosearch", -7, First(1), |on, args| {
        let search = Search::parse(on, &args[1], args, 2, Form::Search)?;
        search.answer(on)
    }),
    Spec::writes("geosearchstore", -8, First(2), |on, args| {
        let mut search = Search::parse(on, &args[2], args, 3, Form::Store)?;
        search.target = Some((args[1].clone(), search.stores_distances));
        search.answer(on)
    }),
    Spec::writes("georadius", -6, AndStored, |on, args| {
        around(on, args, Form::Radius)
    }),
    Spec::reads("georadius_ro", -6, First(1), |on, args| {
        around(on, args, Form::OnlyRead)
    }),
    Spec::writes("georadiusbymember", -5, AndStored, |on, args| {
        around(on, args, Form::Radius)
    }),
    Spec::reads("georadiusbymember_ro", -5, First(1), |on, args| {
        around(on, args, Form::OnlyRead)
    }),
];

/// 17 digits behind the point, without zeros at the end.
fn coordinate(degrees: f64) -> Reply {
    let text = format!("{degrees:.17}");
    Reply::Decimal(text.trim_end_matches('0').trim_end_matches('.').to_owned())
}

fn metres(unit: &[u8]) -> Result<f64> {
    match unit.to_ascii_lowercase().as_slice() {
        b"m" => Ok(1.0),
        b"km" => Ok(1_000.0),
        b"ft" => Ok(0.3048),
        b"mi" => Ok(1_609.34),
        _ => refuse("ERR unsupported unit provided. please use M, KM, FT, MI"),
    }
}

fn point(longitude: &[u8], latitude: &[u8]) -> Result<Point> {
    let (longitude, latitude) = (score::parse(longitude)?, score::parse(latitude)?);
    Point::new(longitude, latitude).map_or_else(
        || {
            refuse(format!(
                "ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}"
            ))
        },
        Ok,
    )
}

fn geoadd(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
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
    let (places, rest) = args[2 + options..].as_chunks::<3>();
    if places.is_empty() || !rest.is_empty() || has("NX") && has("XX") {
        return Err(CommandError::Syntax.into());
    }
    let mut all = args[..2 + options].to_vec();
    for [longitude, latitude, member] in places {
        let score = point(longitude, latitude)?.score();
        all.extend([score.to_string().into(), member.clone()]);
    }
    zadd(on, &all, false)
}

/// What `shown` makes of each member's place; null where there is none.
fn each(on: &mut Evaluation<'_>, args: &[Bytes], shown: impl Fn(Point) -> Reply) -> Result<Reply> {
    let is_array = args[0].eq_ignore_ascii_case(b"geopos");
    let set = SortedSet::open(on, &args[1])?;
    let mut all = Vec::with_capacity(args.len() - 2);
    for member in &args[2..] {
        all.push(match set.score(on, member)? {
            Some(score) => shown(Point::of(score)),
            None if is_array => Reply::NullArray,
            None => Reply::Null,
        });
    }
    Ok(Reply::Array(all))
}

fn geodist(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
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

/// Which options a command takes.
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
    /// Metres of one.
    unit: f64,
    with_distances: bool,
    with_scores: bool,
    with_places: bool,
    most: Option<usize>,
    /// The first ones do.
    is_any: bool,
    /// The nearest first, or last.
    is_rising: Option<bool>,
    /// Where the result goes, and whether distances are its scores.
    target: Option<(Bytes, bool)>,
    stores_distances: bool,
}

/// GEORADIUS and its kin: the middle and the radius stand in front of the options.
fn around(on: &mut Evaluation<'_>, args: &[Bytes], form: Form) -> Result<Reply> {
    let is_by_member = args[0]
        .to_ascii_lowercase()
        .starts_with(b"georadiusbymember");
    let options = if is_by_member { 5 } else { 6 };
    // Errors come in the order of the arguments.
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
    search.answer(on)
}

fn member(on: &mut Evaluation<'_>, key: &Bytes, member: &[u8]) -> Result<Option<Point>> {
    let set = SortedSet::open(on, key)?;
    match set.score(on, member)? {
        Some(score) => Ok(Some(Point::of(score))),
        None if set.len() == 0 => Ok(None),
        None => refuse("ERR could not decode requested zset member"),
    }
}

fn circle(radius: &[u8], unit: &[u8]) -> Result<(Area, f64)> {
    let Some(radius) = score::number(radius) else {
        return refuse("ERR need numeric radius");
    };
    if radius < 0.0 {
        return refuse("ERR radius cannot be negative");
    }
    let unit = metres(unit)?;
    let radius = radius * unit;
    Ok((Area::Circle { radius }, unit))
}

fn rectangle(width: &[u8], height: &[u8], unit: &[u8]) -> Result<(Area, f64)> {
    let Some(width) = score::number(width) else {
        return refuse("ERR need numeric width");
    };
    let Some(height) = score::number(height) else {
        return refuse("ERR need numeric height");
    };
    if width < 0.0 || height < 0.0 {
        return refuse("ERR height or width cannot be negative");
    }
    let unit = metres(unit)?;
    let (width, height) = (width * unit, height * unit);
    Ok((Area::Box { width, height }, unit))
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
        while let [option, behind @ ..] = rest {
            let is = |name: &str| option.eq_ignore_ascii_case(name.as_bytes());
            // An option may be repeated, but not combined with its alternative.
            let by_box = matches!(search.area, Some(Area::Box { .. }));
            let by_radius = matches!(search.area, Some(Area::Circle { .. }));
            rest = behind;
            match behind {
                _ if is("WITHDIST") => search.with_distances = true,
                _ if is("WITHHASH") => search.with_scores = true,
                _ if is("WITHCOORD") => search.with_places = true,
                _ if is("ANY") => search.is_any = true,
                _ if is("ASC") => search.is_rising = Some(true),
                _ if is("DESC") => search.is_rising = Some(false),
                _ if is("STOREDIST") && form == Form::Store => search.stores_distances = true,
                [most, behind @ ..] if is("COUNT") => {
                    let most = integer::parse(most).ok_or(CommandError::NotInteger)?;
                    search.most = match usize::try_from(most) {
                        Ok(most @ 1..) => Some(most),
                        _ => return refuse("ERR COUNT must be > 0"),
                    };
                    rest = behind;
                }
                [target, behind @ ..]
                    if form == Form::Radius && (is("STORE") || is("STOREDIST")) =>
                {
                    search.target = Some((target.clone(), is("STOREDIST")));
                    rest = behind;
                }
                [name, behind @ ..] if searches && !from_point && is("FROMMEMBER") => {
                    search.from = member(on, key, name)?;
                    from_member = true;
                    rest = behind;
                }
                [longitude, latitude, behind @ ..]
                    if searches && !from_member && is("FROMLONLAT") =>
                {
                    search.from = Some(point(longitude, latitude)?);
                    from_point = true;
                    rest = behind;
                }
                [radius, unit, behind @ ..] if searches && !by_box && is("BYRADIUS") => {
                    let (area, unit) = circle(radius, unit)?;
                    (search.area, search.unit) = (Some(area), unit);
                    rest = behind;
                }
                [width, height, unit, behind @ ..] if searches && !by_radius && is("BYBOX") => {
                    let (area, unit) = rectangle(width, height, unit)?;
                    (search.area, search.unit) = (Some(area), unit);
                    rest = behind;
                }
                _ => return Err(CommandError::Syntax.into()),
            }
        }
        let shows_more = search.with_distances || search.with_scores || search.with_places;
        let name = String::from_utf8_lossy(&args[0]);
        if shows_more && (form == Form::Store || search.target.is_some()) {
            let what = match form {
                Form::Store => "GEOSEARCHSTORE",
                _ => "STORE option in GEORADIUS",
            };
            return refuse(format!(
                "ERR {what} is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
            ));
        } else if searches && !from_member && !from_point {
            return refuse(format!(
                "ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for {name}"
            ));
        } else if searches && search.area.is_none() {
            return refuse(format!(
                "ERR exactly one of BYRADIUS and BYBOX can be specified for {name}"
            ));
        } else if search.is_any && search.most.is_none() {
            return refuse("ERR the ANY argument requires COUNT argument");
        }
        Ok(search)
    }

    /// The places that were found, with their scores and their distances.
    fn find(&self, on: &mut Evaluation<'_>) -> Result<Vec<(Scored, f64)>> {
        let set = SortedSet::open(on, &self.key)?;
        let (Some(middle), Some(area)) = (self.from, self.area) else {
            return Ok(Vec::new());
        };
        let mut found = Vec::new();
        if set.len() == 0 {
            return Ok(found);
        }
        let enough = self.most.filter(|_| self.is_any).unwrap_or(usize::MAX);
        for (from, to) in area.scores(middle) {
            let [from, to] = [from, to].map(|score| encode(score as f64).to_be_bytes());
            let members = set.read(on, (&from, &to), Window::ALL)?;
            let near = members.into_iter().filter_map(|(member, score)| {
                let distance = area.distance(middle, Point::of(score))?;
                Some(((member, score), distance))
            });
            found.extend(near.take(enough - found.len()));
            if found.len() == enough {
                break;
            }
        }
        let sorts = self
            .is_rising
            .or(self.most.filter(|_| !self.is_any).map(|_| true));
        if let Some(is_rising) = sorts {
            found.sort_by(|(_, one), (_, other)| match is_rising {
                true => one.total_cmp(other),
                false => other.total_cmp(one),
            });
        }
        found.truncate(self.most.unwrap_or(usize::MAX));
        Ok(found)
    }

    fn answer(self, on: &mut Evaluation<'_>) -> Result<Reply> {
        let found = self.find(on)?;
        if let Some((target, has_distances)) = &self.target {
            let scored = found.into_iter().map(|((member, score), distance)| {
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
        let shown = found.into_iter().map(|((member, score), distance)| {
            let member = Reply::Bulk(member);
            let mut parts = Vec::new();
            if self.with_distances {
                parts.push(Reply::bulk(format!("{:.4}", distance / self.unit)));
            }
            if self.with_scores {
                parts.push(Reply::Integer(score as i64));
            }
            if self.with_places {
                let place = Point::of(score);
                let place = [place.longitude, place.latitude].map(coordinate);
                parts.push(Reply::Array(place.into()));
            }
            match parts.is_empty() {
                true => member,
                false => Reply::Array([member].into_iter().chain(parts).collect()),
            }
        });
        Ok(Reply::Array(shown.collect()))
    }
}
