//! Templates for the commands of a custom service.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use serde::{Serialize, Serializer};
use serde_json::Value;

/// The prefix of a template that is sent without an encoding.
const RAW_PREFIX: &str = "raw:";

/// A command with the placeholders `$key`, `$value`, `$text` and `$number`.
///
/// JSON is sent as MessagePack, and a placeholder must be a whole string in it. Text after `raw:` is
/// sent as it is, and may have placeholders anywhere.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Template(Format);

#[derive(Debug, Clone, PartialEq, Eq)]
enum Format {
    Json(Value),
    Raw(String),
}

/// The source of the placeholders' contents. A get has an empty value.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Arguments<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) value: &'a [u8],
}

impl Arguments<'_> {
    /// Returns one lowercase letter for each byte of the value.
    fn text(self) -> String {
        let letter = |byte: &u8| char::from(b'a' + byte % 26);
        self.value.iter().map(letter).collect()
    }

    /// Returns the first two bytes of the value as a number.
    fn number(self) -> u16 {
        let bytes = self.value.iter().take(2);
        bytes.fold(0, |number, byte| (number << 8) | u16::from(*byte))
    }
}

impl Template {
    /// Returns the encoded command for one request.
    pub(crate) fn render(&self, arguments: Arguments<'_>) -> rkv_client::Result<Bytes> {
        match &self.0 {
            Format::Json(json) => rkv_client::typed::encode(&FilledJson { json, arguments }),
            Format::Raw(text) => Ok(render_raw(text, arguments).into()),
        }
    }
}

fn render_raw(text: &str, arguments: Arguments<'_>) -> Vec<u8> {
    let mut parts = text.split('$');
    let mut command = Vec::from(parts.next().unwrap_or_default());
    for part in parts {
        let name_length = part.bytes().take_while(u8::is_ascii_lowercase).count();
        let (name, rest) = part.split_at(name_length);
        match name {
            "key" => command.extend(arguments.key),
            "value" => command.extend(arguments.value),
            "text" => command.extend(arguments.text().bytes()),
            "number" => command.extend(arguments.number().to_string().bytes()),
            _ => command.extend(format!("${name}").bytes()),
        }
        command.extend(rest.bytes());
    }
    command
}

/// Serializes JSON with its placeholders replaced.
struct FilledJson<'a> {
    json: &'a Value,
    arguments: Arguments<'a>,
}

impl Serialize for FilledJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let arguments = self.arguments;
        let fill = |json| FilledJson { json, arguments };
        match self.json {
            Value::String(text) => match text.as_str() {
                "$key" => serializer.serialize_str(&String::from_utf8_lossy(arguments.key)),
                "$value" => serializer.serialize_bytes(arguments.value),
                "$text" => serializer.serialize_str(&arguments.text()),
                "$number" => serializer.serialize_u16(arguments.number()),
                literal => serializer.serialize_str(literal),
            },
            Value::Array(elements) => serializer.collect_seq(elements.iter().map(fill)),
            Value::Object(fields) => {
                serializer.collect_map(fields.iter().map(|(name, field)| (name, fill(field))))
            }
            scalar => scalar.serialize(serializer),
        }
    }
}

impl FromStr for Template {
    type Err = String;

    fn from_str(text: &str) -> Result<Template, String> {
        if let Some(raw) = text.strip_prefix(RAW_PREFIX) {
            return Ok(Template(Format::Raw(raw.to_owned())));
        }
        let json = serde_json::from_str(text).map_err(|error| {
            format!(
                r#"a command must be JSON, such as '"Get"' or '{{"Add":1}}', or raw:TEXT: {error}"#
            )
        })?;
        Ok(Template(Format::Json(json)))
    }
}

impl fmt::Display for Template {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Format::Json(json) => json.fmt(f),
            Format::Raw(text) => write!(f, "{RAW_PREFIX}{text}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, PartialEq, serde::Deserialize)]
    enum Command {
        Get,
        Put(Bytes),
        Move(String, i64, Option<f64>),
        Post { text: String, votes: Vec<u32> },
    }

    fn render(text: &str) -> Bytes {
        let template: Template = text.parse().unwrap();
        assert_eq!(template.to_string(), text);
        let arguments = Arguments {
            key: b"k",
            value: &[1, 2, 255],
        };
        template.render(arguments).unwrap()
    }

    #[test]
    fn json_template_decodes_as_each_kind_of_variant() {
        let post = Command::Post {
            text: "bcv".into(),
            votes: vec![258, 7],
        };
        for (template, expected) in [
            (r#""Get""#, Command::Get),
            (r#"{"Put":"$value"}"#, Command::Put(vec![1, 2, 255].into())),
            (
                r#"{"Move":["$key",-1,null]}"#,
                Command::Move("k".into(), -1, None),
            ),
            (
                r#"{"Move":["$5",0,0.5]}"#,
                Command::Move("$5".into(), 0, Some(0.5)),
            ),
            (r#"{"Post":{"text":"$text","votes":["$number",7]}}"#, post),
        ] {
            assert_eq!(rkv_client::typed::decode(&render(template)), Ok(expected));
        }
    }

    #[test]
    fn raw_template_replaces_only_placeholders() {
        let command = render("raw:set $key=$value $text$number $other $");
        assert_eq!(command, b"set k=\x01\x02\xff bcv258 $other $"[..]);
    }
}
