//! Removes the keys from an S3 listing that would make the library reject all of it.

use object_store::path::Path;

/// Returns the XML without folder markers and invalid paths, such as `PREFIX//README`.
pub(super) fn without_strays(xml: &str) -> String {
    let xml = retain(xml, "Contents", "Key", |key| {
        !key.ends_with('/') && is_path(key)
    });
    retain(&xml, "CommonPrefixes", "Prefix", is_path)
}

/// Removes each `element` whose `field` is not kept. Malformed XML is left to the library.
fn retain(mut xml: &str, element: &str, field: &str, is_kept: fn(&str) -> bool) -> String {
    let (open, close, field) = (
        format!("<{element}>"),
        format!("</{element}>"),
        format!("<{field}>"),
    );
    let mut kept = String::with_capacity(xml.len());
    while let Some((before, rest)) = xml.split_once(&open)
        && let Some((inner, rest)) = rest.split_once(&close)
    {
        kept += before;
        let value = inner
            .split_once(&field)
            .and_then(|it| it.1.split('<').next());
        if value.is_none_or(is_kept) {
            kept.extend([&open, inner, &close]);
        }
        xml = rest;
    }
    kept + xml
}

fn is_path(escaped: &str) -> bool {
    let is_printable = |reference: &str| {
        let digits = reference.split(';').next().unwrap_or_default();
        let code = match digits.strip_prefix('x') {
            Some(digits) => u32::from_str_radix(digits, 16),
            None => digits.parse(),
        };
        code.ok()
            .and_then(char::from_u32)
            .is_some_and(|it| !it.is_ascii_control())
    };
    Path::parse(escaped).is_ok() && escaped.split("&#").skip(1).all(is_printable)
}

#[cfg(test)]
mod tests {
    use rkv_testkit::Rng;

    use super::*;

    #[test]
    fn exactly_the_strays_are_removed() {
        let (valid, strays) = (
            ["p/a", "p/é&amp;&#39;"],
            ["p//a", "p/", "p/..", "p/a&#xD;", "p/\t"],
        );
        let (mut rng, mut xml, mut expected) = (Rng(1), String::new(), String::new());
        for _ in 0..50 {
            let is_valid = rng.chance(500);
            let key = rng.pick(if is_valid { &valid[..] } else { &strays });
            let element = match rng.chance(500) {
                true => format!("<Contents><Key>{key}</Key></Contents>"),
                false => format!("<CommonPrefixes><Prefix>{key}/</Prefix></CommonPrefixes>"),
            };
            let truncated = &element[..element.len() - 1 - rng.below(9) as usize];
            assert_eq!(
                without_strays(&(xml.clone() + truncated)),
                expected.clone() + truncated
            );
            xml += &element;
            expected.extend(is_valid.then_some(element));
        }
    }
}
